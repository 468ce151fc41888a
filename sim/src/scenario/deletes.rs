//! Clients delete, expire and recreate keys during partitions that outlast tombstone collection, while nodes
//! crash, stall and leave. No deleted value may come back, and in the end all tombstones must be collected.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "deletes",
    summary: "partitions outlast tombstone retention; deleted keys stay deleted, and their tombstones are \
              eventually collected",
    evidence: &[
        COLLECTED_TOMBSTONE,
        Evidence::new("a partition that outlasts tombstone collection", |report| {
            report.figures.cut_s_max > ACCEPT_LOSS_AFTER.as_secs_f64()
        }),
        WRITES_ON_BOTH_SIDES,
        Evidence::new("an entry rejected by the collection fence", |report| {
            report.figures.collected_again > 0
        }),
        FORCED_TOMBSTONE,
        LOST_ENTRY,
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const ROUNDS_MAX: usize = 3;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("deletes");
    let pressed = rng.random_ratio(1, 4);
    let tombstones_limit =
        if pressed { rng.random_range(4..=20) } else { Tuning::default().tombstones_limit };
    world.parameter("tombstones_limit", tombstones_limit);
    let tuning = Tuning { tombstones_limit, ..Tuning::default() };
    let cluster = draw_cluster_tuned(&world, nodes, &tuning);
    cluster.start_all().await;
    draw_links(&world);
    let settings = WorkloadSettings {
        clients: rng.random_range(2..=4),
        keys: rng.random_range(10..=60),
        pause_ms_max: rng.random_range(300..=1_500),
        flush_permille: if rng.random_ratio(1, 5) { 1 } else { 0 },
        ..WorkloadSettings::draw(&mut rng)
    };
    world.parameter("workload", settings);
    let workload = Workload::start(&cluster, settings);
    let rounds = rng.random_range(1..=ROUNDS_MAX);
    world.parameter("rounds", rounds);
    let mut cut_s_max: f64 = 0.0;
    for _ in 0..rounds {
        pass(&cluster, rng.millis(5_000..30_000)).await;
        let cut = round(&cluster, &mut rng).await;
        cut_s_max = cut_s_max.max(cut.as_secs_f64());
        if rng.random_ratio(1, 4) {
            leave_and_return(&cluster, &mut rng).await;
        }
    }
    let healed = heal(&cluster, workload, Duration::ZERO).await;
    if healed.converged.is_some() {
        cluster.forget_the_dead(REMOVAL_BOUND).await;
        cluster.check_outcome();
    }
    Figures { cut_s_max, ..healed.end(&cluster).await }
}

/// Partitions the nodes for a long time, and returns the duration.
async fn round(cluster: &Cluster, rng: &mut SmallRng) -> Duration {
    let mut shuffled = cluster.running();
    if shuffled.len() < 2 {
        return Duration::ZERO;
    }
    shuffled.shuffle(rng);
    let at = rng.random_range(1..shuffled.len());
    let (left, right) = shuffled.split_at(at);
    let cut = if rng.random_ratio(1, 6) { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, right);
    let before = rng.millis(100..40_000);
    let after = rng.millis(1_000..200_000);
    // One node may suffer a second fault during the partition.
    let second_fault = rng.random_range(0..3);
    pass(cluster, before).await;
    let node = shuffled.choose(rng).copied().unwrap_or(0);
    match second_fault {
        0 => {
            let away = after.mul_f64(rng.random_range(0.0..1.0));
            Fault::Crash(node).during(cluster, pass(cluster, away)).await;
            pass(cluster, after - away).await;
        }
        1 => Fault::Stall(node).during(cluster, pass(cluster, after)).await,
        _ => pass(cluster, after).await,
    }
    cluster.check_tombstones().await;
    cluster.join_sides();
    before + after
}

async fn leave_and_return(cluster: &Cluster, rng: &mut SmallRng) {
    // A restarted node that reaches no peer would write without having received any delete.
    pass(cluster, rng.millis(20_000..60_000)).await;
    let Some(&node) = cluster.running().choose(rng) else { return };
    Fault::Leave(node).during(cluster, pass(cluster, rng.millis(0..100_000))).await;
    cluster.wait_until_serving(node).await;
}
