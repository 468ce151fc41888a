//! Nodes leave gracefully with many entries to hand over while clients write, and then return.

use rand::SeedableRng;

use crate::harness::prelude::*;
use crate::workload::burst;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leave",
    summary: "nodes leave right after many writes and return; data that they report as handed over must be \
              present",
    evidence: &[WRITE, COMPLETE_HANDOVER],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const BURST_KEYS_MAX: usize = 200;

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let workload = start_under_load(&cluster).await;
    let mut rng = world.rng("leaves");
    let mut cuts = world.rng("cuts");
    let leaves = rng.random_range(1..=3);
    world.parameter("leaves", leaves);
    for _ in 0..leaves {
        pass(&cluster, rng.millis(500..8_000)).await;
        let Some(&node) = cluster.running().choose(&mut rng) else { continue };
        burst(&cluster, node, rng.random_range(0..=BURST_KEYS_MAX));
        let cut = cuts.random::<bool>().then(|| tokio::spawn(cut_off(cluster.clone(), node, cuts.random())));
        Fault::Leave(node).inject(&cluster).await;
        await_tasks(cut).await;
        pass(&cluster, rng.millis(0..10_000)).await;
        start(&cluster, node).await;
        cluster.wait_until_serving(node).await;
    }
    heal_and_check(&cluster, workload, Duration::ZERO).await
}

/// Isolates a node after a short delay, for long enough that connections and sync sessions break.
async fn cut_off(cluster: Cluster, node: usize, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    sleep(rng.millis(0..2_000)).await;
    Fault::Isolation(node).lasting(&cluster, rng.millis(3_000..25_000)).await;
}
