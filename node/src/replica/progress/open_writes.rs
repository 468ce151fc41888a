//! Tracks the local writes that may have a stamp but are not in the peers' logs yet.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crossbeam_utils::CachePadded;
use rumour_crdt::Hlc;

use crate::base::lock_order::Mutex;

/// Number of stripes. Threads have one each, so that every stripe is often without open writes even under load.
const STRIPES: usize = 64;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, SeqCst) % STRIPES;
}

pub(crate) struct OpenWrites {
    stripes: Box<[CachePadded<Stripe>; STRIPES]>,
    latest: CachePadded<Check>,
    /// A time before each open write that is not bound to a thread.
    long: Arc<Mutex<Vec<Hlc>>>,
}

#[derive(Default)]
struct Stripe {
    count: AtomicUsize,
    /// A check that preceded all of the stripe's open writes.
    after: Check,
}

/// The number of a call of [`OpenWrites::earlier`], and the bits of a time passed to [`OpenWrites::ended_until`].
#[derive(Default)]
struct Check {
    number: AtomicU64,
    time: AtomicU64,
}

/// A guard that must be held from before a write's stamp is minted until the write is logged or abandoned.
pub(crate) struct OpenWrite<'a>(&'a AtomicUsize);

/// A guard for a write that is stored long after its stamps were minted. It holds back only the time.
#[derive(Debug)]
pub(crate) struct LongWrite(Arc<Mutex<Vec<Hlc>>>, Hlc);

/// The writes that had begun when this was created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EarlierWrites(u64);

impl Default for OpenWrites {
    fn default() -> Self {
        Self {
            stripes: Box::new(std::array::from_fn(|_| CachePadded::default())),
            latest: CachePadded::default(),
            long: Arc::default(),
        }
    }
}

impl OpenWrites {
    #[inline]
    pub(crate) fn begin(&self) -> OpenWrite<'_> {
        // Read these before raising the count: once it is above zero, writes of other threads on this stripe rely on them.
        let number = self.latest.number.load(Acquire);
        let time = self.latest.time.load(Acquire);
        let stripe = self.own_stripe();
        if stripe.count.fetch_add(1, SeqCst) == 0 {
            stripe.after.number.store(number, Release);
            stripe.after.time.store(time, Release);
        }
        OpenWrite(&stripe.count)
    }

    /// Keeps this thread's present write open beyond its guard, until the thread calls [`end_kept`](Self::end_kept).
    pub(crate) fn keep_open(&self) {
        std::mem::forget(self.begin());
    }

    pub(crate) fn end_kept(&self) {
        drop(OpenWrite(&self.own_stripe().count));
    }

    /// Opens a write whose stamps will all exceed `clock`.
    pub(crate) fn begin_long(&self, clock: Hlc) -> LongWrite {
        self.long.lock().push(clock);
        LongWrite(self.long.clone(), clock)
    }

    #[inline]
    fn own_stripe(&self) -> &Stripe {
        &self.stripes[STRIPE.with(|stripe| *stripe) % STRIPES]
    }

    fn open(&self) -> impl Iterator<Item = &Check> {
        let used = self.stripes.iter().take(THREADS.load(SeqCst));
        used.filter(|stripe| stripe.count.load(SeqCst) > 0).map(|stripe| &stripe.after)
    }

    pub(crate) fn earlier(&self) -> EarlierWrites {
        EarlierWrites(self.latest.number.fetch_add(1, SeqCst))
    }

    /// Returns whether all of the `earlier` writes have ended.
    pub(crate) fn have_ended(&self, earlier: EarlierWrites) -> bool {
        self.open().all(|after| after.number.load(Acquire) > earlier.0)
    }

    /// Returns a time that all open writes exceed. `clock` is the node's clock, and the result if none is open.
    pub(crate) fn ended_until(&self, clock: Hlc) -> Hlc {
        if self.latest.time.load(Relaxed) < clock.bits() {
            self.latest.time.fetch_max(clock.bits(), SeqCst);
        }
        clock.min(self.open_after())
    }

    /// Returns a time that all writes exceed that are open now, or [`Hlc::MAX`] if there are none.
    pub(crate) fn open_after(&self) -> Hlc {
        let long = self.long.lock().iter().copied().fold(Hlc::MAX, Hlc::min);
        self.open().map(|after| Hlc::from_bits(after.time.load(Acquire))).fold(long, Hlc::min)
    }
}

impl Drop for OpenWrite<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Release);
    }
}

impl Drop for LongWrite {
    fn drop(&mut self) {
        let mut long = self.0.lock();
        if let Some(index) = long.iter().position(|time| *time == self.1) {
            long.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_waits_for_an_open_write_but_not_for_a_moment_without_any() {
        let writes = OpenWrites::default();
        let until = |clock| writes.ended_until(Hlc::from_bits(clock)).bits();
        assert_eq!(until(10), 10);
        let first = writes.begin();
        writes.keep_open();
        drop(first);
        let earlier = writes.earlier();
        assert_eq!([until(20), until(30)], [10, 10]);
        assert!(!writes.have_ended(earlier));
        writes.end_kept();
        let _second = writes.begin();
        assert_eq!(until(40), 30);
        assert!(writes.have_ended(earlier));
    }
}
