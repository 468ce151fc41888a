//! Counters and hashes in a full cluster, written and read through all nodes.
//!
//! Each key belongs to one client, which moves to the next node after every pipeline and knows what the key may hold.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Result;

use super::load::{self, CLIENTS};
use super::servers::{NODES, Setup};
use crate::support::report::{Goal, Row};
use crate::support::threads::in_threads;
use crate::support::trace::Pattern;
use crate::support::{Client, Reply};

const FIELDS: u64 = 11;

#[derive(Default)]
struct Outcome {
    commands: u64,
    errors: u64,
    /// Reads that returned only some fields of a hash.
    fragments: u64,
    /// Increments that returned more than the number of increments sent.
    overcounts: u64,
}

/// What a client knows about the counter and the hash of one id.
#[derive(Default)]
struct History {
    increments: u64,
    /// Part of the hash's key. An update that finds no hash rightly creates one with a single field, so the client abandons that key.
    generation: u64,
}

pub(crate) fn counters_and_hashes(setup: &Setup) -> Result<Vec<Row>> {
    let outcomes = setup.on_both(|servers| {
        let addrs = servers.addrs();
        load::write(addrs[0], NODES - 1, 0..2 * setup.capacity())?;
        in_threads(0..CLIENTS, |number| run_client(setup, &addrs, number))
    })?;
    let total = |field: fn(&Outcome) -> u64| outcomes.map(|clients| clients.iter().map(field).sum::<u64>());
    let rate =
        total(|outcome| outcome.commands).map(|commands| *commands as f64 / setup.window.as_secs_f64());
    Ok(vec![
        Row::never("errors of INCR, HSET and HGETALL", &total(|outcome| outcome.errors)),
        Row::never("reads that return part of a hash", &total(|outcome| outcome.fragments)),
        Row::never("counters that are too high", &total(|outcome| outcome.overcounts)),
        Row::new("commands a second", rate, 0, Goal::None),
    ])
}

fn run_client(setup: &Setup, addrs: &[SocketAddr], number: usize) -> Result<Outcome> {
    let mut clients = addrs.iter().map(|addr| Client::try_connect(*addr)).collect::<Result<Vec<_>, _>>()?;
    // Few enough keys that evicted ones are requested again within the window.
    let keys = setup.capacity() / CLIENTS as u64;
    let trace = Pattern::Zipf.trace(keys, setup.skew, setup.seed.wrapping_add(number as u64))?;
    let mut ids = trace.map(|rank| rank * CLIENTS as u64 + number as u64);
    let (mut histories, mut outcome, started) = (BTreeMap::new(), Outcome::default(), Instant::now());
    for node in (0..addrs.len()).cycle().skip(number).take_while(|_| started.elapsed() < setup.window) {
        let ids: Vec<u64> = ids.by_ref().take(setup.pipeline).collect();
        increment(&mut clients[node], &ids, &mut histories, &mut outcome)?;
        read_and_update(&mut clients[node], &ids, &mut histories, &mut outcome)?;
    }
    Ok(outcome)
}

fn increment(
    client: &mut Client,
    ids: &[u64],
    histories: &mut BTreeMap<u64, History>,
    outcome: &mut Outcome,
) -> Result<()> {
    let replies = outcome.record(client.exchange(ids.iter().map(|id| format!("INCR counter:{id}")))?);
    for (id, reply) in ids.iter().zip(replies) {
        let history = histories.entry(*id).or_default();
        history.increments += 1;
        outcome.overcounts += u64::from(reply.count().is_some_and(|value| value > history.increments));
    }
    Ok(())
}

/// Reads each hash. Updates one field if the hash is whole, and otherwise writes all fields at once.
fn read_and_update(
    client: &mut Client,
    ids: &[u64],
    histories: &mut BTreeMap<u64, History>,
    outcome: &mut Outcome,
) -> Result<()> {
    let key = |id: &u64| format!("hash:{id}:{}", histories.entry(*id).or_default().generation);
    let keys: Vec<String> = ids.iter().map(key).collect();
    let reads = outcome.record(client.exchange(keys.iter().map(|key| format!("HGETALL {key}")))?);
    let fields: Vec<u64> = reads.iter().map(|reply| reply.count().unwrap_or(0) / 2).collect();
    outcome.fragments += fields.iter().filter(|found| (1..FIELDS).contains(*found)).count() as u64;

    let value = outcome.commands;
    let writes = keys.iter().zip(&fields).map(|(key, found)| {
        let written = if *found == FIELDS { 1 } else { FIELDS };
        (0..written).fold(format!("HSET {key}"), |command, field| format!("{command} field:{field} {value}"))
    });
    let writes = outcome.record(client.exchange(writes)?);
    for ((id, found), reply) in ids.iter().zip(fields).zip(writes) {
        if found == FIELDS && reply.count() != Some(0) {
            histories.entry(*id).or_default().generation += 1;
        }
    }
    Ok(())
}

impl Outcome {
    fn record(&mut self, replies: Vec<Reply>) -> Vec<Reply> {
        self.commands += replies.len() as u64;
        if let Some(error) = replies.iter().find(|reply| self.errors == 0 && reply.has_failed()) {
            eprintln!("collections: a client's first error was {error:?}");
        }
        self.errors += load::count(&replies, Reply::has_failed);
        replies
    }
}
