//! A restarted node copies its slots from a peer that has evicted keys. It must not take the keys that it lacks for new ones.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "inherited-horizon",
    summary: "a node is filled by a peer that has evicted counters and hashes: its first update recalls them",
    evidence: &[
        EVICTION,
        Evidence::new("a fill from the evicting peer", |report| report.parameters.contains_key("lacked")),
    ],
    ..Scenario::on(3, |world, _| play(cluster_of(&world, &[LARGE, SMALL, LARGE], Tuning::default()), steps))
};

const HOLDER: usize = 0;
const EVICTOR: usize = 1;
const FILLED: usize = 2;
/// Long enough that the filled node serves before it has synced with the holder, and short enough for a recall.
const HOLDER_DELAY_MS: u64 = 150;

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let keys: Vec<Key> = keys(12).into_iter().filter(|key| !key.is_string()).collect();
    write_old(&cluster.try_cache(HOLDER)?.with(Consistency::All), &keys).await?;
    sleep(SPREAD).await;
    evict(cluster, HOLDER, &[EVICTOR], &names(&keys)).await?;
    sleep(SPREAD).await;

    cluster.crash(FILLED);
    cluster.slow_down_both_ways(FILLED, &[HOLDER], Some(LinkFaults::latency(HOLDER_DELAY_MS)));
    start(cluster, FILLED).await;
    cluster.wait_until_serving(FILLED).await;
    // The node chooses the peer from which it fills.
    if !keys.iter().all(|key| cluster.stores(FILLED, key.name.as_bytes())) {
        cluster.world().parameter("lacked", true);
    }

    let filled = cluster.try_cache(FILLED)?;
    for updated in join_all(keys.chunks(1).map(|key| extend(&filled, key))).await {
        updated?;
    }
    let rule = "an update of a key that a peer has evicted builds on the copy of another owner";
    expect(cluster, &filled, &keys, &[Shown::Extended], rule).await;
    Ok(())
}
