//! Runs many seeds of one scenario in parallel.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use crate::excerpt::Excerpt;
use crate::features::{Coverage, Features};
use crate::ownership::Ownership;
use crate::report::{Report, seconds, speed};
use crate::runner::{RunError, Settings};
use crate::scenario::{MET, Scenario};

/// The settings of a sweep.
#[derive(Debug)]
pub struct SweepSettings<'a> {
    /// The scenario.
    pub scenario: &'a Scenario,
    /// Nodes in each run.
    pub nodes: usize,
    /// Overrides of key ownership.
    pub ownership: Ownership,
    /// The range of seeds. The upper bound is exclusive.
    pub seeds: Range<u64>,
    /// The number of parallel runs, at least 1.
    pub jobs: usize,
    /// Real time that each run may take.
    pub wall_budget: Duration,
}

/// The result of a sweep. Its JSON form is what `rumour-sim sweep --json` prints.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct SweepReport {
    /// The scenario's name.
    pub scenario: &'static str,
    /// Nodes in each run.
    pub nodes: usize,
    /// The first seed.
    pub seed_first: u64,
    /// The seed after the last.
    pub seed_end: u64,
    /// The number of runs that finished, which excludes hung runs.
    pub runs: u64,
    /// Hash over all seeds and trace hashes, in the order of seeds. Sixteen hexadecimal digits.
    pub trace_hash: String,
    /// Deliveries, timers and merges of all runs.
    pub events: u64,
    /// Virtual seconds of all runs.
    pub virtual_s: f64,
    /// Real seconds, summed over all runs, including parallel ones.
    pub wall_s: f64,
    /// Virtual seconds per real second of one run.
    pub virtual_per_wall: f64,
    /// The longest time to converge, in virtual seconds.
    pub converged_after_s_max: f64,
    /// Dropped datagrams, summed over all runs.
    pub dropped_messages: u64,
    /// The seeds that violated a rule.
    pub failures: Vec<Failure>,
    /// The required situations that no run reached. If there are any, the sweep tested less than it should.
    pub never_met: Vec<&'static str>,
    /// How often each fault and each overlap of faults occurred. Combinations that never occurred have 0.
    pub met: BTreeMap<String, u64>,
    /// The pairs of features that the runs exercised together, if the scenario has features.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pairs: Option<Coverage>,
}

/// A seed that violated a rule.
#[derive(Debug, Clone, Serialize)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violations.
    pub violations: Vec<String>,
    /// The arguments of `rumour-sim` that repeat the run.
    pub replay: String,
}

/// The progress of a sweep.
#[derive(Debug, Clone, Copy)]
pub struct Progress<'a> {
    /// The number of finished seeds.
    pub done: u64,
    /// The total number of seeds.
    pub total: u64,
    /// The number of seeds that violated a rule so far.
    pub failed: u64,
    /// The seed that has just finished, if it violated a rule.
    pub failure: Option<&'a Failure>,
}

impl SweepReport {
    /// Returns whether no run violated a rule, and the runs together reached every situation that the
    /// scenario is meant to provoke.
    pub fn passed(&self) -> bool {
        self.failures.is_empty() && self.never_met.is_empty()
    }
}

/// Runs every seed and calls `progress` after each.
///
/// # Errors
/// Returns an error that would affect every run (see [`RunError`]). A hung run is a failure of its seed, not
/// an error.
pub fn sweep(
    settings: &SweepSettings<'_>,
    progress: impl FnMut(Progress<'_>),
) -> Result<SweepReport, RunError> {
    sweep_with_features(settings, None, progress)
}

/// Like [`sweep`], but gives every run these `features`, unless they are `None`.
///
/// # Errors
/// As [`sweep`].
pub fn sweep_with_features(
    settings: &SweepSettings<'_>,
    features: Option<Features>,
    mut progress: impl FnMut(Progress<'_>),
) -> Result<SweepReport, RunError> {
    let SweepSettings { scenario, nodes, ownership, wall_budget, .. } = *settings;
    let run = |seed| {
        let settings = Settings { ownership, wall_budget, ..Settings::new(seed) };
        scenario.with_features(features).run_excerpt(nodes, settings, Excerpt::default(), false)
    };
    let mut tally = Tally::new(settings, features);
    in_parallel(settings.seeds.clone(), settings.jobs, run, |seed, result| {
        tally.add(seed, result).map(|()| progress(tally.progress(seed)))
    })?;
    Ok(tally.finish())
}

/// Calls `run` for every seed on `jobs` threads, and passes each result to `finish` on this thread. Stops at the first
/// error of `finish`.
pub(crate) fn in_parallel<T: Send, E>(
    seeds: Range<u64>,
    jobs: usize,
    run: impl Fn(u64) -> T + Sync,
    mut finish: impl FnMut(u64, T) -> Result<(), E>,
) -> Result<(), E> {
    let jobs = seeds.clone().take(jobs.max(1)).count();
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().next();
    thread::scope(|scope| {
        let (done, results) = mpsc::channel();
        for done in std::iter::repeat_n(done, jobs) {
            let (next, run) = (&next, &run);
            // Sending fails once the receiver has stopped.
            scope.spawn(move || std::iter::from_fn(next).all(|seed| done.send((seed, run(seed))).is_ok()));
        }
        results.into_iter().try_for_each(|(seed, result)| finish(seed, result))
    })
}

struct Tally<'a> {
    settings: &'a SweepSettings<'a>,
    features: Option<Features>,
    pairs: Option<Coverage>,
    hashes: BTreeMap<u64, String>,
    failures: BTreeMap<u64, Failure>,
    met: Vec<bool>,
    faults_met: BTreeMap<String, u64>,
    done: u64,
    events: u64,
    dropped_messages: u64,
    virtual_time: Duration,
    wall_time: Duration,
    converged_after_s_max: f64,
}

impl<'a> Tally<'a> {
    fn new(settings: &'a SweepSettings<'a>, features: Option<Features>) -> Self {
        Self {
            settings,
            features,
            pairs: None,
            hashes: BTreeMap::new(),
            failures: BTreeMap::new(),
            met: vec![false; settings.scenario.evidence.len()],
            faults_met: BTreeMap::new(),
            done: 0,
            events: 0,
            dropped_messages: 0,
            virtual_time: Duration::ZERO,
            wall_time: Duration::ZERO,
            converged_after_s_max: 0.0,
        }
    }

    fn add(&mut self, seed: u64, result: Result<Report, RunError>) -> Result<(), RunError> {
        self.done += 1;
        match result {
            Ok(report) => self.add_report(&report),
            Err(error @ RunError::Hung { .. }) => {
                let SweepSettings { scenario, nodes, ownership, .. } = self.settings;
                let features = self.features.map_or_default(|list| format!(" --features {list}"));
                let replay =
                    format!("replay {} --seed {seed} --nodes {nodes}{ownership}{features}", scenario.name);
                self.failures.insert(seed, Failure { seed, violations: vec![error.to_string()], replay });
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn add_report(&mut self, report: &Report) {
        for (met, evidence) in self.met.iter_mut().zip(self.settings.scenario.evidence) {
            *met |= (evidence.met)(report);
        }
        for (what, times) in report.parameters.get(MET).and_then(|met| met.as_object()).into_iter().flatten()
        {
            *self.faults_met.entry(what.clone()).or_default() += times.as_u64().unwrap_or(0);
        }
        if let Some(exercised) = report.exercised() {
            self.pairs.get_or_insert_default().add(exercised);
        }
        if !report.violations.is_empty() {
            let violations = report.violations.iter().map(ToString::to_string).collect();
            let failure = Failure { seed: report.seed, violations, replay: report.replay_arguments() };
            self.failures.insert(report.seed, failure);
        }
        self.hashes.insert(report.seed, report.trace_hash.clone());
        self.events += report.events;
        self.dropped_messages += report.dropped_messages;
        self.virtual_time += Duration::from_secs_f64(report.virtual_s);
        self.wall_time += Duration::from_secs_f64(report.wall_s);
        self.converged_after_s_max =
            self.converged_after_s_max.max(report.figures.converged_after_s.unwrap_or_default());
    }

    fn progress(&self, seed: u64) -> Progress<'_> {
        let Range { start, end } = self.settings.seeds;
        let (total, failed) = (end.saturating_sub(start), self.failures.len() as u64);
        Progress { done: self.done, total, failed, failure: self.failures.get(&seed) }
    }

    fn finish(self) -> SweepReport {
        let mut hash = Xxh3::new();
        for (seed, run_hash) in &self.hashes {
            hash.update(&seed.to_le_bytes());
            hash.update(run_hash.as_bytes());
        }
        let scenario = self.settings.scenario;
        let unmet = scenario.evidence.iter().zip(&self.met).filter(|(_, met)| !**met);
        SweepReport {
            scenario: scenario.name,
            nodes: self.settings.nodes,
            seed_first: self.settings.seeds.start,
            seed_end: self.settings.seeds.end,
            runs: self.hashes.len() as u64,
            trace_hash: format!("{:016x}", hash.digest()),
            events: self.events,
            virtual_s: seconds(self.virtual_time),
            wall_s: seconds(self.wall_time),
            virtual_per_wall: speed(self.virtual_time, self.wall_time),
            converged_after_s_max: self.converged_after_s_max,
            dropped_messages: self.dropped_messages,
            never_met: unmet.map(|(evidence, _)| evidence.what).collect(),
            failures: self.failures.into_values().collect(),
            met: self.faults_met,
            pairs: self.pairs,
        }
    }
}
