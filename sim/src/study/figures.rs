//! The figures of a run, and expectations about them.

use std::cmp::Ordering;
use std::fmt;

use super::tally::{ClusterTally, Counted, Tally};

pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) unit: Unit,
    pub(super) topic: Topic,
    source: Source,
}

/// The part of a scenario that a figure describes. A scenario without that part does not have the figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    General,
    Values,
    Counters,
    Retries,
    Locks,
    Queues,
    Loads,
    Rollouts,
}

enum Source {
    Clients(fn(&Tally) -> Option<f64>),
    Cluster(fn(&ClusterTally) -> Option<f64>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    Share,
    Milliseconds,
    Bytes,
}

const fn clients(name: &'static str, unit: Unit, of: fn(&Tally) -> Option<f64>) -> Figure {
    Figure { name, unit, topic: Topic::General, source: Source::Clients(of) }
}

const fn cluster(name: &'static str, unit: Unit, of: fn(&ClusterTally) -> Option<f64>) -> Figure {
    Figure { name, unit, topic: Topic::General, source: Source::Cluster(of) }
}

const fn count(name: &'static str, topic: Topic, of: fn(&Tally) -> Option<f64>) -> Figure {
    clients(name, Unit::Count, of).about(topic)
}

pub(super) static FIGURES: [Figure; 37] = [
    clients("requests", Unit::Count, |tally| Some(tally.requests() as f64)),
    clients("failed_requests", Unit::Count, |tally| Some(tally.failed() as f64)),
    clients("availability", Unit::Share, Tally::availability),
    cluster("availability_lowest", Unit::Share, |tally| tally.availability_lowest),
    clients("read_latency_p50", Unit::Milliseconds, |tally| tally.reads.percentile(50)),
    clients("read_latency_p99", Unit::Milliseconds, |tally| tally.reads.percentile(99)),
    clients("read_latency_max", Unit::Milliseconds, |tally| tally.reads.percentile(100)),
    clients("write_latency_p50", Unit::Milliseconds, |tally| tally.writes.percentile(50)),
    clients("write_latency_p99", Unit::Milliseconds, |tally| tally.writes.percentile(99)),
    clients("write_latency_max", Unit::Milliseconds, |tally| tally.writes.percentile(100)),
    clients("stale_reads", Unit::Share, Tally::stale_share),
    clients("staleness_p50", Unit::Milliseconds, |tally| tally.staleness.percentile(50)),
    clients("staleness_p90", Unit::Milliseconds, |tally| tally.staleness.percentile(90)),
    clients("staleness_p99", Unit::Milliseconds, |tally| tally.staleness.percentile(99)),
    clients("staleness_max", Unit::Milliseconds, |tally| tally.staleness.percentile(100)),
    clients("hit_ratio", Unit::Share, Tally::hit_ratio),
    cluster("hit_ratio_lowest", Unit::Share, |tally| tally.hit_ratio_lowest),
    count("lost_writes", Topic::Values, |tally| Some(tally.lost_writes as f64)),
    count("retries", Topic::Retries, |tally| Some(tally.count(Counted::Retry))),
    count("repeated_increments", Topic::Counters, |tally| Some(tally.repeated_increments as f64)),
    count("lock_grants", Topic::Locks, |tally| Some(tally.count(Counted::LockGrant))),
    count("double_holders", Topic::Locks, |tally| Some(tally.count(Counted::DoubleHolder))),
    count("expired_leases", Topic::Locks, |tally| Some(tally.count(Counted::ExpiredLease))),
    count("jobs", Topic::Queues, |tally| Some(tally.job_delays.count() as f64)),
    count("lost_jobs", Topic::Queues, |tally| Some(tally.count(Counted::LostJob))),
    count("repeated_jobs", Topic::Queues, |tally| Some(tally.count(Counted::RepeatedJob))),
    count("waiting_jobs", Topic::Queues, |tally| Some(tally.count(Counted::WaitingJob))),
    clients("job_delay_p50", Unit::Milliseconds, |tally| tally.job_delays.percentile(50))
        .about(Topic::Queues),
    clients("job_delay_p99", Unit::Milliseconds, |tally| tally.job_delays.percentile(99))
        .about(Topic::Queues),
    clients("job_delay_max", Unit::Milliseconds, |tally| tally.job_delays.percentile(100))
        .about(Topic::Queues),
    count("database_loads", Topic::Loads, |tally| Some(tally.loads())),
    count("database_loads_peak", Topic::Loads, |tally| Some(tally.loads_peak())),
    cluster("rollout_time", Unit::Milliseconds, |tally| Some(tally.rollout_ms)).about(Topic::Rollouts),
    cluster("conflicts", Unit::Count, |tally| Some(tally.conflicts as f64)),
    cluster("evictions", Unit::Count, |tally| Some(tally.evictions as f64)),
    cluster("time_to_converge", Unit::Milliseconds, |tally| {
        Some(tally.converged_after_ms.map_or(f64::INFINITY, |ms| ms as f64))
    }),
    cluster("bytes_between_zones", Unit::Bytes, |tally| Some(tally.bytes_between_zones as f64)),
];

impl Figure {
    const fn about(self, topic: Topic) -> Self {
        Self { topic, ..self }
    }

    /// Returns the figure's value, or `None` if nothing was measured. A single workload has no `cluster`.
    pub(super) fn value(&self, clients: &Tally, cluster: Option<&ClusterTally>) -> Option<f64> {
        match self.source {
            Source::Clients(of) => of(clients),
            Source::Cluster(of) => cluster.and_then(of),
        }
    }

    pub(super) fn is_per_workload(&self) -> bool {
        matches!(self.source, Source::Clients(_))
    }

    pub(super) fn json_name(&self) -> String {
        format!("{}{}", self.name, if self.unit == Unit::Milliseconds { "_ms" } else { "" })
    }
}

impl Unit {
    /// Formats a value for people.
    pub(super) fn show(self, value: Option<f64>) -> String {
        let Some(value) = value else { return "-".to_owned() };
        match self {
            _ if value.is_infinite() => "never".to_owned(),
            Self::Count => format!("{value}"),
            Self::Share => {
                // Rounding must not turn a few failures into 100 %, or a few stale reads into 0 %.
                let percent = if value > 0.0 && value < 1.0 {
                    (value * 100.0).clamp(0.001, 99.999)
                } else {
                    value * 100.0
                };
                format!("{} %", decimal(percent, if (1.0..99.0).contains(&percent) { 1 } else { 3 }))
            }
            Self::Milliseconds if value < 1e3 => format!("{} ms", decimal(value, 1)),
            Self::Milliseconds => format!("{} s", decimal(value / 1e3, 2)),
            Self::Bytes if value < 1e3 => format!("{value:.0} B"),
            Self::Bytes if value < 1e6 => format!("{} kB", decimal(value / 1e3, 1)),
            Self::Bytes if value < 1e9 => format!("{} MB", decimal(value / 1e6, 1)),
            Self::Bytes => format!("{} GB", decimal(value / 1e9, 1)),
        }
    }
}

/// Formats a number with at most `places` decimal places, without trailing zeros.
fn decimal(value: f64, places: usize) -> String {
    format!("{value:.places$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// A bound on a figure, such as `staleness_p99 < 200 ms`.
#[derive(Clone, Copy)]
pub(super) struct Expectation {
    pub(super) figure: &'static Figure,
    pub(super) relation: &'static Relation,
    pub(super) bound: f64,
}

pub(super) struct Relation {
    pub(super) sign: &'static str,
    holds: fn(Ordering) -> bool,
}

/// A sign comes before those that it begins with.
pub(super) static RELATIONS: [Relation; 5] = [
    Relation { sign: "<=", holds: Ordering::is_le },
    Relation { sign: ">=", holds: Ordering::is_ge },
    Relation { sign: "<", holds: Ordering::is_lt },
    Relation { sign: ">", holds: Ordering::is_gt },
    Relation { sign: "=", holds: Ordering::is_eq },
];

impl Expectation {
    /// Returns whether a value meets the expectation. A figure that was not measured meets none.
    pub(super) fn is_met_by(&self, value: Option<f64>) -> bool {
        value.and_then(|value| value.partial_cmp(&self.bound)).is_some_and(self.relation.holds)
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.figure.name, self.relation.sign, self.figure.unit.show(Some(self.bound)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_never_hides_a_failure() {
        let shown = [0.0, 1e-9, 0.5, 0.9995, 0.999_999_9, 1.0].map(|share| Unit::Share.show(Some(share)));
        assert_eq!(shown, ["0 %", "0.001 %", "50 %", "99.95 %", "99.999 %", "100 %"]);
    }
}
