//! Adapts the share of the cache that the [newcomers](super::newcomers) may take.
//!
//! A small share suits workloads with stable popularity, and a large share suits keys that are popular only
//! briefly. A key that returns just after its eviction would have been a hit if its kind had a little more room. As in
//! ARC, each such key therefore moves the share in favour of its kind.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The whole cache, in the fixed-point unit of shares.
const WHOLE: u64 = 1 << 40;
const SHARE_MIN: u64 = WHOLE / 32;
const SHARE_INITIAL: u64 = WHOLE / 10;
const SHARE_MAX: u64 = WHOLE / 4 * 3;
/// The number of entries by which a returning newcomer raises the share.
const STEP_ENTRIES: u64 = 14;
/// Longer steps would make the share of a small cache follow chance.
const STEP_MAX: u64 = WHOLE / 64;
/// The share falls by one entry for this many evicted newcomers, so that a long scan ends with the smallest share.
const EVICTIONS_PER_LOST_ENTRY: u64 = 64;

/// The evictions of one kind that make a generation, as a share of the cache.
const GENERATION: u64 = WHOLE / 8;
/// The number of generations that are told apart.
pub(super) const GENERATIONS: u8 = 32;
/// A key that returns within this many generations moves the share.
const RECENT_GENERATIONS: u8 = 2;
/// A key that returns later is a newcomer again. Otherwise a loop over too many keys would displace those in use.
const REMEMBERED_GENERATIONS: u8 = 10;

/// Whether an evicted key was still a newcomer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Victim {
    Newcomer,
    Settled,
}

/// How and when a key was evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct Ghost {
    pub(super) victim: Victim,
    pub(super) generation: u8,
}

/// The share, and the evictions of each kind of [`Victim`]. Updates lost in a race are harmless.
#[derive(Debug)]
pub(in crate::replica::store) struct Probation {
    share: AtomicU64,
    /// The share that one entry takes.
    entry: AtomicU64,
    /// The sum of the shares of all victims. It wraps around.
    evicted: [AtomicU64; 2],
}

impl Default for Probation {
    fn default() -> Self {
        Self { share: AtomicU64::new(SHARE_INITIAL), entry: AtomicU64::new(0), evicted: Default::default() }
    }
}

impl Probation {
    /// Sets the number of keys in the full cache.
    pub(super) fn set_entries(&self, entries: usize) {
        self.entry.store(WHOLE / entries.max(1) as u64, Relaxed);
    }

    /// Returns the newcomers' share of an amount.
    pub(super) fn share_of(&self, amount: usize) -> usize {
        (amount as u128 * u128::from(self.share.load(Relaxed)) / u128::from(WHOLE)) as usize
    }

    pub(super) fn handle_eviction(&self, victim: Victim) -> Ghost {
        let entry = self.entry.load(Relaxed);
        let evicted = &self.evicted[victim as usize];
        evicted.store(evicted.load(Relaxed).wrapping_add(entry), Relaxed);
        if victim == Victim::Newcomer {
            self.shrink(entry / EVICTIONS_PER_LOST_ENTRY);
        }
        Ghost { victim, generation: self.generation(victim) }
    }

    /// Returns the ghost of a key that is in use at another owner. Its return says nothing about the share.
    pub(super) fn ghost_in_use(&self) -> Ghost {
        let generation = self.generation(Victim::Settled).wrapping_sub(RECENT_GENERATIONS) % GENERATIONS;
        Ghost { victim: Victim::Settled, generation }
    }

    /// Adapts the share to a key that has returned. Returns whether that was soon enough to skip the probation.
    pub(super) fn handle_return(&self, ghost: Ghost) -> bool {
        let age = self.generation(ghost.victim).wrapping_sub(ghost.generation) % GENERATIONS;
        if age < RECENT_GENERATIONS {
            let step = STEP_MAX.min(STEP_ENTRIES * self.entry.load(Relaxed));
            match ghost.victim {
                Victim::Newcomer => self.share.store(SHARE_MAX.min(self.share.load(Relaxed) + step), Relaxed),
                // A settled key that stays is likely to be read more than once.
                Victim::Settled => self.shrink(step + step / 2),
            }
        }
        age < REMEMBERED_GENERATIONS
    }

    fn shrink(&self, step: u64) {
        self.share.store(SHARE_MIN.max(self.share.load(Relaxed).saturating_sub(step)), Relaxed);
    }

    fn generation(&self, victim: Victim) -> u8 {
        (self.evicted[victim as usize].load(Relaxed) / GENERATION) as u8 % GENERATIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRIES: usize = 6_400;

    fn full_cache() -> Probation {
        let probation = Probation::default();
        probation.set_entries(ENTRIES);
        probation
    }

    /// Evicts both kinds alternately for four turnovers, and returns the share in entries. One in `newcomers` evicted
    /// newcomers returns at once, and one in `settled` settled keys.
    fn share_after(probation: &Probation, newcomers: usize, settled: usize) -> usize {
        for number in 1..=2 * ENTRIES {
            for (victim, returns_every) in [(Victim::Newcomer, newcomers), (Victim::Settled, settled)] {
                let ghost = probation.handle_eviction(victim);
                if number % returns_every == 0 {
                    assert!(probation.handle_return(ghost));
                }
            }
        }
        probation.share_of(ENTRIES)
    }

    #[test]
    fn share_follows_the_kind_of_key_that_returns_more_often() {
        let probation = full_cache();
        assert_eq!(share_after(&probation, 10, 5), ENTRIES / 32);
        assert!(share_after(&probation, 5, 10) > ENTRIES / 100 * 70);
    }

    #[test]
    fn scan_ends_with_the_smallest_share() {
        let probation = full_cache();
        (0..5 * ENTRIES).for_each(|_| _ = probation.handle_eviction(Victim::Newcomer));
        assert_eq!(probation.share_of(ENTRIES), ENTRIES / 32);
    }

    #[test]
    fn late_return_leaves_the_share_alone_and_a_very_late_one_is_a_newcomer() {
        for (evictions, is_remembered) in [(ENTRIES / 2, true), (2 * ENTRIES, false)] {
            let probation = full_cache();
            let ghost = probation.handle_eviction(Victim::Settled);
            (0..evictions).for_each(|_| _ = probation.handle_eviction(Victim::Settled));
            let share = probation.share_of(ENTRIES);

            assert_eq!(probation.handle_return(ghost), is_remembered);
            assert!(probation.handle_return(probation.ghost_in_use()));
            assert_eq!(probation.share_of(ENTRIES), share);
        }
    }
}
