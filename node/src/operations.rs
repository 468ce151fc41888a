//! What clients have asked of a node, how often it failed and how long it took.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;

/// Upper bounds of the buckets of [`Durations`], in microseconds. One more bucket has all that took longer.
pub const BUCKET_BOUNDS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];
const BUCKETS: usize = BUCKET_BOUNDS_US.len() + 1;
/// Threads count in so many places, so that few share one.
const SHARDS: usize = 8;

pub(crate) const GROUPS: [OperationGroup; 3] =
    [OperationGroup::Read, OperationGroup::Write, OperationGroup::Other];
pub(crate) const LEVELS: [Consistency; 3] = [Consistency::One, Consistency::Quorum, Consistency::All];
pub(crate) const FAULTS: [Fault; 3] = [Fault::Request, Fault::Unavailable, Fault::Memory];

/// What an operation does with keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OperationGroup {
    /// It only reads.
    Read,
    /// It may write.
    Write,
    /// Neither, as `PING` or `INFO`.
    #[default]
    Other,
}

/// Why an operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Fault {
    /// The client asked for something wrong or forbidden.
    Request,
    /// Owners, a source or a clock were not as needed: it may work later.
    Unavailable,
    /// There was no room.
    Memory,
}

/// The commands of one group at the Redis door.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationsStatus {
    /// Which.
    pub group: OperationGroup,
    /// How long they took from their arrival to their reply, by consistency. Those that arrived together take as long as the last.
    pub durations: Vec<(Consistency, Durations)>,
    /// How many of them failed.
    pub failed: Vec<(Fault, u64)>,
}

/// A histogram of times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Durations {
    /// How many fell into each bucket; see [`BUCKET_BOUNDS_US`].
    pub buckets: [u64; BUCKETS],
    /// All of them together, in microseconds.
    pub sum_us: u64,
}

impl Durations {
    /// How many there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The time that this share of them has taken at most, estimated within its bucket; `None` if there are none.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let (mut rank, mut lower) = (share * self.count() as f64, 0.0);
        for (at, count) in self.buckets.iter().map(|count| *count as f64).enumerate() {
            let upper = BUCKET_BOUNDS_US.get(at).map_or(lower, |upper| *upper as f64);
            if count > 0.0 && rank <= count {
                return Duration::try_from_secs_f64((lower + (upper - lower) * rank / count) / 1e6).ok();
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }

    pub(crate) fn plus(self, other: &Self) -> Self {
        self.combined(other, u64::saturating_add)
    }

    pub(crate) fn combined(self, other: &Self, combine: fn(u64, u64) -> u64) -> Self {
        let buckets = std::array::from_fn(|at| combine(self.buckets[at], other.buckets[at]));
        Self { buckets, sum_us: combine(self.sum_us, other.sum_us) }
    }
}

#[derive(Debug, Default)]
struct Series {
    buckets: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

/// The counters behind [`OperationsStatus`].
#[derive(Debug, Default)]
pub(crate) struct Operations {
    shards: Box<[CachePadded<[[Series; LEVELS.len()]; GROUPS.len()]>; SHARDS]>,
    failed: [[AtomicU64; FAULTS.len()]; GROUPS.len()],
}

impl Operations {
    pub(crate) fn status(&self) -> Vec<OperationsStatus> {
        let durations = |group: OperationGroup, level: Consistency| {
            let series = self.shards.iter().map(|shard| &shard[group as usize][level as usize]);
            let read = |series: &Series| Durations {
                buckets: series.buckets.each_ref().map(|count| count.load(Relaxed)),
                sum_us: series.sum_us.load(Relaxed),
            };
            series.fold(Durations::default(), |sum, series| sum.plus(&read(series)))
        };
        let status = |group: OperationGroup| OperationsStatus {
            group,
            durations: LEVELS.map(|level| (level, durations(group, level))).into(),
            failed: FAULTS
                .map(|fault| (fault, self.failed[group as usize][fault as usize].load(Relaxed)))
                .into(),
        };
        GROUPS.map(status).into()
    }
}

#[cfg(feature = "redis")]
impl Operations {
    /// So many operations have each taken so long.
    pub(crate) fn observe(&self, group: OperationGroup, level: Consistency, count: u64, took: Duration) {
        static THREADS: AtomicU64 = AtomicU64::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Relaxed) as usize % SHARDS);

        let took_us = took.as_secs() * 1_000_000 + u64::from(took.subsec_micros());
        let series = &self.shards[SHARD.with(|shard| *shard)][group as usize][level as usize];
        let bucket = BUCKET_BOUNDS_US.iter().take_while(|bound| took_us > **bound).count();
        series.buckets[bucket].fetch_add(count, Relaxed);
        series.sum_us.fetch_add(took_us * count, Relaxed);
    }

    pub(crate) fn fail(&self, group: OperationGroup, fault: Fault) {
        self.failed[group as usize][fault as usize].fetch_add(1, Relaxed);
    }
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_the_buckets_of_their_ranks() {
        let operations = Operations::default();
        for (count, took_us) in [(90, 50), (9, 700), (1, 60_000_000)] {
            operations.observe(
                OperationGroup::Write,
                Consistency::Quorum,
                count,
                Duration::from_micros(took_us),
            );
        }
        let status = operations.status();
        let (level, durations) = status[1].durations[1];
        assert_eq!(
            (status[1].group, level, durations.count()),
            (OperationGroup::Write, Consistency::Quorum, 100)
        );
        let micros = |share| durations.quantile(share).map(|time| (time.as_secs_f64() * 1e6).round() as u64);
        assert_eq!([0.45, 0.99, 1.0].map(micros), [Some(25), Some(1_000), Some(5_000_000)]);
        assert_eq!(status[0].durations[0].1.quantile(0.5), None);
    }
}
