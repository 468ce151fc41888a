//! Measures the cost of snapshots and the disk tier, each against a baseline in the same run.

mod disk;
mod snapshot;

use std::time::{Duration, Instant};

use crate::support::Client;
use crate::support::cluster::Cluster;
use crate::support::table::Output;
use anyhow::Result;
use clap::ValueEnum;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Compares snapshots with those of redis-server and disk reads with the bare storage layer, and measures how
/// fast peers fill a node.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to measure [default: all]
    parts: Vec<Part>,
    /// Number of keys for the snapshot and fill parts. Three nodes need 600 bytes of memory per key.
    #[arg(long, default_value_t = 10_000_000)]
    keys: u64,
    #[command(flatten)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Snapshot,
    Disk,
    Fill,
}

struct Row {
    what: &'static str,
    rumour: f64,
    peer: &'static str,
    of_peer: f64,
}

const LIMIT: Duration = Duration::from_secs(600);

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut rows = Vec::new();
    for part in
        Part::value_variants().iter().filter(|part| args.parts.is_empty() || args.parts.contains(part))
    {
        rows.extend(match part {
            Part::Snapshot => snapshot::measure(args.keys)?,
            Part::Disk => disk::measure()?,
            Part::Fill => vec![refill(args.keys)?],
        });
    }
    let row = |Row { what, rumour, peer, of_peer }| json!({"what": what, "rumour": rumour, "peer": peer, "of_peer": of_peer, "ratio": rumour / of_peer});
    args.output.print(&rows.into_iter().map(row).collect(), "what rumour peer of_peer ratio");
    Ok(())
}

fn key(number: u64) -> String {
    format!("{number:016}")
}

/// Returns a value of random hexadecimal digits, similar to identifiers and tokens.
fn value(number: u64, bytes: usize) -> String {
    let parts = (0..bytes.div_ceil(16) as u64).map(|part| format!("{:016x}", random(number, part)));
    parts.collect::<String>()[..bytes].to_owned()
}

fn random(number: u64, seed: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), seed)
}

fn set(number: u64) -> String {
    format!("SET {} {}", key(number), value(number, 100))
}

fn fill(client: &mut Client, keys: u64) -> Result<()> {
    eprintln!("writing {keys} keys");
    client.ask_all((0..keys).map(set))
}

fn refill(keys: u64) -> Result<Row> {
    let mut cluster = Cluster::start(3, &[])?;
    let began = Instant::now();
    fill(&mut Client::try_connect(cluster.members[0].addr())?, keys)?;
    cluster.wait_until(LIMIT, |status| status["keys"] == keys)?;
    let written = began.elapsed();
    cluster.restart_last(&[]);
    let filled = cluster
        .wait_until(LIMIT, |status| status["keys"] == keys && status["configuration"]["caught_up"] == true)?;
    Ok(Row {
        what: "a restarted node of three is filled, s",
        rumour: filled.as_secs_f64(),
        peer: "writing the keys",
        of_peer: written.as_secs_f64(),
    })
}
