//! Partitions give the nodes different views of the membership, while members crash, leave and return. The
//! nodes must still agree on a single sequence of configurations.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "divergent-views",
    summary: "members are isolated, crash, leave and return while their membership views differ",
    nodes_default: 5,
    nodes_min: 2,
    evidence: &[
        Evidence::new("six configurations of one cluster", |report| report.figures.configurations >= 6),
        Evidence::new("a cluster that survivors recovered", |report| report.figures.recoveries > 0),
        WRITE,
    ],
    script: |world, nodes| Box::pin(script(world, nodes)),
};

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("views");
    let rebalance_after = Duration::from_millis(rng.random_range(500..20_000));
    world.parameter("rebalance_after_ms", rebalance_after.as_millis());
    let cluster = draw_cluster_tuned(&world, nodes, &Tuning { rebalance_after, ..Tuning::default() });
    cluster.start_all().await;
    draw_links(&world);
    let (workload, settings) = draw_workload(&cluster);
    let cuts = tokio::spawn(cut_again_and_again(cluster.clone(), world.rng("cuts")));
    let leavers = tokio::spawn(leave_and_return(cluster.clone(), world.rng("leavers")));
    crash_and_restart(&cluster, &mut world.rng("crashes"), false).await;
    await_tasks([cuts, leavers]).await;
    heal_and_check(&cluster, workload, settings, Duration::ZERO).await
}

async fn cut_again_and_again(cluster: Cluster, mut rng: SmallRng) {
    for _ in 0..rng.random_range(1..=3) {
        cut_for_a_while(&cluster, &mut rng, Duration::from_secs(40)).await;
        pass(&cluster, Duration::from_millis(rng.random_range(0..8_000))).await;
    }
}

async fn leave_and_return(cluster: Cluster, mut rng: SmallRng) {
    for _ in 0..rng.random_range(0..=2) {
        sleep(Duration::from_millis(rng.random_range(0..20_000))).await;
        let running = cluster.running();
        if running.len() < 3 {
            continue;
        }
        let Some(&leaver) = running.choose(&mut rng) else { continue };
        // If the handover fails, entries that only this node held are counted as lost.
        let _ = cluster.leave(leaver).await;
        sleep(Duration::from_millis(rng.random_range(0..20_000))).await;
        start(&cluster, leaver).await;
    }
}
