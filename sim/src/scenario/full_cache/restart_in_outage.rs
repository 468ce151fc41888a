//! The growing debt to an absent member must not keep a node that has restarted meanwhile repairing.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "restart-in-outage",
    summary: "a node restarts while a member is absent and another evicts: the repairs and purges end",
    evidence: &[EVICTION],
    ..Scenario::on(NODES, |world, _| {
        let tuning = Tuning { rebalance_after: Duration::from_secs(3_600), ..Tuning::default() };
        let is_limited: bool = world.rng("limit").random();
        world.parameter("restarted_node_is_limited", is_limited);
        let limits = [SMALL, None, LARGE.filter(|_| is_limited), None, None];
        play(cluster_of(&world, &limits, tuning), restart_in_outage)
    })
};

pub(in crate::scenario) const READY_IN_OUTAGE: Scenario = Scenario {
    name: "ready-in-outage",
    summary: "a restarted node serves while it is still purged of an absent member's debts: it is ready only afterwards",
    script: |world, _| {
        let tuning = Tuning {
            rebalance_after: Duration::from_secs(3_600),
            // The wait for the absent seed would otherwise outlast the purges.
            join_patience: Duration::from_secs(1),
            ..Tuning::default()
        };
        play(cluster_of(&world, &[SMALL, None, LARGE, None, None], tuning), ready_in_outage)
    },
    ..SCENARIO
};

const NODES: usize = 5;
const SMALL_NODE: usize = 0;
const ABSENT: usize = 1;
const RESTARTED: usize = 2;
/// The small node evicts a counter before its next increment.
const COUNTERS: usize = 25;
/// The time in which the absent member is found to be down, and is owed a purge of every counter.
const OUTAGE: Duration = Duration::from_secs(10);
/// Half of the time after which a node gives up waiting for its repairs.
const READY_BOUND: Duration = Duration::from_secs(15);
/// Long enough for four repairs with each peer.
const WATCHED: Duration = Duration::from_secs(13);
const RULE: &str = "a restarted node's repairs end during an outage";

async fn restart_in_outage(cluster: &Cluster) -> Result<(), Setback> {
    during_outage(cluster, restart_and_watch(cluster)).await
}

async fn ready_in_outage(cluster: &Cluster) -> Result<(), Setback> {
    during_outage(cluster, restart_and_count_purges(cluster)).await
}

/// Runs `steps` while a member is absent and the small node evicts counters.
async fn during_outage(
    cluster: &Cluster,
    steps: impl Future<Output = Result<(), Setback>>,
) -> Result<(), Setback> {
    found(cluster, NODES).await;
    // The outage begins so soon that the founders count as just filled, and inherit the debt too.
    cluster.isolate(ABSENT);
    let is_over = Cell::new(false);
    let watch = async {
        let watched = steps.await;
        is_over.set(true);
        watched
    };
    let (watched, counted) = tokio::join!(watch, count(cluster, &is_over));
    watched.and(counted)
}

async fn restart(cluster: &Cluster) {
    sleep(OUTAGE).await;
    // The handover to the absent member may fail.
    Fault::Stop(RESTARTED).briefly(cluster).await;
}

async fn restart_and_count_purges(cluster: &Cluster) -> Result<(), Setback> {
    restart(cluster).await;
    await_ready(cluster, RESTARTED, 2 * READY_BOUND).await?;
    let meter = cluster.meter();
    sleep(WATCHED / 2).await;
    let purged = meter.read().get(Count::Purged);
    // One later repair may still purge each counter, both as it begins and as it ends.
    let rule = "a restarted node is ready only after its purges";
    require(cluster, purged <= 2 * COUNTERS as u64, rule, || {
        format!("{purged} keys were purged after {} was ready", node_name(RESTARTED))
    });
    Ok(())
}

async fn restart_and_watch(cluster: &Cluster) -> Result<(), Setback> {
    restart(cluster).await;
    cluster.wait_until_serving(RESTARTED).await;
    poll_until(READY_BOUND, SECOND / 10, || cluster.is_ready(RESTARTED)).await;
    let readiness = cluster.try_engine(RESTARTED)?.check_ready();
    let meter = cluster.meter();
    sleep(WATCHED).await;
    let [repairs, purged] = [Count::Repairs, Count::Purged].map(|count| meter.read().get(count));
    let is_calm = repairs <= 2 * NODES as u64 && purged <= COUNTERS as u64;
    require(cluster, readiness.is_ok() && is_calm, RULE, || {
        let name = node_name(RESTARTED);
        format!("{name} reported {readiness:?}, then came {repairs} repairs, and {purged} keys were purged")
    });
    Ok(())
}

async fn count(cluster: &Cluster, is_over: &Cell<bool>) -> Result<(), Setback> {
    let cache = cluster.try_cache(SMALL_NODE)?;
    for number in (0..COUNTERS).cycle().take_while(|_| !is_over.get()) {
        sleep(Duration::from_millis(90)).await;
        write_filler(&cache).await?;
        // A recall may fail until the absent member is found to be down.
        let _ = cache.counter(format!("+counter-{number}")).add(1).await;
    }
    Ok(())
}
