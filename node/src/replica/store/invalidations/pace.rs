//! Limits the processor time that sweeps for invalidated prefixes and patterns take.

use std::time::Duration;

use tokio::time::Instant;

/// The number of records tested per second, which takes about 0.3 % of a core.
const CHECKS_PER_SECOND: u64 = 30_000;
/// The maximum duration of a pass. A larger store is swept at a higher rate, because tombstones are not
/// collected during a pass.
const PASS_SECONDS_MAX: u64 = 60;
/// An idle node may do this much work at once, so a small store is swept immediately.
const BURST: Duration = Duration::from_secs(3);
/// Each record that is reclaimed pays for this many tests. Invalidating much of the store therefore frees its memory at full speed.
const CHECKS_PER_RECLAIMED: u64 = 64;
/// The minimum wait. Shorter waits accumulate, because waking up has a cost too.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// The work of one step of a sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SweepWork {
    /// The number of slots and records that were tested.
    pub(crate) looked: u64,
    /// The number of records that became tombstones.
    pub(crate) reclaimed: u64,
}

/// A token bucket, kept as the time at which it is full again.
#[derive(Debug)]
pub(crate) struct SweepPace {
    full_at: Instant,
}

impl SweepPace {
    pub(crate) fn new(now: Instant) -> Self {
        Self { full_at: now }
    }

    /// Charges a step in a store of `records` records. Returns the time until which the sweep must wait, if it must.
    pub(crate) fn charge(&mut self, work: SweepWork, records: u64, now: Instant) -> Option<Instant> {
        let rate = CHECKS_PER_SECOND.max(records / PASS_SECONDS_MAX);
        let looks = work.looked.saturating_sub(work.reclaimed * CHECKS_PER_RECLAIMED);
        self.full_at = self.full_at.max(now) + Duration::from_micros(looks * 1_000_000 / rate);
        let wait = (self.full_at - now).saturating_sub(BURST);
        (wait >= WAIT_MIN).then(|| now + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds that it takes to test `looks` records in a store of `records` records, if one in
    /// `one_in` is reclaimed.
    fn seconds(looks: u64, records: u64, one_in: u64) -> u64 {
        let start = Instant::now();
        let (mut pace, mut now) = (SweepPace::new(start), start);
        for _ in 0..looks / 1_000 {
            now = pace
                .charge(SweepWork { looked: 1_000, reclaimed: 1_000 / one_in }, records, now)
                .unwrap_or(now);
        }
        (now - start).as_secs()
    }

    #[test]
    fn small_store_is_swept_immediately_but_repeats_are_paced() {
        assert_eq!(seconds(90_000, 90_000, u64::MAX), 0);
        assert_eq!(seconds(10 * 90_000, 90_000, u64::MAX), 26);
    }

    #[test]
    fn a_pass_takes_a_minute_at_most() {
        assert!((50..60).contains(&seconds(1_700_000, 1_700_000, u64::MAX)));
        assert!((50..60).contains(&seconds(100_000_000, 100_000_000, u64::MAX)));
    }

    #[test]
    fn a_pass_that_reclaims_much_does_not_wait() {
        assert_eq!(seconds(10_000_000, 10_000_000, 50), 0);
    }
}
