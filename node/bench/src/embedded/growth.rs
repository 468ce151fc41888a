//! Measures write latency as the number of keys grows.
//!
//! Runs a single in-process node. At each key count, it measures the last inserts and then overwrites of
//! existing keys. Each write is timed individually, which adds about 25 ns.

use std::time::{Duration, Instant};

use crate::shared::embedded::single;
use crate::support::runtime;
use crate::support::table::{Output, with_latencies};
use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::internals::{Engine, SetOptions};
use serde_json::{Value, json};

/// Measures nanoseconds per write as the number of keys grows.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Key counts to measure at, in ascending order.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000, 10_000_000])]
    keys: Vec<u64>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of overwrites of existing keys at each key count.
    #[arg(long, default_value_t = 1_000_000)]
    writes: u64,
    #[command(flatten)]
    output: Output,
}

/// A write that takes longer is counted as a pause.
const PAUSE: Duration = Duration::from_millis(5);

pub(crate) fn run(args: &Args) -> Result<()> {
    ensure!(args.keys.is_sorted(), "the numbers of keys are not in ascending order");
    let runtime = runtime(1)?;
    let node = runtime.block_on(single().start())?;
    let (engine, value) = (node.engine(), vec![b'v'; args.value_bytes]);
    let (mut rng, mut there, mut rows) = (SmallRng::seed_from_u64(1), 0, Vec::new());
    for keys in args.keys.iter().copied() {
        // All inserts count towards the maximum and the pauses. Only the last tenth gives the latency at this
        // size.
        let mut grown = write(&engine, &value, there..keys - keys / 10)?;
        let new = write(&engine, &value, keys - keys / 10..keys)?;
        grown.add(&new)?;
        let over = write(&engine, &value, (0..args.writes).map(|_| rng.random_range(0..keys)))?;
        rows.extend([row(keys, "new", &new, &grown), row(keys, "over", &over, &over)]);
        there = keys;
    }
    args.output.print(&json!(rows), "keys writes mean_ns p50_ns p999_ns longest_us pauses");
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

/// Returns a row with the latencies of the writes in `took`, and the longest time and the pauses among `all`.
fn row(keys: u64, what: &str, took: &Histogram<u64>, all: &Histogram<u64>) -> Value {
    let pauses = all.count_between(PAUSE.as_nanos() as u64, u64::MAX);
    let row = json!({"keys": keys, "writes": what, "mean_ns": took.mean(), "longest_us": all.max() / 1_000, "pauses": pauses});
    with_latencies(row, took, "ns")
}
