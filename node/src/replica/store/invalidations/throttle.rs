//! Batches work that costs the same for one invalidation as for many: a request to a peer, or locking every shard.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two batches while invalidations keep coming.
pub(super) const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The number of batches that may run back to back after a quiet period, so that a client's few consecutive
/// invalidations never wait.
pub(super) const BURST: u32 = 16;

/// A token bucket, kept as the time at which it is full again.
#[derive(Debug)]
pub(crate) struct Throttle {
    full_at: Instant,
}

impl Throttle {
    pub(crate) fn new(now: Instant) -> Self {
        Self { full_at: now }
    }

    /// Takes a token for one batch.
    ///
    /// # Errors
    /// Returns the time at which the next token is available.
    pub(crate) fn take(&mut self, now: Instant) -> Result<(), Instant> {
        let full_at = self.full_at.max(now) + BATCH_INTERVAL;
        let wait = (full_at - now).saturating_sub(BATCH_INTERVAL * BURST);
        if !wait.is_zero() {
            return Err(now + wait);
        }
        self.full_at = full_at;
        Ok(())
    }
}
