//! Graceful stops: a stalled departure ends, and a restarted node is admitted at once.

use std::sync::atomic::{AtomicBool, Ordering};

use rumour::placement::Replicas;

use super::rollout::await_ready;
use crate::harness::prelude::*;

pub(super) const STALLED_LEAVE: Scenario = Scenario {
    name: "stalled-leave",
    summary: "a node leaves while two of four are down and its clients write: it gives up the handover in time",
    evidence: &[WRITE],
    ..Scenario::on(4, |world, _| Box::pin(stalled_leave(world)))
};

pub(super) const RESTARTS: Scenario = Scenario {
    name: "graceful-restarts",
    summary: "three nodes restart with `replicas = all`, and then again: the cluster adopts the setting, and each \
              node is ready at once",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, _| Box::pin(restarts(world)))
};

/// The time without progress after which a node gives up its handover, plus the time for its last writes.
const LEAVE_BOUND: Duration = Duration::from_secs(60);
/// Half of a new name's trial.
const RESTART_BOUND: Duration = Duration::from_secs(15);

async fn stalled_leave(world: World) -> Figures {
    let pause = world.rng("writes").millis(50..3_000);
    let cluster = settled_cluster(world.with_replicas(THREE_OWNERS), 4, Tuning::default()).await;
    pass(&cluster, Duration::from_secs(2)).await;
    [2, 3].into_iter().for_each(|node| cluster.crash(node));
    let (cache, mut acked_writes) = (cluster.cache(0), 0);
    let write = async {
        for number in 0_u64.. {
            let Some(cache) = &cache else { return };
            let key = format!("key-{number}");
            let value = issue(&cluster, &key, format!("value of {key}"));
            acked_writes += u64::from(cache.set(key, value).await.is_ok());
            sleep(pause).await;
        }
    };
    tokio::select! {
        biased;
        // The node may report writes that no owner has.
        left = timeout(LEAVE_BOUND, cluster.leave(0)) => {
            ensure!(&cluster, left.is_ok(), "a stalled leave ends", "not within {LEAVE_BOUND:?}");
        }
        () = write => {}
    }
    drop(cache);
    Figures { acked_writes, ..end(&cluster).await }
}

async fn restarts(world: World) -> Figures {
    let mut rng = world.rng("events");
    let cluster = draw_cluster(&world.clone().with_replicas(THREE_OWNERS), 3);
    let asks_for_all = Arc::new(AtomicBool::new(false));
    let asks = asks_for_all.clone();
    cluster.configure(
        move |_, builder| {
            if asks.load(Ordering::Relaxed) { builder.replicas(Replicas::All) } else { builder }
        },
    );
    start_settled(&cluster).await;
    // In the cluster's first minute, no node is on trial.
    pass(&cluster, Duration::from_secs(60)).await;
    let workload = draw_workload(&cluster);
    asks_for_all.store(true, Ordering::Relaxed);
    let is_full = |node: usize| {
        let known = cluster.configuration_at(node);
        known.is_some_and(|known| known.replicas() == Replicas::All)
    };
    for is_adopted in [false, true] {
        for node in 0..3 {
            let rule = "`replicas = all` applies from when all members ask for it";
            require(&cluster, is_full(node) == is_adopted, rule, || node_name(node));
            Fault::Stop(node).during(&cluster, pass(&cluster, rng.millis(0..4_000))).await;
            await_ready(&cluster, node, RESTART_BOUND, async || ()).await;
            if !is_adopted && node == 0 && world.seed().is_multiple_of(2) {
                // The only node that asks has time to make a premature change.
                pass(&cluster, RESTART_BOUND).await;
            }
        }
        let amiss = async || (0..3).find(|node| !is_full(*node)).map(node_name);
        eventually(&cluster, "the cluster adopts `replicas = all`", RESTART_BOUND, amiss).await;
    }
    heal_and_check(&cluster, workload, Duration::ZERO).await
}
