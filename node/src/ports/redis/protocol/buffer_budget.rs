//! The limits on the buffer memory of each connection, and of all together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::lock_order::Mutex;

/// The lowest effective limit. A lower one would refuse ordinary requests.
const LIMIT_BYTES_MIN: usize = 1024 * 1024;
/// The size in bytes up to which a buffer does not count against the budget.
pub(crate) const UNCOUNTED_BYTES: usize = 64 * 1024;

/// The limits on the memory that a Redis port uses for its clients. Zero is no limit, and less than 1 MiB counts as 1 MiB.
///
/// A request that exceeds a limit is refused. A client that exceeds one while it reads no replies is disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BufferLimits {
    /// The requests, transactions and unread replies of all clients, without buffers of up to 64 KiB. The default of
    /// 512 MiB stands for a sixteenth of the container or machine if that is less, and for at least four of the longest values.
    pub total_bytes: usize,
    /// One client's transaction, and separately the requests that wait until it reads its replies. The default of
    /// 256 MiB stands for half of the total while that has its default too.
    pub query_bytes: usize,
    /// Whether a setting has named the size, which then stands for itself even if it equals the default.
    pub(crate) is_total_named: bool,
    pub(crate) is_query_named: bool,
}

impl Default for BufferLimits {
    fn default() -> Self {
        Self { total_bytes: 512 << 20, query_bytes: 256 << 20, is_total_named: false, is_query_named: false }
    }
}

/// The limit that a client has exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Overflow {
    #[error(
        "the client's waiting requests take more than {0} bytes; send fewer at a time, or raise client-query-buffer-limit"
    )]
    Query(usize),
    #[error("the memory for client requests and replies is full; try again, or raise maxmemory-clients")]
    Total,
    #[error("the client's unread replies exceed client-output-buffer-limit")]
    Output,
    #[error("the client reads no replies, and has not authenticated")]
    Unauthenticated,
}

impl Overflow {
    /// Returns the code of the error reply.
    pub(crate) fn code(self) -> &'static str {
        if self == Self::Total { "OOM" } else { "ERR" }
    }
}

/// The memory used by all buffers, and the [`BufferLimits`].
#[derive(Debug)]
pub(crate) struct BufferBudget {
    taken: AtomicUsize,
    /// The limits in effect.
    total_bytes: AtomicUsize,
    query_bytes: AtomicUsize,
    /// The chosen limits, and the total that the default stands for on this node.
    chosen: Mutex<(BufferLimits, usize)>,
}

impl Default for BufferBudget {
    fn default() -> Self {
        let limits = BufferLimits::default();
        Self {
            taken: AtomicUsize::new(0),
            total_bytes: limits.total_bytes.into(),
            query_bytes: limits.query_bytes.into(),
            chosen: Mutex::new((limits, limits.total_bytes)),
        }
    }
}

impl BufferBudget {
    /// Returns the limits in effect.
    pub(crate) fn limits(&self) -> BufferLimits {
        BufferLimits {
            total_bytes: self.total_bytes.load(Relaxed),
            query_bytes: self.query_bytes.load(Relaxed),
            ..BufferLimits::default()
        }
    }

    /// Returns the limits as they were set.
    pub(crate) fn chosen_limits(&self) -> BufferLimits {
        self.chosen.lock().0
    }

    pub(crate) fn set_limits(&self, limits: BufferLimits) {
        self.update(|(chosen, _)| *chosen = limits);
    }

    /// Sets the total that the default stands for.
    pub(crate) fn scale_default(&self, bytes: usize) {
        self.update(|(_, scaled)| *scaled = bytes);
    }

    fn update(&self, change: impl FnOnce(&mut (BufferLimits, usize))) {
        let mut state = self.chosen.lock();
        change(&mut state);
        let (chosen, scaled) = *state;
        let default = BufferLimits::default();
        let has_total = chosen.is_total_named || chosen.total_bytes != default.total_bytes;
        let has_query = chosen.is_query_named || chosen.query_bytes != default.query_bytes;
        let default_query = if has_total { default.query_bytes.max(scaled / 2) } else { scaled / 2 };
        self.total_bytes.store(if has_total { chosen.total_bytes } else { scaled }, Relaxed);
        self.query_bytes.store(if has_query { chosen.query_bytes } else { default_query }, Relaxed);
    }

    /// Returns the size that all buffers together may have.
    pub(crate) fn capacity(&self) -> usize {
        effective(&self.total_bytes)
    }
}

fn effective(limit: &AtomicUsize) -> usize {
    match limit.load(Relaxed) {
        0 => usize::MAX,
        bytes => bytes.max(LIMIT_BYTES_MIN),
    }
}

/// One buffer's share of the budget. It is released on drop.
#[derive(Debug, Default)]
pub(crate) struct BufferShare {
    budget: Arc<BufferBudget>,
    bytes: usize,
}

impl BufferShare {
    pub(crate) fn of(budget: &Arc<BufferBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: 0 }
    }

    /// Accounts for a buffer that already has this size, even above the limit. Returns whether all buffers
    /// are within the limit.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let bytes = if bytes <= UNCOUNTED_BYTES { 0 } else { bytes };
        let taken = self.budget.taken.fetch_add(bytes, Relaxed).saturating_add(bytes) - self.bytes;
        self.budget.taken.fetch_sub(self.bytes, Relaxed);
        self.bytes = bytes;
        bytes == 0 || taken <= self.budget.capacity()
    }

    /// Like [`resize`](Self::resize), for requests, to which the limit of one client applies as well.
    #[inline]
    pub(crate) fn resize_for_requests(&mut self, bytes: usize) -> Result<(), Overflow> {
        if bytes > LIMIT_BYTES_MIN {
            let limit = effective(&self.budget.query_bytes);
            if bytes > limit {
                return Err(Overflow::Query(limit));
            }
        }
        if self.resize(bytes) { Ok(()) } else { Err(Overflow::Total) }
    }

    /// Reserves this size for a buffer. Returns `false` if the limit does not allow the buffer to grow.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let bytes = if bytes <= UNCOUNTED_BYTES { 0 } else { bytes };
        if bytes > self.bytes {
            let more = bytes - self.bytes;
            if self.budget.taken.fetch_add(more, Relaxed).saturating_add(more) > self.budget.capacity() {
                self.budget.taken.fetch_sub(more, Relaxed);
                return false;
            }
        } else if bytes < self.bytes {
            self.budget.taken.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.budget.taken.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unset_limits_scale_with_the_memory() {
        let budget = BufferBudget::default();
        budget.scale_default(32 << 20);
        let mebibytes = || [budget.limits().total_bytes >> 20, budget.limits().query_bytes >> 20];
        assert_eq!(mebibytes(), [32, 16]);
        budget.set_limits(BufferLimits { is_total_named: true, ..BufferLimits::default() });
        assert_eq!(mebibytes(), [512, 256]);
    }

    #[test]
    fn total_buffer_memory_is_bounded_and_released() {
        let budget =
            Arc::new(BufferBudget { total_bytes: (16 * UNCOUNTED_BYTES).into(), ..BufferBudget::default() });
        let mut shares: Vec<BufferShare> = (0..20).map(|_| BufferShare::of(&budget)).collect();
        assert!(shares.iter_mut().all(|share| share.resize(UNCOUNTED_BYTES)), "small ones are free");
        let taken = shares.iter_mut().filter_map(|share| share.resize(3 * UNCOUNTED_BYTES).then_some(()));
        assert_eq!(taken.count(), 5);
        assert!(shares[0].resize(UNCOUNTED_BYTES * 2) && !shares[9].resize(3 * UNCOUNTED_BYTES));
        assert!(shares[0].resize(0) && shares[9].resize(3 * UNCOUNTED_BYTES));
        assert!(!shares[0].take(9 * UNCOUNTED_BYTES) && shares[0].take(0));
        drop(shares);
        assert_eq!(budget.taken.load(Relaxed), 0);
    }
}
