//! Partitions give the nodes different views of the membership, while members crash, leave and return. The
//! nodes must still agree on a single sequence of configurations.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "divergent-views",
    summary: "members are isolated, crash, leave and return while their membership views differ",
    evidence: &[
        Evidence::new("six configurations of one cluster", |report| report.figures.configurations >= 6),
        Evidence::new("a cluster that survivors recovered", |report| report.figures.recoveries > 0),
        WRITE,
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("views");
    let rebalance_after = rng.millis(500..20_000);
    world.parameter("rebalance_after_ms", rebalance_after.as_millis());
    let cluster = draw_cluster_tuned(&world, nodes, &Tuning { rebalance_after, ..Tuning::default() });
    let workload = start_under_load(&cluster).await;
    let cuts = tokio::spawn(cut_again_and_again(cluster.clone(), world.rng("cuts")));
    let leavers = tokio::spawn(leave_and_return(cluster.clone(), world.rng("leavers")));
    crash_and_restart(&cluster, &mut world.rng("crashes"), false).await;
    await_tasks([cuts, leavers]).await;
    heal_and_check(&cluster, workload, Duration::ZERO).await
}

async fn cut_again_and_again(cluster: Cluster, mut rng: SmallRng) {
    for _ in 0..rng.random_range(1..=3) {
        cut_for_a_while(&cluster, &mut rng, Duration::from_secs(40)).await;
        pass(&cluster, rng.millis(0..8_000)).await;
    }
}

async fn leave_and_return(cluster: Cluster, mut rng: SmallRng) {
    for _ in 0..rng.random_range(0..=2) {
        sleep(rng.millis(0..20_000)).await;
        let running = cluster.running();
        if running.len() < 3 {
            continue;
        }
        let Some(&leaver) = running.choose(&mut rng) else { continue };
        Fault::Leave(leaver).lasting(&cluster, rng.millis(0..20_000)).await;
    }
}
