//! Replaces three of five nodes at once under load, in a cluster with room and in a full one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;

use super::load;
use super::servers::Setup;
use crate::shared::node::Node;
use crate::support::cluster::{Cluster, SETTLE_LIMIT};
use crate::support::report::{Goal, Pair, Row};
use crate::support::threads::alongside;
use crate::support::{Client, interrupt, process};

const NODES: usize = 5;
const COPIES: usize = 3;
const REPLACED: usize = 3;
const ROUNDS: usize = 2;
const LIMIT_BYTES: u64 = 8_000_000;
/// With three copies of each, this many keys fit into the limits.
const KEYS: u64 = 80_000;
const COUNTERS: u64 = 300;
/// The client sends 600 commands a second: in each tick, this many new values and as many increments.
const WRITES_PER_TICK: u64 = 15;
/// The eviction of a write causes no debt if all owners had it a few seconds before a move.
const REST: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(50);

/// The cost of all rounds.
#[derive(Default)]
struct Cost {
    longest_stop: Duration,
    processor_time: Duration,
    failed_stops: u64,
}

pub(crate) fn after_rest(setup: &Setup) -> Result<Vec<Row>> {
    compare(setup, REST)
}

pub(crate) fn after_flood(setup: &Setup) -> Result<Vec<Row>> {
    compare(setup, Duration::ZERO)
}

fn compare(setup: &Setup, rest: Duration) -> Result<Vec<Row>> {
    let room = replace(setup, None, Duration::ZERO)?;
    let full = replace(setup, Some(LIMIT_BYTES), rest)?;
    let rows = |label: &str, of: fn(&Cost) -> Duration| {
        let [room, full] = [&room, &full].map(|cost| of(cost).as_secs_f64());
        [
            Row::new(format!("{label}, with room, s"), Pair::rumour_only(room), 1, Goal::None),
            Row::new(format!("{label}, full, s"), Pair::rumour_only(full), 1, Goal::AtMost(2.0 * room)),
        ]
    };
    let mut all = Vec::from(rows("longest stop", |cost| cost.longest_stop));
    all.extend(rows("CPU of all nodes", |cost| cost.processor_time));
    all.push(Row::never(
        "stops that report a loss",
        &Pair::rumour_only(room.failed_stops + full.failed_stops),
    ));
    Ok(all)
}

/// The first round begins `rest` after the cluster was filled.
fn replace(setup: &Setup, limit: Option<u64>, rest: Duration) -> Result<Cost> {
    let limit_arg = limit.map(|bytes| format!("--max-memory={bytes}"));
    let replicas_arg = format!("--replicas={COPIES}");
    let args = [&[replicas_arg.as_str()], limit_arg.as_deref().as_slice()].concat();
    let mut cluster = Cluster::start_binary(&setup.rumour, NODES, &args)?;
    let addr = cluster.addrs()[0];
    load::write(addr, COPIES - 1, 0..if limit.is_some() { 2 * KEYS } else { KEYS })?;
    cluster.drain()?;
    interrupt::sleep(rest)?;
    let rounds = || {
        let mut cost = Cost::default();
        (0..ROUNDS).try_for_each(|_| replace_once(&mut cluster, &args, &mut cost))?;
        Ok(cost)
    };
    Ok(alongside(|is_over| keep_writing(addr, is_over), rounds)?.1)
}

/// Starts the new nodes, and stops the old ones without waiting for them, as an orchestrator may.
fn replace_once(cluster: &mut Cluster, args: &[&str], cost: &mut Cost) -> Result<()> {
    let time_of = |node: &Node| process::processor_time(node.process.id());
    let before: Duration = cluster.members.iter().map(time_of).sum::<Result<_>>()?;
    let mut old = cluster.members.split_off(NODES - REPLACED);
    (0..REPLACED).for_each(|_| cluster.join(args));
    old.iter().for_each(|node| node.signal("TERM"));

    // The time of a process can be read only until its exit has been noticed.
    let mut old_times = [Duration::ZERO; REPLACED];
    let stop = interrupt::poll(SETTLE_LIMIT, TICK, || {
        for (node, time) in old.iter().zip(&mut old_times) {
            *time = time_of(node).unwrap_or(*time);
        }
        Ok(old.iter_mut().map(Node::is_running).filter(|is_running| *is_running).count() == 0)
    })?;
    cluster.wait_settled()?;

    let after: Duration = cluster.members.iter().map(time_of).sum::<Result<_>>()?;
    cost.processor_time += (after + old_times.iter().sum::<Duration>()).saturating_sub(before);
    cost.longest_stop = cost.longest_stop.max(stop);
    cost.failed_stops += old.iter_mut().map(|node| u64::from(!node.wait_end(TICK).success())).sum::<u64>();
    Ok(())
}

/// Errors are ignored, because a write may be refused while slots move.
fn keep_writing(addr: SocketAddr, is_over: &AtomicBool) -> Result<()> {
    let mut client = Client::try_connect(addr)?;
    let mut next = 2 * KEYS;
    while !is_over.load(Relaxed) {
        let ids = next..next + WRITES_PER_TICK;
        next = ids.end;
        client.exchange(ids.flat_map(|id| [load::set(id), format!("INCR counter:{}", id % COUNTERS)]))?;
        interrupt::sleep(TICK)?;
    }
    Ok(())
}
