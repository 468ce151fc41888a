//! How long a node waits for a peer. Every such wait is one of the constants here, or is derived from one.
//!
//! [`Timeouts`] has those that depend on the allowed clock skew. A node judges the age of a message by the sender's
//! clock in it. Each clock may be the skew away from the median, so that age can be wrong by twice the skew.

use std::time::Duration;

/// A wait that a client hardly notices.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_millis(50);
/// How long a healthy peer may take to reply or to acknowledge a write, besides three round trips.
pub(crate) const LAG_LIMIT: Duration = Duration::from_millis(250);
/// The timeout of a request that a client waits for, and can do without.
pub(crate) const QUICK_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of an ordinary request.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer may be silent before it is given up.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(3);
/// The timeout of a request that is costly to lose, or that may queue behind other traffic.
pub(crate) const SLOW_REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a transfer may make no progress.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replication frame may take to be acknowledged, and still count as in time.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(15);
/// The time within which a crashed member is disconnected, and a key has a primary again.
pub(crate) const FAILOVER_PATIENCE: Duration = Duration::from_secs(30);
/// How long a step of anti-entropy may make no progress. It may need a pass over the peer's store.
pub(crate) const SYNC_STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const DEFAULT_SKEW: Duration = Duration::from_millis(500);
/// The largest skew that the timeouts allow for. A program may set a far higher limit to switch off the check of its
/// clocks, and its waits and its tombstones must still end.
pub(crate) const COVERED_SKEW_MAX: Duration = Duration::from_secs(60);

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// The age at which a forwarded or routed write is refused, because its sender may have given up on it.
    pub(crate) request_age_limit: Duration,
    /// How long a forwarded update waits for its reply.
    pub(crate) update_timeout: Duration,
    /// How long a routed request waits for a primary that still answers probes.
    pub(crate) routed_timeout: Duration,
    /// The age at which a message with entries is refused.
    pub(crate) message_age_limit: Duration,
    /// The delay between reaching a watermark and publishing it.
    pub(crate) publish_delay: Duration,
    /// The time by which a connected peer has noticed an event, by either node's clock.
    pub(crate) notice_delay: Duration,
    /// How long a node remembers that an expiry was reported.
    pub(crate) report_memory: Duration,
}

impl Timeouts {
    pub(crate) fn new(max_skew: Duration) -> Self {
        let skew = max_skew.min(COVERED_SKEW_MAX);
        let error = 2 * skew;
        let request_age_limit = 3 * SECOND + skew;
        let update_timeout = (request_age_limit + error + SECOND / 2).max(5 * SECOND);
        let message_age_limit = (ACK_TIMEOUT + error + SECOND).max(25 * SECOND);
        let notice_delay = (error + SECOND).max(2 * SECOND);
        let timeouts = Self {
            request_age_limit,
            update_timeout,
            routed_timeout: update_timeout.max(30 * SECOND),
            message_age_limit,
            publish_delay: (message_age_limit + error + SECOND).max(30 * SECOND),
            notice_delay,
            report_memory: 2 * notice_delay.max(FAILOVER_PATIENCE),
        };
        timeouts.assert_relations(error);
        timeouts
    }

    fn assert_relations(&self, error: Duration) {
        assert!(
            self.update_timeout.min(self.routed_timeout) > self.request_age_limit + error,
            "a write that was reported as lost must not begin after its client's next command"
        );
        assert!(self.message_age_limit > ACK_TIMEOUT + error, "a frame that is in time must be accepted");
        assert!(
            self.publish_delay > self.message_age_limit + error,
            "a tombstone must outlast the messages that were sent before it"
        );
        assert!(
            self.report_memory > self.notice_delay.max(FAILOVER_PATIENCE) + error,
            "the late report of another owner must be recognised as a repetition"
        );
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self::new(DEFAULT_SKEW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relations_hold_for_every_skew_and_waits_stay_bounded() {
        for skew in (0..700).map(|tenths| tenths * SECOND / 10).chain([Duration::MAX]) {
            assert!(Timeouts::new(skew).publish_delay < 300 * SECOND);
        }
    }

    /// Nodes of the previous release have these values as constants.
    #[test]
    fn default_skew_gives_the_released_timeouts() {
        let released = Timeouts {
            request_age_limit: 7 * SECOND / 2,
            update_timeout: 5 * SECOND,
            routed_timeout: 30 * SECOND,
            message_age_limit: 25 * SECOND,
            publish_delay: 30 * SECOND,
            notice_delay: 2 * SECOND,
            report_memory: 60 * SECOND,
        };
        assert_eq!(Timeouts::default(), released);
    }
}
