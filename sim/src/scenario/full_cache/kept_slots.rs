//! A node has evicted keys while an owner was stopped, and that owner is then removed. The other owners gain slots, but their
//! copies in the slots that they had before stay trustworthy.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "kept-slots",
    summary: "evicted keys are updated while a stopped owner's slots move: the copies of the remaining owner suffice",
    evidence: &[EVICTION],
    ..Scenario::on(5, |world, _| {
        let tuning = Tuning { rebalance_after: REBALANCE_AFTER, ..Tuning::default() };
        play(
            cluster_of(&world.with_replicas(THREE_OWNERS), &[SMALL, LARGE, LARGE, LARGE, LARGE], tuning),
            steps,
        )
    })
};

const EVICTOR: usize = 0;
const HOLDER: usize = 1;
const STOPPED: usize = 2;
const REBALANCE_AFTER: Duration = Duration::from_secs(10);
const UPDATE_INTERVAL: Duration = Duration::from_millis(40);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 5).await;
    // The founders hold all slots until they have released them.
    sleep(SPREAD).await;
    let cache = cluster.try_cache(EVICTOR)?;
    let mut keys = keys(300);
    for node in [EVICTOR, HOLDER, STOPPED] {
        let engine = cluster.try_engine(node)?;
        keys.retain(|key| !key.is_string() && engine.holds(key.name.as_bytes()));
    }
    cluster.stop(STOPPED).await?;
    write_old(&cache, &keys).await?;
    sleep(SPREAD).await;
    evict(cluster, EVICTOR, &[EVICTOR], &names(&keys)).await?;

    // The delay keeps the two nodes from ending their repair before the updates.
    let latency = LinkFaults::latency(cluster.world().rng("distance").random_range(50..150));
    cluster.slow_down_both_ways(EVICTOR, &[HOLDER], Some(latency));
    poll_until(2 * REBALANCE_AFTER, UPDATE_INTERVAL / 4, || !cluster.lists(EVICTOR, STOPPED)).await;
    let cache = &cache.with(Consistency::Quorum);
    let updates = keys.chunks(1).zip(0..).map(|(key, turn)| async move {
        sleep(turn * UPDATE_INTERVAL).await;
        extend(cache, key).await
    });
    try_join_all(updates).await?;
    all_settled(cluster, &cluster.running()).await;
    expect(cluster, cache, &keys, &[Shown::Extended], "an update finds the copy of another owner").await;
    Ok(())
}
