//! Compares scripts, queues, publishing and routed writes with Valkey or Redis: `bench/run messaging`.
//!
//! Every scenario starts its own servers, so its results are the same alone as in a full run.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod publish;
mod queue;
mod routed;
mod setup;
#[path = "../support/mod.rs"]
mod support;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum, value_parser};
use setup::Setup;
use support::peers::Peer;
use support::report::{self, Row};
use support::{cluster, cores, interrupt};

/// Compares scripts, queues, publishing and routed writes with valkey-server (or else redis-server) with as
/// many copies. Needs Linux and takes about five minutes, plus the time of the turnover row. Missed goals are
/// shown in the table. The command fails only if a scenario cannot run.
#[derive(Parser)]
#[command(name = "bench/run messaging")]
struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    /// The binary to measure [default: the build of this checkout]
    #[arg(long, value_name = "PATH", default_value = cluster::BINARY, hide_default_value = true)]
    rumour: PathBuf,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per load and round.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Number of subscribers in the publish row.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    subscribers: u32,
    /// Number of jobs in the memory and turnover rows. The queue row uses a fifth of them.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(5_000..))]
    jobs: u32,
    /// Number of pushes, and of pops, in the turnover row.
    #[arg(long, default_value_t = 100_000_000, value_parser = value_parser!(u64).range(1_000..))]
    turnover: u64,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// The time of a script of ten calls
    Script,
    /// The rates of LPUSH and RPOP in pipelines
    Queue,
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
            Self::Publish => publish::deliveries(setup),
            Self::Routed => routed::writes(setup),
            Self::Memory => queue::memory(setup),
            Self::Turnover => queue::turnover(setup),
        }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        println!("nothing measured: run it by bench/run messaging");
        return Ok(());
    }
    interrupt::catch_signals()?;
    let (valkey, valkey_version) = [Peer::ValkeyServer, Peer::RedisServer]
        .into_iter()
        .find_map(|peer| Some((peer, peer.version()?)))
        .with_context(|| format!("valkey-server is not installed: {}", Peer::ValkeyServer.source()))?;
    let setup = Setup::new(&args, valkey)?;
    let version = support::version(&setup.rumour).context("--rumour is not a rumour binary")?;
    let results = report::measure(&args.only, |scenario| scenario.run(&setup))?;
    println!("Medians of {} rounds, {} cores for servers and load.\n", args.rounds, cores());
    results.print(&format!("rumour {version}"), &format!("{} {valkey_version}", valkey.name()))
}
