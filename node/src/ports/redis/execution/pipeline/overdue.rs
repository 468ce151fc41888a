//! Keeps a pipeline from waiting for the same silent owners once for each batch.
//!
//! When a request has waited in vain, those that have arrived behind it have waited as long, and are *overdue*. They
//! still use the owners that respond, but fail at once if they need one that does not.

use tokio::time::Instant;

use super::Pipeline;
use crate::protocols::forwarding::LAG_LIMIT;

impl Pipeline {
    /// Records that the owners have failed a request that `began` to wait for them then.
    pub(super) fn note_failed_wait(&mut self, began: Instant) {
        self.is_overdue |= self.has_client() && began.elapsed() >= LAG_LIMIT;
    }

    /// Call this when all received requests are answered. Later ones wait for their full time, unless they
    /// `have_arrived` already.
    #[inline]
    pub(crate) fn handle_drained(&mut self, have_arrived: impl FnOnce() -> bool) {
        self.is_overdue = self.is_overdue && have_arrived();
    }
}
