//! Measures the effect on clients when cluster members are killed, join and leave:
//! `cargo bench --bench drill`.
//!
//! The cluster has five nodes and three owners per key. `redis-benchmark` keeps one node busy. Checkers do a
//! quorum write on one node and a quorum read on another, which must return the acknowledged value. One node
//! is then killed, two join, and one leaves permanently. Finally, every acknowledged key is read again on
//! every node.

#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod support;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use serde_json::{Value, json};
use support::cluster::{Cluster, Member};
use support::{Client, cores};

/// Kills, adds and removes cluster members under load.
#[derive(Parser)]
struct Args {
    /// Number of keys that the load writes.
    #[arg(long, default_value_t = 200_000)]
    keys: u64,
    /// Number of clients that verify their acknowledged writes.
    #[arg(long, default_value_t = 8)]
    checkers: usize,
    /// Seconds to pause before and after each event.
    #[arg(long, default_value_t = 5)]
    pause_s: u64,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Time limit for each event to complete.
const EVENT_LIMIT: Duration = Duration::from_secs(180);
const KEYS_PER_CHECKER: u64 = 200;

/// The results of the checkers.
#[derive(Default)]
struct Found {
    acknowledged: AtomicU64,
    reads: AtomicU64,
    /// The longest time that a checker had no quorum since the last reset, in milliseconds.
    gap_ms: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    lost: Mutex<Vec<String>>,
    /// The highest acknowledged value of each key.
    written: Mutex<BTreeMap<String, u64>>,
}

struct Event {
    what: &'static str,
    /// Time until the other nodes reported the failure.
    noticed: Option<Duration>,
    /// The longest time that a checker had no quorum.
    gap: Duration,
    /// Time until all slots had moved to their owners.
    settled: Duration,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        return Ok(());
    }
    let mut cluster = Cluster::start(5, &["--replicas", "3"])?;
    cluster.wait_settled(5, EVENT_LIMIT)?;
    let (found, stop) = (Arc::<Found>::default(), Arc::<AtomicBool>::default());
    // The first node runs for the whole drill.
    let mut load = load(&cluster.members[0], args.keys)?;
    let alive = Arc::new(Mutex::new(cluster.members.iter().map(|member| member.redis).collect::<Vec<_>>()));
    let checkers: Vec<_> = (0..args.checkers)
        .map(|number| {
            let (alive, found, stop) = (alive.clone(), found.clone(), stop.clone());
            thread::spawn(move || check(number as u64, &alive, &found, &stop))
        })
        .collect();
    let pause = || thread::sleep(Duration::from_secs(args.pause_s));
    pause();
    found.gap_ms.store(0, Relaxed);
    let mut events = Vec::new();
    let mut over = |what, noticed, started: Instant| {
        let gap = Duration::from_millis(found.gap_ms.swap(0, Relaxed));
        events.push(Event { what, noticed, gap, settled: started.elapsed() });
    };

    let started = Instant::now();
    let victim = cluster.members.remove(4);
    let name = victim.name.clone();
    victim.kill();
    let noticed = cluster.wait_until(EVENT_LIMIT, |status| !is_healthy(status, &name))?;
    alive.lock().expect("no checker panics").truncate(4);
    cluster.wait_settled(4, EVENT_LIMIT)?;
    over("one is killed", Some(noticed), started);
    pause();

    for _ in 0..2 {
        let started = Instant::now();
        cluster.join(&["--replicas", "3"])?;
        let count = cluster.members.len();
        cluster.wait_settled(count, EVENT_LIMIT)?;
        alive.lock().expect("no checker panics").push(cluster.members[count - 1].redis);
        over("one joins", None, started);
        pause();
    }

    let started = Instant::now();
    let leaver = cluster.members.remove(1);
    alive.lock().expect("no checker panics").remove(1);
    leaver.leave(EVENT_LIMIT)?;
    cluster.wait_settled(5, EVENT_LIMIT)?;
    over("one leaves", None, started);
    pause();

    stop.store(true, Relaxed);
    for checker in checkers {
        checker.join().ok().context("a checker panicked")?;
    }
    let _ = load.kill();
    let _ = load.wait();
    verify(&cluster, &found)?;
    report(&args, &events, &found)
}

/// Starts `redis-benchmark`, which writes and reads at full speed until it is killed.
fn load(member: &Member, keys: u64) -> Result<Child> {
    let mut command = Command::new("redis-benchmark");
    command.args([
        "-p",
        &member.redis.port().to_string(),
        "-t",
        "set,get",
        "-c",
        "20",
        "-d",
        "100",
        "-l",
        "-q",
    ]);
    command.args(["-r", &keys.to_string(), "-n", "100000"]).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().context("redis-benchmark does not start: install redis-tools")
}

fn is_healthy(status: &Value, name: &str) -> bool {
    let members = status["members"].as_array().map(Vec::as_slice).unwrap_or_default();
    members.iter().any(|member| member["node"] == *name && member["state"] == "healthy")
}

/// Runs a checker, which writes increasing numbers to its own keys on one node and reads them on another.
fn check(number: u64, alive: &Mutex<Vec<std::net::SocketAddr>>, found: &Found, stop: &AtomicBool) {
    let mut clients: BTreeMap<std::net::SocketAddr, Client> = BTreeMap::new();
    let mut since = Instant::now();
    for turn in 1.. {
        if stop.load(Relaxed) {
            return;
        }
        let nodes = alive.lock().expect("no checker panics").clone();
        let (writer, reader) = (
            nodes[(turn + number) as usize % nodes.len()],
            nodes[(turn * 7 + number + 1) as usize % nodes.len()],
        );
        let key = format!("checked:{number}:{}", turn % KEYS_PER_CHECKER);
        let outcome = write_and_read(&mut clients, writer, reader, &key, turn, found);
        if let Err(error) = outcome {
            clients.clear();
            let mut errors = found.errors.lock().expect("no checker panics");
            *errors.entry(kind(&error)).or_default() += 1;
            continue;
        }
        let gap = since.elapsed().as_millis() as u64;
        found.gap_ms.fetch_max(gap, Relaxed);
        since = Instant::now();
    }
}

fn write_and_read(
    clients: &mut BTreeMap<std::net::SocketAddr, Client>,
    writer: std::net::SocketAddr,
    reader: std::net::SocketAddr,
    key: &str,
    value: u64,
    found: &Found,
) -> Result<()> {
    let reply = client(clients, writer)?.call(&[b"SET", key.as_bytes(), value.to_string().as_bytes()])?;
    ensure!(reply == "+OK", "{reply}");
    found.acknowledged.fetch_add(1, Relaxed);
    found.written.lock().expect("no checker panics").insert(key.to_owned(), value);
    let shown = client(clients, reader)?.text(&[b"GET", key.as_bytes()])?;
    found.reads.fetch_add(1, Relaxed);
    if shown.as_deref() != Some(value.to_string().as_bytes()) {
        let mut lost = found.lost.lock().expect("no checker panics");
        lost.push(format!("{key}: {value} was acknowledged, {shown:?} was read"));
    }
    Ok(())
}

/// Returns a connection that uses quorum reads and writes.
fn client(
    clients: &mut BTreeMap<std::net::SocketAddr, Client>,
    addr: std::net::SocketAddr,
) -> Result<&mut Client> {
    match clients.entry(addr) {
        Entry::Occupied(open) => Ok(open.into_mut()),
        Entry::Vacant(place) => {
            let mut client = Client::connect(addr)?;
            let reply = client.call(&[b"RUMOUR.CONSISTENCY", b"READ", b"QUORUM", b"WRITE", b"QUORUM"])?;
            ensure!(reply == "+OK", "{reply}");
            Ok(place.insert(client))
        }
    }
}

/// Classifies an error by its first word if it is an error reply, and as a connection error otherwise.
fn kind(error: &anyhow::Error) -> String {
    let text = error.to_string();
    match text.strip_prefix('-') {
        Some(reply) => reply.split(' ').next().unwrap_or_default().to_owned(),
        None => "connection".to_owned(),
    }
}

/// Reads every acknowledged key on every node.
fn verify(cluster: &Cluster, found: &Found) -> Result<()> {
    let written = found.written.lock().expect("no checker panics").clone();
    for member in &cluster.members {
        let mut client = Client::connect(member.redis)?;
        for (key, value) in &written {
            let shown = client.text(&[b"GET", key.as_bytes()])?;
            let shown = shown.and_then(|text| String::from_utf8(text).ok()?.parse::<u64>().ok());
            // A higher value is allowed, because an unacknowledged write may still have taken effect.
            if shown.is_none_or(|shown| shown < *value) {
                let detail =
                    format!("{key} at {}: {shown:?} in the end, {value} was acknowledged", member.name);
                found.lost.lock().expect("no checker panics").push(detail);
            }
        }
    }
    Ok(())
}

fn report(args: &Args, events: &[Event], found: &Found) -> Result<()> {
    let (acknowledged, reads) = (found.acknowledged.load(Relaxed), found.reads.load(Relaxed));
    let (errors, lost) = (found.errors.lock().expect("it is over"), found.lost.lock().expect("it is over"));
    if args.json {
        let event = |event: &Event| {
            json!({
                "event": event.what,
                "noticed_s": event.noticed.map(|noticed| noticed.as_secs_f64()),
                "longest_gap_s": event.gap.as_secs_f64(),
                "settled_s": event.settled.as_secs_f64(),
            })
        };
        let events: Vec<Value> = events.iter().map(event).collect();
        println!(
            "{}",
            json!({ "events": events, "acknowledged": acknowledged, "reads": reads, "errors": *errors, "lost": *lost })
        );
    } else {
        println!("{} cores, {} checkers beside redis-benchmark", cores(), args.checkers);
        println!("{:<16} {:>10} {:>16} {:>10}", "event", "noticed", "longest gap", "settled");
        for Event { what, noticed, gap, settled } in events {
            let noticed = noticed.map_or("-".to_owned(), |noticed| format!("{:.2} s", noticed.as_secs_f64()));
            println!(
                "{what:<16} {noticed:>10} {:>14.2} s {:>8.2} s",
                gap.as_secs_f64(),
                settled.as_secs_f64()
            );
        }
        println!("{acknowledged} writes acknowledged by quorums, {reads} read, {} lost", lost.len());
        println!("errors: {errors:?}");
        lost.iter().take(10).for_each(|lost| println!("LOST {lost}"));
    }
    if !lost.is_empty() {
        bail!("{} acknowledged writes were not read", lost.len());
    }
    Ok(())
}
