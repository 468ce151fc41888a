//! Measures the cost of snapshots and the disk tier, each against a baseline in the same run:
//! `bench/run stores`.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod disk;
mod snapshot;
#[path = "../support/mod.rs"]
mod support;

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Parser, ValueEnum};
use serde::Serialize;
use support::Client;
use support::cluster::Cluster;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Compares snapshots with those of redis-server and disk reads with the bare storage layer, and measures how
/// fast peers fill a node.
#[derive(Parser)]
#[command(name = "bench/run stores")]
struct Args {
    /// Parts to measure [default: all]
    parts: Vec<Part>,
    /// Number of keys for the snapshot and fill parts. Three nodes need 600 bytes of memory per key.
    #[arg(long, default_value_t = 10_000_000)]
    keys: u64,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Snapshot,
    Disk,
    Fill,
}

#[derive(Serialize)]
struct Row {
    what: &'static str,
    rumour: f64,
    peer: &'static str,
    of_peer: f64,
}

const LIMIT: Duration = Duration::from_secs(600);

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        println!("nothing measured: run it by `cargo bench`");
        return Ok(());
    }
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
    if args.json {
        println!("{}", serde_json::to_string(&rows)?);
        return Ok(());
    }
    println!("| | rumour | beside | | ratio |\n| --- | --- | --- | --- | --- |");
    for Row { what, rumour, peer, of_peer } in rows {
        println!("| {what} | {rumour:.1} | {peer} | {of_peer:.1} | {:.2} |", rumour / of_peer);
    }
    Ok(())
}

fn key(number: u64) -> Vec<u8> {
    format!("{number:016}").into_bytes()
}

/// Returns a value of random hexadecimal digits, similar to identifiers and tokens.
fn value(number: u64, bytes: usize) -> Vec<u8> {
    (0..).flat_map(|part| format!("{:016x}", random(number, part)).into_bytes()).take(bytes).collect()
}

fn random(number: u64, seed: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), seed)
}

fn fill(client: &mut Client, keys: u64, value_bytes: usize) -> Result<()> {
    eprintln!("writing {keys} keys");
    client.pipeline((0..keys).map(|number| [b"SET".to_vec(), key(number), value(number, value_bytes)]))
}

fn refill(keys: u64) -> Result<Row> {
    let mut cluster = Cluster::start(3, &[])?;
    cluster.wait_settled(3, LIMIT)?;
    let began = Instant::now();
    fill(&mut Client::connect(cluster.members[0].redis)?, keys, 100)?;
    cluster.wait_until(LIMIT, |status| status["keys"] == keys)?;
    let written = began.elapsed();
    cluster.restart_last(&[])?;
    let filled = cluster
        .wait_until(LIMIT, |status| status["keys"] == keys && status["configuration"]["caught_up"] == true)?;
    Ok(Row {
        what: "a restarted node of three is filled, s",
        rumour: filled.as_secs_f64(),
        peer: "writing the keys",
        of_peer: written.as_secs_f64(),
    })
}
