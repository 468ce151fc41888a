//! Measures repairs and updates of new keys twice: in a cluster with room, and in a full one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::load::{self, CLIENTS};
use super::servers::{NODES, Setup};
use crate::shared::process::send_signal;
use crate::support::peers::{Fleet, Size};
use crate::support::report::{Goal, Pair, Row};
use crate::support::threads::in_threads;
use crate::support::{Client, interrupt, process};

/// The nodes of these rows have this many times the usual limit.
const LIMIT_FACTOR: u64 = 5;
const PAUSE: Duration = Duration::from_secs(14);
/// The time in which the nodes finish their sync sessions.
const SETTLING: Duration = Duration::from_secs(15);
const MISSED_WRITES: u64 = 100;
/// The rate of new counters before a node is paused, and the number of those that are timed afterwards.
const NEW_KEYS_PER_SECOND: u64 = 1_000;
const TIMED_KEYS: u64 = 200;
/// An update that takes longer has waited for the paused node.
const LOCAL_LIMIT: Duration = Duration::from_millis(200);
const YOUNG_LIMIT_BYTES: u64 = 3_000_000;
const YOUNG_COUNTERS: u64 = 50_000;

/// Returns the label, the memory limit and the goal of both clusters.
fn both(setup: &Setup, goal: f64) -> [(&'static str, Option<u64>, Goal); 2] {
    [("with room", None, Goal::None), ("full", Some(LIMIT_FACTOR * setup.memory_bytes), Goal::AtMost(goal))]
}

/// Writes as many keys as fit into a full node, and half as many again if there is a limit.
fn fill(setup: &Setup, servers: &Fleet, limit: Option<u64>) -> Result<()> {
    let capacity = LIMIT_FACTOR * setup.capacity();
    load::write(servers.addrs()[0], NODES - 1, 0..if limit.is_some() { capacity * 3 / 2 } else { capacity })?;
    servers.drain()
}

pub(crate) fn repair(setup: &Setup) -> Result<Vec<Row>> {
    let measure = |(label, limit, goal)| {
        let servers = Fleet::Rumour(setup.cluster([limit; NODES], &[])?);
        fill(setup, &servers, limit)?;
        interrupt::sleep(SETTLING)?;

        let paused = servers.process_ids()[NODES - 1];
        send_signal(paused, "STOP");
        let first = 2 * LIMIT_FACTOR * setup.capacity();
        load::write(servers.addrs()[0], NODES - 2, first..first + MISSED_WRITES)?;
        interrupt::sleep(PAUSE)?;
        let before = process::loopback_bytes()?;
        send_signal(paused, "CONT");
        interrupt::sleep(SETTLING)?;

        let megabytes = (process::loopback_bytes()? - before) as f64 / 1e6;
        Ok(Row::new(format!("traffic after a pause, {label}, MB"), Pair::rumour_only(megabytes), 1, goal))
    };
    both(setup, 3.0).into_iter().map(measure).collect()
}

pub(crate) fn first_update(setup: &Setup) -> Result<Vec<Row>> {
    let servers = setup.start_rumour(&[])?;
    let addr = servers.addrs()[0];
    load::write(addr, NODES - 1, 0..2 * setup.capacity())?;
    let mut client = Client::try_connect(addr)?;
    let steady_keys = NEW_KEYS_PER_SECOND * SETTLING.as_secs();
    for first in (0..steady_keys).step_by(NEW_KEYS_PER_SECOND as usize / 10) {
        client.ask_all((first..first + NEW_KEYS_PER_SECOND / 10).map(increment))?;
        interrupt::sleep(Duration::from_millis(100))?;
    }

    send_signal(servers.process_ids()[NODES - 1], "STOP");
    // Each update has a connection of its own, so that one that waits does not delay the others.
    let are_local = in_threads(0..TIMED_KEYS, |number| {
        let mut client = Client::try_connect(addr)?;
        let started = Instant::now();
        client.ask(&increment(steady_keys + number))?;
        Ok(started.elapsed() < LOCAL_LIMIT)
    })?;

    let percent = 100.0 * are_local.iter().filter(|is_local| **is_local).count() as f64 / TIMED_KEYS as f64;
    let label = "first updates that do not wait for a paused node, %";
    Ok(vec![Row::new(label, Pair::rumour_only(percent), 1, Goal::AtLeast(95.0))])
}

pub(crate) fn new_counters(setup: &Setup) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (label, limit, goal) in both(setup, 1.7) {
        let micros = on_both(setup, limit, |servers| {
            fill(setup, servers, limit)?;
            micros_per_increment(setup, servers, |number| number)
        })?;
        rows.extend(cost_rows(&format!("INCR of new keys, {label}"), micros, goal));
    }
    Ok(rows)
}

pub(crate) fn young_cluster(setup: &Setup) -> Result<Vec<Row>> {
    // A multiplication by a large odd number visits the counters in no particular order.
    let counter = |number: u64| (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) % YOUNG_COUNTERS;
    let micros =
        on_both(setup, Some(YOUNG_LIMIT_BYTES), |servers| micros_per_increment(setup, servers, counter))?;
    Ok(cost_rows("INCR of 50,000 counters on new nodes of 3 MB", micros, Goal::AtMost(2.0)))
}

fn increment(id: u64) -> String {
    format!("INCR counter:{id:012}")
}

fn on_both(setup: &Setup, limit: Option<u64>, measure: impl Fn(&Fleet) -> Result<f64>) -> Result<Pair<f64>> {
    let rumour = measure(&Fleet::Rumour(setup.cluster([limit; NODES], &[])?))?;
    let size = Size { nodes: NODES, replicas: NODES, bytes: 0, limit_bytes: limit };
    let valkey = setup.valkey.as_ref().map(|(peer, _)| measure(&Fleet::start(*peer, size)?)).transpose()?;
    Ok(Pair { rumour, valkey })
}

/// Returns the CPU time of all servers for each increment. `counter` selects the key from the request's number.
fn micros_per_increment(setup: &Setup, servers: &Fleet, counter: impl Fn(u64) -> u64 + Sync) -> Result<f64> {
    let addr: SocketAddr = servers.addrs()[0];
    let requests = 3 * setup.counted as u64;
    let before = servers.processor_time()?;
    in_threads(0..CLIENTS as u64, |first| {
        let mut client = Client::try_connect(addr)?;
        let numbers = Vec::from_iter((first..requests).step_by(CLIENTS));
        let mut pipelines = numbers.chunks(setup.pipeline);
        pipelines
            .try_for_each(|numbers| client.ask_all(numbers.iter().map(|number| increment(counter(*number)))))
    })?;
    servers.drain()?;
    Ok(servers.processor_time()?.saturating_sub(before).as_secs_f64() * 1e6 / requests as f64)
}

fn cost_rows(label: &str, micros: Pair<f64>, goal: Goal) -> Vec<Row> {
    let ratios = micros.valkey.map(|valkey| micros.map(|micros| micros / valkey));
    let mut rows = vec![Row::new(format!("{label}, µs of CPU"), micros, 1, Goal::None)];
    rows.extend(ratios.map(|ratios| Row::new("CPU over Valkey's", ratios, 2, goal)));
    rows
}
