//! Decides how many bidirectional streams a peer may open at present. No I/O.
//!
//! quinn keeps a reassembly queue for every stream that the peer may open, uses the queues in turn, and never shrinks
//! one. Each large message therefore adds kilobytes to its connection, until all the queues have grown. A credit that
//! follows the demand keeps them few.

use std::time::Duration;
use tokio::time::Instant;

/// The number of streams that a peer may open without a raised credit. Further ones wait for a round trip or two.
const CALM_STREAMS: u32 = 128;
/// The credit is at least this multiple of the demand, so that it rises before the peer runs out.
const HEADROOM: usize = 4;
/// How long a raised credit stays after it was last needed.
const RAISED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct StreamCredit {
    limit: u32,
    granted: u32,
    needed_at: Instant,
    /// The streams that have arrived in the period that ends at `period_end`.
    arrivals: usize,
    period_end: Instant,
}

impl StreamCredit {
    /// Returns the credit that the handshake grants.
    pub(crate) fn initial(limit: u32) -> u32 {
        limit.min(CALM_STREAMS)
    }

    pub(super) fn new(limit: u32, now: Instant) -> Self {
        Self { limit, granted: Self::initial(limit), needed_at: now, arrivals: 0, period_end: now }
    }

    /// Records a stream that arrives while `open` others are being served. Returns the new credit if it changes.
    pub(super) fn handle_stream(&mut self, open: usize, rtt: Duration, now: Instant) -> Option<u32> {
        // Even a request that is answered at once holds its credit for two round trips.
        if now >= self.period_end {
            self.period_end = now + 2 * rtt;
            self.arrivals = 0;
        }
        self.arrivals += 1;

        let wanted = (HEADROOM * (open + self.arrivals)).next_power_of_two();
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).clamp(Self::initial(self.limit), self.limit);
        if wanted < self.granted && now < self.needed_at + RAISED_FOR {
            return None;
        }
        self.needed_at = now;
        let before = std::mem::replace(&mut self.granted, wanted);
        (wanted != before).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(100);

    #[test]
    fn credit_does_not_grow_with_the_number_of_past_streams() {
        let began = Instant::now();
        let mut credit = StreamCredit::new(1024, began);
        assert!((0..10_000).all(|step| credit.handle_stream(10, RTT, began + step * RTT).is_none()));
    }

    #[test]
    fn burst_of_brief_requests_raises_the_credit_for_a_while() {
        let began = Instant::now();
        let mut credit = StreamCredit::new(1000, began);
        let grants: Vec<_> = (0..2_000).filter_map(|_| credit.handle_stream(0, RTT, began)).collect();
        assert_eq!(grants, [256, 512, 1000]);
        assert_eq!(credit.handle_stream(0, RTT, began + RAISED_FOR / 2), None);
        assert_eq!(credit.handle_stream(0, RTT, began + RAISED_FOR), Some(CALM_STREAMS));
    }

    #[test]
    fn waiting_requests_leave_room_for_others_up_to_the_limit() {
        for limit in [1, 100, 1024] {
            let mut now = Instant::now();
            let mut credit = StreamCredit::new(limit, now);
            for open in 0..limit {
                assert!(open < credit.granted && credit.granted <= limit, "{open} of {limit}");
                now += RAISED_FOR;
                credit.handle_stream(open as usize, RTT, now);
            }
        }
    }
}
