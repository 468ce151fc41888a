//! An owner misses a write, and the owners that received it evict it. Its old copy must not come back.

use super::*;

pub(in crate::scenario) const STALE_OWNER: Scenario = Scenario {
    name: "stale-owner",
    summary: "keys are deleted, rewritten and evicted while one owner is away: its old copies do not return",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        play(cluster_of(&world, &[SMALL, SMALL, LARGE], Tuning::default()), stale_owner)
    })
};

pub(in crate::scenario) const CRASHED_WRITER: Scenario = Scenario {
    name: "crashed-writer",
    summary: "one owner evicts a write that another one lacks, and the writer crashes: the old copy is purged",
    script: |world, _| play(cluster_of(&world, &[LARGE, SMALL, LARGE], Tuning::default()), crashed_writer),
    ..STALE_OWNER
};

pub(in crate::scenario) const STALE_SOURCE: Scenario = Scenario {
    name: "stale-source",
    summary: "a new or restarted owner is filled from a peer that is owed a purge: it drops the old copies too",
    evidence: &[EVICTION],
    ..Scenario::on(4, |world, _| {
        play(cluster_of(&world, &[SMALL, SMALL, LARGE, LARGE], Tuning::default()), stale_source)
    })
};

pub(in crate::scenario) const STOPPED_OWNER: Scenario = Scenario {
    name: "stopped-owner",
    summary: "an owner stops and restarts behind a partition, while the other owners evict newer writes: the \
              restarted owner's copies are purged",
    script: |world, _| {
        let world = world.with_replicas(THREE_OWNERS);
        play(cluster_of(&world, &[SMALL, LARGE, LARGE, SMALL], Tuning::default()), stopped_owner)
    },
    ..STALE_OWNER
};

pub(in crate::scenario) const LATE_OWNER: Scenario = Scenario {
    name: "late-owner",
    summary: "a node starts behind a partition, while the other side replaces and evicts its writes: they are purged",
    evidence: &[EVICTION],
    ..Scenario::on(5, |world, _| {
        play(cluster_of(&world, &[SMALL, LARGE, LARGE, LARGE, LARGE], Tuning::default()), late_owner)
    })
};

pub(super) const WRITER: usize = 0;
pub(super) const WITNESS: usize = 1;
pub(super) const STALE: usize = 2;
const NEWCOMER: usize = 3;

pub(super) const NO_OLD_VALUE: &str = "an overwritten value does not return after eviction";
pub(super) const NEW_OR_MISS: &[Shown] = &[Shown::New, Shown::Miss];

/// Writes keys to all owners, isolates the stale node, and replaces the keys with a quorum. `evictors` then evict them.
pub(super) async fn outdate(cluster: &Cluster, keys: &[Key], evictors: &[usize]) -> Result<(), Setback> {
    outdate_behind(isolate, cluster, keys, evictors).await
}

/// Like [`outdate`], with a given way to isolate a node.
async fn outdate_behind(
    isolate: fn(&Cluster, usize),
    cluster: &Cluster,
    keys: &[Key],
    evictors: &[usize],
) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("outage");
    let writer = cluster.try_cache(WRITER)?;
    write_old(&writer.with(Consistency::All), keys).await?;
    sleep(SPREAD).await;
    isolate(cluster, STALE);
    // Depending on this delay, the other nodes consider the stale node connected, suspect or down.
    sleep(rng.millis(0..6_000)).await;
    write_new(&writer.with(Consistency::Quorum), keys).await?;
    evict(cluster, WRITER, evictors, &names(keys)).await?;
    sleep(rng.millis(0..12_000)).await;
    Ok(())
}

/// Reads with a quorum on all nodes while they recover, and then at consistency `One`.
async fn check_recovery(cluster: &Cluster, keys: &[Key]) {
    let read_with_quorum = async {
        let until = Instant::now() + RECOVERY_BOUND;
        while Instant::now() < until {
            for cache in cluster.caches() {
                expect(cluster, &cache.with(Consistency::Quorum), keys, NEW_OR_MISS, NO_OLD_VALUE).await;
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    // Only some runs read meanwhile, because reads may repair copies that the purge alone must remove.
    let reads_meanwhile: bool = cluster.world().rng("reads").random();
    tokio::select! {
        biased;
        _ = cluster.converge(RECOVERY_BOUND) => {}
        () = read_with_quorum, if reads_meanwhile => {}
    }
    expect_everywhere(cluster, keys, NEW_OR_MISS, NO_OLD_VALUE).await;
}

async fn stale_owner(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let keys = keys(12);
    outdate(cluster, &keys, &[WRITER, WITNESS]).await?;
    if cluster.world().rng("removal").random_ratio(1, 4) {
        sleep(cluster.tuning().rebalance_after * 3 / 2).await;
    }
    reconnect(cluster, STALE);
    check_recovery(cluster, &keys).await;
    Ok(())
}

async fn crashed_writer(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let keys = keys(12);
    // A paused node would find the writer's messages in its socket.
    outdate_behind(Cluster::isolate, cluster, &keys, &[WITNESS]).await?;
    cluster.crash(WRITER);
    // A repair may have brought the keys back to the witness, which could then send them instead of a purge.
    evict(cluster, WITNESS, &[WITNESS], &names(&keys)).await?;
    sleep(cluster.world().rng("restart").millis(100..8_000)).await;
    cluster.join_sides();
    start(cluster, WRITER).await;
    check_recovery(cluster, &keys).await;
    Ok(())
}

async fn stale_source(cluster: &Cluster) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("events");
    found(cluster, 3).await;
    let keys = keys(12);
    outdate(cluster, &keys, &[WRITER, WITNESS]).await?;
    let (is_restart, reaches_evictors, source_crashes): (bool, bool, bool) = rng.random();
    cluster.world().parameter("restart_reach_crash", (is_restart, reaches_evictors, source_crashes));
    let filled = if is_restart { WRITER } else { NEWCOMER };
    cluster.crash(filled);
    // The nodes that evicted the keys stay unreachable for the stale node.
    let evictors: Vec<usize> = [WRITER, WITNESS].into_iter().filter(|node| *node != filled).collect();
    cluster.join_sides();
    let beyond = if reaches_evictors { vec![STALE] } else { vec![STALE, filled] };
    cluster.cut(Cut::BothWays, &evictors, &beyond);
    cluster.resume(STALE);
    start(cluster, filled).await;
    cluster.wait_until_serving(filled).await;
    sleep(rng.millis(0..10_000)).await;
    if source_crashes {
        cluster.crash(STALE);
        cluster.join_sides();
        start(cluster, STALE).await;
    }
    cluster.join_sides();
    cluster.converge(RECOVERY_BOUND).await;
    expect_everywhere(cluster, &keys, NEW_OR_MISS, NO_OLD_VALUE).await;
    Ok(())
}

async fn late_owner(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 5).await;
    sleep(SPREAD).await;
    let mut keys = keys(12);
    keys.retain(Key::is_string);

    cluster.crash(STALE);
    cluster.cut(Cut::BothWays, &[WRITER], &[1, 2, 3, 4]);
    start(cluster, STALE).await;
    // The debts to other nodes cover only the copies of a fill, so the writes must come after its end.
    await_ready(cluster, STALE, RECOVERY_BOUND).await?;
    sleep(SPREAD).await;
    write_old(&cluster.try_cache(STALE)?, &keys).await?;
    sleep(SPREAD).await;
    write_new(&cluster.try_cache(WRITER)?, &keys).await?;
    evict(cluster, WRITER, &[WRITER], &names(&keys)).await?;
    sleep(SPREAD).await;

    cluster.join_sides();
    cluster.converge(RECOVERY_BOUND).await;
    expect_everywhere(cluster, &keys, NEW_OR_MISS, NO_OLD_VALUE).await;
    Ok(())
}

async fn stopped_owner(cluster: &Cluster) -> Result<(), Setback> {
    // With only two owners, the stop would hand its slots over.
    let evictors = [WRITER, 3];
    found(cluster, 4).await;
    // A founder holds all slots until it has released them.
    sleep(SPREAD).await;
    let writer = cluster.try_cache(WRITER)?;
    let witness = cluster.try_cache(WITNESS)?;
    let mut keys = keys(80);
    keys.retain(|key| key.is_string() && !witness.engine().holds(key.name.as_bytes()));
    cluster.stop(STALE).await?;
    sleep(SPREAD).await;
    cluster.cut(Cut::BothWays, &evictors, &[WITNESS, STALE]);
    start(cluster, STALE).await;
    cluster.wait_until_serving(STALE).await;
    write_old(&cluster.try_cache(STALE)?, &keys).await?;
    sleep(SPREAD).await;
    write_new(&writer, &keys).await?;
    evict(cluster, WRITER, &evictors, &names(&keys)).await?;
    sleep(SPREAD).await;
    cluster.join_sides();
    cluster.converge(RECOVERY_BOUND).await;
    expect_everywhere(cluster, &keys, NEW_OR_MISS, NO_OLD_VALUE).await;
    Ok(())
}
