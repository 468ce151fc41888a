//! Clients tag values and invalidate them by tag, prefix and pattern on both sides of partitions, while nodes
//! with skewed clocks crash. No invalidated value may reappear.

use crate::cluster::INVALIDATED_PREFIXES;
use crate::harness::prelude::*;
use crate::workload::TagClients;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "invalidation",
    summary: "clients tag and invalidate values on both sides of partitions, while nodes with skewed clocks \
              crash",
    evidence: &[
        Evidence::new("a value that was invalidated", |report| report.figures.invalidated > 0),
        Evidence::new("a read of a tagged value", |report| report.figures.reads > 0),
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const CLIENTS: usize = 8;
const READS_PER_WRITE: u32 = 14;

/// Maximum time for a sweep. A pass over a small store takes under a second, and this bound is shorter than
/// the sync interval.
const SWEEP_BOUND: Duration = Duration::from_secs(5);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = start_skewed(&world, nodes, &mut rng).await;
    overtake_value(&cluster).await;
    draw_links(&world);
    let clients = TagClients::new(&cluster);
    return_and_read(&cluster, &clients, &mut world.rng("return")).await;
    let mut tasks = clients.start(CLIENTS, READS_PER_WRITE);
    for _ in 0..rng.random_range(1..=4) {
        pass(&cluster, rng.millis(500..20_000)).await;
        if rng.random_ratio(1, 3) {
            crash_one(&cluster, &mut rng).await;
            all_count(&cluster, &cluster.running()).await;
        } else {
            cut_for_a_while(&cluster, &mut rng, Duration::from_secs(40)).await;
        }
    }
    pass(&cluster, rng.millis(500..40_000)).await;
    tasks.shutdown().await;
    cluster.heal();
    let converged = cluster.converge(CONVERGENCE_BOUND).await;
    clients.check_all().await;
    check_paced_sweep(&cluster).await;
    let rule = "an invalidation hides exactly the values it matches";
    eventually(&cluster, rule, CONVERGENCE_BOUND, || async {
        match invalidate_one_of_two(&cluster).await {
            Ok(shown) if matches!(shown[..], [Some(_), None]) => None,
            shown => Some(format!("{shown:?}")),
        }
    })
    .await;
    let reads = clients.reads();
    let converged_after_s = converged.map(|took| took.as_secs_f64());
    Figures { reads, converged_after_s, ..end(&cluster).await }
}

/// An invalidation reaches a node before the value that it hides.
async fn overtake_value(cluster: &Cluster) -> Option<()> {
    const KEY: &str = "overtaken";
    const DELAY: Duration = Duration::from_millis(300);
    let (writer, origin, remote) = (cluster.cache(0)?, cluster.cache(1)?, cluster.cache(2)?);
    sleep(Duration::from_secs(1)).await;
    cluster.slow_down(0, 2, Some(LinkFaults::latency(DELAY.as_millis() as u64)));
    let is_written = writer.set(KEY, issue(cluster, KEY, KEY)).tags([KEY]).await.is_ok();
    sleep(DELAY / 4).await;
    // An invalidation is later than every value that its node has seen, whatever the clocks say.
    let is_seen = is_written && matches!(origin.get(KEY).await, Ok(Some(_)));
    let is_hidden = is_seen && origin.invalidate_tag(KEY).await.is_ok();
    sleep(DELAY).await;
    cluster.slow_down(0, 2, None);
    let shown = remote.get(KEY).await;
    let rule = "a value that arrives after its invalidation stays hidden";
    ensure!(cluster, !is_hidden || shown == Ok(None), rule, "{shown:?}");
    sleep(DELAY).await;
    Some(())
}

/// A partitioned node writes values that no other node has, and the other nodes invalidate. The node then
/// reads with a quorum as soon as it is reconnected.
async fn return_and_read(cluster: &Cluster, clients: &TagClients, rng: &mut SmallRng) {
    cluster.cut(Cut::BothWays, &[0], &cluster.running()[1..]);
    for _ in 0..2 * TagClients::KEYS {
        clients.write(0, Consistency::One, rng).await;
    }
    sleep(TagClients::CERTAIN_AFTER + Duration::from_millis(10)).await;
    clients.invalidate(1, Consistency::Quorum, rng).await;
    sleep(rng.millis(0..3_000)).await;
    cluster.join_sides();
    let read = |number| {
        let (clients, mut rng) = (clients.clone(), cluster.world().rng(&format!("read {number}")));
        async move { clients.read(0, Consistency::Quorum, &mut rng).await }
    };
    JoinSet::from_iter((0..TagClients::KEYS).map(read)).join_all().await;
}

/// Writes two values, invalidates the second, and reads both. A cache that hides everything would pass
/// every other check.
async fn invalidate_one_of_two(cluster: &Cluster) -> Result<Vec<Option<Bytes>>, CacheError> {
    let cache = cluster.try_cache(0)?.with(Consistency::Quorum);
    let keys = ["kept", "gone"];
    for key in keys {
        cache.set(key, issue(cluster, key, key)).tags([key]).await?;
    }
    cache.invalidate_tag("gone").await?;
    cache.invalidate_prefix(INVALIDATED_PREFIXES[0]).await?;
    cache.get_many(keys).await
}

/// Invalidates a prefix so often that sweeps must wait. Every node still has to reclaim the values, although nobody reads them.
async fn check_paced_sweep(cluster: &Cluster) {
    let Some(cache) = cluster.cache(0) else { return };
    for round in 0..20 {
        let key = format!("volley:{round}");
        // A refused write is harmless. It only leaves less to reclaim.
        let _ = cache.set(key.clone(), issue(cluster, &key, key.clone())).await;
        sleep(Duration::from_millis(50)).await;
        let _ = cache.invalidate_prefix("unused:").await;
    }
    sleep(TagClients::CERTAIN_AFTER).await;
    if cache.invalidate_prefix("volley:").await.is_err() {
        return;
    }
    eventually(cluster, "invalidated values are reclaimed without being read", SWEEP_BOUND, || async {
        cluster.holder_of(b"volley:").map(|node| format!("{node} still holds one"))
    })
    .await;
}
