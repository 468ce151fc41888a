//! The result of one run of a scenario file, as text and as JSON.

use std::fmt;
use std::iter::once;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::figures::{Expectation, FIGURES, Figure, Unit};
use super::plan::StudyPlan;
use super::table::{NOT_MODELLED, Table};
use super::tally::{ClusterTally, Tally};
use super::timeline::Timeline;
use crate::report::seconds;
use crate::runner::Outcome;

/// `rumour conflicts` prints "concurrent writes lost", so a reader expects to find these writes in `lost_writes`.
/// No line begins with the name of a figure, because scripts find the rows of the table that way.
const ABOUT_CONFLICTS: &str = "Conflicts are concurrent writes lost to a later write, as `rumour conflicts` reports them.\n\
    They are not in lost_writes, which counts acknowledged writes that are gone although no write replaced them.";

/// What a run that came to its end has measured.
#[derive(Debug, Default)]
pub(super) struct Measured {
    pub(super) clients: Tally,
    pub(super) workloads: Vec<Tally>,
    pub(super) cluster: ClusterTally,
    /// Sentences about what did not go as planned.
    pub(super) remarks: Vec<String>,
    pub(super) timeline: Timeline,
}

/// The result of one run of a scenario file. It displays as a table, and serializes as `rumour-sim run --json` prints it.
pub struct Answers {
    pub(super) plan: Arc<StudyPlan>,
    pub(super) seed: u64,
    /// `None` if the run was cut short.
    pub(super) measured: Option<Measured>,
    /// Panics, nodes that failed, and other reasons not to trust the run.
    pub(super) problems: Vec<String>,
    trace_hash: String,
    virtual_s: f64,
    wall_s: f64,
}

/// An expectation, and the value that a run found for it.
#[derive(Serialize)]
pub(super) struct Verdict {
    pub(super) expected: String,
    pub(super) found: String,
    pub(super) met: bool,
}

impl Answers {
    pub(super) fn new(plan: Arc<StudyPlan>, seed: u64, outcome: Outcome<Option<Measured>>) -> Self {
        Self {
            plan,
            seed,
            measured: outcome.output.flatten(),
            problems: outcome.violations.iter().map(ToString::to_string).collect(),
            trace_hash: format!("{:016x}", outcome.trace.hash),
            virtual_s: seconds(outcome.virtual_time),
            wall_s: seconds(outcome.wall_time),
        }
    }

    /// Frees the memory that only a report needs.
    pub(super) fn without_timeline(mut self) -> Self {
        self.measured.iter_mut().for_each(|measured| measured.timeline = Timeline::default());
        self
    }

    /// Returns whether the run came to its end and met all expectations.
    pub fn passed(&self) -> bool {
        self.measured.is_some()
            && self.problems.is_empty()
            && self.verdicts().iter().all(|verdict| verdict.met)
    }

    /// Returns the figure with this name, such as `staleness_p99`, or `None` if it was not measured. Times are in
    /// milliseconds, and shares are between 0 and 1.
    pub fn figure(&self, name: &str) -> Option<f64> {
        self.value(FIGURES.iter().find(|figure| figure.name == name)?, None)
    }

    /// Returns the hash of the run's events. Equal hashes mean equal runs.
    pub fn trace_hash(&self) -> &str {
        &self.trace_hash
    }

    /// Returns a figure of one workload, or of the whole run.
    pub(super) fn value(&self, figure: &Figure, workload: Option<usize>) -> Option<f64> {
        let measured = self.measured.as_ref().filter(|_| self.plan.measures(figure.topic))?;
        match workload {
            Some(workload) if !self.plan.workloads[workload].measures(figure.topic) => None,
            Some(workload) => figure.value(&measured.workloads[workload], None),
            None => figure.value(&measured.clients, Some(&measured.cluster)),
        }
    }

    pub(super) fn verdicts(&self) -> Vec<Verdict> {
        let judge = |expectation: &Expectation, workload: Option<usize>| {
            let value = self.value(expectation.figure, workload);
            let name = workload.map(|workload| format!("{}: ", self.plan.workloads[workload].name));
            Verdict {
                expected: format!("{}{expectation}", name.unwrap_or_default()),
                found: expectation.figure.unit.show(value),
                met: expectation.is_met_by(value),
            }
        };
        let mut verdicts = Vec::from_iter(self.plan.expectations.iter().map(|one| judge(one, None)));
        for (number, workload) in self.plan.workloads.iter().enumerate() {
            verdicts.extend(workload.expectations.iter().map(|one| judge(one, Some(number))));
        }
        verdicts
    }

    /// Returns the figures, with a column for each workload if there are several.
    pub(super) fn table(&self) -> Table {
        let workloads = if self.plan.workloads.len() > 1 { &self.plan.workloads[..] } else { &[] };
        let header = ["figure", "total"].into_iter().chain(workloads.iter().map(|one| one.name.as_str()));
        let row = |figure: &Figure| {
            let columns = once(None).chain((0..workloads.len()).map(Some));
            let values = columns.map(|workload| figure.unit.show(self.value(figure, workload)));
            once(figure.name.to_owned()).chain(values).collect()
        };
        Table(once(header.map(str::to_owned).collect()).chain(self.plan.figures().map(row)).collect())
    }

    /// Says why requests failed, and what else did not go as planned.
    pub(super) fn remarks(&self) -> Vec<String> {
        let Some(Measured { clients, remarks, .. }) = &self.measured else { return Vec::new() };
        let listed = Vec::from_iter(clients.errors.iter().map(|(reason, count)| format!("{count} {reason}")));
        let errors = (!listed.is_empty()).then(|| format!("Failed requests: {}.", listed.join(", ")));
        errors.into_iter().chain(remarks.iter().cloned()).collect()
    }

    pub(super) fn headline(&self) -> String {
        let duration = Unit::Milliseconds.show(Some(self.plan.duration.as_millis() as f64));
        let Self { seed, wall_s, trace_hash, .. } = self;
        let nodes = match self.plan.nodes.len() {
            1 => "1 node".to_owned(),
            count => format!("{count} nodes"),
        };
        format!("{nodes} for {duration}, seed {seed}, simulated in {wall_s:.1} s, trace hash {trace_hash}")
    }
}

/// Returns how conflicts differ from lost writes, if one of the runs had conflicts and shows both figures.
pub(super) fn conflict_note<'a>(runs: impl IntoIterator<Item = &'a Answers>) -> Option<&'static str> {
    let needs_note =
        |run: &Answers| run.figure("conflicts") > Some(0.0) && run.figure("lost_writes").is_some();
    runs.into_iter().any(needs_note).then_some(ABOUT_CONFLICTS)
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}\n\n{}", self.plan.name, self.headline(), self.table())?;
        if let Some(note) = conflict_note([self]) {
            writeln!(f, "{note}")?;
        }
        self.remarks().iter().try_for_each(|remark| writeln!(f, "{remark}"))?;
        for Verdict { expected, found, met } in self.verdicts() {
            writeln!(f, "{:<6} {expected} (found {found})", if met { "met" } else { "MISSED" })?;
        }
        self.problems.iter().try_for_each(|problem| writeln!(f, "FAILED {problem}"))?;
        f.write_str(NOT_MODELLED)
    }
}

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Serializes pairs as a map, in their order.
pub(super) struct Pairs<T>(pub(super) Vec<(String, T)>);

impl<T: Serialize> Serialize for Pairs<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// Returns a value for JSON. Whole numbers have no decimal point, and "never" is null.
pub(super) fn json_number(value: Option<f64>) -> Option<serde_json::Number> {
    let value = value?;
    if value.fract() == 0.0 { Some((value as u64).into()) } else { serde_json::Number::from_f64(value) }
}

impl Serialize for Answers {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let figures = |workload: Option<usize>| {
            let figures = FIGURES.iter().filter(|figure| workload.is_none() || figure.is_per_workload());
            Pairs(
                figures
                    .map(|figure| (figure.json_name(), json_number(self.value(figure, workload))))
                    .collect(),
            )
        };
        let workloads = self.plan.workloads.iter().enumerate();
        let workloads =
            Pairs(workloads.map(|(number, one)| (one.name.clone(), figures(Some(number)))).collect());
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("scenario", &self.plan.name)?;
        map.serialize_entry("seed", &self.seed)?;
        map.serialize_entry("nodes", &self.plan.nodes.len())?;
        map.serialize_entry("passed", &self.passed())?;
        map.serialize_entry("figures", &figures(None))?;
        map.serialize_entry("workloads", &workloads)?;
        map.serialize_entry("errors", &self.measured.as_ref().map(|measured| &measured.clients.errors))?;
        map.serialize_entry("expectations", &self.verdicts())?;
        map.serialize_entry("remarks", &self.remarks())?;
        map.serialize_entry("problems", &self.problems)?;
        map.serialize_entry("trace_hash", &self.trace_hash)?;
        map.serialize_entry("virtual_s", &self.virtual_s)?;
        map.serialize_entry("wall_s", &self.wall_s)?;
        map.serialize_entry("note", NOT_MODELLED)?;
        map.end()
    }
}
