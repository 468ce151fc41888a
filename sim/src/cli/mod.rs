//! The command line. It parses arguments and prints reports, and has no influence on the course of a run.

mod built_in;
mod files;
mod list;
mod manual;
mod output;
mod progress;

use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use rumour::settings::config_file::closest;
use rumour_sim::excerpt::Excerpt;
use rumour_sim::features::Features;
use rumour_sim::ownership::Ownership;
use rumour_sim::runner::RunError;
use rumour_sim::scenario::{self, Scenario};

use self::output::complain;

const VIOLATED: u8 = 1;
const WRONG_USAGE: i32 = 2;

/// Runs real rumour nodes in virtual time on a simulated network. The same seed always produces the same run.
#[derive(Debug, Parser)]
#[command(name = "rumour-sim", version)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Lists the example scenario files. Piped output lists the built-in scenarios instead.
    List {
        /// Print the built-in scenarios as JSON.
        #[arg(long)]
        json: bool,
        /// List the example files, and then the built-in scenarios, which test rumour itself.
        #[arg(long, conflicts_with = "json")]
        all: bool,
    },
    /// Runs one seed of a scenario file or a built-in scenario.
    Run {
        #[command(flatten)]
        arguments: RunArguments,
        /// End the run of a built-in scenario at its first violation, and print only that.
        #[arg(long, conflicts_with = "json")]
        fail_fast: bool,
    },
    /// Runs a range of seeds and reports every seed that misses an expectation or violates an invariant.
    Sweep(SweepArguments),
    /// Runs two scenario files on the same seeds, and shows their figures side by side.
    Compare(CompareArguments),
    /// Runs a seed again and reports whether the run was identical.
    Replay(ReplayArguments),
    /// Explains why a seed of a built-in scenario violates an invariant: shrinks the run and prints the history of the affected key.
    Explain(ExplainArguments),
    /// Reads the features that swarm runs have exercised, one run on each line, and prints which pairs are missing.
    Pairs,
    /// Prints a shell completion script.
    Completions { shell: clap_complete::Shell },
    /// Writes manual pages to a folder.
    Man { folder: PathBuf },
}

#[derive(Debug, Clone)]
enum Target {
    BuiltIn(&'static Scenario),
    File(PathBuf),
}

#[derive(Debug, Args)]
struct Common {
    /// A scenario file (TOML), or the name of a built-in scenario as printed by `rumour-sim list --all`.
    #[arg(value_parser = parse_scenario)]
    scenario: Target,
    /// Number of nodes of a built-in scenario. Each has its own default.
    #[arg(long)]
    nodes: Option<usize>,
    #[command(flatten)]
    ownership: Ownership,
    /// In a swarm scenario, turn on exactly these features, or `none`. By default each seed draws its own.
    #[arg(long, value_name = "NAME,NAME")]
    features: Option<Features>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
struct Output {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Maximum wall-clock time for one run, in seconds [default: 3600 for a file, otherwise 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    wall_budget_s: Option<u64>,
}

#[derive(Debug, Args)]
struct RunArguments {
    #[command(flatten)]
    common: Common,
    /// The seed, which determines every random choice of the run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    excerpt: Excerpt,
    /// Write the trace to this file, one event per line.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write an HTML report of a scenario file's run to this file.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// The key whose history the report shows [default: one that lost a write, and the one with the stalest read]
    #[arg(long, requires = "report")]
    key: Option<String>,
}

#[derive(Debug, Args)]
struct ReplayArguments {
    #[command(flatten)]
    run: RunArguments,
    /// The expected trace hash of the run. A different hash is an error.
    #[arg(long, value_name = "HASH")]
    expect_hash: Option<String>,
}

#[derive(Debug, Args)]
struct ExplainArguments {
    #[command(flatten)]
    run: RunArguments,
    /// Maximum wall-clock time to search for a shorter run, in seconds.
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    budget_s: u64,
}

#[derive(Debug, Args)]
struct SweepArguments {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    seeds: Seeds,
}

#[derive(Debug, Args)]
struct CompareArguments {
    /// The first scenario file.
    first: PathBuf,
    /// The second scenario file.
    second: PathBuf,
    #[command(flatten)]
    seeds: Seeds,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
struct Seeds {
    /// The range of seeds. The upper bound is exclusive.
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Number of parallel runs. Defaults to the number of processors.
    #[arg(long, value_parser = parse_jobs)]
    jobs: Option<usize>,
}

impl Arguments {
    /// Runs the command and returns its exit code. Exits the process on a usage error.
    pub(crate) fn execute(self) -> ExitCode {
        let done = match self.command {
            Command::List { json, all } => {
                list::list(json, all);
                Ok(ExitCode::SUCCESS)
            }
            Command::Run { arguments, fail_fast: false } => run(&arguments, None),
            Command::Run { arguments, fail_fast: true } => match arguments.common.scenario {
                Target::BuiltIn(scenario) => built_in::run_to_violation(scenario, &arguments),
                Target::File(_) => refuse("--fail-fast needs a built-in scenario"),
            },
            Command::Replay(arguments) => run(&arguments.run, arguments.expect_hash.as_deref()),
            Command::Explain(arguments) => match arguments.run.common.scenario {
                Target::BuiltIn(scenario) => built_in::explain_seed(scenario, &arguments),
                Target::File(_) => {
                    refuse("to explain the run of a scenario file, use `run` with --report FILE")
                }
            },
            Command::Sweep(arguments) => match &arguments.common.scenario {
                Target::BuiltIn(scenario) => built_in::sweep_seeds(scenario, &arguments),
                Target::File(path) => files::sweep(path, &arguments),
            },
            Command::Compare(arguments) => files::compare(&arguments),
            Command::Pairs => Ok(built_in::pairs()),
            Command::Completions { shell } => Ok(manual::completions(shell)),
            Command::Man { folder } => Ok(manual::man(&folder)),
        };
        done.unwrap_or_else(|error| {
            complain!("error: {error}");
            ExitCode::from(VIOLATED)
        })
    }
}

impl Seeds {
    fn jobs(&self) -> usize {
        self.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get))
    }
}

fn run(arguments: &RunArguments, expect_hash: Option<&str>) -> Result<ExitCode, RunError> {
    match &arguments.common.scenario {
        Target::BuiltIn(scenario) => built_in::run(scenario, arguments, expect_hash),
        Target::File(path) => files::run(path, arguments, expect_hash),
    }
}

/// Reports a usage error and exits the process.
fn refuse(problem: impl Display) -> ! {
    complain!("error: {problem}");
    std::process::exit(WRONG_USAGE)
}

fn parse_scenario(name: &str) -> Result<Target, String> {
    let names = scenario::all().iter().map(|scenario| scenario.name);
    match (scenario::find(name), closest(name, names)) {
        (Some(_), _) if !cfg!(feature = "scripts") => Err(
            "built-in scenarios need the full simulator: `cargo run --profile quick -p rumour-sim -- ...`"
                .to_owned(),
        ),
        (Some(scenario), _) => Ok(Target::BuiltIn(scenario)),
        _ if name.contains(['.', '/']) || Path::new(name).is_file() => Ok(Target::File(name.into())),
        (None, Some(meant)) => Err(format!("no such file or built-in scenario: did you mean `{meant}`?")),
        (None, None) => Err("no such file or built-in scenario: see `rumour-sim list --all`".to_owned()),
    }
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong =
        || format!("`{text}` is not a range of seeds; write two numbers, the smaller first, like 0..200");
    let (first, end) = text.split_once("..").ok_or_else(wrong)?;
    let range = first.parse().map_err(|_| wrong())?..end.parse().map_err(|_| wrong())?;
    if range.is_empty() { Err(wrong()) } else { Ok(range) }
}

fn parse_jobs(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|jobs| *jobs > 0).ok_or_else(|| "the number must be at least 1".to_owned())
}
