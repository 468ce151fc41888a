//! Slots move twice while two new nodes are still dialing each other. A node that took the other for crashed would stop
//! protecting the keys in use.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "slow-dials",
    summary: "three nodes join while two of them are slow to connect: no node assumes an outage",
    evidence: &[EVICTION],
    ..Scenario::on(7, |world, _| {
        // Gossip must not show the two nodes to each other before they have connected.
        let tuning = Tuning { gossip_interval: 2 * SECOND, ..Tuning::default() };
        play(cluster_of(&world.with_replicas(THREE_OWNERS), &[SMALL; 7], tuning), steps)
    })
};

const FIRST: usize = 4;
const OTHER: usize = 5;
const LAST: usize = 6;
/// The handshake then takes most of the 2 s after which a member counts as down.
const LATENCY_MS: Range<u64> = 380..460;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 4).await;
    write_keys(&cluster.try_cache(0)?, "filler", 40, FILLER_BYTES).await?;
    sleep(SPREAD).await;

    let latency = LinkFaults::latency(cluster.world().rng("distance").random_range(LATENCY_MS));
    cluster.slow_down_both_ways(FIRST, &[OTHER], Some(latency));
    let joins = async {
        start_each(cluster, &[FIRST, OTHER]).await;
        poll_until(SPREAD, CHECK_INTERVAL, || cluster.is_listed(FIRST)).await;
        start(cluster, LAST).await;
    };
    let assumes_outage = || cluster.engines().any(|engine| engine.has_outage());
    let ((), has_assumed) = join(joins, poll_until(2 * SPREAD, CHECK_INTERVAL, assumes_outage)).await;
    ensure!(cluster, !has_assumed, "a slow dial is no outage", "a node takes a new member for crashed");
    all_settled(cluster, &cluster.running()).await;
    Ok(())
}
