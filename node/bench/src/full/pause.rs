//! Pauses a node while keys are deleted, rewritten and evicted. Its old values must not reappear when it
//! resumes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::failures::OUTAGE;
use super::load::{self, key};
use super::servers::{NODES, Setup};
use crate::shared::node::wait_resumed;
use crate::shared::process::send_signal;
use crate::support::peers::Fleet;
use crate::support::report::{Goal, Pair, Row};
use crate::support::{Client, Reply, interrupt};

const REWRITTEN: Range<u64> = 0..100;
const DELETED_VALUE: &str = "deleted";
/// More batches than a node sends to a peer that acknowledges none.
const BATCHES_TO_STALL: usize = 32;
/// Under `allkeys-lfu`, a flood of unread keys would not evict the rewritten ones.
const POLICY: [&str; 2] = ["--eviction", "allkeys-lru"];
const PAUSED: usize = NODES - 1;

pub(crate) fn equal_nodes(setup: &Setup) -> Result<Vec<Row>> {
    let servers = setup.start_rumour(&POLICY)?;
    pause_and_resume(setup, &servers)
}

pub(crate) fn large_node(setup: &Setup) -> Result<Vec<Row>> {
    let servers = Fleet::Rumour(setup.cluster([1, 1, 10].map(|n| Some(n * setup.memory_bytes)), &POLICY)?);
    let mut rows = pause_and_resume(setup, &servers)?;
    let kept = load::percent_held(&[servers.addrs()[PAUSED]], untouched(setup).step_by(20))?;
    let label = "keys not rewritten that the large node keeps, %";
    rows.push(Row::new(label, Pair::rumour_only(kept), 1, Goal::AtLeast(95.0)));
    Ok(rows)
}

/// Returns the keys that fill the cluster before the pause.
fn untouched(setup: &Setup) -> Range<u64> {
    REWRITTEN.end..2 * setup.capacity()
}

fn pause_and_resume(setup: &Setup, servers: &Fleet) -> Result<Vec<Row>> {
    let (addrs, paused) = (servers.addrs(), servers.process_ids()[PAUSED]);
    let filled = untouched(setup).end;
    load::write(addrs[PAUSED], NODES - 1, untouched(setup))?;
    let old_values = REWRITTEN.map(|id| format!("SET {} {DELETED_VALUE}", key(id)));
    Client::at_level(addrs[PAUSED], "ALL")?.ask_all(old_values)?;

    send_signal(paused, "STOP");
    let paused_at = Instant::now();
    // Stall replication first, or the new values would wait in the paused node's socket and still arrive.
    for _ in 0..BATCHES_TO_STALL {
        load::write(addrs[0], NODES - 2, filled..filled + 1)?;
    }
    rewrite(addrs[0])?;
    load::write(addrs[0], NODES - 2, filled..filled + 2 * setup.capacity())?;
    interrupt::sleep(OUTAGE.saturating_sub(paused_at.elapsed()))?;
    send_signal(paused, "CONT");
    wait_resumed(addrs[PAUSED]);
    read_rewritten_keys(&addrs)
}

/// Deletes the keys and writes them again. Retries, because only acknowledged quorum writes prove anything.
fn rewrite(addr: SocketAddr) -> Result<()> {
    let (mut client, started) = (Client::at_level(addr, "QUORUM")?, Instant::now());
    let mut attempt = || {
        client.ask_all(REWRITTEN.map(|id| format!("DEL {}", key(id))))?;
        client.ask_all(REWRITTEN.map(load::set))
    };
    loop {
        match attempt() {
            Err(_) if started.elapsed() < 2 * OUTAGE => interrupt::sleep(Duration::from_millis(500))?,
            outcome => return outcome,
        }
    }
}

/// Reads the rewritten keys repeatedly, because old values may reappear immediately or only after the nodes
/// have synced.
fn read_rewritten_keys(addrs: &[SocketAddr]) -> Result<Vec<Row>> {
    let [mut answered, mut deleted, mut missed] = [(); 3].map(|()| BTreeSet::new());
    let started = Instant::now();
    while started.elapsed() < OUTAGE {
        for addr in addrs {
            let replies = Client::at_level(*addr, "QUORUM")?.exchange(REWRITTEN.map(load::get))?;
            for (id, reply) in REWRITTEN.zip(replies).filter(|(_, reply)| !reply.has_failed()) {
                let copy = (*addr, id);
                answered.insert(copy);
                deleted.extend((reply == Reply::bulk(DELETED_VALUE)).then_some(copy));
                missed.extend((!reply.is_hit()).then_some(copy));
            }
        }
        interrupt::sleep(Duration::from_millis(500))?;
    }
    let copies = REWRITTEN.count() * addrs.len();
    let label = |outcome: &str| format!("quorum reads that {outcome}, of {copies}");
    Ok(vec![
        Row::never(label("return a deleted value"), &Pair::rumour_only(deleted.len() as u64)),
        Row::never(label("fail on every attempt"), &Pair::rumour_only((copies - answered.len()) as u64)),
        // If all three rows are zero, the new values were never lost and the scenario has shown nothing.
        Row::new(label("miss"), Pair::rumour_only(missed.len() as f64), 0, Goal::None),
    ])
}
