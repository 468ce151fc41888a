//! A rolling restart must not reset the counters that the owners with spare memory hold.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "full-restart",
    summary: "each node restarts once the previous one is ready, while a small one evicts busy counters: none is reset",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        play(cluster_of(&world, &[SMALL, LARGE, LARGE], Tuning::default()), full_restart)
    })
};

const SMALL_NODE: usize = 0;
/// The small node evicts a counter before its next increment.
const COUNTERS: usize = 25;
/// The first value of each counter. A counter that was reset does not reach it again.
const START: i64 = 1_000_000;
/// A counter that changes several times while a copy of it crosses a slow link.
const BUSY: &str = "+busy";
/// Shorter than the time after which a node gives up waiting for its purges.
const READY_BOUND: Duration = Duration::from_secs(25);

/// The state that the operator and the clients share.
#[derive(Default)]
struct Rollout {
    /// The node that clients do not use.
    avoided: Cell<Option<usize>>,
    /// The node that restarts now, or did last.
    restarted: Cell<usize>,
    has_slow_links: bool,
    is_over: Cell<bool>,
}

fn counter_name(number: usize) -> String {
    format!("+counter-{}", number % COUNTERS)
}

async fn full_restart(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let cache = cluster.try_cache(1)?.with(Consistency::All);
    for number in 0..COUNTERS {
        cache.counter(counter_name(number)).add(START).await?;
    }
    sleep(SPREAD).await;
    let rollout = Rollout { has_slow_links: cluster.world().rng("links").random(), ..Rollout::default() };
    cluster.world().parameter("slow_links", rollout.has_slow_links);
    let restart = async {
        let restarted = restart_in_turn(cluster, &rollout).await;
        rollout.is_over.set(true);
        restarted
    };
    let (restarted, counted, ()) =
        tokio::join!(restart, count(cluster, &rollout), keep_busy(cluster, &rollout));
    restarted.and(counted)
}

async fn restart_in_turn(cluster: &Cluster, rollout: &Rollout) -> Result<(), Setback> {
    let (mut rng, mut order) = (cluster.world().rng("restarts"), [0, 1, 2]);
    order.shuffle(&mut rng);
    let awaits_readiness: bool = rng.random();
    cluster.world().parameter("clients_await_readiness", awaits_readiness);
    sleep(Duration::from_secs(2)).await;
    for node in order {
        rollout.avoided.set(Some(node));
        rollout.restarted.set(node);
        cluster.stop(node).await?;
        sleep(rng.millis(100..3_000)).await;
        let slow = LinkFaults::latency(100);
        set_links_to(cluster, node, rollout.has_slow_links.then_some(slow));
        start(cluster, node).await;
        cluster.wait_until_serving(node).await;
        rollout.avoided.set(awaits_readiness.then_some(node));
        await_ready(cluster, node, READY_BOUND).await?;
        set_links_to(cluster, node, None);
        let may_lack = node == SMALL_NODE || !rollout.has_slow_links;
        let rule = "a ready node with room holds busy keys";
        require(cluster, may_lack || cluster.stores(node, BUSY.as_bytes()), rule, || {
            format!("{} lacks {BUSY}", node_name(node))
        });
    }
    rollout.avoided.set(None);
    sleep(SPREAD).await;
    Ok(())
}

fn set_links_to(cluster: &Cluster, node: usize, faults: Option<LinkFaults>) {
    for other in (0..3).filter(|other| *other != node) {
        cluster.slow_down(other, node, faults);
    }
}

async fn keep_busy(cluster: &Cluster, rollout: &Rollout) {
    while rollout.has_slow_links && !rollout.is_over.get() {
        if let Some(cache) = cluster.cache((rollout.restarted.get() + 1) % 3) {
            // The node may be the next one to stop.
            let _ = cache.counter(BUSY).add(1).await;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn count(cluster: &Cluster, rollout: &Rollout) -> Result<(), Setback> {
    let (mut rng, mut step) = (cluster.world().rng("clients"), 0);
    while !rollout.is_over.get() {
        sleep(Duration::from_millis(40)).await;
        let node: usize = rng.random_range(0..3);
        if rollout.avoided.get() == Some(node) {
            continue;
        }
        let (cache, name) = (cluster.try_cache(node)?, counter_name(step));
        step += 1;
        match write_filler(&cache).await.and(cache.counter(name.clone()).add(1).await) {
            Ok(total) => require(cluster, total > START, "a rolling restart resets no counter", || {
                format!("{name} is {total} at {}", node_name(node))
            }),
            Err(_) if rollout.avoided.get() == Some(node) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
