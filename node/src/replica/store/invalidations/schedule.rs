//! Decides when invalidations are sent to peers.
//!
//! An invalidation that a client waits for is sent immediately. Other local invalidations are too, unless
//! they arrive fast enough to be batched. Invalidations from a peer are relayed later in batches, because
//! their origin has normally sent them to every node already.

use std::time::Duration;

use tokio::time::Instant;

use super::Throttle;

/// The delay before relaying. A node that cannot reach an invalidation's origin receives it this much later
/// from the others.
const RELAY_DELAY: Duration = Duration::from_secs(1);

/// The numbers of a node's latest invalidations.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    pub(crate) last: u64,
    /// The number of the last invalidation that did not come from a peer.
    pub(crate) last_local: u64,
    /// The number of the last invalidation whose acknowledgement a client has waited for.
    pub(crate) last_awaited: u64,
}

/// The schedule for sending invalidations. Call [`advance`](Self::advance) after each change of the backlog
/// and at the time that it returns, then read [`due`](Self::due).
#[derive(Debug)]
pub(crate) struct SendSchedule {
    due: u64,
    throttle: Throttle,
    relay_at: Option<Instant>,
}

impl SendSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self { due: 0, throttle: Throttle::new(now), relay_at: None }
    }

    /// Returns the number up to which invalidations must be sent now to the peers that lack them.
    pub(crate) fn due(&self) -> u64 {
        self.due
    }

    /// Makes the whole backlog due, or returns the time until which the backlog must wait.
    pub(crate) fn advance(&mut self, backlog: Backlog, now: Instant) -> Option<Instant> {
        let wait = if backlog.last == self.due || backlog.last_awaited > self.due {
            None
        } else if backlog.last_local > self.due {
            self.throttle.take(now).err()
        } else {
            Some(*self.relay_at.get_or_insert(now + RELAY_DELAY)).filter(|at| *at > now)
        };
        if wait.is_none() {
            self.due = backlog.last;
            self.relay_at = None;
        }
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::store::invalidations::throttle::{BATCH_INTERVAL, BURST};

    fn local(last: u64) -> Backlog {
        Backlog { last, last_local: last, last_awaited: 0 }
    }

    /// Returns a schedule that has just used up its burst of individually sent invalidations.
    fn after_burst(now: Instant) -> SendSchedule {
        let mut schedule = SendSchedule::new(now);
        for number in 1..=u64::from(BURST) {
            assert_eq!((schedule.advance(local(number), now), schedule.due()), (None, number));
        }
        schedule
    }

    #[test]
    fn a_flood_is_batched_and_a_later_invalidation_is_sent_at_once() {
        let now = Instant::now();
        let mut schedule = after_burst(now);
        for number in [100, 200] {
            assert_eq!(schedule.advance(local(number), now), Some(now + BATCH_INTERVAL));
        }
        assert_eq!(schedule.due(), u64::from(BURST));
        assert_eq!((schedule.advance(local(200), now + BATCH_INTERVAL), schedule.due()), (None, 200));
        assert_eq!((schedule.advance(local(201), now + 2 * BATCH_INTERVAL), schedule.due()), (None, 201));
    }

    #[test]
    fn a_waiting_client_is_never_throttled() {
        let now = Instant::now();
        let mut schedule = after_burst(now);
        let awaited = Backlog { last_awaited: 99, ..local(100) };
        assert_eq!((schedule.advance(awaited, now), schedule.due()), (None, 100));
    }

    #[test]
    fn later_arrivals_do_not_postpone_a_relay() {
        let now = Instant::now();
        let mut schedule = SendSchedule::new(now);
        let received = |last| Backlog { last, ..Backlog::default() };
        let relay_at = now + RELAY_DELAY;
        assert_eq!(schedule.advance(received(1), now), Some(relay_at));
        assert_eq!(
            (schedule.advance(received(2), now + RELAY_DELAY / 2), schedule.due()),
            (Some(relay_at), 0)
        );
        assert_eq!((schedule.advance(received(2), relay_at), schedule.due()), (None, 2));
        assert_eq!(schedule.advance(received(3), relay_at), Some(relay_at + RELAY_DELAY));
    }
}
