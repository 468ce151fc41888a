//! Stops time for expiry while a script or transaction runs.
//!
//! The script reads every key at the time of its start, so nothing that expires later may be dropped before
//! it ends. Background work stops at that time, reads hide what is due without dropping it, and a write or
//! merge that would drop it waits. Stamps keep following the clock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::{ReentrantMutex, ReentrantMutexGuard};

use super::lock_order::{Held, rank};
use super::worker;

/// The value of `at_ms` while time runs.
const RUNNING: u64 = u64::MAX;

/// The time at which one node's expiry stands still, if it does.
#[derive(Debug)]
pub(crate) struct Standstill {
    at_ms: AtomicU64,
    /// Held while time stands still. It is reentrant, because a script may itself merge a key that it recalls.
    lock: ReentrantMutex<()>,
}

/// A guard that lets time run again when it is dropped.
pub(crate) struct StandstillGuard<'a> {
    standstill: &'a Standstill,
    /// The enclosing transaction's time, or `RUNNING`.
    before_ms: u64,
    _locked: (ReentrantMutexGuard<'a, ()>, Held),
}

impl Default for Standstill {
    fn default() -> Self {
        Self { at_ms: AtomicU64::new(RUNNING), lock: ReentrantMutex::new(()) }
    }
}

impl Standstill {
    /// Stops time, and returns at which time it stands. A script within a transaction keeps that of the
    /// transaction.
    pub(crate) fn begin(&self, now_ms: impl Fn() -> u64) -> (StandstillGuard<'_>, u64) {
        let locked = self.lock();
        let before_ms = self.at_ms.load(SeqCst);
        if before_ms == RUNNING {
            // The clock is read again, so that no thread which has missed the first store has a later time.
            self.at_ms.store(now_ms(), SeqCst);
            self.at_ms.store(now_ms(), SeqCst);
        }
        (StandstillGuard { standstill: self, before_ms, _locked: locked }, self.at_ms.load(SeqCst))
    }

    fn lock(&self) -> (ReentrantMutexGuard<'_, ()>, Held) {
        let rank = if self.is_own() {
            Held::record::<rank::Standstill>()
        } else {
            Held::enter::<rank::Standstill>()
        };
        (worker::lock_reentrant(&self.lock), rank)
    }

    #[inline(always)]
    pub(crate) fn is_active(&self) -> bool {
        self.at_ms.load(SeqCst) != RUNNING
    }

    /// Returns whether this thread has stopped the time.
    pub(crate) fn is_own(&self) -> bool {
        self.lock.is_owned_by_current_thread()
    }

    /// Returns the time up to which data may be dropped as expired, given the current time.
    #[inline]
    pub(crate) fn limit(&self, now_ms: u64) -> u64 {
        now_ms.min(self.at_ms.load(SeqCst))
    }

    /// Waits until time runs, and calls `then` before it can stop again. The caller must hold no lock that a
    /// command takes.
    pub(crate) fn wait<R>(&self, then: impl FnOnce() -> R) -> R {
        let _locked = self.lock();
        then()
    }
}

impl StandstillGuard<'_> {
    /// Returns whether time still stands after this guard is dropped.
    pub(crate) fn is_nested(&self) -> bool {
        self.before_ms != RUNNING
    }
}

impl Drop for StandstillGuard<'_> {
    fn drop(&mut self) {
        self.standstill.at_ms.store(self.before_ms, SeqCst);
    }
}
