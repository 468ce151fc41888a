//! Changes to keys that one owner has evicted and others still hold.

use super::*;

pub(in crate::scenario) const ORPHAN_DELTA: Scenario = Scenario {
    name: "orphan-delta",
    summary: "a delta reaches an evicted counter or hash, then the last full copy disappears: reads return \
              no fragment",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        play(cluster_of(&world, &[LARGE, SMALL, SMALL], Tuning::default()), orphan_delta)
    })
};

pub(in crate::scenario) const MISSED_START: Scenario = Scenario {
    name: "missed-start",
    summary: "a node without a memory limit receives a delta of a key that was evicted during its outage: \
              reads return no fragment",
    script: |world, _| play(cluster_of(&world, &[None, SMALL, SMALL], Tuning::default()), missed_start),
    ..ORPHAN_DELTA
};

pub(in crate::scenario) const ABSENT_KEY: Scenario = Scenario {
    name: "absent-key",
    summary: "deletes, expiries and conditional writes at an owner that evicted the key reach the other copies",
    script: |world, _| play(cluster_of(&world, &[LARGE, SMALL, SMALL], Tuning::default()), absent_key),
    ..ORPHAN_DELTA
};

const NO_FRAGMENT: &str = "a counter or hash is never read as a fragment";
const HOLDER: usize = 0;
const EVICTORS: [usize; 2] = [1, 2];

/// Starts the cluster and leaves the only copy of each key with the holder.
async fn leave_one_copy(cluster: &Cluster, keys: &[Key]) -> Result<(), Setback> {
    found(cluster, 3).await;
    let holder = cluster.try_cache(HOLDER)?.with(Consistency::All);
    write_old(&holder, keys).await?;
    sleep(SPREAD).await;
    evict(cluster, HOLDER, &EVICTORS, &names(keys)).await
}

async fn orphan_delta(cluster: &Cluster) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("events");
    let keys: Vec<Key> = keys(12).into_iter().filter(|key| !key.is_string()).collect();
    leave_one_copy(cluster, &keys).await?;
    let holder = cluster.try_cache(HOLDER)?;
    extend(&holder, &keys).await?;
    sleep(Duration::from_millis(20)).await;
    // An owner may fetch an evicted key that is in use again, so the check fails only if all keys are back.
    let is_everywhere = |key: &Key| EVICTORS.iter().all(|node| cluster.stores(*node, key.name.as_bytes()));
    let rule = "a delta does not bring back an evicted key";
    ensure!(cluster, !keys.iter().all(is_everywhere), rule, "{:?}", names(&keys));
    sleep(rng.millis(0..480)).await;
    if rng.random() {
        cluster.crash(HOLDER);
    } else {
        cluster.stop(HOLDER).await?;
    }
    sleep(rng.millis(0..15_000)).await;
    let whole_or_miss = [Shown::Extended, Shown::Miss];
    expect_everywhere(cluster, &keys, &whole_or_miss, NO_FRAGMENT).await;
    let reader = cluster.try_cache(EVICTORS[0])?.with(Consistency::Quorum);
    expect(cluster, &reader, &keys, &whole_or_miss, NO_FRAGMENT).await;
    start(cluster, HOLDER).await;
    Ok(())
}

async fn missed_start(cluster: &Cluster) -> Result<(), Setback> {
    let keys: Vec<Key> = keys(12).into_iter().filter(|key| !key.is_string()).collect();
    found(cluster, 3).await;
    let (starter, extender) = (cluster.try_cache(EVICTORS[0])?, cluster.try_cache(EVICTORS[1])?);
    // The holder has an earlier life of half of the keys, and may keep it because it cannot evict.
    let (reused, unknown) = keys.split_at(keys.len() / 2);
    write_new(&starter.with(Consistency::All), reused).await?;
    sleep(SPREAD).await;
    isolate(cluster, HOLDER);
    for key in reused {
        starter.delete(&key.name).await?;
    }
    write_old(&starter, &keys).await?;
    sleep(SPREAD).await;
    extend(&extender, &keys).await?;
    evict(cluster, EVICTORS[0], &EVICTORS, &names(&keys)).await?;
    sleep(cluster.world().rng("events").millis(0..15_000)).await;
    reconnect(cluster, HOLDER);
    // The extensions arrive first.
    cluster.cut(Cut::BothWays, &[HOLDER], &EVICTORS[..1]);
    let whole = [Shown::New, Shown::Old, Shown::Extended, Shown::Miss];
    for _ in 0..2 {
        sleep(10 * SPREAD).await;
        expect_everywhere(cluster, reused, &whole, NO_FRAGMENT).await;
        expect_everywhere(cluster, unknown, &whole[1..], NO_FRAGMENT).await;
        cluster.join_sides();
    }
    Ok(())
}

async fn absent_key(cluster: &Cluster) -> Result<(), Setback> {
    const TTL: Duration = Duration::from_secs(1);
    let keys = keys(9);
    leave_one_copy(cluster, &keys).await?;
    sleep(cluster.world().rng("events").millis(0..25_000)).await;
    let evictor = cluster.try_cache(EVICTORS[0])?;
    let (extended, removed) = keys.split_at(3);
    let (deleted, expired) = removed.split_at(3);
    extend(&evictor, extended).await?;
    for key in deleted {
        evictor.delete(&key.name).await?;
    }
    for key in expired {
        evictor.expire(&key.name, TTL).await?;
    }
    sleep(TTL + SPREAD).await;
    const RULE: &str = "a write to an evicted key reaches the copies of other owners";
    expect_everywhere(cluster, removed, &[Shown::Miss], RULE).await;
    expect_everywhere(cluster, extended, &[Shown::Extended, Shown::Miss], RULE).await;
    expect(cluster, &cluster.try_cache(HOLDER)?, extended, &[Shown::Extended], RULE).await;
    Ok(())
}
