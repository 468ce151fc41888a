//! Scenario files: a cluster, its links, its clients and its faults, described in TOML, and the figures that a run
//! measures. `docs/reference/scenarios.md` describes the format.
//!
//! ```
//! use rumour_sim::study::Study;
//!
//! # if cfg!(not(target_os = "linux")) { return Ok(()); }
//! let text = "duration = '2s'\n[[nodes]]\ncount = 2\n[[workloads]]\nkeys = 10\n[expect]\nlost_writes = 0";
//! let answers = Study::parse("two nodes", text)?.run(7)?;
//! assert!(answers.passed(), "{answers}");
//! assert_eq!(answers.figure("availability"), Some(1.0));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod answers;
mod figures;
mod file;
mod html;
mod plan;
mod run;
mod summary;
mod table;
mod tally;
mod timeline;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use self::answers::Answers;
pub use self::file::FileError;
pub use self::summary::{Comparison, Summary};

use self::plan::StudyPlan;
use crate::runner::{self, RunError, Settings};
use crate::sweep::in_parallel;

/// A scenario file that has been read and checked. Cheap to clone.
#[derive(Clone)]
pub struct Study {
    plan: Arc<StudyPlan>,
    wall_budget: Duration,
    progress: Progress,
}

/// Receives the share of a run that has been simulated since the previous call.
type Progress = Arc<dyn Fn(f64) + Send + Sync>;

/// The keys whose histories a run keeps for its report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Histories {
    /// No key's.
    None,
    /// A key that lost a write, and the key with the stalest read.
    Worst,
    /// This key's.
    Key(String),
}

impl Study {
    /// Reads a scenario file, and the configuration file that it names.
    ///
    /// # Errors
    /// A file cannot be read, has a mistake, or exceeds a size limit.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        file::read(path).map(Self::new)
    }

    /// Parses a scenario without reading any file, so it cannot have the key `config`. `name` appears in errors.
    ///
    /// # Errors
    /// The text has a mistake, or exceeds a size limit.
    pub fn parse(name: &str, text: &str) -> Result<Self, FileError> {
        file::parse(name, text, None).map(Self::new)
    }

    fn new(plan: StudyPlan) -> Self {
        Self { plan: Arc::new(plan), wall_budget: Duration::from_secs(3600), progress: Arc::new(|_| {}) }
    }

    /// Sets the real time after which a run is stopped and fails. Default one hour.
    #[must_use]
    pub fn wall_budget(self, wall_budget: Duration) -> Self {
        Self { wall_budget, ..self }
    }

    /// Sets a function that runs call as they advance, with the share of a run that was simulated since the last call.
    #[must_use]
    pub fn on_progress(self, progress: impl Fn(f64) + Send + Sync + 'static) -> Self {
        Self { progress: Arc::new(progress), ..self }
    }

    /// Returns the scenario's `name`, or the name of its file if it has none.
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// Returns the settings of the nodes that have no effect in a simulation, such as addresses and certificates.
    pub fn ignored_settings(&self) -> impl Iterator<Item = &str> {
        self.plan.ignored.iter().map(String::as_str)
    }

    /// Returns whether one of the workloads uses this key, other than as a lock or a queue.
    pub fn has_key(&self, key: &str) -> bool {
        self.plan.find_key(key).is_some()
    }

    /// Runs one seed.
    ///
    /// # Errors
    /// See [`RunError`]. A missed expectation is not an error, but part of the answers.
    pub fn run(&self, seed: u64) -> Result<Answers, RunError> {
        self.run_recording(seed, &Histories::None, None)
    }

    /// Runs one seed, keeps `histories` for [`Answers::html`], and writes a trace if a file is given.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_recording(
        &self,
        seed: u64,
        histories: &Histories,
        trace: Option<&Path>,
    ) -> Result<Answers, RunError> {
        let (Self { plan, wall_budget, progress }, histories) = (self.clone(), histories.clone());
        let settings = Settings { wall_budget, trace_file: trace.map(Path::to_owned), ..Settings::new(seed) };
        let outcome = runner::run(settings, move |world| run::run(world, plan, histories, progress))?;
        Ok(Answers::new(self.plan.clone(), seed, outcome))
    }

    /// Runs a range of seeds on `jobs` threads.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn sweep(&self, seeds: Range<u64>, jobs: usize) -> Result<Summary, RunError> {
        let mut runs = Vec::new();
        in_parallel(
            seeds,
            jobs,
            |seed| self.run(seed),
            |_, run| run.map(|run| runs.push(run.without_timeline())),
        )?;
        Ok(Summary::new(self.plan.clone(), runs))
    }
}

impl std::fmt::Debug for Study {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Study").field("name", &self.plan.name).finish_non_exhaustive()
    }
}
