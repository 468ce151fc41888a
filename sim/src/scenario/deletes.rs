//! Clients delete, expire and recreate keys during partitions that outlast tombstone collection, while nodes
//! crash, stall and leave. No deleted value may come back, and in the end all tombstones must be collected.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "deletes",
    summary: "partitions outlast tombstone retention; deleted keys stay deleted, and their tombstones are \
              eventually collected",
    nodes_default: 5,
    nodes_min: 2,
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
    script: |world, nodes| Box::pin(script(world, nodes)),
};

const ROUNDS_MAX: usize = 3;

/// The additional fault that one node suffers during a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
enum Beside {
    Nothing,
    Crash,
    Stall,
}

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
        pass(&cluster, Duration::from_millis(rng.random_range(5_000..30_000))).await;
        let cut = round(&cluster, &mut rng).await;
        cut_s_max = cut_s_max.max(cut.as_secs_f64());
        if rng.random_ratio(1, 4) {
            leave_and_return(&cluster, &mut rng).await;
        }
    }
    let healed = heal(&cluster, workload, settings, Duration::ZERO).await;
    if healed.converged.is_some() {
        cluster.forget_the_dead(REMOVAL_BOUND).await;
        cluster.check_outcome();
    }
    Figures { cut_s_max, ..end(&cluster, healed).await }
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
    let (before, after) = (
        Duration::from_millis(rng.random_range(100..40_000)),
        Duration::from_millis(rng.random_range(1_000..200_000)),
    );
    let beside = match rng.random_range(0..3) {
        0 => Beside::Crash,
        1 => Beside::Stall,
        _ => Beside::Nothing,
    };
    pass(cluster, before).await;
    let node = shuffled.choose(rng).copied().unwrap_or(0);
    match beside {
        Beside::Nothing => pass(cluster, after).await,
        Beside::Stall => {
            cluster.stall(node);
            pass(cluster, after).await;
            cluster.resume(node);
        }
        Beside::Crash => {
            cluster.crash(node);
            let away = after.mul_f64(rng.random_range(0.0..1.0));
            pass(cluster, away).await;
            start(cluster, node).await;
            pass(cluster, after - away).await;
        }
    }
    cluster.check_tombstones().await;
    cluster.join_sides();
    before + after
}

async fn leave_and_return(cluster: &Cluster, rng: &mut SmallRng) {
    // A restarted node that reaches no peer would write without having received any delete.
    pass(cluster, Duration::from_millis(rng.random_range(20_000..60_000))).await;
    let Some(&node) = cluster.running().choose(rng) else { return };
    // Entries that the node fails to hand over may be lost. The ledger allows for that.
    let _ = cluster.leave(node).await;
    pass(cluster, Duration::from_millis(rng.random_range(0..100_000))).await;
    start(cluster, node).await;
    cluster.wait_until_serving(node).await;
}
