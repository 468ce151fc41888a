//! The benchmarks of rumour. `bench/run` builds this program beside the `rumour` binary and starts it.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod beside;
mod cliffs;
mod embedded;
mod embedding;
mod failover;
mod footprint;
mod full;
mod hit_ratio;
mod locks;
mod messaging;
mod propagation;
mod replication;
#[path = "../../tests/support/mod.rs"]
mod shared;
mod stores;
mod support;
mod sweep;
mod valkey;

use anyhow::Result;
use clap::{Parser, Subcommand};
// Only the `instructions` benchmark needs gungraun. Without this import, Cargo warns that it is unused.
use gungraun as _;
use tokio::runtime::Runtime;

/// Without a command, compares rumour with other installed servers under the same load, for each data type, cluster
/// size, consistency level, and with roomy and full memory.
#[derive(Parser)]
#[command(bin_name = "bench/run", args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    beside: beside::Comparison,
}

#[derive(Subcommand)]
enum Command {
    Caching(embedded::caching::Args),
    Cliffs(cliffs::Args),
    Drill(failover::drill::Args),
    Embedded(embedded::Args),
    Embedding(embedding::Args),
    Expiry(cliffs::expiry::Args),
    Failover(failover::Args),
    Footprint(footprint::Args),
    Full(full::Args),
    Growth(embedded::growth::Args),
    HitRatio(hit_ratio::Args),
    Locks(locks::Args),
    Memory(beside::memory::Args),
    Messaging(messaging::Args),
    Propagation(propagation::Args),
    Replication(replication::Args),
    Stores(stores::Args),
    Sweep(sweep::Args),
    Valkey(valkey::Args),
}

fn main() -> Result<()> {
    let Args { command, beside } = Args::parse();
    match &command {
        None => beside::run(&beside.complete()),
        Some(Command::Caching(args)) => support::runtime(2)?.block_on(embedded::caching::run(args)),
        Some(Command::Cliffs(args)) => cliffs::run(args),
        Some(Command::Drill(args)) => failover::drill::run(args),
        Some(Command::Embedded(args)) => embedded::run(args),
        Some(Command::Embedding(args)) => Runtime::new()?.block_on(embedding::run(args)),
        Some(Command::Expiry(args)) => cliffs::expiry::run(args),
        Some(Command::Failover(args)) => failover::run(args),
        Some(Command::Footprint(args)) => footprint::run(args),
        Some(Command::Full(args)) => full::run(args),
        Some(Command::Growth(args)) => embedded::growth::run(args),
        Some(Command::HitRatio(args)) => support::runtime(1)?.block_on(hit_ratio::run(args)),
        Some(Command::Locks(args)) => Runtime::new()?.block_on(locks::run(args)),
        Some(Command::Memory(args)) => beside::memory::run(args),
        Some(Command::Messaging(args)) => messaging::run(args),
        Some(Command::Propagation(args)) => propagation::run(args),
        Some(Command::Replication(args)) => replication::run(args),
        Some(Command::Stores(args)) => stores::run(args),
        Some(Command::Sweep(args)) => sweep::run(args),
        Some(Command::Valkey(args)) => valkey::run(args),
    }
}
