//! Computes cluster-wide rates for the last 15 minutes from the counters of all nodes.

use std::collections::{BTreeMap, VecDeque};

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use crate::replica::report::status::{Durations, Figures};

const SAMPLES_LIMIT: usize = 180;

/// The activity of all responding nodes since the previous sample. Operations are reads and writes on their
/// Redis ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sample {
    /// The time of the sample, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Operations per second.
    pub ops_per_s: f64,
    /// Failed operations per second, excluding client errors.
    pub errors_per_s: f64,
    /// The fraction of lookups that were hits; `None` if there were no lookups.
    pub hit_ratio: Option<f64>,
    /// The median latency in seconds; `None` if there were no operations.
    pub p50_s: Option<f64>,
    /// The 99th percentile of the latency, in seconds.
    pub p99_s: Option<f64>,
    /// The longest replication lag, in seconds.
    pub lag_s: f64,
    /// The memory used by the entries of all nodes.
    pub memory_bytes: u64,
}

/// The statistics that one member reported.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberFigures {
    /// The member's software version.
    pub version: String,
    /// The number of keys that the member holds.
    pub keys: u64,
    /// The age of the member's oldest unreplicated write, in seconds.
    pub lag_s: f64,
    /// The memory used by the member's entries.
    pub memory_bytes: u64,
    /// The member's memory limit; 0 for none.
    pub memory_max_bytes: u64,
    /// Operations per second.
    pub ops_per_s: f64,
}

#[derive(Debug, Clone, Default)]
pub(in crate::ports::admin) struct History {
    pub(super) samples: VecDeque<Sample>,
    /// The figures and operations per second of the nodes that responded in the last round.
    pub(super) latest: BTreeMap<NodeId, (Figures, f64)>,
}

impl History {
    pub(super) fn add(&mut self, at_ms: u64, all: BTreeMap<NodeId, Figures>) {
        let mut earlier = std::mem::take(&mut self.latest);
        let is_first = earlier.is_empty();
        let mut sample = Sample { at_ms, ..Sample::default() };
        let mut durations = Durations::default();
        let mut lookups = 0_u64;
        let mut hits = 0_u64;
        for (node, now) in all {
            sample.lag_s = sample.lag_s.max(now.lag_ms as f64 / 1e3);
            sample.memory_bytes = sample.memory_bytes.saturating_add(now.memory_bytes);
            let mut ops_per_s = 0.0;
            // Skip a node that has restarted, because its counters were reset.
            if let Some((before, _)) =
                earlier.remove(&node).filter(|(before, _)| before.uptime_ms < now.uptime_ms)
            {
                let seconds = (now.uptime_ms - before.uptime_ms) as f64 / 1e3;
                let since = now.durations.combined(&before.durations, u64::saturating_sub);
                ops_per_s = since.count() as f64 / seconds;
                sample.errors_per_s += now.failed.saturating_sub(before.failed) as f64 / seconds;
                durations = durations.plus(&since);
                lookups = lookups.saturating_add(now.lookups.saturating_sub(before.lookups));
                hits = hits.saturating_add(now.hits.saturating_sub(before.hits));
            }
            sample.ops_per_s += ops_per_s;
            self.latest.insert(node, (now, ops_per_s));
        }
        sample.hit_ratio = (lookups > 0).then(|| (hits as f64 / lookups as f64).min(1.0));
        [sample.p50_s, sample.p99_s] =
            [0.5, 0.99].map(|share| durations.quantile(share).map(|time| time.as_secs_f64()));
        if self.samples.len() == SAMPLES_LIMIT {
            self.samples.pop_front();
        }
        self.samples.extend((!is_first).then_some(sample));
    }

    pub(super) fn of(&self, node: &NodeId) -> Option<MemberFigures> {
        let (figures, ops_per_s) =
            self.latest.get(node).filter(|(figures, _)| !figures.version.is_empty())?;
        Some(MemberFigures {
            version: figures.version.clone(),
            keys: figures.keys,
            lag_s: figures.lag_ms as f64 / 1e3,
            memory_bytes: figures.memory_bytes,
            memory_max_bytes: figures.memory_max_bytes,
            ops_per_s: *ops_per_s,
        })
    }

    pub(super) fn conflicts(&self) -> BTreeMap<String, u64> {
        let mut all = BTreeMap::<String, u64>::new();
        for (namespace, count) in self.latest.values().flat_map(|(figures, _)| &figures.conflicts) {
            let sum = all.entry(namespace.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(node: &str, seconds: u64, operations: u64) -> (NodeId, Figures) {
        let mut figures = Figures {
            uptime_ms: 1_000 * seconds,
            lookups: operations,
            hits: operations / 2,
            ..Figures::default()
        };
        figures.durations.buckets[0] = operations;
        (node.parse().unwrap(), figures)
    }

    #[test]
    fn new_or_restarted_nodes_cause_no_rate_spike() {
        let mut history = History::default();
        history.add(0, [figures("a", 100, 9_000), figures("b", 100, 9_000)].into());
        history.add(1, [figures("a", 105, 9_500), figures("b", 2, 10), figures("c", 900, 1_000_000)].into());
        history.add(2, [figures("b", 7, 110)].into());
        let rates: Vec<_> =
            history.samples.iter().map(|sample| (sample.ops_per_s, sample.hit_ratio)).collect();
        assert_eq!(rates, [(100.0, Some(0.5)), (20.0, Some(0.5))]);
        (3..500).for_each(|at| history.add(at, [figures("b", 7 + at, 110)].into()));
        assert_eq!((history.samples.len(), history.samples[0].p99_s), (SAMPLES_LIMIT, None));
    }
}
