//! The growing debt to an absent member must not keep a node that has restarted meanwhile repairing.

use std::cell::Cell;
use std::time::Duration;

use rand::Rng;
use rumour::Tuning;
use tokio::time::{Instant, sleep};

use super::{EVICTED, LARGE, SMALL, Setback, cache_of, cluster_of, found, play, require, write_filler};
use crate::cluster::{Cluster, Count, node_name};
use crate::scenario::Scenario;
use crate::scenario::common::start;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "restart-in-outage",
    summary: "a node restarts while a member is absent and another evicts: the repairs and purges end",
    nodes_default: NODES,
    nodes_min: NODES,
    evidence: EVICTED,
    script: |world, _| {
        let tuning = Tuning { rebalance_after: Duration::from_secs(3_600), ..Tuning::default() };
        let is_limited: bool = world.rng("limit").random();
        world.parameter("restarted_node_is_limited", is_limited);
        let limits = [SMALL, None, LARGE.filter(|_| is_limited), None, None];
        play(cluster_of(&world, &limits, tuning), restart_in_outage)
    },
};

const NODES: usize = 5;
const SMALL_NODE: usize = 0;
const ABSENT: usize = 1;
const RESTARTED: usize = 2;
/// The small node evicts a counter before its next increment.
const COUNTERS: usize = 25;
/// The time in which the absent member is found to be down, and is owed a purge of every counter.
const OUTAGE: Duration = Duration::from_secs(10);
/// Half of the time after which a node gives up waiting for its repairs.
const READY_BOUND: Duration = Duration::from_secs(15);
/// Long enough for four repairs with each peer.
const WATCHED: Duration = Duration::from_secs(13);
const RULE: &str = "a restarted node's repairs end during an outage";

async fn restart_in_outage(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, NODES).await;
    // The outage begins so soon that the founders count as just filled, and inherit the debt too.
    cluster.isolate(ABSENT);
    let is_over = Cell::new(false);
    let watch = async {
        let watched = restart_and_watch(cluster).await;
        is_over.set(true);
        watched
    };
    let (watched, counted) = tokio::join!(watch, count(cluster, &is_over));
    watched.and(counted)
}

async fn restart_and_watch(cluster: &Cluster) -> Result<(), Setback> {
    sleep(OUTAGE).await;
    // The handover to the absent member may fail.
    let _ = cluster.stop(RESTARTED).await;
    start(cluster, RESTARTED).await;
    cluster.wait_until_serving(RESTARTED).await;
    let (cache, deadline) = (cache_of(cluster, RESTARTED)?, Instant::now() + READY_BOUND);
    while cache.engine().check_ready().is_err() && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    let (readiness, meter) = (cache.engine().check_ready(), cluster.meter());
    sleep(WATCHED).await;
    let [repairs, purged] = [Count::Repairs, Count::Purged].map(|count| meter.read().get(count));
    let is_calm = repairs <= 2 * NODES as u64 && purged <= COUNTERS as u64;
    require(cluster, readiness.is_ok() && is_calm, RULE, || {
        let name = node_name(RESTARTED);
        format!("{name} reported {readiness:?}, then came {repairs} repairs, and {purged} keys were purged")
    });
    Ok(())
}

async fn count(cluster: &Cluster, is_over: &Cell<bool>) -> Result<(), Setback> {
    let cache = cache_of(cluster, SMALL_NODE)?;
    for number in (0..COUNTERS).cycle().take_while(|_| !is_over.get()) {
        sleep(Duration::from_millis(90)).await;
        write_filler(&cache).await?;
        // A recall may fail until the absent member is found to be down.
        let _ = cache.counter(format!("+counter-{number}")).add(1).await;
    }
    Ok(())
}
