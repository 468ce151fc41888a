//! One node is cut off again and again, each time until the others have removed it. It must answer for its keys
//! throughout, own them again soon after each return, and report that it is ready only while it answers for all.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "flapping",
    summary: "a node is cut off and removed repeatedly: it keeps answering for its keys, and soon owns them again",
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const KEYS: usize = 40;
/// The time from a reconnection until the node has its slots again.
const READMISSION_BOUND: Duration = Duration::from_secs(6);
const RECONNECTION_BOUND: Duration = Duration::from_secs(15);

/// Runs the scenario on a new cluster of at most `nodes` nodes. No other cluster may be running.
pub(super) async fn script(world: World, nodes: usize) -> Figures {
    world.network().heal();
    let mut rng = world.rng("flapping");
    let nodes = nodes.min(pick(&mut rng, &[3, 3, 5]));
    let victim = rng.random_range(0..nodes);
    world.parameter("flapping", (nodes, victim));
    let cluster = Cluster::new(world.with_replicas(THREE_OWNERS), nodes, Tuning::default(), Writers::Anyone);
    start_settled(&cluster).await;
    cluster.world().network().set_faults(LinkFaults::latency(rng.random_range(1..=40)));
    if let Err(broken) = check(&cluster, victim, &mut rng).await {
        cluster.violation(broken.rule, broken.detail);
    }
    cluster.heal();
    converge_and_end(&cluster).await
}

async fn check(cluster: &Cluster, victim: usize, rng: &mut SmallRng) -> Checked {
    let keys = Vec::from_iter((0..KEYS).map(|key| format!("key {key}")));
    let cache = cluster.try_cache(victim)?;
    for key in &keys {
        cache.set(key.clone(), "value").await?;
    }
    // In its first minute, a cluster admits any node at once.
    sleep(30 * SECOND).await;

    let own = Vec::from_iter(keys.iter().filter(|key| cluster.owns(victim, key)));
    let reads = async {
        for key in own.iter().cycle() {
            let read = cache.get(key).await;
            if !matches!(read, Ok(Some(_))) {
                return cluster
                    .violation("a node answers for its keys throughout", format!("{key}: {read:?}"));
            }
            sleep(SECOND / 20).await;
        }
    };
    tokio::select! {
        biased;
        () = reads => Ok(()),
        checked = flap(cluster, victim, &keys, rng) => checked,
    }
}

async fn flap(cluster: &Cluster, victim: usize, keys: &[String], rng: &mut SmallRng) -> Checked {
    let engine = cluster.try_engine(victim)?;
    let other = cluster.try_engine((victim + 1) % cluster.len())?;
    let is_connected =
        || engine.members().iter().filter(|it| it.connected_ms.is_some()).count() + 1 == cluster.len();
    for is_last in [false, false, true] {
        cluster.isolate(victim);
        sleep(rng.millis(40_000..50_000)).await;
        check_readiness(cluster, victim, keys).await?;
        let report = other.verify().await;
        let is_named = report.as_ref().is_ok_and(|report| report.unchecked.contains_key(engine.node()));
        ensure!(cluster, is_named, "a comparison names the absent members", "{report:?}");

        cluster.join_sides();
        poll_until(RECONNECTION_BOUND, SECOND / 100, is_connected).await;
        if is_last {
            // At first the node does not know that it was removed.
            let is_owner =
                || engine.configuration() == other.configuration() && engine.check_caught_up().is_ok();
            let has_returned = poll_until(READMISSION_BOUND, SECOND / 10, is_owner).await;
            ensure!(
                cluster,
                has_returned,
                "a returning node soon owns its slots",
                "{:?}",
                engine.check_caught_up()
            );
        } else {
            sleep(Duration::from_secs(10).mul_f64(rng.random::<f64>().powi(3))).await;
        }
    }
    Ok(())
}

async fn check_readiness(cluster: &Cluster, node: usize, keys: &[String]) -> Checked {
    let is_ready = cluster.is_ready(node);
    let read = cluster.try_cache(node)?.get_many(keys.iter().cloned()).await;
    ensure!(cluster, !is_ready || read.is_ok(), "a node that reports ready answers", "{read:?}");
    ensure!(cluster, is_ready || read.is_err(), "a node that answers for all keys is ready", "n{node}");
    Ok(())
}
