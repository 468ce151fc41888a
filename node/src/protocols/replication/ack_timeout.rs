//! The timeout for a peer that does not acknowledge frames.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::timeouts::SYNC_STALL_TIMEOUT;

/// The timeout only ends a channel whose receiver hangs. The connection's idle timeout detects a
/// peer or a link that has stopped.
pub(super) const HUNG_TIMEOUT: Duration = SYNC_STALL_TIMEOUT.saturating_mul(10);

/// Tracks the frames that were sent and not yet answered.
#[derive(Debug, Default)]
pub(super) struct AckTimeout {
    unanswered: usize,
    since: Option<Instant>,
}

impl AckTimeout {
    /// Records that a frame is being sent.
    pub(super) fn sent(&mut self, now: Instant) {
        if self.unanswered == 0 {
            self.since = Some(now);
        }
        self.unanswered += 1;
    }

    /// Records that a response has arrived.
    pub(super) fn answered(&mut self, now: Instant) {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.since = (self.unanswered > 0).then_some(now);
    }

    /// Returns the deadline for the next response, or `None` if no response is outstanding.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.since.map(|since| since + HUNG_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deadline_is_extended_by_responses_but_not_sends() {
        let (mut ack_timeout, start) = (AckTimeout::default(), Instant::now());
        assert_eq!(ack_timeout.deadline(), None);
        let at = |s| start + Duration::from_secs(s);
        ack_timeout.sent(at(0));
        ack_timeout.sent(at(10));
        assert_eq!(ack_timeout.deadline(), Some(at(0) + HUNG_TIMEOUT), "what is sent later gives no respite");
        ack_timeout.answered(at(14));
        assert_eq!(ack_timeout.deadline(), Some(at(14) + HUNG_TIMEOUT));
        ack_timeout.answered(at(28));
        assert_eq!(ack_timeout.deadline(), None, "an idle link is never overdue");
        ack_timeout.sent(at(100));
        assert_eq!(ack_timeout.deadline(), Some(at(100) + HUNG_TIMEOUT));
    }
}
