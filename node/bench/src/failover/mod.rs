//! Measures the effect on reads when an owner dies.
//!
//! The cluster has five nodes and three owners per key. Clients read random keys through four nodes, and the
//! fifth is killed midway. Results are reported per second.

pub(crate) mod drill;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::table::Output;
use crate::support::threads::{alongside, in_threads};
use crate::support::{Client, VALUE, interrupt, median};
use anyhow::{Result, ensure};
use serde_json::json;

const SETTINGS: [&str; 2] = ["--replicas", "3"];

/// Reports the reads and the maximum latency of each second, before and after one of five nodes is killed.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds to measure before the node is killed, and again afterwards.
    #[arg(long, default_value_t = 8)]
    seconds: usize,
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Number of keys to read.
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    #[command(flatten)]
    output: Output,
}

/// Starts the cluster in which nodes fail.
fn start() -> Result<Cluster> {
    Cluster::start(5, &SETTINGS)
}

/// The read statistics of one second.
#[derive(Debug, Default, Clone, Copy)]
struct Second {
    reads: u64,
    longest: Duration,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut cluster = start()?;
    let nodes = cluster.addrs();
    Client::try_connect(nodes[0])?.ask_all((0..args.keys).map(|key| format!("SET key:{key} {VALUE}")))?;
    cluster.drain()?;

    let (started, seconds) = (Instant::now(), 2 * args.seconds);
    let read = |client: usize| read(nodes[client % 4], client, args.keys, started, seconds);
    let kill =
        || interrupt::sleep(Duration::from_secs(args.seconds as u64)).map(|()| drop(cluster.members.pop()));
    let (counted, ()) = alongside(|_| in_threads(0..args.clients, read), kill)?;

    let reads = |second: usize| counted.iter().map(|seconds| seconds[second].reads).sum::<u64>();
    let row = |second: usize| {
        let longest = counted.iter().map(|seconds| seconds[second].longest).max().unwrap_or_default();
        json!({"second": second, "reads": reads(second), "longest_us": longest.as_micros()})
    };
    let usual = median((0..args.seconds).map(|second| reads(second) as f64));
    let least = (args.seconds..seconds).map(reads).min().unwrap_or_default() as f64 / usual;
    let rows = Vec::from_iter((0..seconds).map(row));
    let report = json!({"killed_at_second": args.seconds, "least_after": least, "seconds": rows});
    args.output.print(&report, "second reads longest_us");
    Ok(())
}

/// Reads random keys until `seconds` seconds after `started`.
fn read(
    node: SocketAddr,
    client: usize,
    keys: usize,
    started: Instant,
    seconds: usize,
) -> Result<Vec<Second>> {
    let (mut connection, mut counted) = (Client::try_connect(node)?, vec![Second::default(); seconds]);
    let mut number = client as u64 + 1;
    loop {
        // A simple LCG is enough, because the choice of keys does not matter.
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (key, asked) = (format!("key:{}", (number >> 33) as usize % keys), Instant::now());
        ensure!(connection.ask(&format!("GET {key}"))?.is_hit(), "{key} is missing");
        let Some(second) = counted.get_mut(started.elapsed().as_secs() as usize) else { return Ok(counted) };
        second.reads += 1;
        second.longest = second.longest.max(asked.elapsed());
    }
}
