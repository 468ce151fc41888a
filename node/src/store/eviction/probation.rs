//! Adapts the share of the cache that the [newcomers](super::newcomers) may take.
//!
//! A small share suits workloads with stable popularity, and a large share suits keys that are popular only
//! briefly. As in ARC, the share adapts to evicted keys that return: it grows while evicted newcomers return
//! more often than other evicted keys.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Denominator of the share. The share is at least one part.
const PARTS: usize = 64;
const PARTS_MAX: usize = 28;
/// Number of one-part adjustments of the share per full turnover of the cache.
const STEPS_PER_TURNOVER: usize = 16;
const EVICTIONS_PER_STEP_MIN: usize = 16;
/// Each step reduces the event counts by `1 / DECAY`.
const DECAY: usize = 8;
/// If at most `1 / SCAN_RETURNS` of the evicted newcomers return, they are treated as a scan and get the
/// smallest share.
const SCAN_RETURNS: usize = 256;

/// Whether an evicted key was still a newcomer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum Victim {
    Newcomer,
    Settled,
}

/// Recent evictions and returns for each kind of [`Victim`]. Updates lost in a race are harmless.
#[derive(Debug)]
pub(in crate::store) struct Probation {
    parts: AtomicUsize,
    evicted: [AtomicUsize; 2],
    returned: [AtomicUsize; 2],
    since_step: AtomicUsize,
}

impl Default for Probation {
    /// The share starts at its largest, because a cache that has just filled knows little about popularity.
    fn default() -> Self {
        Self {
            parts: AtomicUsize::new(PARTS_MAX),
            evicted: Default::default(),
            returned: Default::default(),
            since_step: Default::default(),
        }
    }
}

impl Probation {
    pub(in crate::store) fn note_evicted(&self, victim: Victim) {
        self.evicted[victim as usize].fetch_add(1, Relaxed);
    }

    pub(in crate::store) fn note_returned(&self, victim: Victim) {
        self.returned[victim as usize].fetch_add(1, Relaxed);
    }

    /// Returns how many newcomers are worth tracking in a cache with `records` records.
    pub(in crate::store) fn tracked(&self, records: usize) -> usize {
        records * (self.parts.load(Relaxed) + 4) / PARTS
    }

    /// Returns the maximum number of newcomers in a cache with `records` records. Each call counts as one eviction.
    pub(in crate::store) fn next_limit(&self, records: usize) -> usize {
        if self.since_step.fetch_add(1, Relaxed) >= (records / STEPS_PER_TURNOVER).max(EVICTIONS_PER_STEP_MIN)
        {
            self.since_step.store(0, Relaxed);
            self.step();
        }
        let [evicted, returned] =
            [&self.evicted, &self.returned].map(|counts| counts[Victim::Newcomer as usize].load(Relaxed));
        let is_scan = returned * SCAN_RETURNS <= evicted;
        records * if is_scan { 1 } else { self.parts.load(Relaxed) } / PARTS
    }

    /// Counts the evictions that followed one call of [`next_limit`](Self::next_limit), beyond the first.
    pub(in crate::store) fn count_further(&self, evictions: usize) {
        self.since_step.fetch_add(evictions, Relaxed);
    }

    fn step(&self) {
        let decay = |count: &AtomicUsize| {
            let before = count.load(Relaxed);
            count.store(before - before.div_ceil(DECAY), Relaxed);
            before as u128
        };
        let [new_evicted, settled_evicted] = self.evicted.each_ref().map(decay);
        let [new_returned, settled_returned] = self.returned.each_ref().map(decay);
        // Newcomers must return 25% more often, because a retained settled key is likely to be read more than
        // once.
        let grows = 4 * new_returned * settled_evicted >= 5 * settled_returned * new_evicted;
        let parts = self.parts.load(Relaxed);
        self.parts.store(if grows { parts + 1 } else { parts - 1 }.clamp(1, PARTS_MAX), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: usize = 6_400;

    /// Evicts both kinds alternately for four turnovers. One in `newcomers` evicted newcomers returns, and
    /// one in `settled` settled keys.
    fn limit_after(probation: &Probation, newcomers: usize, settled: usize) -> usize {
        let mut limit = 0;
        for number in 1..=2 * RECORDS {
            for (victim, returns_every) in [(Victim::Newcomer, newcomers), (Victim::Settled, settled)] {
                limit = probation.next_limit(RECORDS);
                probation.note_evicted(victim);
                if number % returns_every == 0 {
                    probation.note_returned(victim);
                }
            }
        }
        limit
    }

    #[test]
    fn the_share_follows_the_kind_of_key_that_returns_more_often() {
        let probation = Probation::default();
        assert_eq!(limit_after(&probation, 10, 5), RECORDS / PARTS);
        assert_eq!(limit_after(&probation, 5, 10), RECORDS * PARTS_MAX / PARTS);
    }

    #[test]
    fn a_scan_gets_the_smallest_share_from_the_start() {
        let probation = Probation::default();
        assert_eq!(probation.next_limit(RECORDS), RECORDS / PARTS);
        assert_eq!(limit_after(&probation, usize::MAX, usize::MAX), RECORDS / PARTS);
    }
}
