//! Counts the local writes that may have a stamp but are not in the peers' queues yet.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed, Ordering::Release, Ordering::SeqCst};

use crossbeam_utils::CachePadded;

/// Number of counters. Threads have one each, so that every counter is often zero even under load.
const STRIPES: usize = u64::BITS as usize;
/// Number of times that a counter is read before its write is left to the next check.
const READS: usize = 256;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
}

pub(crate) struct OpenWrites(Box<[CachePadded<AtomicUsize>; STRIPES]>);

/// A guard that must be held from before a write's stamp is minted until the write is queued or abandoned.
pub(crate) struct OpenWrite<'a>(&'a AtomicUsize);

/// The counters that may still include a write that was open when this was created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EarlierWrites(u64);

impl Default for OpenWrites {
    fn default() -> Self {
        Self(Box::new(std::array::from_fn(|_| CachePadded::default())))
    }
}

impl OpenWrites {
    #[inline]
    pub(crate) fn begin(&self) -> OpenWrite<'_> {
        let count = &self.0[STRIPE.with(|stripe| *stripe) % STRIPES];
        count.fetch_add(1, SeqCst);
        OpenWrite(count)
    }

    /// Returns whether all of the `earlier` writes have ended. Remembers those that have.
    pub(crate) fn have_ended(&self, earlier: &mut EarlierWrites) -> bool {
        for (stripe, count) in self.0.iter().enumerate() {
            if earlier.0 >> stripe & 1 == 1 && (0..READS).any(|_| count.load(SeqCst) == 0) {
                earlier.0 &= !(1 << stripe);
            }
        }
        earlier.0 == 0
    }
}

impl EarlierWrites {
    pub(crate) const ALL: Self = Self(u64::MAX);
}

impl Drop for OpenWrite<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Release);
    }
}
