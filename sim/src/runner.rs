//! One run: a fresh thread, a paused clock, everything random drawn from the seed.
//!
//! [`run`] passes a [`World`] to a script and returns the outcome. This module does not decide what the
//! script does.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU16;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use serde::Serialize;
use tokio::runtime::{Builder, RngSeed};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock::SimClock;
use crate::entropy::{self, EntropyError};
use crate::excerpt::Excerpt;
use crate::features::Features;
use crate::net::{Network, Traffic};
use crate::ownership::Ownership;
use crate::trace::{Trace, TraceSummary};
use crate::{panics, seed};

/// Maximum number of violations kept for one run. Further ones are only counted.
const VIOLATIONS_LIMIT: usize = 100;
/// Maximum length of a violation's detail in characters, because values may be long.
const DETAIL_CHARS_LIMIT: usize = 2_000;
/// How long a run may take to react to a stop request before its thread is abandoned.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The stack size of a run's thread. The TLS code nests deeply in debug builds.
const STACK_BYTES: usize = 8 << 20;

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// Overrides of key ownership. None by default.
    pub ownership: Ownership,
    /// Real time after which the run is stopped and counted as a violation. Default 300 s.
    pub wall_budget: Duration,
    /// File to write a readable trace to.
    pub trace_file: Option<PathBuf>,
}

impl Settings {
    /// Returns the default settings with this seed.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            ownership: Ownership::default(),
            wall_budget: Duration::from_secs(300),
            trace_file: None,
        }
    }
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// Short name of the violated rule.
    pub rule: String,
    /// Virtual milliseconds since the run began.
    pub at_ms: u64,
    /// A description of the observed state.
    pub detail: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {} ms: {}", self.rule, self.at_ms, self.detail)
    }
}

/// The environment of a script: network, clocks, random numbers and trace. Cheap to clone.
#[derive(Debug, Clone)]
pub struct World {
    seed: u64,
    ownership: Ownership,
    excerpt: Excerpt,
    features: Option<Features>,
    started: Instant,
    network: Network,
    trace: Trace,
    notes: Arc<Mutex<Notes>>,
    violated: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Notes {
    violations: Vec<Violation>,
    violations_beyond_limit: u64,
    parameters: BTreeMap<String, serde_json::Value>,
}

impl World {
    fn new(seed: u64, ownership: Ownership, trace: Trace) -> Self {
        let network = Network::start(seed::stream(seed, "network"), trace.clone());
        let (excerpt, started, notes) = (Excerpt::default(), Instant::now(), Arc::default());
        Self {
            seed,
            ownership,
            excerpt,
            features: None,
            started,
            network,
            trace,
            notes,
            violated: Arc::default(),
        }
    }

    /// Returns the seed of the run.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the requested overrides of key ownership.
    pub fn ownership(&self) -> Ownership {
        self.ownership
    }

    /// Returns the subset of the seed's faults to inject.
    pub fn excerpt(&self) -> &Excerpt {
        &self.excerpt
    }

    /// Restricts the injected faults to `excerpt`.
    pub fn with_excerpt(self, excerpt: Excerpt) -> Self {
        Self { excerpt, ..self }
    }

    /// Returns the features of a swarm run: those that were requested, or else those that the seed draws.
    pub(crate) fn features(&self) -> Features {
        self.features.unwrap_or_else(|| Features::draw(self.seed))
    }

    pub(crate) fn with_features(self, features: Option<Features>) -> Self {
        Self { features, ..self }
    }

    /// Sets the number of owners of each key, unless it is already set.
    pub fn with_replicas(self, replicas: NonZeroU16) -> Self {
        Self { ownership: self.ownership.or_replicas(replicas), ..self }
    }

    /// Returns the network between the nodes.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the trace of the run.
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Creates a wall clock, which is accurate until an error is injected.
    pub fn clock(&self) -> SimClock {
        SimClock::new(self.started)
    }

    /// Returns a random number generator for one purpose, independent of those for other purposes.
    pub fn rng(&self, purpose: &str) -> SmallRng {
        seed::stream(self.seed, purpose)
    }

    /// Records a parameter that was drawn from the seed, to be printed with the outcome.
    ///
    /// A value that cannot be serialized as JSON is recorded as null.
    pub fn parameter(&self, name: &str, value: impl Serialize) {
        let value = serde_json::to_value(value).unwrap_or(serde_json::Value::Null);
        self.trace.note(format_args!("parameter {name} = {value}"));
        self.notes.lock().parameters.insert(name.to_owned(), value);
    }

    /// Records a list of features as a parameter. It is not part of the trace, so a new feature changes no hash.
    pub(crate) fn report_features(&self, name: &str, features: Features) {
        self.notes.lock().parameters.insert(name.to_owned(), features.to_string().into());
    }

    /// Reports a violation. The run continues.
    pub fn violation(&self, rule: &str, detail: impl Into<String>) {
        let mut detail = detail.into();
        if let Some((cut, _)) = detail.char_indices().nth(DETAIL_CHARS_LIMIT) {
            detail.truncate(cut);
            detail.push('…');
        }
        let violation = Violation { rule: rule.to_owned(), at_ms: self.trace.elapsed_ms(), detail };
        self.trace.note(format_args!("VIOLATION {violation}"));
        self.notes.lock().push(violation);
        self.violated.notify_one();
    }

    /// Waits until a violation has been reported. Only one task may wait.
    pub(crate) async fn violated(&self) {
        self.violated.notified().await;
    }
}

impl Notes {
    fn push(&mut self, violation: Violation) {
        if self.violations.len() < VIOLATIONS_LIMIT {
            self.violations.push(violation);
        } else {
            self.violations_beyond_limit += 1;
        }
    }
}

/// The outcome of a run.
#[derive(Debug)]
pub struct Outcome<T> {
    /// The script's return value, or `None` if it panicked or was stopped.
    pub output: Option<T>,
    /// At most 100 violations in chronological order, including panics and an exceeded time budget.
    pub violations: Vec<Violation>,
    /// The number of further violations that are not listed.
    pub violations_beyond_limit: u64,
    /// Parameters drawn from the seed.
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// Hash and length of the trace.
    pub trace: TraceSummary,
    /// The network's traffic counters.
    pub traffic: Traffic,
    /// Virtual time that passed.
    pub virtual_time: Duration,
    /// Real time that passed.
    pub wall_time: Duration,
}

/// An error that prevented a run from starting or finishing, or its trace from being written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The run would not be reproducible, so it is refused.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// The trace file cannot be written. Choose another path.
    #[error("cannot write the trace to {path}: {source}; name another file")]
    TraceFile {
        /// The requested path.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The thread or the runtime could not be created.
    #[error("cannot start a simulation thread: {0}; run fewer at once")]
    Thread(#[from] io::Error),
    /// The thread ran without ever yielding, and was abandoned.
    #[error(
        "seed {seed} used up its {budget_s} s of real time and does not stop: a task loops without \
         yielding; replay it under a debugger"
    )]
    Hung {
        /// The seed that hangs.
        seed: u64,
        /// The wall-clock budget of the run, in seconds.
        budget_s: u64,
    },
}

/// Runs `script` in a new world on a new thread, and waits for it to finish.
///
/// Any panic on that thread, including in tasks, ends the run and is reported as a violation.
///
/// # Errors
/// See [`RunError`]. No outcome is returned then, even if only the trace file failed.
pub fn run<F, Fut, T>(settings: Settings, script: F) -> Result<Outcome<T>, RunError>
where
    F: FnOnce(World) -> Fut + Send + 'static,
    Fut: Future<Output = T>,
    T: Send + 'static,
{
    rumour_transport::certificates::prepare_parser();
    let budget = settings.wall_budget;
    let seed = settings.seed;
    let stop = Arc::new(Notify::new());
    let (done, outcome) = mpsc::channel();
    let told = stop.clone();
    thread::Builder::new().name(format!("seed-{seed}")).stack_size(STACK_BYTES).spawn(move || {
        // The receiver is gone only if this run was abandoned.
        let _ = done.send(run_here(&settings, &told, script));
    })?;
    if let Ok(outcome) = outcome.recv_timeout(budget) {
        return outcome;
    }
    stop.notify_one();
    let hung = RunError::Hung { seed, budget_s: budget.as_secs() };
    outcome.recv_timeout(STOP_GRACE).unwrap_or(Err(hung))
}

fn run_here<F, Fut, T>(settings: &Settings, stop: &Notify, script: F) -> Result<Outcome<T>, RunError>
where
    F: FnOnce(World) -> Fut,
    Fut: Future<Output = T>,
{
    entropy::seed_thread(settings.seed);
    entropy::check()?;
    let panicked = Arc::new(Notify::new());
    panics::collect(panicked.clone());
    let wall_started = wall_now();
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&settings.seed.to_le_bytes()))
        .build()?;
    let trace_file =
        |source| RunError::TraceFile { path: settings.trace_file.clone().unwrap_or_default(), source };
    let guard = runtime.enter();
    let trace = Trace::new(settings.trace_file.as_deref()).map_err(trace_file)?;
    let world = World::new(settings.seed, settings.ownership, trace.clone());
    let started = Instant::now();
    let output =
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(unless_stopped(&world, stop, &panicked, script))))
            .ok()
            .flatten();
    let virtual_time = started.elapsed();
    drop(guard);
    // Dropping the runtime drops the values that its tasks held, which may also panic.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(runtime)));
    for panic in panics::take() {
        world.notes.lock().push(Violation {
            rule: "no panic".to_owned(),
            at_ms: u64::try_from(virtual_time.as_millis()).unwrap_or(u64::MAX),
            detail: panic,
        });
    }
    trace.flush().map_err(trace_file)?;
    let traffic = world.network.traffic();
    let notes = std::mem::take(&mut *world.notes.lock());
    Ok(Outcome {
        output,
        violations: notes.violations,
        violations_beyond_limit: notes.violations_beyond_limit,
        parameters: notes.parameters,
        trace: trace.summary(),
        traffic,
        virtual_time,
        wall_time: wall_started.elapsed(),
    })
}

async fn unless_stopped<F, Fut, T>(world: &World, stop: &Notify, panicked: &Notify, script: F) -> Option<T>
where
    F: FnOnce(World) -> Fut,
    Fut: Future<Output = T>,
{
    tokio::select! {
        biased;
        () = panicked.notified() => None,
        () = stop.notified() => {
            world.violation("wall time budget", "the run took too much real time and was stopped");
            None
        }
        output = script(world.clone()) => Some(output),
    }
}

#[expect(clippy::disallowed_methods, reason = "measures the simulator itself; simulated code never sees it")]
fn wall_now() -> std::time::Instant {
    std::time::Instant::now()
}
