//! The commands for scenario files.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rumour_sim::excerpt::Excerpt;
use rumour_sim::ownership::Ownership;
use rumour_sim::runner::RunError;
use rumour_sim::study::{Comparison, Histories, Study};
use serde::Serialize;

use super::output::{complain, print_json, repeated, say};
use super::progress::Bar;
use super::{Common, CompareArguments, Output, RunArguments, Seeds, SweepArguments, VIOLATED, refuse};

/// A sweep keeps the figures of every run.
const SEEDS_LIMIT: u64 = 10_000;

/// The progress of a number of runs.
#[derive(Clone)]
struct Progress {
    runs: u64,
    /// The bar, and how many runs have been simulated.
    state: Arc<Mutex<(Bar, f64)>>,
}

impl Progress {
    fn new(runs: u64) -> Self {
        Self { runs, state: Arc::new(Mutex::new((Bar::new(), 0.0))) }
    }

    fn advance(&self, share: f64) {
        let (bar, done) = &mut *self.state.lock();
        *done += share;
        let done = *done / self.runs as f64;
        bar.show(done, format_args!("{:.0} % simulated", 100.0 * done));
    }

    fn finish(&self, result: &(impl Display + Serialize), output: &Output) {
        self.state.lock().0.clear();
        if output.json { print_json(result) } else { say!("{result}") }
    }
}

/// Reads a scenario file. Exits the process if it has a mistake.
fn read(path: &Path, output: &Output, progress: &Progress) -> Study {
    let (study, progress) = (Study::read(path).unwrap_or_else(|error| refuse(error)), progress.clone());
    let ignored = Vec::from_iter(study.ignored_settings()).join(", ");
    if !ignored.is_empty() {
        complain!("note: these settings of {} are not simulated: {ignored}", path.display());
    }
    let study = output.wall_budget_s.into_iter().map(Duration::from_secs).fold(study, Study::wall_budget);
    study.on_progress(move |share| progress.advance(share))
}

fn refuse_overrides(common: &Common) {
    if common.nodes.is_some() || common.features.is_some() || common.ownership != Ownership::default() {
        refuse(
            "--nodes, --features, --replicas and --rebalance-after-ms apply to built-in scenarios: change the file instead",
        );
    }
}

fn count(Seeds { seeds, .. }: &Seeds) -> u64 {
    match seeds.end - seeds.start {
        count if count > SEEDS_LIMIT => {
            refuse(format_args!("a scenario file takes at most {SEEDS_LIMIT} seeds at a time"))
        }
        count => count,
    }
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::from(VIOLATED) }
}

pub(super) fn run(
    path: &Path,
    arguments: &RunArguments,
    expect_hash: Option<&str>,
) -> Result<ExitCode, RunError> {
    let RunArguments { common, seed, excerpt, trace, report, key } = arguments;
    refuse_overrides(common);
    if *excerpt != Excerpt::default() {
        refuse("faults can be selected only in built-in scenarios: change the file instead");
    }
    let progress = Progress::new(1);
    let study = read(path, &common.output, &progress);
    let histories = match key {
        Some(key) if study.has_key(key) => Histories::Key(key.clone()),
        Some(key) => refuse(format_args!(
            "no workload has the key {key:?}: a key is a workload's prefix and a number from 0, and \
             locks and queues have no history"
        )),
        None if report.is_some() => Histories::Worst,
        None => Histories::None,
    };
    [report, trace].into_iter().flatten().for_each(|output| check_writable(output));
    let answers = study.run_recording(*seed, &histories, trace.as_deref())?;
    progress.finish(&answers, &common.output);
    let mut has_passed =
        answers.passed() & expect_hash.is_none_or(|hash| repeated(answers.trace_hash(), hash));
    if let Some(report) = report
        && let Err(error) = std::fs::write(report, answers.html())
    {
        complain!("error: cannot write the report to {}: {error}", report.display());
        has_passed = false;
    }
    Ok(exit_code(has_passed))
}

/// Exits the process if the file cannot be written, so that a long run is not wasted.
fn check_writable(path: &Path) {
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")) {
        refuse(format_args!("{} would be overwritten: name a file that is not TOML", path.display()));
    }
    if let Err(error) = OpenOptions::new().create(true).append(true).open(path) {
        refuse(format_args!("cannot write to {}: {error}", path.display()));
    }
}

pub(super) fn sweep(
    path: &Path,
    SweepArguments { common, seeds }: &SweepArguments,
) -> Result<ExitCode, RunError> {
    refuse_overrides(common);
    let progress = Progress::new(count(seeds));
    let summary = read(path, &common.output, &progress).sweep(seeds.seeds.clone(), seeds.jobs())?;
    progress.finish(&summary, &common.output);
    Ok(exit_code(summary.passed()))
}

pub(super) fn compare(
    CompareArguments { first, second, seeds, output }: &CompareArguments,
) -> Result<ExitCode, RunError> {
    let progress = Progress::new(2 * count(seeds));
    let [first, second] = [first, second].map(|path| read(path, output, &progress));
    let sweep = |study: Study| study.sweep(seeds.seeds.clone(), seeds.jobs());
    let comparison = Comparison { first: sweep(first)?, second: sweep(second)? };
    progress.finish(&comparison, output);
    Ok(exit_code(comparison.first.passed() && comparison.second.passed()))
}
