//! The results of many seeds, and the comparison of two scenarios on the same seeds.

use std::fmt;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::answers::{Answers, Pairs, conflict_note, json_number};
use super::figures::{FIGURES, Figure};
use super::plan::StudyPlan;
use super::table::{NOT_MODELLED, Table};

/// The number of failed seeds that the text names for one reason.
const SEEDS_SHOWN: usize = 10;

/// The results of many seeds of one scenario file. It displays as a table, and serializes as `rumour-sim sweep --json`
/// prints it.
pub struct Summary {
    plan: Arc<StudyPlan>,
    runs: Vec<Answers>,
}

/// The results of two scenario files on the same seeds. It displays as a table, and serializes as `rumour-sim compare
/// --json` prints it.
#[derive(Debug, Serialize)]
pub struct Comparison {
    /// The results of the first file.
    pub first: Summary,
    /// The results of the second file.
    pub second: Summary,
}

impl Summary {
    pub(super) fn new(plan: Arc<StudyPlan>, mut runs: Vec<Answers>) -> Self {
        runs.sort_by_key(|run| run.seed);
        Self { plan, runs }
    }

    /// Returns the result of each seed, in order.
    pub fn runs(&self) -> &[Answers] {
        &self.runs
    }

    /// Returns whether every run came to its end and met all expectations.
    pub fn passed(&self) -> bool {
        self.runs.iter().all(Answers::passed)
    }

    /// Returns the lowest value of a figure, its median and its highest value.
    fn spread(&self, figure: &Figure) -> [Option<f64>; 3] {
        let mut values = Vec::from_iter(self.runs.iter().filter_map(|run| run.value(figure, None)));
        values.sort_by(f64::total_cmp);
        [values.first(), values.get(values.len() / 2), values.last()].map(Option::<&f64>::copied)
    }

    /// Writes how often each expectation was met, and which seeds failed.
    fn write_verdicts(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts = Vec::from_iter(self.runs.iter().map(|run| (run.seed, run.verdicts())));
        for (at, verdict) in verdicts.iter().take(1).flat_map(|(_, first)| first.iter().enumerate()) {
            let missed = verdicts.iter().filter(|(_, verdicts)| !verdicts[at].met);
            let shown = missed
                .clone()
                .take(SEEDS_SHOWN)
                .map(|(seed, all)| format!("seed {seed} found {}", all[at].found));
            match (missed.count(), &verdict.expected, self.runs.len()) {
                (0, expected, runs) => writeln!(f, "met    {expected} in all {runs} runs")?,
                (missed, expected, runs) => {
                    writeln!(
                        f,
                        "MISSED {expected} in {missed} of {runs} runs: {}",
                        Vec::from_iter(shown).join(", ")
                    )?;
                }
            }
        }
        let problems = self.runs.iter().filter_map(|run| Some((run.seed, run.problems.first()?)));
        problems
            .take(SEEDS_SHOWN)
            .try_for_each(|(seed, problem)| writeln!(f, "FAILED seed {seed}: {problem}"))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![["figure", "lowest", "median", "highest"].map(str::to_owned).to_vec()];
        for figure in self.plan.figures() {
            let [lowest, median, highest] = self.spread(figure).map(|value| figure.unit.show(value));
            rows.push(vec![figure.name.to_owned(), lowest, median, highest]);
        }
        writeln!(f, "{}\n{} runs\n\n{}", self.plan.name, self.runs.len(), Table(rows))?;
        if let Some(note) = conflict_note(&self.runs) {
            writeln!(f, "{note}")?;
        }
        self.write_verdicts(f)?;
        f.write_str(NOT_MODELLED)
    }
}

impl fmt::Debug for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Summary {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let spread = |figure: &Figure| {
            let [lowest, median, highest] = self.spread(figure).map(json_number);
            (figure.json_name(), json!({ "lowest": lowest, "median": median, "highest": highest }))
        };
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("scenario", &self.plan.name)?;
        map.serialize_entry("passed", &self.passed())?;
        map.serialize_entry("figures", &Pairs(FIGURES.iter().map(spread).collect()))?;
        map.serialize_entry("runs", &self.runs)?;
        map.end()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, second } = self;
        let mut rows = vec![["median", "A", "B", "B lower", "equal", "B higher"].map(str::to_owned).to_vec()];
        let applies =
            |figure: &&Figure| first.plan.measures(figure.topic) || second.plan.measures(figure.topic);
        for figure in FIGURES.iter().filter(applies) {
            let pairs = first.runs.iter().zip(&second.runs);
            let orders =
                pairs.filter_map(|(a, b)| Some(b.value(figure, None)?.total_cmp(&a.value(figure, None)?)));
            let mut row = vec![figure.name.to_owned()];
            row.extend([first, second].map(|summary| figure.unit.show(summary.spread(figure)[1])));
            row.extend(
                [-1, 0, 1]
                    .map(|sign| orders.clone().filter(|order| *order as i8 == sign).count().to_string()),
            );
            rows.push(row);
        }
        writeln!(f, "A: {}\nB: {}", first.plan.file, second.plan.file)?;
        writeln!(
            f,
            "{} seeds each; the last three columns count seeds\n\n{}",
            first.runs.len(),
            Table(rows)
        )?;
        if let Some(note) = conflict_note(first.runs.iter().chain(&second.runs)) {
            writeln!(f, "{note}")?;
        }
        for (label, summary) in [("A", first), ("B", second)] {
            if summary.runs.iter().any(|run| !run.passed() || !run.verdicts().is_empty()) {
                writeln!(f, "{label}:")?;
                summary.write_verdicts(f)?;
            }
        }
        f.write_str(NOT_MODELLED)
    }
}
