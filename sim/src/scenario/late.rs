//! Values that are under way for longer than it takes to delete them: what a node sent long ago must not bring back what all have forgotten since.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use tokio::time::{Instant, sleep};

use super::common::{SLOW_LINK_FORGOTTEN, pass, start};
use super::{Evidence, Figures, Scenario, Script, eviction};
use crate::cluster::{Cluster, Cut, Writers};
use crate::net::LinkFaults;
use crate::runner::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "late-values",
    summary: "values are under way for so long that they arrive where they were deleted and forgotten meanwhile",
    nodes_default: 4,
    nodes_min: 4,
    evidence: &[
        Evidence { what: "a write", met: |report| report.figures.acked_writes > 0 },
        Evidence { what: "a collected tombstone", met: |report| report.figures.removed.collected > 0 },
    ],
    script: |world, nodes| -> Script { Box::pin(script(world, nodes)) },
};

/// From when on nodes tell each other steadily what they have seen.
const STEADY: Duration = Duration::from_secs(40);
/// A link that grows slower by so much in such a time does not look dead.
const SLOWER: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(3));
const KEYS: usize = 4;
/// Keys that do not fit into a node that evicts.
const FILLING: usize = 300;
/// How long a value may take to get around a slow link.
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
            // Whether all is taken does not matter.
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
    let removed = cluster.removals();
    cluster.end().await;
    let converged_after_s = converged.map(|took| took.as_secs_f64());
    Figures { acked_writes, removed, converged_after_s, ..Figures::default() }
}

/// A node writes keys which take long to one of the others, and yet another one deletes them as soon as it hears of them.
async fn delete_what_is_under_way(cluster: &Cluster, rng: &mut SmallRng, round: usize, evicts: bool) -> u64 {
    let mut nodes: Vec<usize> = (0..cluster.len()).collect();
    nodes.shuffle(rng);
    let [writer, witness, late, deleter] = [nodes[0], nodes[1], nodes[2], nodes[3]];
    // Who evicts knows little of what it has seen: to bring back what it has forgotten the writer need not be dead.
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
        // The witness is left with the slow link, over which a session takes its time for every step.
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

/// Makes a link slower and slower, so that its ends do not take each other for dead.
async fn slow_down(cluster: &Cluster, from: usize, to: usize, longest: Duration) {
    let mut latency = Duration::ZERO;
    while latency < longest {
        latency = (latency + SLOWER.0).min(longest);
        let faults = LinkFaults { latency_ms: latency.as_millis() as u64, ..LinkFaults::NONE };
        cluster.slow_down(from, to, Some(faults));
        pass(cluster, SLOWER.1).await;
    }
}

/// Kills a node soon, whose successor knows nothing, and ends all cuts.
async fn replace(cluster: &Cluster, rng: &mut SmallRng, node: usize) {
    sleep(Duration::from_millis(rng.random_range(50..500))).await;
    cluster.crash(node);
    cluster.join_sides();
    sleep(Duration::from_millis(rng.random_range(0..1_000))).await;
    start(cluster, node).await;
}

/// Gives whether the key came to the node in time.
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
