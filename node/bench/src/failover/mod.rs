//! Measures the effect on reads when an owner dies: `bench/run failover`.
//!
//! The cluster has five nodes and three owners per key. Clients read random keys through four nodes, and the
//! fifth is killed midway. Results are reported per second.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod support;

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::Parser;
use serde_json::json;
use support::Client;
use support::cluster::Cluster;

/// Reports the reads and the maximum latency of each second, before and after one of five nodes is killed.
#[derive(Parser)]
struct Args {
    /// Seconds to measure before the node is killed, and again afterwards.
    #[arg(long, default_value_t = 8)]
    seconds: usize,
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Number of keys to read.
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

const START_LIMIT: Duration = Duration::from_secs(60);

/// The read statistics of one second.
#[derive(Debug, Default, Clone, Copy)]
struct Second {
    reads: u64,
    longest: Duration,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        return Ok(());
    }
    let mut cluster = Cluster::start(5, &["--replicas", "3"])?;
    cluster.wait_settled(5, START_LIMIT)?;
    let nodes: Vec<SocketAddr> = cluster.members.iter().take(4).map(|member| member.redis).collect();
    let set = |key: usize| [b"SET".to_vec(), format!("key:{key}").into_bytes(), vec![b'v'; 100]];
    Client::connect(nodes[0])?.pipeline((0..args.keys).map(set))?;
    cluster.wait_until(START_LIMIT, |status| status["replication"]["queued"] == 0)?;

    let (started, seconds) = (Instant::now(), 2 * args.seconds);
    let read = |client: usize| read(nodes[client % nodes.len()], client, args.keys, started, seconds);
    let counted = thread::scope(|scope| {
        let clients: Vec<_> = (0..args.clients).map(|client| scope.spawn(move || read(client))).collect();
        thread::sleep(Duration::from_secs(args.seconds as u64));
        cluster.members.remove(4).kill();
        let ended =
            clients.into_iter().map(|client| client.join().map_err(|_| anyhow!("a client panicked"))?);
        ended.collect::<Result<Vec<Vec<Second>>>>()
    })?;
    let total = |second: usize| {
        let of_clients = counted.iter().map(|seconds| seconds[second]);
        of_clients.fold(Second::default(), |sum, one| Second {
            reads: sum.reads + one.reads,
            longest: sum.longest.max(one.longest),
        })
    };
    let totals: Vec<Second> = (0..seconds).map(total).collect();
    report(&args, &totals);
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
    let (mut connection, mut counted) = (Client::connect(node)?, vec![Second::default(); seconds]);
    let mut number = client as u64 + 1;
    loop {
        // A simple LCG is enough, because the choice of keys does not matter.
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (key, asked) = (format!("key:{}", (number >> 33) as usize % keys), Instant::now());
        ensure!(connection.text(&[b"GET", key.as_bytes()])?.is_some(), "{key} is missing");
        let Some(second) = counted.get_mut(started.elapsed().as_secs() as usize) else { return Ok(counted) };
        second.reads += 1;
        second.longest = second.longest.max(asked.elapsed());
    }
}

fn report(args: &Args, seconds: &[Second]) {
    let (before, after) = seconds.split_at(args.seconds);
    let mut reads: Vec<u64> = before.iter().map(|second| second.reads).collect();
    reads.sort_unstable();
    let usual = reads[reads.len() / 2];
    let least = after.iter().map(|second| second.reads).min().unwrap_or_default() as f64 / usual as f64;
    if args.json {
        let rows = seconds
            .iter()
            .map(|second| json!({ "reads": second.reads, "longest_us": second.longest.as_micros() }));
        println!("{}", json!({ "least_after": least, "seconds": rows.collect::<Vec<_>>() }));
        return;
    }
    for (at, Second { reads, longest }) in seconds.iter().enumerate() {
        let death = if at == args.seconds { "  one node of five is killed" } else { "" };
        println!("{at:>3} s {reads:>8} reads, {:>7.1} ms the longest{death}", longest.as_secs_f64() * 1000.0);
    }
    println!("after that {least:.2} times the usual reads in the slowest second");
}
