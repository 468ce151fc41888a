//! Locks that keep a node's other writers away from some slots, while reads and the writes of other slots go on.
//!
//! Ordinary writes take no such lock, and only wait while one is held. A holder never waits for the execution lock or
//! for a further slot, so there is no deadlock.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use super::lock_order::{Held, rank};
use super::worker::{self, Contention};

/// The number of locks. Several slots share each.
const STRIPES: usize = 4096;

thread_local! {
    static HOLDS_SLOTS: Cell<bool> = const { Cell::new(false) };
}

/// The locks of one node.
#[derive(Debug)]
pub(crate) struct SlotLocks(Box<[Stripe; STRIPES]>);

/// Unlocks the slots when it is dropped.
pub(crate) struct LockedSlots<'a> {
    stripes: Vec<(&'a AtomicBool, MutexGuard<'a, ()>)>,
    _rank: Held,
}

#[derive(Debug, Default)]
struct Stripe {
    mutex: Mutex<()>,
    /// The state of the mutex, which itself offers no sequentially consistent read.
    is_locked: AtomicBool,
    contention: Contention,
}

impl Stripe {
    fn lock(&self) -> MutexGuard<'_, ()> {
        let mutex = &self.mutex;
        let wait = || self.contention.wait(|time| mutex.try_lock_for(time), || worker::lock(mutex));
        mutex.try_lock().unwrap_or_else(wait)
    }
}

impl Default for SlotLocks {
    fn default() -> Self {
        Self(Box::new(std::array::from_fn(|_| Stripe::default())))
    }
}

impl SlotLocks {
    /// Locks slots in a fixed order. The thread must hold none yet.
    pub(crate) fn lock(&self, slots: impl Iterator<Item = u16>) -> LockedSlots<'_> {
        let mut indexes: SmallVec<usize, 16> = slots.map(stripe_of).collect();
        indexes.sort_unstable();
        indexes.dedup();

        let rank = Held::enter::<rank::Slots>();
        let mut held = Vec::with_capacity(indexes.len());
        for index in indexes {
            let stripe = &self.0[index];
            held.push((&stripe.is_locked, stripe.lock()));
            stripe.is_locked.store(true, SeqCst);
        }
        HOLDS_SLOTS.set(true);
        LockedSlots { stripes: held, _rank: rank }
    }

    /// Returns whether this thread must [wait](Self::wait) before it writes to a slot.
    #[inline]
    pub(crate) fn blocks(&self, slot: u16) -> bool {
        self.0[stripe_of(slot)].is_locked.load(SeqCst) && !HOLDS_SLOTS.get()
    }

    /// Waits until a slot is unlocked, and calls `then` before it can be locked again.
    pub(crate) fn wait<R>(&self, slot: u16, then: impl FnOnce() -> R) -> R {
        let _rank = Held::enter::<rank::Slots>();
        let _locked = self.0[stripe_of(slot)].lock();
        then()
    }
}

#[inline]
fn stripe_of(slot: u16) -> usize {
    usize::from(slot) % STRIPES
}

impl Drop for LockedSlots<'_> {
    fn drop(&mut self) {
        HOLDS_SLOTS.set(false);
        for (is_locked, _) in &self.stripes {
            is_locked.store(false, SeqCst);
        }
    }
}
