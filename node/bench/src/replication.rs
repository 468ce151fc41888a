//! Measures how fast keys are copied from one node to another.
//!
//! Two in-process nodes communicate over loopback. The first already holds the keys when the second joins,
//! and then all keys are rewritten. During the fill, a thread reads and writes on the first node at a
//! constant rate to measure the effect on clients.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::shared::embedded::{member, new_key};
use crate::support::table::{Output, with_latencies};
use crate::support::threads::alongside;
use crate::support::{interrupt, pace};
use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::Node;
use rumour::internals::{Engine, SetOptions};
use serde_json::json;

/// Measures the keys per second copied from one node to another, and the effect on clients.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Client operations per second, half reads and half writes.
    #[arg(long, default_value_t = 20_000)]
    rate: u64,
    /// Seconds to run the client alone, as a baseline.
    #[arg(long, default_value_t = 3)]
    quiet_s: u64,
    #[command(flatten)]
    output: Output,
}

const PATIENCE: Duration = Duration::from_secs(120);
/// Maximum number of keys queued for the other node. After an overflow, anti-entropy would deliver the keys
/// and distort the measurement.
const QUEUED_MAX: u64 = 50_000;
/// Number of keys written between two checks of the queue length.
const BATCH: u64 = 5_000;

pub(crate) fn run(args: &Args) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let key = new_key();
    let start =
        |name: &str, seed: Option<&Node>| runtime.block_on(member(Node::builder(), name, &key, seed).start());
    let first = start("first", None)?;
    // Measure the time to join when there are no keys to copy.
    let started = Instant::now();
    let second = start("second", Some(&first))?;
    wait_until(|| second.engine().check_caught_up().is_ok())?;
    let joined = started.elapsed();
    runtime.block_on(second.leave())?;

    let engine = first.engine();
    (0..args.keys).try_for_each(|number| write(&engine, number, args))?;
    let client = |is_over: &AtomicBool| use_keys(&engine, args, is_over);
    let (quiet, ()) = alongside(client, || interrupt::sleep(Duration::from_secs(args.quiet_s)))?;
    let (filling, (third, filled)) = alongside(client, || {
        let (started, node) = (Instant::now(), start("third", Some(&first))?);
        wait_until(|| node.engine().check_caught_up().is_ok() && node.engine().len() as u64 == args.keys)?;
        Ok((node, started.elapsed()))
    })?;
    let started = Instant::now();
    for number in 0..args.keys {
        write(&engine, number, args)?;
        while number % BATCH == 0 && engine.status().replication.queued > QUEUED_MAX {
            thread::sleep(Duration::from_micros(200));
        }
    }
    let holders = runtime.block_on(engine.wait_for(1, Some(PATIENCE)));
    ensure!(holders == 1, "the other node did not take everything in");
    let replicated = args.keys as f64 / started.elapsed().as_secs_f64();
    let overflowed = engine.status().replication.overflowed;
    ensure!(overflowed == 0, "{overflowed} keys were left to sync: this is no measure of replication");

    let clients = [("alone", quiet), ("while the other node is filled", filling)];
    let clients = clients.map(|(when, took)| with_latencies(json!({"when": when}), &took, "ns"));
    let report = json!({
        "keys": args.keys, "join_empty_s": joined.as_secs_f64(), "filled_s": filled.as_secs_f64(),
        "replicated_keys_s": replicated, "client": clients,
    });
    args.output.print(&report, "when p50_ns p99_ns p999_ns max_ns");
    runtime.block_on(third.stop())?;
    Ok(runtime.block_on(first.stop())?)
}

fn write(engine: &Engine, number: u64, args: &Args) -> Result<()> {
    let value = vec![b'v'; args.value_bytes].into();
    engine.set(&key(number), value, SetOptions::default())?;
    Ok(())
}

fn key(number: u64) -> [u8; 16] {
    (u128::from(number) * 0x9e37_79b9_7f4a_7c15).to_le_bytes()
}

fn wait_until(holds: impl Fn() -> bool) -> Result<Duration> {
    interrupt::poll(PATIENCE, Duration::from_millis(1), || Ok(holds()))
}

/// Reads and writes existing keys until `is_over` is set. Returns the latencies in nanoseconds.
fn use_keys(engine: &Engine, args: &Args, is_over: &AtomicBool) -> Result<Histogram<u64>> {
    let (mut rng, mut took, started) = (SmallRng::seed_from_u64(1), Histogram::new(3)?, Instant::now());
    for operation in (0..u64::MAX).take_while(|_| !is_over.load(Relaxed)) {
        pace(started, operation, args.rate);
        let (number, began) = (rng.random_range(0..args.keys), Instant::now());
        match operation % 2 {
            0 => ensure!(engine.get(&key(number)).is_some(), "a key is gone"),
            _ => write(engine, number, args)?,
        }
        took.record(u64::try_from(began.elapsed().as_nanos())?)?;
    }
    Ok(took)
}
