//! Failures must not shrink the cache.

use super::*;

pub(in crate::scenario) const BYSTANDER: Scenario = Scenario {
    name: "bystander",
    summary: "a small node evicts during an outage of any node: those with spare memory keep their keys",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        play(cluster_of(&world, &[LARGE, LARGE, SMALL], Tuning::default()), bystander)
    })
};

pub(in crate::scenario) const NO_EVICTION: Scenario = Scenario {
    name: "no-eviction",
    summary: "nodes that may not evict lose no key to the purges of a peer that does",
    script: |world, _| play(cluster_of(&world, &[LARGE, None, SMALL], Tuning::default()), no_eviction),
    ..BYSTANDER
};

pub(in crate::scenario) const HOT_KEYS: Scenario = Scenario {
    name: "hot-keys",
    summary: "keys that are read at one node stay at its full peers, also while another node is down",
    script: |world, _| play(cluster_of(&world, &[MEDIUM; 3], Tuning::default()), hot_keys),
    ..BYSTANDER
};

pub(in crate::scenario) const REFILL: Scenario = Scenario {
    name: "refill",
    summary: "a node of a full cluster restarts: it holds most of what fits before it is ready",
    script: |world, _| play(cluster_of(&world, &[MEDIUM, MEDIUM, Some(300_000)], Tuning::default()), refill),
    ..BYSTANDER
};

const MEDIUM: Option<u64> = Some(500_000);
const SMALL_NODE: usize = 2;
const OUTAGE: Duration = Duration::from_secs(10);

/// Reports a violation of `rule` unless a node stores at least `percent` of the keys.
fn require_share(cluster: &Cluster, node: usize, keys: &[String], percent: usize, rule: &str) {
    let stored = keys.iter().filter(|key| cluster.stores(node, key.as_bytes())).count();
    require(cluster, stored * 100 >= keys.len() * percent, rule, || {
        format!("{} stores {stored} of {} keys such as {:?}", node_name(node), keys.len(), keys.first())
    });
}

/// Isolates `absent` for a while. Meanwhile `writer` writes keys and the small node evicts. Returns the keys
/// written before and during the outage.
async fn write_through_outage(
    cluster: &Cluster,
    writer: usize,
    absent: usize,
) -> Result<[Vec<String>; 2], Setback> {
    found(cluster, 3).await;
    let writer = cluster.try_cache(writer)?;
    let before = write_keys(&writer, "before", 300, 500).await?;
    sleep(SPREAD).await;
    let end = Instant::now() + OUTAGE;
    isolate(cluster, absent);
    let during = write_keys(&writer, "during", 200, 2_000).await?;
    write_keys(&cluster.try_cache(SMALL_NODE)?, "local", 100, 2_000).await?;
    sleep_until(end).await;
    reconnect(cluster, absent);
    cluster.converge(RECOVERY_BOUND).await;
    Ok([before, during])
}

async fn bystander(cluster: &Cluster) -> Result<(), Setback> {
    const RULE: &str = "only the absent owner is purged";
    const PRESENT: usize = 0;
    let absent = cluster.world().rng("events").random_range(1..3);
    cluster.world().parameter("absent", absent);
    let [before, during] = write_through_outage(cluster, PRESENT, absent).await?;
    for node in [PRESENT, 1] {
        require_share(cluster, node, &before, 95, "an outage does not shrink the cache");
    }
    if absent != SMALL_NODE {
        require_share(cluster, PRESENT, &[before, during].concat(), 100, RULE);
        let purges = cluster.try_cache(PRESENT)?.engine().eviction().purges;
        ensure!(cluster, purges == 0, RULE, "{} applied {purges} purges", node_name(PRESENT));
    }
    Ok(())
}

async fn no_eviction(cluster: &Cluster) -> Result<(), Setback> {
    const RULE: &str = "a node that may not evict loses nothing";
    cluster.limit_memory(0, MemoryLimit { bytes: LARGE, policy: EvictionPolicy::NoEviction });
    let absent = cluster.world().rng("events").random_range(0..2);
    let keys = write_through_outage(cluster, 1 - absent, absent).await?.concat();
    // Now the absent node has the only copies of keys that the small node owes it a purge for.
    isolate(cluster, absent);
    let rewritten = write_keys(&cluster.try_cache(SMALL_NODE)?, "before", 20, 10).await?;
    evict(cluster, SMALL_NODE, &[SMALL_NODE], &rewritten).await?;
    sleep(OUTAGE).await;
    reconnect(cluster, absent);
    cluster.converge(RECOVERY_BOUND).await;
    (0..2).for_each(|node| require_share(cluster, node, &keys, 100, RULE));
    Ok(())
}

async fn hot_keys(cluster: &Cluster) -> Result<(), Setback> {
    const READER: usize = 0;
    const PEER: usize = 1;
    const VICTIM: usize = 2;
    const READS_PER_WRITE: usize = 4;
    if cluster.world().rng("policy").random() {
        let limit = MemoryLimit { bytes: MEDIUM, policy: EvictionPolicy::AllKeysLfu };
        cluster.limit_all(limit);
    }
    found(cluster, 3).await;
    let reader = cluster.try_cache(READER)?;
    let hot = write_keys(&reader, "hot", 20, 100).await?;
    // Each phase writes several times as much as fits.
    for is_down in [false, true] {
        if is_down {
            cluster.crash(VICTIM);
        }
        for _ in 0..150 {
            for _ in 0..READS_PER_WRITE {
                reader.get_many(&hot).await?;
            }
            write_filler(&reader).await?;
            sleep(Duration::from_millis(90)).await;
        }
        for node in [READER, PEER] {
            require_share(cluster, node, &hot, 90, "hot keys stay at every owner");
        }
    }
    start(cluster, VICTIM).await;
    Ok(())
}

async fn refill(cluster: &Cluster) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("events");
    found(cluster, 3).await;
    write_keys(&cluster.try_cache(0)?, "key", 1_000, 1_000).await?;
    sleep(SPREAD).await;
    let node = rng.random_range(0..3);
    let keys = || Ok::<_, Setback>(cluster.try_cache(node)?.engine().len());
    let before = keys()?;
    Fault::Crash(node).lasting(cluster, rng.millis(0..10_000)).await;
    poll_until(RECOVERY_BOUND, Duration::from_millis(1), || cluster.is_ready(node)).await;
    let after = keys()?;
    require(cluster, after * 10 >= before * 9, "a restarted owner is filled before it is ready", || {
        format!("{} holds {after} keys and held {before}", node_name(node))
    });
    all_settled(cluster, &cluster.running()).await;
    Ok(())
}
