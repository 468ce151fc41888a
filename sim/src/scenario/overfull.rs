//! Far more keys are written than fit. Tombstones and invalidations must still be collected, and the keys
//! that they removed must stay removed.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "overfull",
    summary: "nodes evict most keys: tombstones and invalidations are still collected, and no dead entry \
              returns",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const FILLERS: usize = 1_500;
/// The keys to remove. The first is invalidated, and the others are deleted.
const DOOMED: [&str; 4] = ["hidden", "deleted-1", "deleted-2", "deleted-3"];
/// Maximum time for the nodes to collect tombstones and invalidations.
const FORGET_BOUND: Duration = Duration::from_secs(300);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = Cluster::new(world.clone(), nodes, Tuning::default(), Writers::Workload);
    let policies = [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu];
    let policy = policies.choose(&mut rng).copied().unwrap_or_default();
    // In half of the runs the node that misses the deletes has room for everything.
    for node in rng.random_range(0..=1)..nodes {
        cluster.limit_memory(node, MemoryLimit { bytes: Some(rng.random_range(80_000..120_000)), policy });
    }
    start_counting(&cluster).await;
    let cut = Duration::from_secs(rng.random_range(1..60));
    if let Some(cache) = cluster.cache(1)
        && let Err(error) = fill_and_delete(&cluster, &cache, cut).await
    {
        world.violation("an evicting node accepts writes", error.to_string());
    }
    eventually(&cluster, "dead entries are collected", FORGET_BOUND, || async { remembered(&cluster) }).await;
    pass(&cluster, cluster.tuning().sync_interval * 2).await;
    for cache in cluster.caches() {
        let shown = cache.get_many(DOOMED).await;
        require(&cluster, shown == Ok(vec![None; DOOMED.len()]), "dead entries do not return", || {
            format!("{}: {shown:?}", cache.engine().node())
        });
    }
    end(&cluster).await
}

/// Writes all keys, and removes the `DOOMED` keys while the first node is partitioned.
async fn fill_and_delete(cluster: &Cluster, cache: &Cache, cut: Duration) -> Result<(), CacheError> {
    for key in (0..FILLERS).map(|number| format!("filler-{number}")).chain(DOOMED.map(String::from)) {
        cache.set(key.clone(), issue(cluster, &key, key.clone())).await?;
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_millis(100)).await;
    cluster.cut(Cut::BothWays, &[0], &cluster.running()[1..]);
    cache.invalidate_prefix(DOOMED[0]).await?;
    cache.delete_many(&DOOMED[1..]).await?;
    pass(cluster, cut).await;
    cluster.join_sides();
    Ok(())
}

/// Describes a node that still holds tombstones or invalidations.
fn remembered(cluster: &Cluster) -> Option<String> {
    cluster.engines().find_map(|engine| {
        let status = engine.status();
        (status.tombstones > 0 || status.collection.invalidations > 0)
            .then(|| format!("{} has {} dead: {:?}", status.node, status.tombstones, status.collection))
    })
}
