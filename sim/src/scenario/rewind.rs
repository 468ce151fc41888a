//! Nodes restart empty, with a clock that is behind their earlier writes. They must learn their peers' clocks
//! before they write.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "rewind",
    summary: "nodes with fast clocks crash and restart empty, with clocks behind their earlier writes",
    evidence: &[LOST_ENTRY, WRITE],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

/// The error of a skewed clock. Any two clocks stay within the 500 ms that nodes tolerate.
const ERROR_MS: i64 = 230;
/// Time for a crashed node's last messages to arrive, so that its peers know of them when it restarts.
const LAST_WORDS: Duration = Duration::from_millis(100);

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("rewinds");
    // Links are fast, so that a node serves before its wall clock has passed its earlier stamps.
    let links = LinkFaults::latency(rng.random_range(1..=3));
    set_links(&world, links);
    cluster.start_all().await;
    let workload = draw_workload(&cluster);
    let restarts = rng.random_range(3..=10);
    world.parameter("restarts", restarts);
    for _ in 0..restarts {
        pass(&cluster, rng.millis(200..3_000)).await;
        if let Some(&node) = cluster.running().choose(&mut rng) {
            rewind(&cluster, node).await;
        }
    }
    heal_and_check(&cluster, workload, Duration::from_millis(ERROR_MS.unsigned_abs())).await
}

/// Crashes a node whose clock is ahead, restarts it with its clock behind, and then corrects the clock.
async fn rewind(cluster: &Cluster, node: usize) {
    cluster.jump_clock(node, ERROR_MS);
    pass(cluster, LAST_WORDS).await;
    cluster.crash(node);
    sleep(LAST_WORDS).await;
    cluster.jump_clock(node, -2 * ERROR_MS);
    if !cluster.check_start(node, cluster.start_hearing(node).await) {
        return;
    }
    cluster.wait_until_serving(node).await;
    pass(cluster, LAST_WORDS).await;
    cluster.jump_clock(node, ERROR_MS);
}
