//! Measures write latency as the number of keys grows: `cargo bench -p rumour --bench growth`.
//!
//! Runs a single in-process node. At each key count, it measures the last inserts and then overwrites of
//! existing keys. Each write is timed individually, which adds about 25 ns.

#![allow(clippy::disallowed_methods, reason = "real time: nothing is simulated here")]

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::internals::{Engine, SetOptions};
use rumour::{ClusterKey, Node};
use serde_json::json;

/// Measures nanoseconds per write as the number of keys grows.
#[derive(Parser)]
struct Args {
    /// Key counts to measure at, in ascending order.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000, 10_000_000])]
    keys: Vec<u64>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of overwrites of existing keys at each key count.
    #[arg(long, default_value_t = 1_000_000)]
    writes: u64,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A write that takes longer is counted as a pause.
const PAUSE: Duration = Duration::from_millis(5);

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        return Ok(());
    }
    ensure!(args.keys.is_sorted(), "the numbers of keys are not in ascending order");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let node =
        Node::builder().name("bench").cluster_key(ClusterKey::from_bytes([7; 32])).listen("127.0.0.1:0");
    let node = runtime.block_on(node.start())?;
    let (engine, value) = (node.engine(), vec![b'v'; args.value_bytes]);
    let (mut rng, mut there, mut rows) = (SmallRng::seed_from_u64(1), 0, Vec::new());
    for keys in args.keys.iter().copied() {
        // All inserts count towards the maximum and the pauses. Only the last tenth gives the latency at this
        // size.
        let mut grown = write(&engine, &value, there..keys - keys / 10)?;
        let new = write(&engine, &value, keys - keys / 10..keys)?;
        grown.add(&new)?;
        let over = write(&engine, &value, (0..args.writes).map(|_| rng.random_range(0..keys)))?;
        rows.push((keys, "new", new, pauses(&grown), grown.max()));
        rows.push((keys, "over", over.clone(), pauses(&over), over.max()));
        there = keys;
    }
    if args.json {
        let rows = rows.iter().map(|(keys, what, took, pauses, longest)| {
            json!({
                "keys": keys, "writes": what, "mean_ns": took.mean(), "p50_ns": took.value_at_quantile(0.5),
                "p999_ns": took.value_at_quantile(0.999), "longest_us": longest / 1_000, "pauses": pauses,
            })
        });
        println!("{}", json!(rows.collect::<Vec<_>>()));
        return Ok(());
    }
    println!(
        "{:>10}  {:<6} {:>9} {:>9} {:>9} {:>12} {:>10}",
        "keys", "writes", "mean", "p50", "p99.9", "longest", "over 5 ms"
    );
    for (keys, what, took, pauses, longest) in rows {
        let [p50, p999] = [0.5, 0.999].map(|quantile| took.value_at_quantile(quantile));
        println!(
            "{keys:>10}  {what:<6} {:>6.0} ns {p50:>6} ns {p999:>6} ns {:>9} µs {pauses:>10}",
            took.mean(),
            longest / 1_000
        );
    }
    Ok(())
}

/// Writes these keys and returns a histogram of the latencies in nanoseconds.
fn write(engine: &Engine, value: &[u8], keys: impl Iterator<Item = u64>) -> Result<Histogram<u64>> {
    let mut took = Histogram::new(3)?;
    for number in keys {
        // Scramble the numbers into unordered 16-byte keys.
        let key = format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let value = value.to_vec().into();
        let started = Instant::now();
        engine.set(key.as_bytes(), value, SetOptions::default())?;
        took.record(u64::try_from(started.elapsed().as_nanos())?)?;
    }
    Ok(took)
}

fn pauses(took: &Histogram<u64>) -> u64 {
    took.count_between(PAUSE.as_nanos() as u64, u64::MAX)
}
