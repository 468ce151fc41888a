//! A value is still on a slow link when its receiver stores a newer value and evicts it. The older value must
//! not take its place.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "overtaken-copy",
    summary: "values arrive by replication or sync after later ones were evicted: reads never return the \
              earlier ones",
    evidence: &[EVICTION, READ],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

/// The evicting node, a node with a slow link to it, and a node with a fast link to it.
const SMALL: usize = 0;
const SLOW: usize = 1;
const QUICK: usize = 2;
const LATENCY_MS: u64 = 800;
const KEYS: usize = 300;
/// Values are frequent and large enough that each is evicted in less time than the slow link's latency.
const PACE: Duration = Duration::from_millis(40);
const VALUE_BYTES: usize = 10_000;
const MEMORY: MemoryLimit = MemoryLimit { bytes: Some(160_000), policy: EvictionPolicy::AllKeysLru };

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let by_sync = rng.random();
    world.parameter("by_sync", by_sync);
    // A short outbox leaves the older values to sync, which needs a few round trips to find them.
    let (outbox_keys_limit, apart_ms) = if by_sync { (2, 2_000..5_000) } else { (KEYS, 20..300) };
    let apart = rng.millis(apart_ms);
    let tuning = Tuning { outbox_keys_limit, ..Tuning::default() };
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Workload);
    cluster.limit_memory(SMALL, MEMORY);
    start_counting(&cluster).await;
    cluster.slow_down(SLOW, SMALL, Some(LinkFaults::latency(LATENCY_MS)));
    let mut keys = JoinSet::new();
    for number in 0..KEYS {
        keys.spawn(overtake(cluster.clone(), format!("overtaken-{number}"), apart));
        sleep(PACE).await;
    }
    let reads = keys.join_all().await.into_iter().flatten().count() as u64;
    Figures { reads, ..end(&cluster).await }
}

/// Writes a key twice and reads it when the first value may have arrived. Returns `None` if any step was
/// refused.
async fn overtake(cluster: Cluster, key: String, apart: Duration) -> Option<()> {
    cluster.cache(SLOW)?.set(key.clone(), issue(&cluster, &key, key.clone())).await.ok()?;
    sleep(apart).await;
    let later = issue(&cluster, &key, format!("{key:.<VALUE_BYTES$}"));
    cluster.cache(QUICK)?.with(Consistency::All).set(key.clone(), later.clone()).await.ok()?;
    sleep(Duration::from_millis(LATENCY_MS) + PACE).await;
    let shown = cluster.cache(SMALL)?.get(&key).await.ok()?;
    if shown.as_ref().is_some_and(|shown| *shown != later) {
        let detail = format!("{key} at {}: {shown:?}", node_name(SMALL));
        cluster.violation("no owner returns a value older than one that all owners acknowledged", detail);
    }
    Some(())
}
