//! Measures how long an acknowledged write takes to become visible on other nodes:
//! `cargo bench --bench propagation`.
//!
//! Three nodes hold all keys. A client writes to one node and, after the reply, polls another until it
//! returns the value. This is measured when idle and at half of the cluster's maximum write rate. The result
//! includes one round trip to the second node.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod support;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use serde_json::json;
use support::cluster::Cluster;
use support::{Client, cores};

/// Measures the time from a write's reply on one node until its value is readable on another.
#[derive(Parser)]
struct Args {
    /// Number of writes to time, when idle and again under load.
    #[arg(long, default_value_t = 20_000)]
    writes: u64,
    /// Timed writes per second.
    #[arg(long, default_value_t = 1_000)]
    rate: u64,
    /// Seconds of writing at full speed to determine the maximum write rate.
    #[arg(long, default_value_t = 5)]
    full_load_s: u64,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

const START_LIMIT: Duration = Duration::from_secs(60);
/// The benchmark fails if a value is not visible after this long.
const SHOW_LIMIT: Duration = Duration::from_secs(30);
/// Pipeline depth of the background load.
const BATCH: u64 = 64;
/// Number of keys that the background load writes.
const KEYS: u64 = 100_000;

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        return Ok(());
    }
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_settled(3, START_LIMIT)?;
    let nodes: Vec<SocketAddr> = cluster.members.iter().map(|member| member.redis).collect();
    let idle = follow(&args, &nodes)?;
    let full = write_until(nodes[0], None, Instant::now() + Duration::from_secs(args.full_load_s))?;
    let (full_rate, stop) = (full / args.full_load_s, Arc::<AtomicBool>::default());
    // Let replication of the full load finish, so that it does not affect the measurement at half load.
    thread::sleep(Duration::from_secs(2));
    let (written, started) = (Arc::<AtomicU64>::default(), Instant::now());
    let load = {
        let (stop, written, node) = (stop.clone(), written.clone(), nodes[0]);
        thread::spawn(move || -> Result<()> {
            while !stop.load(Relaxed) {
                let batch =
                    write_until(node, Some(full_rate / 2), Instant::now() + Duration::from_millis(200))?;
                written.fetch_add(batch, Relaxed);
            }
            Ok(())
        })
    };
    let busy = follow(&args, &nodes)?;
    let load_rate = (written.load(Relaxed) as f64 / started.elapsed().as_secs_f64()) as u64;
    stop.store(true, Relaxed);
    load.join().ok().context("the load panicked")??;
    report(&args, full_rate, load_rate, &[("idle", idle), ("half of full load", busy)]);
    Ok(())
}

/// Writes to the first node and waits for each value on the other nodes in turn. Returns the delays in
/// microseconds.
fn follow(args: &Args, nodes: &[SocketAddr]) -> Result<Histogram<u64>> {
    let mut clients = nodes.iter().map(|node| Client::connect(*node)).collect::<Result<Vec<_>>>()?;
    let mut took_us = Histogram::new(3)?;
    let (started, interval) = (Instant::now(), Duration::from_nanos(1_000_000_000 / args.rate.max(1)));
    for write in 0..args.writes {
        if let Some(early) = (interval * u32::try_from(write)?).checked_sub(started.elapsed()) {
            thread::sleep(early);
        }
        let (key, value) = (format!("followed:{}", write % 1_000), write.to_string());
        let reply = clients[0].call(&[b"SET", key.as_bytes(), value.as_bytes()])?;
        let replied = Instant::now();
        ensure!(reply == "+OK", "{reply}");
        let other = 1 + (write as usize) % (nodes.len() - 1);
        while clients[other].text(&[b"GET", key.as_bytes()])?.as_deref() != Some(value.as_bytes()) {
            ensure!(replied.elapsed() < SHOW_LIMIT, "{key} does not show at another node");
        }
        took_us.record(u64::try_from(replied.elapsed().as_micros())?)?;
    }
    Ok(took_us)
}

/// Writes 100-byte values until `until`, at `rate` writes per second if set. Returns the number of writes.
fn write_until(node: SocketAddr, rate: Option<u64>, until: Instant) -> Result<u64> {
    let mut client = Client::connect(node)?;
    let (started, mut written) = (Instant::now(), 0_u64);
    while Instant::now() < until {
        let keys = written..written + BATCH;
        let set = |key: u64| {
            [b"SET".to_vec(), format!("load:{}", key * 7_919 % KEYS).into_bytes(), vec![b'v'; 100]]
        };
        client.pipeline(keys.map(set))?;
        written += BATCH;
        if let Some(rate) = rate {
            let due = Duration::from_secs_f64(written as f64 / rate.max(1) as f64);
            thread::sleep(due.saturating_sub(started.elapsed()));
        }
    }
    Ok(written)
}

fn report(args: &Args, full_rate: u64, load_rate: u64, rows: &[(&str, Histogram<u64>)]) {
    let quantiles =
        |took: &Histogram<u64>| [0.5, 0.99, 0.999].map(|quantile| took.value_at_quantile(quantile));
    if args.json {
        let row = |(what, took): &(&str, Histogram<u64>)| {
            let [p50, p99, p999] = quantiles(took);
            json!({ "load": what, "p50_us": p50, "p99_us": p99, "p999_us": p999, "max_us": took.max() })
        };
        let rows: Vec<_> = rows.iter().map(row).collect();
        println!("{}", json!({ "full_writes_s": full_rate, "load_writes_s": load_rate, "rows": rows }));
        return;
    }
    println!(
        "{} cores for three nodes and the clients; full load {full_rate} writes/s, half {load_rate}",
        cores()
    );
    println!("{:<18} {:>9} {:>9} {:>9} {:>9}", "", "p50", "p99", "p99.9", "longest");
    for (what, took) in rows {
        let [p50, p99, p999] = quantiles(took);
        println!("{what:<18} {p50:>6} µs {p99:>6} µs {p999:>6} µs {:>6} µs", took.max());
    }
}
