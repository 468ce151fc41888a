//! A full cluster that loses a node. Valkey loses a replica.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load::{self, Replay, Tally};
use super::servers::{NODES, Setup};
use crate::shared::http::request;
use crate::support::cluster::SETTLE_LIMIT;
use crate::support::peers::Fleet;
use crate::support::report::{Goal, Pair, Row};
use crate::support::trace::Pattern;
use crate::support::{Client, interrupt};

/// Long enough for the other nodes to notice a failure.
pub(crate) const OUTAGE: Duration = Duration::from_secs(10);
/// A miss that takes longer has probably waited for the dead node, not just for a core.
const SLOWEST_MISS_MS: f64 = 200.0;
/// Number of times that each hot key is read through each node.
const HOT_READS: usize = 8;

pub(crate) fn crash(setup: &Setup) -> Result<Vec<Row>> {
    let (warm_up, probes) = setup.trace(Pattern::Zipf, setup.counted)?;
    let (first_probes, later_probes) = probes.split_at(probes.len() / 2);
    let probe = |servers: &Fleet, trace, duration| {
        let (addrs, rest) = (servers.addrs(), Duration::from_millis(2));
        Replay { addrs: &addrs, pipeline: 1, duration: Some(duration), rest }.run(trace)
    };
    let kill_and_probe = |servers: &mut Fleet, duration| {
        Replay::new(&servers.addrs(), setup.pipeline).run(&warm_up)?;
        servers.drain()?;
        servers.kill_last();
        probe(servers, first_probes, duration)
    };

    let mut servers = setup.start_rumour(&["--rebalance-after", "5s"])?;
    let rumour = kill_and_probe(&mut servers, OUTAGE)?;
    if let Fleet::Rumour(cluster) = &servers {
        cluster.wait_settled()?;
    }
    let removed = Pair::rumour_only(probe(&servers, later_probes, setup.window / 2)?);
    drop(servers);
    let valkey = setup.on_valkey(|mut servers| kill_and_probe(&mut servers, setup.window / 2))?;

    let rows = |when: &str, tallies: &Pair<Tally>| {
        let slowest = tallies.map(|tally| tally.slowest_miss.as_secs_f64() * 1e3);
        [
            Row::never(format!("errors {when}"), &tallies.map(|tally| tally.errors)),
            Row::new(format!("slowest miss {when}, ms"), slowest, 0, Goal::AtMost(SLOWEST_MISS_MS)),
        ]
    };
    let killed = rows("after kill -9", &Pair { rumour, valkey });
    Ok(killed.into_iter().chain(rows("after the removal", &removed)).collect())
}

pub(crate) fn hot_keys(setup: &Setup) -> Result<Vec<Row>> {
    let all_up = setup.on_both(|servers| hot_keys_after_flood(setup, servers, false))?;
    let one_down = setup.on_both(|servers| hot_keys_after_flood(setup, servers, true))?;
    Ok(vec![
        Row::new("hot keys that outlast unread ones, all nodes up, %", all_up, 1, Goal::None),
        Row::new("hot keys that outlast unread ones, one node down, %", one_down, 1, Goal::AtLeast(95.0)),
    ])
}

/// Makes a twentieth of the cache hot, then writes three times its capacity in keys that are never read.
/// Returns the percentage of hot keys that remain.
fn hot_keys_after_flood(setup: &Setup, mut servers: Fleet, kills_a_node: bool) -> Result<f64> {
    let (capacity, first) = (setup.capacity(), servers.addrs()[0]);
    let hot = 0..capacity / 20;
    load::write(first, NODES - 1, hot.clone())?;
    for _ in 0..HOT_READS {
        let held = load::percent_held(&servers.addrs(), hot.clone())?;
        ensure!(held > 99.0, "only {held:.1} % of the hot keys are there before the flood");
    }
    let killed_at = kills_a_node.then(|| {
        servers.kill_last();
        Instant::now()
    });
    // Spread the writes over all nodes, so that each has writes that the dead node never acknowledges.
    for (part, addr) in (1..=3).zip(servers.addrs().into_iter().cycle()) {
        load::write(addr, servers.process_ids().len() - 1, part * capacity..(part + 1) * capacity)?;
    }
    if let (Some(killed_at), Fleet::Rumour(_)) = (killed_at, &servers) {
        // Wait for the failure to be detected. Until then, a build whose misses wait for the dead node would
        // need hours to count the keys.
        interrupt::sleep(OUTAGE.saturating_sub(killed_at.elapsed()))?;
    }
    load::percent_held(&servers.addrs(), hot)
}

pub(crate) fn restart(setup: &Setup) -> Result<Vec<Row>> {
    let (warm_up, _) = setup.trace(Pattern::Zipf, 0)?;
    let shares = setup.on_both(|mut servers| {
        let addrs = servers.addrs();
        Replay::new(&addrs, setup.pipeline).run(&warm_up)?;
        servers.drain()?;
        let peer_keys = load::key_count(addrs[0])?;
        let restarted = match &mut servers {
            Fleet::Rumour(cluster) => {
                cluster.restart_last(&[&format!("--max-memory={}", setup.memory_bytes)]);
                let node = &cluster.members[NODES - 1];
                poll_until(|| is_ready(node.spec.admin()))?;
                node.addr()
            }
            Fleet::Other(servers) => {
                let replica = &mut servers[NODES - 1];
                replica.restart();
                poll_until(|| follows_primary(replica.addr))?;
                replica.addr
            }
            Fleet::Sharded(_) => unreachable!("this benchmark starts no shards"),
        };
        Ok(100.0 * load::key_count(restarted)? / peer_keys)
    })?;
    Ok(vec![Row::new("keys of a restarted node when ready, % of a peer's", shares, 1, Goal::AtLeast(90.0))])
}

/// Polls until `holds` returns `true`. Polls often, because a node keeps filling after it is ready. Errors
/// mean that the server is still starting.
fn poll_until(holds: impl Fn() -> Result<bool>) -> Result<()> {
    interrupt::poll(SETTLE_LIMIT, Duration::from_millis(5), || Ok(holds().unwrap_or(false))).map(drop)
}

fn is_ready(admin: u16) -> Result<bool> {
    Ok(request(admin, "GET /readyz", "Host: localhost").map_err(anyhow::Error::msg)?.0 == 200)
}

fn follows_primary(replica: SocketAddr) -> Result<bool> {
    let info = Client::try_connect(replica)?.text("INFO replication")?.unwrap_or_default();
    Ok(info.contains("master_link_status:up"))
}
