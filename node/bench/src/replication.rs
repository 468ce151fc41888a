//! Measures how fast keys are copied from one node to another: `cargo bench -p rumour --bench replication`.
//!
//! Two in-process nodes communicate over loopback. The first already holds the keys when the second joins,
//! and then all keys are rewritten. During the fill, a thread reads and writes on the first node at a
//! constant rate to measure the effect on clients.

#![allow(clippy::disallowed_methods, reason = "real time: nothing is simulated here")]

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::internals::{Engine, SetOptions};
use rumour::{ClusterKey, Node};
use serde_json::json;

/// Measures the keys per second copied from one node to another, and the effect on clients.
#[derive(Parser)]
struct Args {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Client operations per second, half reads and half writes.
    #[arg(long, default_value_t = 20_000)]
    rate: u32,
    /// Seconds to run the client alone, as a baseline.
    #[arg(long, default_value_t = 3)]
    quiet_s: u64,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

const PATIENCE: Duration = Duration::from_secs(120);
/// Maximum number of keys queued for the other node. After an overflow, anti-entropy would deliver the keys
/// and distort the measurement.
const QUEUED_MAX: u64 = 50_000;
/// Number of keys written between two checks of the queue length.
const BATCH: u64 = 5_000;

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let cluster = ClusterKey::from_bytes([7; 32]);
    let start = |name: &str, seed: Option<&Node>| {
        let node = Node::builder().name(name).cluster_key(cluster.clone()).listen("127.0.0.1:0");
        let node = seed.into_iter().fold(node, |node, seed| node.seed(seed.addr().to_string()));
        runtime.block_on(node.start()).context("a node does not start")
    };
    let first = start("first", None)?;
    // Measure the time to join when there are no keys to copy.
    let started = Instant::now();
    let second = start("second", Some(&first))?;
    wait_until(|| second.engine().check_caught_up().is_ok())?;
    let joined = started.elapsed();
    runtime.block_on(second.leave())?;

    let engine = first.engine();
    (0..args.keys).try_for_each(|number| write(&engine, number, &args))?;
    let quiet = beside_client(&engine, &args, || {
        thread::sleep(Duration::from_secs(args.quiet_s));
        Ok(())
    })?;
    let started = Instant::now();
    let (mut third, mut filled) = (None, Duration::ZERO);
    let filling = beside_client(&engine, &args, || {
        let node = start("third", Some(&first))?;
        wait_until(|| node.engine().check_caught_up().is_ok() && node.engine().len() as u64 == args.keys)?;
        filled = started.elapsed();
        third = Some(node);
        Ok(())
    })?;
    let started = Instant::now();
    for number in 0..args.keys {
        write(&engine, number, &args)?;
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
    if args.json {
        let clients = clients.iter().map(|(when, took)| {
            let [p50, p99, p999] = quantiles(took);
            json!({ "when": when, "p50_ns": p50, "p99_ns": p99, "p999_ns": p999, "max_ns": took.max() })
        });
        let clients: Vec<_> = clients.collect();
        println!(
            "{}",
            json!({
                "keys": args.keys, "join_empty_s": joined.as_secs_f64(), "filled_s": filled.as_secs_f64(),
                "replicated_keys_s": replicated, "client": clients,
            })
        );
        return Ok(());
    }
    println!("an empty node joins in {joined:.2?}; one is filled with {} keys in {filled:.2?}", args.keys);
    println!("{replicated:.0} keys/s replicated, written and taken in within one process");
    println!("{:<32} {:>10} {:>10} {:>10} {:>12}", "a client's get or set", "p50", "p99", "p99.9", "longest");
    for (when, took) in &clients {
        let [p50, p99, p999] = quantiles(took);
        println!("{when:<32} {p50:>7} ns {p99:>7} ns {p999:>7} ns {:>9} µs", took.max() / 1_000);
    }
    runtime.block_on(async {
        if let Some(third) = third {
            third.stop().await?;
        }
        first.stop().await
    })?;
    Ok(())
}

fn write(engine: &Engine, number: u64, args: &Args) -> Result<()> {
    let value = vec![b'v'; args.value_bytes].into();
    engine.set(&key(number), value, SetOptions::default())?;
    Ok(())
}

fn key(number: u64) -> [u8; 16] {
    (u128::from(number) * 0x9e37_79b9_7f4a_7c15).to_le_bytes()
}

fn wait_until(mut is_so: impl FnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        ensure!(Instant::now() < deadline, "the nodes did not get there within {PATIENCE:?}");
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Runs `act` while a client reads and writes existing keys. Returns the client's latencies in nanoseconds.
fn beside_client(engine: &Engine, args: &Args, act: impl FnOnce() -> Result<()>) -> Result<Histogram<u64>> {
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let client = scope.spawn(|| -> Result<Histogram<u64>> {
            let (mut rng, mut took) = (SmallRng::seed_from_u64(1), Histogram::new(3)?);
            let (started, interval) = (Instant::now(), Duration::from_secs(1) / args.rate.max(1));
            for operation in 0_u32.. {
                if done.load(Relaxed) {
                    break;
                }
                if let Some(early) = (interval * operation).checked_sub(started.elapsed()) {
                    thread::sleep(early);
                }
                let number = rng.random_range(0..args.keys);
                let began = Instant::now();
                match operation % 2 {
                    0 => ensure!(engine.get(&key(number)).is_some(), "a key is gone"),
                    _ => write(engine, number, args)?,
                }
                took.record(u64::try_from(began.elapsed().as_nanos())?)?;
            }
            Ok(took)
        });
        let acted = act();
        done.store(true, Relaxed);
        let took = client.join().ok().context("the client panicked")?;
        acted.and(took)
    })
}

fn quantiles(took: &Histogram<u64>) -> [u64; 3] {
    [0.5, 0.99, 0.999].map(|quantile| took.value_at_quantile(quantile))
}
