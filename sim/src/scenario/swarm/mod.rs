//! Swarm testing: each seed draws its own cluster, clients and faults, to find combinations of faults that no
//! directed scenario covers. It then runs some [`probes`], which check on a second, healthy cluster that
//! single operations and faults take no more time and work than they should. Some seeds end with [`slow_links`].

mod faults;
mod plan;
mod probes;

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rumour::values::Kind;
use rumour::{EvictionPolicy, MemoryLimit, Partition, Tuning};
use tokio::time::sleep;

use super::common::{
    CLOCK_MS_MAX, all_count, draw_cluster_tuned, draw_links, draw_settings, end, heal, pass, start,
    start_each,
};
use super::evidence::{FORCED_TOMBSTONE, WRITE};
use super::{Figures, MET, Scenario, Script, eviction, slow_links};
use crate::check::Broken;
use crate::cluster::{Cluster, Cut};
use crate::net::LinkFaults;
use crate::runner::World;
use crate::workload::{
    LockClients, LockTally, Pressure, QuorumClients, TagClients, Workload, WorkloadSettings, start_reusers,
};
use faults::Faults;
use plan::{Crowding, Plan};
use probes::Selection;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "swarm",
    summary: "each seed chooses its own cluster, clients and mix of faults",
    nodes_default: 7,
    nodes_min: 3,
    evidence: &[WRITE, FORCED_TOMBSTONE],
    script: |world, nodes| -> Script { Box::pin(script(world, nodes)) },
};

pub(super) const PROBES: Scenario = Scenario {
    name: "probes",
    summary: "every probe of `swarm` that suits the seed's healthy cluster: single operations and faults take bounded time and work",
    nodes_default: 5,
    evidence: &[],
    script: |world, _| -> Script {
        Box::pin(async move {
            probes::run(&world, Selection::All).await;
            Figures::default()
        })
    },
    ..SCENARIO
};

/// Memory for a store's records of past nodes, which it needs however few keys it holds. Without this
/// allowance no key would fit.
const HISTORY_BYTES: u64 = 40_000;
/// Low, so that a short run has several invalidations.
const TAG_READS_PER_WRITE: u32 = 3;
/// One in this many seeds ends with [`slow_links`]. It shares no factor with the number of situations there.
const SLOW_LINKS_PERIOD: u64 = 5;

async fn script(world: World, nodes: usize) -> Figures {
    let figures = storm(world.clone(), nodes).await;
    probes::run(&world, Selection::Drawn).await;
    if world.seed().is_multiple_of(SLOW_LINKS_PERIOD) {
        slow_links::script(world, nodes).await;
    }
    figures
}

/// Injects overlapping faults while clients work, then heals the cluster and checks the outcome.
async fn storm(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("swarm");
    let plan = Plan::draw(&mut rng, &world, nodes);
    world.parameter("plan", &plan);
    let world = plan.owners.into_iter().fold(world, World::with_replicas);
    let (cluster, keys) = draw_cluster(&world, &plan, &mut rng);
    let founders: Vec<usize> = (0..rng.random_range(plan.nodes / 2 + 1..=plan.nodes)).collect();
    start_each(&cluster, &founders).await;
    draw_links(&world);
    all_count(&cluster, &founders).await;
    let clients = QuorumClients::start_over(&cluster, plan.quorum, plan.quorum_keys);
    let settings = draw_workload(&cluster, &plan, keys);
    let workload = Workload::start_skewed(&cluster, settings, plan.skew);
    let pressure = match plan.crowding {
        Some(Crowding::Bytes(bytes)) => Some(Pressure::start_deleting(&cluster, bytes)),
        _ => (plan.full > 0).then(|| Pressure::start(&cluster)),
    };
    let mut reusers = start_reusers(&cluster, plan.reused_keys, settings.flush_permille == 0);
    let lock_clients = plan.uses_locks.then(|| LockClients::start(&cluster, 3));
    let tags = TagClients::new(&cluster);
    let mut tag_clients = tags.start(plan.tag_clients, TAG_READS_PER_WRITE);
    let mut faults = Faults::new(&cluster, &plan, founders.into_iter().collect());
    let ambush =
        plan.ambush.then(|| tokio::spawn(lie_in_ambush(cluster.clone(), world.rng("ambush"), plan.fault)));
    if plan.has_point_faults {
        cluster.start_point_faults();
    }
    let drawn = faults.strike(&mut rng).await;
    cluster.stop_point_faults();
    if let Some(ambush) = ambush {
        ambush.abort();
        // The task only ends by being aborted.
        let _ = ambush.await;
        cluster.join_sides();
    }
    faults.end_most(&mut world.rng("lasting faults")).await;
    if let Some(pressure) = pressure {
        // The filler writes can use more bandwidth than lossy links have, and then no new owner could be
        // filled.
        pressure.stop().await;
    }
    faults.await_leaving().await;
    on_good_links(&world, cluster.check_healing()).await;
    faults.end_all().await;
    world.parameter(MET, &faults.met.0);
    // Restart these nodes, because a departed node stays listed for a long time.
    let returning = (0..plan.nodes).filter(|node| cluster.has_started(*node));
    for node in returning.filter(|node| !cluster.running().contains(node)) {
        start(&cluster, node).await;
    }
    on_good_links(&world, all_count(&cluster, &cluster.running())).await;
    if plan.is_reckless {
        on_good_links(&world, cluster.check_healing()).await;
    }
    if !plan.accepts_loss && !faults.has_lost_memory {
        cluster.check_nothing_lost();
    }
    let mut locks = LockTally::default();
    if let Some(clients) = lock_clients {
        on_good_links(&world, clients.check_progress()).await;
        locks = clients.stop().await;
    }
    if let Some(calm) = plan.calm_after {
        pass(&cluster, calm).await;
    }
    let quorum = clients.stop().await;
    tag_clients.shutdown().await;
    reusers.shutdown().await;
    Figures { quorum, locks, faults: drawn, ..finish(&cluster, &plan, workload, settings, &tags).await }
}

/// Heals all faults, runs the final checks and stops the nodes.
async fn finish(
    cluster: &Cluster,
    plan: &Plan,
    workload: Workload,
    settings: WorkloadSettings,
    tags: &TagClients,
) -> Figures {
    let check_at_rest = async || {
        if let Err(Broken { rule, detail }) = probes::check_quiet(cluster, true).await {
            cluster.violation(rule, detail);
        }
        tags.check_all().await;
    };
    if plan.full > 0 {
        return eviction::finish(cluster, workload, settings, check_at_rest).await;
    }
    let healed =
        heal(cluster, workload, settings, Duration::from_millis(2 * CLOCK_MS_MAX.unsigned_abs())).await;
    if healed.converged.is_some() {
        check_at_rest().await;
    }
    end(cluster, healed).await
}

/// Creates the planned cluster without starting it. Also returns the number of keys that its memory limits
/// are too small for.
fn draw_cluster(world: &World, plan: &Plan, rng: &mut SmallRng) -> (Cluster, usize) {
    let tuning = Tuning {
        rebalance_after: plan.rebalance_after,
        sync_interval: plan.sync_interval,
        tombstones_limit: match plan.crowding {
            Some(Crowding::Count(limit)) => limit,
            _ => Tuning::default().tombstones_limit,
        },
        ..Tuning::default()
    };
    let cluster = draw_cluster_tuned(world, plan.nodes, &tuning);
    if !plan.accepts_loss {
        cluster.never_accept_loss();
    }
    if plan.uses_locks {
        cluster.use_locks();
    }
    if plan.needs_majority {
        cluster.configure(|_, builder| builder.partition(Partition::Majority));
    }
    let zones: Vec<Option<u8>> = if rng.random_ratio(1, 3) {
        (0..plan.nodes).map(|_| Some(rng.random_range(0..3))).collect()
    } else {
        vec![None; plan.nodes]
    };
    cluster.place_in_zones(&zones);
    let keys = rng.random_range(20..300);
    let policy =
        if world.rng("policy").random() { EvictionPolicy::AllKeysLru } else { EvictionPolicy::AllKeysLfu };
    world.parameter("policy", policy);
    for node in plan.nodes - plan.full..plan.nodes {
        let least = eviction::limit_bytes(rng, keys * cluster.owners() / plan.nodes) + HISTORY_BYTES;
        let bytes = least * [1, 1, 2, 4].choose(rng).unwrap_or(&1);
        cluster.limit_memory(node, MemoryLimit { bytes: Some(bytes), policy });
    }
    if let Some(Crowding::Bytes(bytes)) = plan.crowding {
        let limit = MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::NoEviction };
        (0..plan.nodes).for_each(|node| cluster.limit_memory(node, limit));
    }
    if plan.has_low_limits {
        cluster.lower_limits();
    }
    (cluster, keys)
}

fn draw_workload(cluster: &Cluster, plan: &Plan, keys: usize) -> WorkloadSettings {
    draw_settings(cluster, |settings, rng| {
        settings.keys = keys;
        if plan.is_brief {
            // The final checks wait for the longest TTL.
            settings.ttl_ms_max = settings.ttl_ms_max.min(4_000);
        }
        if plan.quorum.clients > 0 {
            settings.flush_permille = 0;
        }
        // Races between updates of one element are common only if most operations use one type.
        if rng.random_ratio(1, 4) {
            settings.collections.kind =
                [Kind::String, Kind::Set, Kind::Map, Kind::SortedSet].choose(rng).copied();
            settings.collections.permille = rng.random_range(600..=1000);
        }
    })
}

/// Runs `check` on faultless links. The time for healing is bounded only there: on lossy links it depends on
/// how much there is to copy.
async fn on_good_links(world: &World, check: impl Future) {
    world.network().set_faults(LinkFaults::NONE);
    check.await;
    draw_links(world);
}

/// Repeatedly partitions the nodes that know a new configuration from those that do not.
async fn lie_in_ambush(cluster: Cluster, mut rng: SmallRng, longest: Duration) {
    loop {
        sleep(Duration::from_millis(rng.random_range(1..=10))).await;
        let (mut knowing, mut others) = cluster.by_knowledge();
        if others.is_empty() {
            continue;
        }
        // Some of the other nodes stay with the informed side, and so are about to learn of the
        // configuration.
        others.shuffle(&mut rng);
        knowing.extend(others.drain(..rng.random_range(0..others.len())));
        cluster.cut(Cut::BothWays, &knowing, &others);
        sleep(longest.mul_f64(rng.random_range(0.0..1.0))).await;
        cluster.join_sides();
        sleep(Duration::from_secs(1)).await;
    }
}
