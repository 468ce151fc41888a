//! The report of one scenario run, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::excerpt::Excerpt;
use crate::features::Features;
use crate::net::Traffic;
use crate::ownership::Ownership;
use crate::runner::{Outcome, Violation};
use crate::scenario::{EXERCISED, FEATURES, Figures, MET};
use crate::trace::Event;

/// The outcome of one run of a scenario. Its JSON form is what `rumour-sim run --json` prints.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The scenario's name.
    pub scenario: &'static str,
    /// The seed of the run.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// The requested overrides of key ownership.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// The subset of the seed's faults that was injected.
    #[serde(flatten)]
    pub excerpt: Excerpt,
    /// The parameters drawn from the seed.
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// Sixteen hexadecimal digits; equal hashes mean equal runs.
    pub trace_hash: String,
    /// The number of deliveries, timers and merges that the hash covers.
    pub events: u64,
    /// Virtual seconds that passed.
    pub virtual_s: f64,
    /// Real seconds that passed.
    pub wall_s: f64,
    /// Virtual seconds per real second.
    pub virtual_per_wall: f64,
    /// The scenario's measurements.
    #[serde(flatten)]
    pub figures: Figures,
    /// Datagrams that never arrived.
    pub dropped_messages: u64,
    /// The network's traffic counters.
    pub traffic: Traffic,
    /// The violations, in chronological order.
    pub violations: Vec<Violation>,
    /// The number of further violations that are not listed.
    pub violations_beyond_limit: u64,
    /// The script's actions and the changes of keys, if recording them was requested.
    #[serde(skip)]
    pub story: Vec<Event>,
}

impl Report {
    pub(crate) fn new(
        scenario: &'static str,
        nodes: usize,
        (seed, ownership, excerpt): (u64, Ownership, Excerpt),
        outcome: Outcome<Figures>,
        story: Vec<Event>,
    ) -> Self {
        Self {
            scenario,
            seed,
            nodes,
            ownership,
            excerpt,
            story,
            parameters: outcome.parameters,
            trace_hash: format!("{:016x}", outcome.trace.hash),
            events: outcome.trace.events,
            virtual_s: seconds(outcome.virtual_time),
            wall_s: seconds(outcome.wall_time),
            virtual_per_wall: speed(outcome.virtual_time, outcome.wall_time),
            figures: outcome.output.unwrap_or_default(),
            dropped_messages: outcome.traffic.dropped(),
            traffic: outcome.traffic,
            violations: outcome.violations,
            violations_beyond_limit: outcome.violations_beyond_limit,
        }
    }

    /// Returns the `rumour-sim` arguments that replay this run and verify its trace hash.
    pub fn replay_arguments(&self) -> String {
        let Self { scenario, seed, nodes, ownership, excerpt, trace_hash, .. } = self;
        let features = self.features(FEATURES).map_or_default(|list| format!(" --features {list}"));
        let run = format!("{scenario} --seed {seed} --nodes {nodes}{ownership}{features}{excerpt}");
        format!("replay {run} --expect-hash {trace_hash}")
    }

    /// Returns the features that a run of `swarm` has exercised.
    pub fn exercised(&self) -> Option<Features> {
        self.features(EXERCISED)
    }

    fn features(&self, parameter: &str) -> Option<Features> {
        Features::from_names(self.parameters.get(parameter)?.as_str()?).ok()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} with {} nodes, seed {}", self.scenario, self.nodes, self.seed)?;
        for (name, value) in self.parameters.iter().filter(|(name, _)| *name != MET) {
            writeln!(f, "  {name} = {value}")?;
        }
        let Self { virtual_s, wall_s, virtual_per_wall, events, trace_hash, .. } = self;
        writeln!(f, "{virtual_s:.1} virtual s in {wall_s:.2} s ({virtual_per_wall:.0} per s)")?;
        writeln!(f, "{events} events, trace hash {trace_hash}")?;
        let Traffic { delivered, .. } = self.traffic;
        writeln!(f, "{delivered} datagrams delivered, {} dropped", self.dropped_messages)?;
        // Many scenarios do not measure this time. A cluster that fails to converge is among the violations.
        if let Some(seconds) = self.figures.converged_after_s {
            writeln!(f, "converged {seconds:.1} s after healing")?;
        }
        write!(f, "{} violations", self.violations.len() as u64 + self.violations_beyond_limit)
    }
}

/// Returns seconds rounded to three decimals, which JSON shows without further rounding.
pub(crate) fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1000.0).round() / 1000.0
}

pub(crate) fn speed(virtual_time: Duration, wall_time: Duration) -> f64 {
    (virtual_time.as_secs_f64() / wall_time.as_secs_f64().max(1e-6)).round()
}
