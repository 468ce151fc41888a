//! Measures the traffic, idle CPU time and memory that particular kinds of data cause.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::shared::process::bytes_in_proc;
use crate::support::peers::{Fleet, Peer, Size};
use crate::support::report::{self, Goal, Pair, Row};
use crate::support::threads::in_threads;
use crate::support::{Binary, Client, VALUE, interrupt, process};

/// Number of requests that are sent before waiting for the other nodes, so that no replication queue overflows.
const FILLED_AT_ONCE: u64 = 50_000;
/// Number of clients that write at once.
const WRITERS: usize = 6;
/// Number of changes that each client makes to a collection.
const CHANGES: usize = 200;
/// How long idle servers are watched. It includes a sync session between each pair of nodes.
const IDLE_WINDOW: Duration = Duration::from_secs(12);

/// Measures the traffic of changes to large collections, the CPU time of idle nodes, and resident memory. Needs
/// Linux and takes about three minutes. The traffic includes all other use of the loopback device.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Measures only these rows [default: all]
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Scenario>,
    #[command(flatten)]
    rumour: Binary,
}

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// The traffic of a change to a sorted set of 100,000 members at Quorum
    Quorum,
    /// The traffic of a change to a hash of 10,000 fields through a node that does not own it
    Foreign,
    /// The CPU time of three idle nodes, with and without expiries
    Idle,
    /// The memory of a counter, and of a member of a large sorted set
    Memory,
    /// The peak memory of a full node whose values grow from 500 bytes to 100 kB
    Peak,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    let version = process::version(&args.rumour.path).context("--rumour is not a rumour binary")?;
    let (valkey, title) = Peer::installed_valkey().unzip();
    let results = report::measure(&args.only, |scenario| match scenario {
        Scenario::Quorum => quorum(args),
        Scenario::Foreign => foreign(args),
        Scenario::Idle => idle(args),
        Scenario::Memory => memory(args, valkey),
        Scenario::Peak => peak(args),
    })?;
    results.print(&format!("rumour {version}"), title.as_deref().unwrap_or("Valkey"))
}

fn size(nodes: usize) -> Size {
    Size { nodes, replicas: nodes.min(3), bytes: 0, limit_bytes: None }
}

fn start(args: &Args, size: Size) -> Result<Fleet> {
    Fleet::start_rumour(&args.rumour.path, size, &[])
}

fn row(label: impl Into<String>, figure: f64, decimals: usize) -> Row {
    Row::new(label, Pair::rumour_only(figure), decimals, Goal::None)
}

/// Sends the commands with the numbers below `count`, and waits until all servers have them.
fn fill(fleet: &Fleet, count: u64, command: impl Fn(u64) -> String) -> Result<()> {
    let mut client = Client::try_connect(fleet.addrs()[0])?;
    for first in (0..count).step_by(FILLED_AT_ONCE as usize) {
        client.ask_all((first..count.min(first + FILLED_AT_ONCE)).map(&command))?;
        fleet.settle()?;
    }
    Ok(())
}

/// Sends the numbered changes one by one from a client at each of the nodes. Returns the bytes on loopback per change.
fn traffic(
    fleet: &Fleet,
    nodes: &[usize],
    level: &str,
    change: impl Fn(usize) -> String + Sync,
) -> Result<f64> {
    let (addrs, before) = (fleet.addrs(), process::loopback_bytes()?);
    in_threads(nodes.iter().enumerate(), |(writer, node)| {
        let mut client = Client::at_level(addrs[*node], level)?;
        (writer * CHANGES..(writer + 1) * CHANGES).try_for_each(|number| {
            interrupt::check()?;
            client.ask(&change(number)).map(drop)
        })
    })?;
    fleet.settle()?;
    Ok((process::loopback_bytes()? - before) as f64 / (nodes.len() * CHANGES) as f64)
}

fn add_member(number: u64) -> String {
    format!("ZADD board {number} m:{number:012}")
}

fn quorum(args: &Args) -> Result<Vec<Row>> {
    let fleet = start(args, size(3))?;
    fill(&fleet, 100_000, add_member)?;
    let mut rows = Vec::new();
    for (label, nodes) in [("one node", 1), ("all nodes", 3)] {
        let change = |number| format!("ZADD board -{nodes} m:{number:012}");
        let nodes = Vec::from_iter((0..WRITERS).map(|writer| writer % nodes));
        let bytes = traffic(&fleet, &nodes, "QUORUM", change)?;
        rows.push(row(format!("bytes per ZADD, writers at {label}"), bytes, 0));
    }
    Ok(rows)
}

fn foreign(args: &Args) -> Result<Vec<Row>> {
    let fleet = start(args, size(5))?;
    fill(&fleet, 10_000, |number| format!("HSET hash f:{number} {number:020}"))?;
    let at = |node| traffic(&fleet, &[node], "ONE", |number| format!("HSET hash f:{number} {node:020}"));
    let mut bytes = (0..5).map(at).collect::<Result<Vec<_>>>()?;
    // The three owners cause the least traffic.
    bytes.sort_by(f64::total_cmp);
    Ok(vec![
        row("bytes per HSET at an owner", bytes[1], 0),
        row("bytes per HSET at another node", bytes[4], 0),
    ])
}

fn idle(args: &Args) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (keys, options, label) in
        [(65_000, "", "never"), (65_000, " EX 3600", "in an hour"), (1_000_000, " EX 3600", "in an hour")]
    {
        let fleet = start(args, size(3))?;
        fill(&fleet, keys, |number| format!("SET key:{number:012} {VALUE}{options}"))?;
        fleet.wait_quiet(IDLE_WINDOW / 2)?;
        let cores = fleet.cores_during(|| interrupt::sleep(IDLE_WINDOW))?;
        rows.push(row(format!("cores with {keys} keys that expire {label}"), cores, 3));
    }
    Ok(rows)
}

fn memory(args: &Args, valkey: Option<Peer>) -> Result<Vec<Row>> {
    const COUNT: u64 = 1_000_000;
    let measure = |label: &str, command: fn(u64) -> String| {
        let bytes_each = |fleet: Fleet| {
            let empty_bytes = fleet.resident_bytes();
            fill(&fleet, COUNT, command)?;
            anyhow::Ok(fleet.resident_bytes().saturating_sub(empty_bytes) as f64 / COUNT as f64)
        };
        let rumour = bytes_each(start(args, size(1))?)?;
        let valkey = valkey.map(|peer| bytes_each(Fleet::start(peer, size(1))?)).transpose()?;
        anyhow::Ok(Row::new(label, Pair { rumour, valkey }, 0, Goal::None))
    };
    Ok(vec![
        measure("bytes per member of a sorted set", add_member)?,
        measure("bytes per counter", |number| format!("INCR key:{number:012}"))?,
    ])
}

fn peak(args: &Args) -> Result<Vec<Row>> {
    const LIMIT_BYTES: u64 = 200_000_000;
    const LARGE_VALUES: usize = 8_000;
    let fleet = start(args, Size { limit_bytes: Some(LIMIT_BYTES), ..size(1) })?;
    let (small, large, addr) = ("v".repeat(500), "v".repeat(100_000), fleet.addrs()[0]);
    fill(&fleet, LIMIT_BYTES / 400, |number| format!("SET key:{number:012} {small}"))?;
    let before = fleet.resident_bytes();
    in_threads(0..WRITERS, |writer| {
        let mut client = Client::try_connect(addr)?;
        (writer..LARGE_VALUES).step_by(WRITERS).try_for_each(|number| {
            interrupt::check()?;
            client.try_call(&["SET", &format!("large:{number}"), &large])?.checked().map(drop)
        })
    })?;
    let peak = bytes_in_proc(&format!("{}/status", fleet.process_ids()[0]), "VmHWM:");
    let megabytes = |label, bytes: u64| row(label, bytes as f64 / 1e6, 0);
    Ok(vec![
        megabytes("limit, MB", LIMIT_BYTES),
        megabytes("resident with small values, MB", before),
        megabytes("resident at the peak, MB", peak),
    ])
}
