//! Values are in flight for longer than it takes to delete them. A late message must not revive a key whose
//! tombstone all nodes have collected.

use super::eviction;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "late-values",
    summary: "values are delayed until after their keys were deleted and the tombstones collected",
    evidence: &[WRITE, COLLECTED_TOMBSTONE],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

/// Time after which nodes exchange their progress steadily.
const STEADY: Duration = Duration::from_secs(40);
/// A latency step and the interval between steps. A link that slows down at this rate is not considered dead.
const SLOWER: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(3));
const KEYS: usize = 4;
/// A number of keys that does not fit into an evicting node.
const FILLING: usize = 300;
/// Maximum time for a value to reach a node by a route that avoids the slow link.
const DETOUR_BOUND: Duration = Duration::from_secs(20);
const FORGET_BOUND: Duration = Duration::from_secs(240);

async fn script(world: World, nodes: usize) -> Figures {
    let tuning = Tuning { sync_interval: Duration::from_secs(3), ..Tuning::default() };
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Anyone);
    let mut rng = world.rng("rounds");
    let evicts = rng.random();
    world.parameter("evicts", evicts);
    for node in (1..nodes).filter(|_| evicts) {
        let limit = MemoryLimit {
            bytes: Some(eviction::limit_bytes(&mut rng, FILLING)),
            policy: EvictionPolicy::AllKeysLru,
        };
        cluster.limit_memory(node, limit);
    }
    cluster.start_all().await;
    if evicts && let Some(cache) = cluster.cache(0) {
        for key in 0..5 * FILLING {
            // It does not matter whether every write is accepted.
            let _ = cache.set(format!("filling {key}"), vec![b'.'; 400]).ttl(STEADY / 2).await;
        }
    }
    pass(&cluster, STEADY).await;
    let mut acked_writes = 0;
    for round in 0..rng.random_range(1..=3) {
        acked_writes += delete_what_is_under_way(&cluster, &mut rng, round, evicts).await;
    }
    cluster.heal();
    let bound = if evicts { FORGET_BOUND } else { cluster.tuning().sync_interval * 3 };
    let converged = cluster.converge(bound).await;
    cluster.check_outcome();
    cluster.forget_the_dead(FORGET_BOUND).await;
    cluster.check_outcome();
    let converged_after_s = converged.map(|took| took.as_secs_f64());
    Figures { acked_writes, converged_after_s, ..end(&cluster).await }
}

/// One node writes keys that take long to reach a second node, and a third node deletes them as soon as it
/// receives them.
async fn delete_what_is_under_way(cluster: &Cluster, rng: &mut SmallRng, round: usize, evicts: bool) -> u64 {
    let nodes = shuffled_nodes(cluster, rng);
    let [writer, witness, late, deleter] = [nodes[0], nodes[1], nodes[2], nodes[3]];
    // An evicting node keeps little record of the writes that it has seen, so a late value could revive a key
    // even while its writer is alive.
    let sender = if evicts { writer } else { witness };
    let longest = Duration::from_secs(rng.random_range(8..=60));
    slow_down(cluster, sender, late, longest).await;
    if !evicts {
        cluster.cut(Cut::BothWays, &[writer], &[late, deleter]);
    }
    let keys: Vec<String> = (0..KEYS).map(|key| format!("late {round} {key}")).collect();
    let mut acked_writes = 0;
    for key in &keys {
        if let Some(cache) = cluster.cache(writer) {
            acked_writes += u64::from(cache.set(key.clone(), format!("value of {key}")).await.is_ok());
        }
    }
    if !evicts {
        replace(cluster, rng, writer).await;
        // The witness is left with the slow link, on which every step of a sync session is delayed.
        cluster.cut(Cut::BothWays, &[witness], &[writer, deleter]);
        pass(cluster, longest.mul_f64(rng.random_range(0.0..3.0))).await;
        cluster.join_sides();
    }
    for key in &keys {
        acked_writes += u64::from(delete_once_there(cluster, deleter, key).await);
    }
    pass(cluster, longest + STEADY / 2).await;
    cluster.slow_down(sender, late, None);
    pass(cluster, SLOW_LINK_FORGOTTEN).await;
    acked_writes
}

/// Slows a link down gradually, so that its endpoints do not consider each other dead.
async fn slow_down(cluster: &Cluster, from: usize, to: usize, longest: Duration) {
    let mut latency = Duration::ZERO;
    while latency < longest {
        latency = (latency + SLOWER.0).min(longest);
        let faults = LinkFaults::latency(latency.as_millis() as u64);
        cluster.slow_down(from, to, Some(faults));
        pass(cluster, SLOWER.1).await;
    }
}

/// Crashes a node after a short delay, removes all partitions, and restarts the node empty.
async fn replace(cluster: &Cluster, rng: &mut SmallRng, node: usize) {
    sleep(rng.millis(50..500)).await;
    cluster.crash(node);
    cluster.join_sides();
    sleep(rng.millis(0..1_000)).await;
    start(cluster, node).await;
}

/// Deletes a key as soon as it reaches the node. Returns whether it arrived in time.
pub(super) async fn delete_once_there(cluster: &Cluster, node: usize, key: &str) -> bool {
    let deadline = Instant::now() + DETOUR_BOUND;
    while Instant::now() < deadline {
        if let Some(cache) = cluster.cache(node)
            && cache.delete(key.to_owned()).await == Ok(true)
        {
            return true;
        }
        sleep(Duration::from_millis(50)).await;
    }
    false
}
