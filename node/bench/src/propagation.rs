//! Measures how long an acknowledged write takes to become visible on other nodes.
//!
//! Three nodes hold all keys. A client writes to one node and, after the reply, polls another until it
//! returns the value. This is measured when idle and at half of the cluster's maximum write rate. The result
//! includes one round trip to the second node.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::table::{Output, with_latencies};
use crate::support::threads::alongside;
use crate::support::{Client, VALUE, cores, pace};
use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use serde_json::json;

/// Measures the time from a write's reply on one node until its value is readable on another.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of writes to time, when idle and again under load.
    #[arg(long, default_value_t = 20_000)]
    writes: u64,
    /// Timed writes per second.
    #[arg(long, default_value_t = 1_000)]
    rate: u64,
    /// Seconds of writing at full speed to determine the maximum write rate.
    #[arg(long, default_value_t = 5)]
    full_load_s: u64,
    #[command(flatten)]
    output: Output,
}

/// The benchmark fails if a value is not visible after this long.
const SHOW_LIMIT: Duration = Duration::from_secs(30);
/// Pipeline depth of the background load.
const BATCH: u64 = 64;
/// Number of keys that the background load writes.
const KEYS: u64 = 100_000;

pub(crate) fn run(args: &Args) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let nodes = cluster.addrs();
    let idle = follow(args, &nodes)?;
    let until = Instant::now() + Duration::from_secs(args.full_load_s);
    let full_rate = write_while(nodes[0], u64::MAX, || Instant::now() < until)?;
    // Let replication of the full load finish, so that it does not affect the measurement at half load.
    thread::sleep(Duration::from_secs(2));
    let (load_rate, busy) = alongside(
        |is_over| write_while(nodes[0], full_rate / 2, || !is_over.load(Relaxed)),
        || follow(args, &nodes),
    )?;
    let rows = [("idle", idle), ("half of full load", busy)];
    let rows = rows.map(|(load, took)| with_latencies(json!({"load": load}), &took, "us"));
    let report =
        json!({"cores": cores(), "full_writes_s": full_rate, "load_writes_s": load_rate, "rows": rows});
    args.output.print(&report, "load p50_us p99_us p999_us max_us");
    Ok(())
}

/// Writes to the first node and waits for each value on the other nodes in turn. Returns the delays in
/// microseconds.
fn follow(args: &Args, nodes: &[SocketAddr]) -> Result<Histogram<u64>> {
    let mut clients = nodes.iter().map(|node| Client::try_connect(*node)).collect::<Result<Vec<_>, _>>()?;
    let mut took_us = Histogram::new(3)?;
    let started = Instant::now();
    for write in 0..args.writes {
        pace(started, write, args.rate);
        let (key, value) = (format!("followed:{}", write % 1_000), write.to_string());
        clients[0].ask(&format!("SET {key} {value}"))?;
        let replied = Instant::now();
        let other = 1 + (write as usize) % (nodes.len() - 1);
        while clients[other].text(&format!("GET {key}"))?.as_ref() != Some(&value) {
            ensure!(replied.elapsed() < SHOW_LIMIT, "{key} does not show at another node");
        }
        took_us.record(u64::try_from(replied.elapsed().as_micros())?)?;
    }
    Ok(took_us)
}

/// Writes 100-byte values at up to `rate` a second, as long as `goes_on` says so. Returns the rate that it reached.
fn write_while(node: SocketAddr, rate: u64, goes_on: impl Fn() -> bool) -> Result<u64> {
    let (mut client, started, mut written) = (Client::try_connect(node)?, Instant::now(), 0);
    while goes_on() {
        client.ask_all(
            (written..written + BATCH).map(|key| format!("SET load:{} {VALUE}", key * 7_919 % KEYS)),
        )?;
        written += BATCH;
        pace(started, written, rate);
    }
    Ok((written as f64 / started.elapsed().as_secs_f64()) as u64)
}
