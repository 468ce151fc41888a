//! Decides when a receiver of messages has fallen too far behind.

use std::time::Duration;

use tokio::time::Instant;

/// The limits on the messages that wait for one receiver. A size of zero is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BacklogLimits {
    pub(crate) hard_bytes: usize,
    /// The size that the backlog may exceed for `soft_time`, so that a prompt receiver survives a burst.
    pub(crate) soft_bytes: usize,
    pub(crate) soft_time: Duration,
}

impl Default for BacklogLimits {
    /// The limits of subscribers in Redis.
    fn default() -> Self {
        Self { hard_bytes: 32 << 20, soft_bytes: 8 << 20, soft_time: Duration::from_secs(60) }
    }
}

impl BacklogLimits {
    pub(crate) const NONE: Self = Self { hard_bytes: 0, soft_bytes: 0, soft_time: Duration::ZERO };

    /// Returns whether a receiver with a backlog of `bytes` must be disconnected. Call it before each message is
    /// added, with the receiver's own `above_soft_since`.
    pub(crate) fn are_exceeded(
        &self,
        bytes: usize,
        above_soft_since: &mut Option<Instant>,
        now: impl FnOnce() -> Instant,
    ) -> bool {
        let is_above = |limit: usize| limit > 0 && bytes > limit;
        if !is_above(self.soft_bytes) {
            *above_soft_since = None;
            return is_above(self.hard_bytes);
        }
        let now = now();
        now - *above_soft_since.get_or_insert(now) >= self.soft_time || is_above(self.hard_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_applies_only_after_an_unbroken_period() {
        let limits = BacklogLimits { hard_bytes: 100, soft_bytes: 10, soft_time: Duration::from_secs(60) };
        let (start, mut since) = (Instant::now(), None);
        let exceeded = [(11, 0), (100, 59), (10, 60), (11, 61), (11, 120), (11, 121), (0, 122), (101, 122)]
            .map(|(bytes, second)| {
                limits.are_exceeded(bytes, &mut since, || start + Duration::from_secs(second))
            });
        assert_eq!(exceeded, [false, false, false, false, false, true, false, true]);
        let unlimited = BacklogLimits { hard_bytes: 0, soft_bytes: 0, soft_time: Duration::ZERO };
        assert!(!unlimited.are_exceeded(usize::MAX, &mut since, || start));
    }
}
