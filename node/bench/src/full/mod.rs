//! Compares a cluster whose memory is full with Valkey or Redis with two replicas.
//!
//! Every scenario starts its own servers, so its results are the same alone as in a full run.

mod collections;
mod cost;
mod failures;
mod hit_ratio;
mod load;
mod pause;
mod replacement;
mod servers;
mod tags;
mod versus_room;
mod write_behind;

use crate::support::report::{self, Row};
use crate::support::trace::Pattern;
use crate::support::{Binary, cores, interrupt, process};
use anyhow::{Context, Result};
use clap::ValueEnum;
use clap::builder::RangedU64ValueParser;
use servers::Setup;

/// Compares three nodes whose memory is full with valkey-server (or else redis-server) with two replicas.
/// Needs Linux and takes about twenty minutes. Missed goals are shown in the table. The command fails only if
/// a scenario cannot run.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    #[command(flatten)]
    rumour: Binary,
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
    /// The traffic that repairs a node after a pause
    Repair,
    /// Updates of new keys beside a paused node
    FirstUpdate,
    /// The CPU time of increments of new keys
    NewCounters,
    /// The CPU time of increments in a small cluster that has just started
    Young,
    /// The time and CPU that three stops and three starts take
    Replace,
    /// The same just after the cluster was flooded with new keys
    ReplaceFlooded,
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
            Self::Repair => versus_room::repair(setup),
            Self::FirstUpdate => versus_room::first_update(setup),
            Self::NewCounters => versus_room::new_counters(setup),
            Self::Young => versus_room::young_cluster(setup),
            Self::Replace => replacement::after_rest(setup),
            Self::ReplaceFlooded => replacement::after_flood(setup),
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    let setup = Setup::new(args);
    let version = process::version(&setup.rumour).context("--rumour is not a rumour binary")?;
    if setup.valkey.is_none() {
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
    results.print(&format!("rumour {version}"), setup.valkey.as_ref().map_or("Valkey", |(_, title)| title))
}
