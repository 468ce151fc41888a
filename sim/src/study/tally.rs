//! What clients observed, counted.

use std::collections::BTreeMap;

/// Exact counts of durations in whole milliseconds.
#[derive(Debug, Clone, Default)]
pub(super) struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    fn add(&mut self, ms: u64) {
        *self.0.entry(ms).or_default() += 1;
    }

    pub(super) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub(super) fn count_above_zero(&self) -> u64 {
        self.0.range(1..).map(|(_, count)| count).sum()
    }

    /// Returns the smallest duration that at least `percent` of the samples do not exceed.
    pub(super) fn percentile(&self, percent: u64) -> Option<f64> {
        let mut missing = (self.count() * percent).div_ceil(100);
        let reached = self.0.iter().find(|(_, count)| {
            missing = missing.saturating_sub(**count);
            missing == 0
        });
        reached.map(|(ms, _)| *ms as f64)
    }
}

/// An event of which only the number matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counted {
    Retry,
    LockGrant,
    DoubleHolder,
    ExpiredLease,
    RepeatedJob,
    LostJob,
    WaitingJob,
}

/// The result of one request, or another event at a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Sample {
    /// `stale_ms` is `None` if the age of the value cannot be known.
    Read {
        took_ms: u64,
        is_hit: bool,
        stale_ms: Option<u64>,
    },
    Write {
        took_ms: u64,
    },
    Failed(String),
    /// A job reached a worker for the first time.
    Job {
        delay_ms: u64,
    },
    /// A query to the database began.
    Load {
        at_ms: u64,
    },
    Counted(Counted),
}

/// The requests of a run, a workload or an interval.
#[derive(Debug, Clone, Default)]
pub(super) struct Tally {
    pub(super) reads: Histogram,
    pub(super) writes: Histogram,
    pub(super) staleness: Histogram,
    pub(super) hits: u64,
    /// Failed requests by their reason.
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) lost_writes: u64,
    pub(super) repeated_increments: u64,
    pub(super) job_delays: Histogram,
    loads_by_second: BTreeMap<u64, u64>,
    counts: BTreeMap<Counted, u64>,
}

/// What a run measured beyond its clients.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClusterTally {
    pub(super) conflicts: u64,
    pub(super) evictions: u64,
    /// `None` if the cluster did not converge.
    pub(super) converged_after_ms: Option<u64>,
    pub(super) bytes_between_zones: u64,
    pub(super) availability_lowest: Option<f64>,
    pub(super) hit_ratio_lowest: Option<f64>,
    /// The duration of the longest rollout. Infinite if one did not finish.
    pub(super) rollout_ms: f64,
}

impl Tally {
    pub(super) fn add(&mut self, sample: &Sample) {
        match *sample {
            Sample::Read { took_ms, is_hit, stale_ms } => {
                self.reads.add(took_ms);
                self.hits += u64::from(is_hit);
                stale_ms.into_iter().for_each(|ms| self.staleness.add(ms));
            }
            Sample::Write { took_ms } => self.writes.add(took_ms),
            Sample::Failed(ref reason) => *self.errors.entry(reason.clone()).or_default() += 1,
            Sample::Job { delay_ms } => self.job_delays.add(delay_ms),
            Sample::Load { at_ms } => *self.loads_by_second.entry(at_ms / 1000).or_default() += 1,
            Sample::Counted(event) => *self.counts.entry(event).or_default() += 1,
        }
    }

    pub(super) fn count(&self, event: Counted) -> f64 {
        self.counts.get(&event).copied().unwrap_or(0) as f64
    }

    pub(super) fn loads(&self) -> f64 {
        self.loads_by_second.values().sum::<u64>() as f64
    }

    /// Returns the loads of the busiest second.
    pub(super) fn loads_peak(&self) -> f64 {
        self.loads_by_second.values().copied().max().unwrap_or(0) as f64
    }

    pub(super) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub(super) fn requests(&self) -> u64 {
        self.reads.count() + self.writes.count() + self.failed()
    }

    pub(super) fn availability(&self) -> Option<f64> {
        share(self.requests() - self.failed(), self.requests())
    }

    pub(super) fn hit_ratio(&self) -> Option<f64> {
        share(self.hits, self.reads.count())
    }

    pub(super) fn stale_share(&self) -> Option<f64> {
        share(self.staleness.count_above_zero(), self.staleness.count())
    }
}

fn share(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), None);
        (1..=200).for_each(|ms| histogram.add(ms));
        let found = [50, 99, 100].map(|percent| histogram.percentile(percent));
        assert_eq!(found, [Some(100.0), Some(198.0), Some(200.0)]);
    }
}
