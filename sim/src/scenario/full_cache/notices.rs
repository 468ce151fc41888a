//! A purge removes an old value without a write that replaces it. Every node and client that caches the value
//! must still be notified.

use rumour::cache::Change;

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "purge-notices",
    summary: "an owner purges old values: near copies of them are dropped and tracking clients are notified",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        let limits = [SMALL, LARGE, LARGE];
        // A node that does not own every key reports all keys as changed when a peer returns, which would hide a missing notice.
        if world.rng("variant").random() {
            play(cluster_of(&world, &limits, Tuning::default()), tracking_client)
        } else {
            play(cluster_of(&world.with_replicas(OWNERS), &limits, Tuning::default()), near_copies)
        }
    })
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const EVICTOR: usize = 0;
const STALE: usize = 1;
const READER: usize = 2;
/// Time after which a partition has closed a connection, so that later writes are never in flight on it.
const DISCONNECTED: Duration = Duration::from_secs(15);

/// Writes the keys, partitions the evictor from `beyond`, and then rewrites and evicts the keys on the
/// evictor.
async fn outdate(cluster: &Cluster, keys: &[Key], beyond: &[usize]) -> Result<(), Setback> {
    let writer = cluster.try_cache(EVICTOR)?;
    write_old(&writer.with(Consistency::All), keys).await?;
    cluster.cut(Cut::BothWays, &[EVICTOR], beyond);
    sleep(DISCONNECTED).await;
    write_new(&writer, keys).await?;
    evict(cluster, EVICTOR, &[EVICTOR], &names(keys)).await?;
    sleep(SPREAD).await;
    Ok(())
}

/// Heals the partition and waits until the stale owner has dropped the keys.
async fn await_purge(cluster: &Cluster, keys: &[Key]) {
    cluster.join_sides();
    let still_stored = || async {
        let stored = keys.iter().find(|key| cluster.stores(STALE, key.name.as_bytes()));
        stored.map(|key| format!("{} is still stored", key.name))
    };
    eventually(cluster, "an old copy is purged", RECOVERY_BOUND, still_stored).await;
}

async fn tracking_client(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let keys: Vec<Key> = keys(12).into_iter().filter(Key::is_string).collect();
    outdate(cluster, &keys, &[STALE, READER]).await?;
    let mut changes = cluster.try_cache(STALE)?.changes("string-");
    await_purge(cluster, &keys).await;
    let mut unnotified = names(&keys);
    while let Ok(change) = timeout(Duration::from_millis(100), changes.next()).await {
        unnotified.retain(|name| change != Change::Key(name.clone().into()));
    }
    ensure!(cluster, unnotified.is_empty(), "a purge notifies tracking clients", "{unnotified:?}");
    Ok(())
}

async fn near_copies(cluster: &Cluster) -> Result<(), Setback> {
    cluster.add_stores(|_, builder| builder.near_memory(1_000_000));
    found(cluster, 3).await;
    sleep(SPREAD).await;
    let reader = cluster.try_cache(READER)?;
    let is_foreign = |key: &Key| key.is_string() && !reader.engine().holds(key.name.as_bytes());
    let keys: Vec<Key> = keys(300).into_iter().filter(is_foreign).take(8).collect();
    // The reader stays connected to both owners, and the stale one answers first.
    cluster.slow_down(READER, EVICTOR, Some(LinkFaults::latency(100)));
    outdate(cluster, &keys, &[STALE]).await?;
    for _ in 0..5 {
        expect(cluster, &reader, &keys, &[Shown::Old, Shown::Miss], "a reachable owner answers").await;
        sleep(Duration::from_millis(200)).await;
    }
    await_purge(cluster, &keys).await;
    sleep(Duration::from_millis(500)).await;
    expect(cluster, &reader, &keys, &[Shown::Miss], "a purge drops near copies").await;
    Ok(())
}
