//! The table of figures and goals.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::interrupt;
use super::table::print_aligned;
use super::threads::caught;

/// A result for rumour, and for Valkey if it is installed and the measurement applies to it.
pub(crate) struct Pair<T> {
    pub(crate) rumour: T,
    pub(crate) valkey: Option<T>,
}

impl<T> Pair<T> {
    pub(crate) fn rumour_only(rumour: T) -> Self {
        Self { rumour, valkey: None }
    }

    pub(crate) fn map<U>(&self, convert: impl Fn(&T) -> U) -> Pair<U> {
        Pair { rumour: convert(&self.rumour), valkey: self.valkey.as_ref().map(convert) }
    }
}

/// The target for rumour's figure.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    /// The figure is only for information.
    None,
    Zero,
    AtMost(f64),
    AtLeast(f64),
    AtLeastValkey,
}

pub(crate) struct Row {
    label: String,
    figures: Pair<f64>,
    decimals: usize,
    goal: Goal,
}

impl Row {
    pub(crate) fn new(label: impl Into<String>, figures: Pair<f64>, decimals: usize, goal: Goal) -> Self {
        Self { label: label.into(), figures, decimals, goal }
    }

    /// Creates a row for events that should never happen.
    pub(crate) fn never(label: impl Into<String>, counts: &Pair<u64>) -> Self {
        Self::new(label, counts.map(|count| *count as f64), 0, Goal::Zero)
    }

    fn is_met(&self) -> Option<bool> {
        let Pair { rumour, valkey } = self.figures;
        match self.goal {
            Goal::None => None,
            Goal::Zero => Some(rumour == 0.0),
            Goal::AtMost(limit) => Some(rumour <= limit),
            Goal::AtLeast(limit) => Some(rumour >= limit),
            Goal::AtLeastValkey => valkey.map(|valkey| rumour >= valkey),
        }
    }

    fn cells(&self, scenario: &str) -> Vec<String> {
        let show = |figure: f64| format!("{figure:.*}", self.decimals);
        let goal = match self.goal {
            Goal::None => String::new(),
            Goal::Zero => "0".to_owned(),
            Goal::AtMost(limit) => format!("≤ {}", show(limit)),
            Goal::AtLeast(limit) => format!("≥ {}", show(limit)),
            Goal::AtLeastValkey => "≥ Valkey".to_owned(),
        };
        let met = self.is_met().map_or("", |is_met| if is_met { "yes" } else { "NO" });
        let Pair { rumour, valkey } = self.figures.map(|figure| show(*figure));
        vec![
            scenario.to_owned(),
            self.label.clone(),
            rumour,
            valkey.unwrap_or_default(),
            goal,
            met.to_owned(),
        ]
    }
}

/// The name and the result of each scenario that ran, and the names of those that failed.
pub(crate) struct Results<R = Vec<Row>> {
    pub(crate) measured: Vec<(String, R)>,
    failed: Vec<String>,
}

/// Runs the scenarios in `only`, or all if it is empty.
pub(crate) fn measure<S: ValueEnum>(only: &[S], run: impl Fn(&S) -> Result<Vec<Row>>) -> Result<Results> {
    measure_each(if only.is_empty() { S::value_variants() } else { only }, super::name, run)
}

/// Runs the scenarios. One that fails does not stop the others.
pub(crate) fn measure_each<S, R>(
    scenarios: &[S],
    name: impl Fn(&S) -> String,
    run: impl Fn(&S) -> Result<R>,
) -> Result<Results<R>> {
    let (mut measured, mut failed) = (Vec::new(), Vec::new());
    for scenario in scenarios {
        let name = name(scenario);
        let started = Instant::now();
        let outcome = caught(|| run(scenario));
        interrupt::check()?;
        match outcome {
            Ok(rows) => {
                eprintln!("{name}: measured in {:.0?}", started.elapsed());
                measured.push((name, rows));
            }
            Err(error) => {
                eprintln!("{name}: {error:#}");
                failed.push(name);
            }
        }
    }
    Ok(Results { measured, failed })
}

impl<R> Results<R> {
    /// Fails if a scenario did.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(self.failed.is_empty(), "could not measure: {}", self.failed.join(", "));
        Ok(())
    }
}

impl Results {
    /// Prints the table, and then fails if a scenario did. `rumour` and `valkey` are the titles of their columns.
    pub(crate) fn print(&self, rumour: &str, valkey: &str) -> Result<()> {
        let measured = &self.measured;
        let mut lines = vec![["row", "figure", rumour, valkey, "goal", "met"].map(str::to_owned).to_vec()];
        lines.extend(measured.iter().flat_map(|(name, rows)| rows.iter().map(|row| row.cells(name))));
        let goals: Vec<bool> = measured.iter().flat_map(|(_, rows)| rows).filter_map(Row::is_met).collect();
        if goals.is_empty() {
            lines.iter_mut().for_each(|line| line.truncate(line.len() - 2));
        }
        print_aligned(&lines);
        if !goals.is_empty() {
            println!("\nGoals met: {} of {}.", goals.iter().filter(|is_met| **is_met).count(), goals.len());
        }
        self.check()
    }
}
