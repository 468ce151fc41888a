//! Nodes start one by one while clients write to those that are already running.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "join",
    summary: "nodes start one by one while clients write",
    evidence: &[WRITE],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    draw_links(&world);
    let workload = draw_workload(&cluster);
    let mut rng = world.rng("joins");
    for node in 0..nodes {
        let held = cluster.held_by_all();
        // The first node would otherwise wait for the other seeds.
        let started = if node == 0 { cluster.start_impatient(node).await } else { cluster.start(node).await };
        cluster.check_start(node, started);
        if cluster.wait_until_serving(node).await {
            cluster.check_filled(node, &held);
        }
        pass(&cluster, rng.millis(0..8_000)).await;
    }
    heal_and_check(&cluster, workload, Duration::ZERO).await
}
