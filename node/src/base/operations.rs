//! Counts, failures and latencies of client operations.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};

use crate::base::consistency::Consistency;

/// Upper bounds of the buckets of [`Durations`], in microseconds. An additional bucket holds all longer
/// durations.
pub const BUCKET_BOUNDS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];
const BUCKETS: usize = BUCKET_BOUNDS_US.len() + 1;
/// The number of counter shards, which reduces contention between threads.
const SHARDS: usize = 8;

pub(crate) const GROUPS: [OperationGroup; 3] =
    [OperationGroup::Read, OperationGroup::Write, OperationGroup::Other];
pub(crate) const LEVELS: [Consistency; 3] = [Consistency::One, Consistency::Quorum, Consistency::All];
pub(crate) const FAULTS: [Fault; 3] = [Fault::Request, Fault::Unavailable, Fault::Memory];

/// The class of an operation, by how it accesses keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OperationGroup {
    /// The operation only reads.
    Read,
    /// The operation may write.
    Write,
    /// The operation neither reads nor writes keys, such as `PING` or `INFO`.
    #[default]
    Other,
}

/// The reason why an operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Fault {
    /// The request was invalid or not permitted.
    Request,
    /// Owners or a source were unavailable, or a clock was faulty. A retry may succeed.
    Unavailable,
    /// The memory limit was reached.
    Memory,
}

/// Statistics for one group of commands on the Redis port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationsStatus {
    /// The command group.
    pub group: OperationGroup,
    /// Latency from arrival to reply, by consistency. Commands that arrived together all count with the
    /// latency of the last one.
    pub durations: Vec<(Consistency, Durations)>,
    /// The number of failed commands, by cause.
    pub failed: Vec<(Fault, u64)>,
}

/// A latency histogram.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Durations {
    /// The number of samples in each bucket; see [`BUCKET_BOUNDS_US`].
    pub buckets: [u64; BUCKETS],
    /// The sum of all samples, in microseconds.
    pub sum_us: u64,
}

impl Durations {
    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the quantile `share` (0 to 1), interpolated within its bucket, or `None` if there are no
    /// samples.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut rank = share * self.count() as f64;
        let mut lower = 0.0;
        for (at, count) in self.buckets.iter().map(|count| *count as f64).enumerate() {
            let upper = BUCKET_BOUNDS_US.get(at).map_or(lower, |upper| *upper as f64);
            if count > 0.0 && rank <= count {
                return Duration::try_from_secs_f64((lower + (upper - lower) * rank / count) / 1e6).ok();
            }
            rank -= count;
            lower = upper;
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

    /// Records `count` operations that each lasted `took`.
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

#[cfg(test)]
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
