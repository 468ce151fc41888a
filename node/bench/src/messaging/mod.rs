//! Compares scripts, queues, publishing and routed writes with Valkey or Redis.
//!
//! Every scenario starts its own servers, so its results are the same alone as in a full run.

mod groups;
mod publish;
mod queue;
mod routed;
mod setup;

use crate::support::peers::Peer;
use crate::support::report::{self, Row};
use crate::support::{Binary, cores, interrupt, process};
use anyhow::{Context, Result};
use clap::{ValueEnum, value_parser};
use setup::Setup;

/// Compares scripts, queues, publishing and routed writes with valkey-server (or else redis-server) with as
/// many copies. Needs Linux and takes about five minutes, plus the time of the turnover row. Missed goals are
/// shown in the table. The command fails only if a scenario cannot run.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    #[command(flatten)]
    rumour: Binary,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per load and round.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Number of subscribers in the publish row.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    subscribers: u32,
    /// Number of jobs in the memory and turnover rows, and of pending ones in the groups rows. The queue row runs a
    /// fifth as many, and the groups rows a tenth.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(5_000..))]
    jobs: u32,
    /// Number of pushes, and of pops, in the turnover row.
    #[arg(long, default_value_t = 100_000_000, value_parser = value_parser!(u64).range(1_000..))]
    turnover: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// The time of a script of ten calls
    Script,
    /// The rates of LPUSH and RPOP in pipelines
    Queue,
    /// The rate at which consumer groups read and acknowledge entries
    Groups,
    /// The rate at which subscribers receive messages
    Publish,
    /// The rate of SET with --route all
    Routed,
    /// The memory of a long queue
    Memory,
    /// The growth of a long queue's memory after many pushes and pops
    Turnover,
}

impl Scenario {
    fn run(self, setup: &Setup<'_>) -> Result<Vec<Row>> {
        match self {
            Self::Script => routed::scripts(setup),
            Self::Queue => queue::rates(setup),
            Self::Groups => groups::rates(setup),
            Self::Publish => publish::deliveries(setup),
            Self::Routed => routed::writes(setup),
            Self::Memory => queue::memory(setup),
            Self::Turnover => queue::turnover(setup),
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    let (valkey, title) = Peer::installed_valkey()
        .with_context(|| format!("valkey-server is not installed: {}", Peer::ValkeyServer.source()))?;
    let setup = Setup::new(args, valkey)?;
    let version = process::version(&args.rumour.path).context("--rumour is not a rumour binary")?;
    let results = report::measure(&args.only, |scenario| scenario.run(&setup))?;
    println!("Medians of {} rounds, {} cores for servers and load.\n", args.rounds, cores());
    results.print(&format!("rumour {version}"), &title)
}
