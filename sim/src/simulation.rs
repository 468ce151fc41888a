//! The entry point for tests: runs a script on a few nodes, with all checks.

use std::fmt;
use std::num::{NonZeroU16, NonZeroU64};
use std::path::PathBuf;
use std::process::{ExitCode, Termination};
use std::sync::Arc;
use std::time::Duration;

use rumour::{NodeBuilder, Tuning};

use crate::cluster::{Cluster, Writers};
use crate::runner::{Outcome, RunError, Settings, run};

/// The variable that makes a test run only this seed.
const SEED_VARIABLE: &str = "RUMOUR_SIM_SEED";
/// The variable that sets how many seeds a test runs.
const SEEDS_VARIABLE: &str = "RUMOUR_SIM_SEEDS";
const SEEDS: u64 = 3;

/// Runs `script` against three simulated nodes, with three seeds. The nodes have the settings of
/// [`Node::local`](rumour::Node::local). [`Simulation::test`] has the details.
///
/// # Panics
/// If the script panics or returns an error. The message says how to repeat that run.
#[track_caller]
pub fn test<F, Fut, T>(script: F)
where
    F: FnOnce(Cluster) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Termination,
{
    Simulation::new(0).configure(|_, node| node.load_by_default()).test(script);
}

/// A test of code that uses rumour, with real nodes, a test script and all invariant checks.
///
/// The nodes are serving when the script begins. Afterwards all faults are healed. The nodes must then
/// converge within three sync intervals, and hold the highest unflushed write of each key. Failures are
/// reported in [`Outcome::violations`].
#[derive(Debug, Clone)]
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation {
    settings: Settings,
    nodes: usize,
    tuning: Tuning,
    configure: Option<Configure>,
}

#[derive(Clone)]
struct Configure(Arc<dyn Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync>);

impl fmt::Debug for Configure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Configure")
    }
}

impl Simulation {
    /// Creates a simulation of three nodes with this seed.
    pub fn new(seed: u64) -> Self {
        Self { settings: Settings::new(seed), nodes: 3, tuning: Tuning::default(), configure: None }
    }

    /// Sets the number of nodes.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets how many nodes own each key. By default all do.
    pub fn replicas(mut self, replicas: NonZeroU16) -> Self {
        self.settings.ownership.replicas = Some(replicas);
        self
    }

    /// Changes the settings of a node whenever it starts, for example to add namespaces, a source or a memory limit.
    /// `change` gets the node's number. The simulator's models of the data do not know such settings, so their checks
    /// are off, and the script's own assertions decide.
    pub fn configure(
        mut self,
        change: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.configure = Some(Configure(Arc::new(change)));
        self
    }

    /// Sets the tuning of all nodes.
    pub fn tuning(mut self, tuning: Tuning) -> Self {
        self.tuning = tuning;
        self
    }

    /// Sets the real time after which the run is stopped, which is a violation. Default 300 s.
    pub fn wall_budget(mut self, budget: Duration) -> Self {
        self.settings.wall_budget = budget;
        self
    }

    /// Sets a file to write the trace to, one event per line.
    pub fn trace_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.trace_file = Some(path.into());
        self
    }

    /// Runs the script with three consecutive seeds, as the body of a `#[test]` function. The script returns `()` or a
    /// `Result`.
    ///
    /// The variable `RUMOUR_SIM_SEEDS` sets another number of seeds, and `RUMOUR_SIM_SEED` selects a single one.
    ///
    /// # Panics
    /// If the script or a task panics, the script returns an error, or a check fails. The message says how to repeat that
    /// run.
    #[track_caller]
    pub fn test<F, Fut, T>(self, script: F)
    where
        F: FnOnce(Cluster) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Termination,
    {
        let (first, count) = match variable(SEED_VARIABLE) {
            Some(seed) => (seed, 1),
            None => (self.settings.seed, variable(SEEDS_VARIABLE).map_or(SEEDS, NonZeroU64::get)),
        };
        for seed in (0..count).map(|offset| first.wrapping_add(offset)) {
            let (mut simulation, script) = (self.clone(), script.clone());
            simulation.settings.seed = seed;
            // `report` prints the error.
            let outcome = simulation.run(|cluster| async move { script(cluster).await.report() });
            let problems = match outcome {
                Ok(Outcome { output: Some(ExitCode::SUCCESS), violations, .. }) if violations.is_empty() => {
                    continue;
                }
                Ok(Outcome { violations, .. }) if violations.is_empty() => {
                    "the test returned an error".to_owned()
                }
                Ok(outcome) => Vec::from_iter(outcome.violations.iter().map(ToString::to_string)).join("\n"),
                Err(error) => error.to_string(),
            };
            panic!("{problems}\nrepeat this run with {SEED_VARIABLE}={seed}");
        }
    }

    /// Runs the script and all checks.
    ///
    /// The script may only wait with tokio's timers, because no other thread takes part in the run.
    ///
    /// # Errors
    /// Fails if the run could not be executed; see [`RunError`].
    pub fn run<F, Fut, T>(self, script: F) -> Result<Outcome<T>, RunError>
    where
        F: FnOnce(Cluster) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let Self { settings, nodes, tuning, configure } = self;
        run(settings, move |world| async move {
            let within = tuning.sync_interval * 3;
            let cluster = Cluster::new(world, nodes, tuning, Writers::Anyone);
            if let Some(Configure(change)) = configure {
                cluster.add_stores(move |node, builder| change(node, builder));
            }
            cluster.start_all().await;
            let output = script(cluster.clone()).await;
            if cluster.is_watched() {
                cluster.inspect();
                cluster.heal();
                if cluster.converge(within).await.is_some() {
                    cluster.check_outcome();
                }
                cluster.end().await;
            }
            output
        })
    }
}

#[track_caller]
fn variable<T: std::str::FromStr<Err: fmt::Display>>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok().filter(|text| !text.trim().is_empty())?;
    match text.trim().parse() {
        Ok(number) => Some(number),
        Err(error) => panic!("{name}={text:?} is invalid: {error}"),
    }
}
