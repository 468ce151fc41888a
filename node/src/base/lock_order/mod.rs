//! Locks whose order is checked.
//!
//! The simulator runs on one thread and cannot find a deadlock between two. With this check, any test that takes two
//! locks in the wrong order fails. A lock under which others are taken names its [rank] in its type. Any other lock is
//! a *leaf*, under which nothing may be locked.

pub(crate) mod rank;

use std::cell::RefCell;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use self::rank::{Leaf, Rank};
use super::worker;

/// Whether the order is checked. The project's Cargo configuration sets the variable, so that the debug build of an
/// embedding service never panics over a rank that is merely missing.
const IS_CHECKED: bool = cfg!(debug_assertions) && option_env!("RUMOUR_CHECK_LOCK_ORDER").is_some();

pub(crate) type Mutex<T, R = Leaf> = Ranked<parking_lot::Mutex<T>, R>;
pub(crate) type RwLock<T, R = Leaf> = Ranked<parking_lot::RwLock<T>, R>;
pub(crate) type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
pub(crate) type ReadGuard<'a, T> = Guard<parking_lot::RwLockReadGuard<'a, T>>;
pub(crate) type WriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;

/// A lock with the rank `R`.
#[derive(Debug, Default)]
pub(crate) struct Ranked<L, R>(L, PhantomData<R>);

pub(crate) struct Guard<G>(G, Held);

impl<L, R: Rank> Ranked<L, R> {
    /// Checks the order, and then takes the lock with `wait`.
    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn acquire<'a, G>(&'a self, wait: impl FnOnce(&'a L) -> G) -> Guard<G> {
        let held = Held::enter::<R>();
        Guard(wait(&self.0), held)
    }

    /// Takes the lock with an `attempt` that gives up. That cannot deadlock, so it is allowed in any order.
    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn try_acquire<'a, G>(&'a self, attempt: impl FnOnce(&'a L) -> Option<G>) -> Option<Guard<G>> {
        Some(Guard(attempt(&self.0)?, Held::record::<R>()))
    }
}

impl<T, R: Rank> Mutex<T, R> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value), PhantomData)
    }

    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.acquire(parking_lot::Mutex::lock)
    }

    /// Locks a mutex that may be held for long, without stalling the thread's other tasks.
    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock_blocking(&self) -> MutexGuard<'_, T> {
        self.acquire(worker::lock)
    }

    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.try_acquire(parking_lot::Mutex::try_lock)
    }
}

impl<T, R: Rank> From<T> for Mutex<T, R> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T, R: Rank> RwLock<T, R> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value), PhantomData)
    }

    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn read(&self) -> ReadGuard<'_, T> {
        self.acquire(parking_lot::RwLock::read)
    }

    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn write(&self) -> WriteGuard<'_, T> {
        self.acquire(parking_lot::RwLock::write)
    }

    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn try_read(&self) -> Option<ReadGuard<'_, T>> {
        self.try_acquire(parking_lot::RwLock::try_read)
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn try_write(&self) -> Option<WriteGuard<'_, T>> {
        self.try_acquire(parking_lot::RwLock::try_write)
    }
}

impl<'a, T> WriteGuard<'a, T> {
    pub(crate) fn downgrade(self) -> ReadGuard<'a, T> {
        Guard(parking_lot::RwLockWriteGuard::downgrade(self.0), self.1)
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    #[inline(always)]
    fn deref(&self) -> &G::Target {
        &self.0
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.0
    }
}

thread_local! {
    /// The positions of the ranks that this thread holds.
    static HELD: RefCell<HeldRanks> = const { RefCell::new(HeldRanks { counts: [0; u128::BITS as usize], bits: 0 }) };
}

struct HeldRanks {
    /// An attempt may take several locks of one rank.
    counts: [u16; u128::BITS as usize],
    /// One bit for each count that is not zero.
    bits: u128,
}

/// Records that this thread holds a rank, until it is dropped. It is empty unless the order is checked.
pub(crate) struct Held([u8; IS_CHECKED as usize]);

impl Held {
    #[inline(always)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn enter<R: Rank>() -> Self {
        if IS_CHECKED && let Some(latest) = HELD.with_borrow(|held| held.bits.checked_ilog2()) {
            let name = |position| rank::NAMES[position as usize];
            assert!(
                latest < R::POSITION.into(),
                "a lock of the rank {} was taken under one of the rank {}: see base/lock_order/rank.rs",
                name(R::POSITION.into()),
                name(latest),
            );
        }
        Self::record::<R>()
    }

    #[inline(always)]
    pub(crate) fn record<R: Rank>() -> Self {
        if IS_CHECKED {
            HELD.with_borrow_mut(|held| {
                held.counts[usize::from(R::POSITION)] += 1;
                held.bits |= 1 << R::POSITION;
            });
        }
        Self([R::POSITION; IS_CHECKED as usize])
    }
}

impl Drop for Held {
    #[inline(always)]
    fn drop(&mut self) {
        if let Some(&position) = self.0.first() {
            HELD.with_borrow_mut(|held| {
                let count = &mut held.counts[usize::from(position)];
                *count -= 1;
                if *count == 0 {
                    held.bits &= !(1 << position);
                }
            });
        }
    }
}

#[cfg(debug_assertions)]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "rank Cluster was taken under one of the rank Shard")]
    fn earlier_rank_cannot_be_locked_under_a_later_one() {
        let cluster = Mutex::<(), rank::Cluster>::default();
        let shard = Mutex::<(), rank::Shard>::default();
        drop((cluster.lock(), shard.lock()));
        drop((shard.lock(), cluster.try_lock()));
        drop((shard.lock(), cluster.lock()));
    }

    #[test]
    #[should_panic(expected = "rank Leaf was taken under one of the rank Leaf")]
    fn nothing_can_be_locked_under_a_leaf() {
        let mutex = Mutex::<()>::default();
        let table = RwLock::<()>::default();
        drop((mutex.lock(), table.read()));
    }
}
