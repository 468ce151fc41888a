//! Measures the effect on clients when cluster members are killed, join and leave.
//!
//! The cluster has five nodes and three owners per key. `redis-benchmark` keeps one node busy. Checkers do a
//! quorum write on one node and a quorum read on another, which must return the acknowledged value. One node
//! is then killed, two join, and one leaves permanently. Finally, every acknowledged key is read again on
//! every node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{SETTINGS, start};
use crate::shared::process::Process;
use crate::support::cluster::{Cluster, SETTLE_LIMIT};
use crate::support::table::Output;
use crate::support::threads::{alongside, in_threads};
use crate::support::{Client, cores};

/// Kills, adds and removes cluster members under load.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys that the load writes.
    #[arg(long, default_value_t = 200_000)]
    keys: u64,
    /// Number of clients that verify their acknowledged writes.
    #[arg(long, default_value_t = 8)]
    checkers: usize,
    /// Seconds to pause before and after each event.
    #[arg(long, default_value_t = 5)]
    pause_s: u64,
    #[command(flatten)]
    output: Output,
}

const KEYS_PER_CHECKER: u64 = 200;

/// The state that the checkers share.
#[derive(Default)]
struct Checks {
    /// The nodes that the checkers use.
    alive: Vec<SocketAddr>,
    acknowledged: u64,
    reads: u64,
    /// The longest time that a checker had no quorum since the last event.
    gap: Duration,
    errors: BTreeMap<String, u64>,
    lost: Vec<String>,
    /// The highest acknowledged value of each key.
    written: BTreeMap<String, u64>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut cluster = start()?;
    let checks = Mutex::new(Checks { alive: cluster.addrs(), ..Checks::default() });
    // The first node runs for the whole drill.
    let port = cluster.members[0].spec.redis();
    let words = format!("-p {port} -t set,get -c 20 -d 100 -l -q -r {} -n 100000", args.keys);
    let mut load = Command::new("redis-benchmark");
    let load = Process::spawn(load.args(words.split(' ')).stdout(Stdio::null()).stderr(Stdio::null()));
    let (_, events) = alongside(
        |is_over| in_threads(0..args.checkers as u64, |number| check(number, &checks, is_over)),
        || change_members(&mut cluster, &checks, Duration::from_secs(args.pause_s)),
    )?;
    drop(load);
    let mut checks = checks.into_inner();
    verify(&cluster, &mut checks)?;
    let Checks { acknowledged, reads, errors, lost, .. } = checks;
    let report = json!({
        "cores": cores(), "checkers": args.checkers, "events": events,
        "acknowledged": acknowledged, "reads": reads, "errors": errors, "lost": lost,
    });
    args.output.print(&report, "event noticed_s longest_gap_s settled_s");
    ensure!(lost.is_empty(), "{} acknowledged writes were not read", lost.len());
    Ok(())
}

/// Returns a row for each event, with the times until the others noticed a failure and until all slots had moved.
fn change_members(cluster: &mut Cluster, checks: &Mutex<Checks>, pause: Duration) -> Result<Vec<Value>> {
    thread::sleep(pause);
    checks.lock().gap = Duration::ZERO;
    let mut events = Vec::new();
    let mut finish = |cluster: &Cluster, what: &str, started: Instant, noticed: Option<Duration>| {
        cluster.wait_settled()?;
        checks.lock().alive = cluster.addrs();
        events.push(json!({
            "event": what,
            "noticed_s": noticed.map(|noticed| noticed.as_secs_f64()),
            "longest_gap_s": std::mem::take(&mut checks.lock().gap).as_secs_f64(),
            "settled_s": started.elapsed().as_secs_f64(),
        }));
        thread::sleep(pause);
        anyhow::Ok(())
    };

    let started = Instant::now();
    let name = cluster.members.remove(4).spec.name.clone();
    let noticed = cluster.wait_until(SETTLE_LIMIT, |status| !is_healthy(status, &name))?;
    checks.lock().alive = cluster.addrs();
    finish(cluster, "one is killed", started, Some(noticed))?;

    for _ in 0..2 {
        let started = Instant::now();
        cluster.join(&SETTINGS);
        finish(cluster, "one joins", started, None)?;
    }

    let (started, mut leaver) = (Instant::now(), cluster.members.remove(1));
    checks.lock().alive = cluster.addrs();
    let output = leaver.admin_command(&["leave"]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    ensure!(leaver.wait_end(SETTLE_LIMIT).success(), "{}", leaver.log_tail());
    finish(cluster, "one leaves", started, None)?;
    Ok(events)
}

fn is_healthy(status: &Value, name: &str) -> bool {
    let members = status["members"].as_array().map_or_default(Vec::as_slice);
    members.iter().any(|member| member["node"] == *name && member["state"] == "healthy")
}

/// Runs a checker, which writes increasing numbers to its own keys on one node and reads them on another.
fn check(number: u64, checks: &Mutex<Checks>, is_over: &AtomicBool) -> Result<()> {
    let (mut clients, mut since) = (Clients::new(), Instant::now());
    for turn in (1..u64::MAX).take_while(|_| !is_over.load(Relaxed)) {
        let alive = checks.lock().alive.clone();
        let nodes = [turn + number, turn * 7 + number + 1].map(|at| alive[at as usize % alive.len()]);
        let key = format!("checked:{number}:{}", turn % KEYS_PER_CHECKER);
        let outcome = write_and_read(&mut clients, nodes, &key, turn, checks);
        let mut checks = checks.lock();
        if let Err(error) = outcome {
            clients.clear();
            *checks.errors.entry(kind(&error)).or_default() += 1;
        } else {
            checks.gap = checks.gap.max(since.elapsed());
            since = Instant::now();
        }
    }
    Ok(())
}

type Clients = BTreeMap<SocketAddr, Client>;

fn write_and_read(
    clients: &mut Clients,
    [writer, reader]: [SocketAddr; 2],
    key: &str,
    value: u64,
    checks: &Mutex<Checks>,
) -> Result<()> {
    client(clients, writer)?.ask(&format!("SET {key} {value}"))?;
    checks.lock().acknowledged += 1;
    checks.lock().written.insert(key.to_owned(), value);
    let shown = client(clients, reader)?.text(&format!("GET {key}"))?;
    checks.lock().reads += 1;
    if shown != Some(value.to_string()) {
        checks.lock().lost.push(format!("{key}: {value} was acknowledged, {shown:?} was read"));
    }
    Ok(())
}

/// Returns a connection that uses quorum reads and writes.
fn client(clients: &mut Clients, addr: SocketAddr) -> Result<&mut Client> {
    Ok(match clients.entry(addr) {
        Entry::Occupied(open) => open.into_mut(),
        Entry::Vacant(place) => place.insert(Client::at_level(addr, "QUORUM")?),
    })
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
fn verify(cluster: &Cluster, checks: &mut Checks) -> Result<()> {
    for node in &cluster.members {
        let (mut client, name) = (Client::try_connect(node.addr())?, &node.spec.name);
        for (key, value) in &checks.written {
            let shown = client.text(&format!("GET {key}"))?.and_then(|text| text.parse::<u64>().ok());
            // A higher value is allowed, because an unacknowledged write may still have taken effect.
            if shown.is_none_or(|shown| shown < *value) {
                checks.lost.push(format!("{key} at {name}: {shown:?} in the end, {value} was acknowledged"));
            }
        }
    }
    Ok(())
}
