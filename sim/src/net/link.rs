//! One direction of a link: its bandwidth, and the order of its datagrams.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

use super::faults::{Arrival, LinkFaults};

/// The longest time that a datagram waits for a link with limited bandwidth. The link drops it otherwise.
pub(crate) const LINK_QUEUE_LIMIT: Duration = Duration::from_millis(100);
/// The IPv4 and UDP headers, which use bandwidth too.
const HEADER_BYTES: u64 = 28;

/// The state of the link from one address to another.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The link's own faults, which replace the network's.
    pub(super) faults: Option<LinkFaults>,
    /// Bytes per second, or `None` for no limit.
    pub(super) bandwidth: Option<NonZeroU64>,
    /// When the link has finished sending the datagrams that wait for it.
    busy_until: Option<Instant>,
    /// The arrival time of the last in-order datagram. The next one may not overtake it.
    last_arrival: Option<Instant>,
    /// Bytes that entered the link, with headers.
    pub(super) bytes: u64,
}

impl Link {
    /// Queues a datagram, and returns when it has been sent, or `None` if the queue is full.
    pub(super) fn transmit(&mut self, now: Instant, payload_bytes: usize) -> Option<Instant> {
        let (bytes, mut sent) = (payload_bytes as u64 + HEADER_BYTES, now);
        if let Some(bandwidth) = self.bandwidth {
            let free = self.busy_until.map_or(now, |until| until.max(now));
            if free - now > LINK_QUEUE_LIMIT {
                return None;
            }
            sent = free + Duration::from_nanos(bytes * 1_000_000_000 / bandwidth);
            self.busy_until = Some(sent);
        }
        self.bytes += bytes;
        Some(sent)
    }

    pub(super) fn deadline(&mut self, sent: Instant, arrival: Arrival) -> Instant {
        let deadline = sent + arrival.delay;
        if arrival.in_order {
            *self.last_arrival.insert(self.last_arrival.map_or(deadline, |last| last.max(deadline)))
        } else {
            deadline
        }
    }
}
