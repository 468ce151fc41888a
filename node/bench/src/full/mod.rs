//! Compares a cluster whose memory is full with Valkey or Redis with two replicas: `bench/run full`.
//!
//! Every scenario starts its own servers, so its results are the same alone as in a full run.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod collections;
mod cost;
mod failures;
mod hit_ratio;
mod load;
mod pause;
mod servers;
#[path = "../support/mod.rs"]
mod support;
mod tags;
#[path = "../support/trace.rs"]
mod trace;
mod write_behind;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use servers::Setup;
use support::report::{self, Row};
use support::{cluster, cores, interrupt};
use trace::Pattern;

/// Compares three nodes whose memory is full with valkey-server (or else redis-server) with two replicas.
/// Needs Linux and takes about seven minutes. Missed goals are shown in the table. The command fails only if
/// a scenario cannot run.
#[derive(Parser)]
#[command(name = "bench/run full")]
struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    /// The binary to measure [default: the build of this checkout]
    #[arg(long, value_name = "PATH", default_value = cluster::BINARY, hide_default_value = true)]
    rumour: PathBuf,
    /// Uses a fifth of the memory, keys and requests, and measures for a shorter time. Valkey's fixed overhead then lowers its hit ratio.
    #[arg(long)]
    quick: bool,
    /// The Zipf exponent of the traces.
    #[arg(long, default_value_t = 0.75)]
    skew: f64,
    /// The seed of the traces.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Pipeline depth: requests that each of the six clients sends at once.
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000))]
    pipeline: usize,
    /// Number of keys in the `tags` rows, before --quick reduces it.
    #[arg(long, default_value_t = 1_700_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    tagged_keys: u64,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// Failed reads and CPU time under the Zipf load
    Cpu,
    /// The latency of a miss relative to a hit
    Miss,
    /// CPU time and traffic without clients; the traffic includes that of other processes on loopback
    Idle,
    /// Misses after a node is killed, and after it is removed
    Crash,
    /// Hot keys that survive eviction while a node is down
    Hot,
    /// A write-behind queue whose source is down
    WriteBehind,
    /// The cost of tag invalidations
    Tags,
    /// Hit ratios with constant popularity
    Zipf,
    /// Hit ratios when a third of the requests are scans
    Scan,
    /// Hit ratios when the popular keys change
    Shifting,
    /// Deleted values that reappear after a node was paused
    Pause,
    /// The keys that a paused node with ten times the memory keeps
    PauseLarge,
    /// Counters and hashes through all nodes
    Collections,
    /// The keys that a restarted node holds when it is ready
    Restart,
}

impl Scenario {
    fn run(self, setup: &Setup) -> Result<Vec<Row>> {
        match self {
            Self::Cpu => cost::cpu(setup),
            Self::Miss => cost::miss(setup),
            Self::Idle => cost::idle(setup),
            Self::Crash => failures::crash(setup),
            Self::Hot => failures::hot_keys(setup),
            Self::WriteBehind => write_behind::source_down(setup),
            Self::Tags => tags::invalidations(setup),
            Self::Zipf => hit_ratio::through_every_node(setup, Pattern::Zipf),
            Self::Scan => hit_ratio::through_every_node(setup, Pattern::Scan),
            Self::Shifting => hit_ratio::through_every_node(setup, Pattern::Shifting),
            Self::Pause => pause::equal_nodes(setup),
            Self::PauseLarge => pause::large_node(setup),
            Self::Collections => collections::counters_and_hashes(setup),
            Self::Restart => failures::restart(setup),
        }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        println!("nothing measured: run it by bench/run full");
        return Ok(());
    }
    interrupt::catch_signals()?;
    let setup = Setup::new(&args)?;
    let version = support::version(&setup.rumour).context("--rumour is not a rumour binary")?;
    let valkey = setup.valkey.and_then(|program| Some(format!("{program} {}", support::version(program)?)));
    if valkey.is_none() {
        eprintln!("neither valkey-server nor redis-server is installed: the comparisons are left out");
    }

    let results = report::measure(&args.only, |scenario| scenario.run(&setup))?;
    println!(
        "Three nodes of {} MB, {} keys, values of {} bytes, Zipf {}, {} clients with pipelines of {}, {} cores.\n",
        setup.memory_bytes / 1_000_000,
        setup.keys,
        load::VALUE.len(),
        setup.skew,
        load::CLIENTS,
        setup.pipeline,
        cores(),
    );
    results.print(&format!("rumour {version}"), valkey.as_deref().unwrap_or("Valkey"))
}
