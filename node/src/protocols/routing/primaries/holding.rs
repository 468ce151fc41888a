//! Decides for how long a command waits for a primary.
//!
//! A takeover fits into [`HOLD_LIMIT`] once the members agree on who is absent. After a partition they notice the
//! absent nodes one after another, and each loss starts the takeover again.

use std::time::Duration;

use super::Primaries;
use crate::protocols::routing::HOLD_LIMIT;

/// The longest wait of a command, however often candidates are lost.
const HOLD_LIMIT_MAX: Duration = HOLD_LIMIT.saturating_mul(2);

impl Primaries {
    /// Returns whether a command that has waited this long for a primary must fail.
    pub(crate) fn is_overdue(&self, waited: Duration) -> bool {
        waited >= if self.is_failing_over() { HOLD_LIMIT_MAX } else { HOLD_LIMIT }
    }

    /// Returns whether a takeover that waits for all members may be under way, because a candidate was lost. Under the
    /// majority rule, a takeover does not wait for silent or slow members.
    pub(super) fn is_failing_over(&self) -> bool {
        let is_recent = |lost_ms: u64| Duration::from_millis(self.now_ms - lost_ms) < HOLD_LIMIT;
        !self.needs_majority && self.candidate_lost_ms.is_some_and(is_recent)
    }
}
