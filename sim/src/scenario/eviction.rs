//! Nodes with small and differing memory limits receive more writes than fit, and are partitioned meanwhile.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "eviction",
    summary: "nodes with little memory evict under more writes than fit; all remaining copies end up current",
    evidence: &[
        EVICTION,
        Evidence::new("a key that one node returns and another has evicted", |report| {
            report.figures.evicted_elsewhere > 0
        }),
        Evidence::new("an evicted key fetched from a peer", |report| report.figures.recalled > 0),
        CUT_DATAGRAM,
    ],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

/// Maximum time for the nodes to converge, and to collect their tombstones.
const FORGET_BOUND: Duration = Duration::from_secs(400);

/// The time for which the watermark waits for messages in flight. Tombstones are removed sooner.
const WATERMARK_DELAY: Duration = Duration::from_secs(30);

/// The fixed size of a store's tables, regardless of the number of keys.
const TABLES_BYTES: u64 = 40_000;
/// The range of memory allowed per key.
const KEY_BYTES: Range<u64> = 160..260;

/// Draws a memory limit that is far too small for `keys` keys.
pub(super) fn limit_bytes(rng: &mut SmallRng, keys: usize) -> u64 {
    TABLES_BYTES + keys as u64 * rng.random_range(KEY_BYTES)
}

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("memory");
    let owners = cluster.owners();
    let keys = rng.random_range(200..400);
    let keys_held = keys * owners / nodes;
    let limits: Vec<u64> = (0..nodes).map(|_| limit_bytes(&mut rng, keys_held)).collect();
    let policies = [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu];
    let policy = policies.choose(&mut rng).copied().unwrap_or_default();
    world.parameter("limits", &limits);
    world.parameter("policy", policy);
    // In some runs the keys with a hash tag, a third of all keys, may use only a small part of the limit.
    let mut shares = world.rng("shares");
    let share = shares.random_ratio(1, 3).then(|| shares.random_range(4..40));
    world.parameter("tagged_share", share.unwrap_or(0));
    // In half of the runs one owner of each key has room for everything.
    let unlimited = if rng.random() { nodes - owners + 1 } else { 0 };
    for (node, bytes) in limits.iter().enumerate().skip(unlimited) {
        cluster.limit_memory(node, MemoryLimit { bytes: Some(*bytes), policy });
        share.into_iter().for_each(|share| cluster.limit_tagged(node, bytes / share));
    }
    cluster.start_all().await;
    draw_links(&world);
    let mut settings = WorkloadSettings {
        clients: 4,
        keys,
        pause_ms_max: 80,
        ..WorkloadSettings::draw(&mut world.rng("workload"))
    };
    settings.collections.permille = rng.random_range(100..400);
    settings.collections.keys = 20;
    world.parameter("workload", settings);
    let workload = Workload::start(&cluster, settings);
    pass(&cluster, Duration::from_secs(15)).await;
    let shuffled = shuffled_nodes(&cluster, &mut rng);
    let (left, right) = shuffled.split_at(nodes / 2);
    cluster.cut(Cut::BothWays, left, right);
    pass(&cluster, rng.millis(1_000..20_000)).await;
    let mut longer = world.rng("longer cut");
    if longer.random_ratio(1, 3) {
        // Keep the partition until connections and their sync sessions have broken, while the nodes continue
        // to evict.
        pass(&cluster, Duration::from_millis(longer.random_range(10_000..40_000))).await;
    }
    cluster.join_sides();
    pass(&cluster, Duration::from_secs(10)).await;
    let figures = finish(&cluster, workload, async || {}).await;
    cluster.end().await;
    figures
}

/// Heals all faults, and checks that all remaining copies agree and are current, and that sync is then idle.
/// `check_at_rest` adds the caller's checks of the idle cluster. The nodes keep running.
pub(super) async fn finish(
    cluster: &Cluster,
    workload: Workload,
    check_at_rest: impl AsyncFnOnce(),
) -> Figures {
    let ttl_max = workload.ttl_max();
    let tally = workload.stop().await;
    cluster.inspect();
    cluster.heal();
    let sync_interval = cluster.tuning().sync_interval;
    let converged = cluster.converge(FORGET_BOUND).await;
    // Wait until every expiry has taken effect everywhere.
    pass(cluster, ttl_max + sync_interval * 2).await;
    cluster.forget_the_dead(FORGET_BOUND).await;
    cluster.check_shares_are_dropped().await;
    // Repairs may evict until the watermark has passed all writes, and the next routine session lists some slots.
    pass(cluster, WATERMARK_DELAY + sync_interval * 2).await;
    cluster.converge(Duration::ZERO).await;
    cluster.check_idle(sync_interval * 4).await;
    check_at_rest().await;
    cluster.check_outcome();
    let evicted = cluster.evicted();
    cluster.check_recalls().await;
    Figures {
        evicted,
        recalled: cluster.memory().iter().map(|memory| memory.recalled).sum(),
        evicted_elsewhere: cluster.shown_by_some(),
        ..Healed { tally, converged }.measure(cluster)
    }
}
