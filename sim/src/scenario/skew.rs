//! Wall clocks differ, drift and jump, some of them far beyond the skew limit.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "skew",
    summary: "wall clocks differ, drift and jump, sometimes by more than peers tolerate",
    evidence: &[
        Evidence::new("a timestamp too far in the future", |report| report.figures.refused_future > 0),
        REFUSED_FOR_CLOCK,
        CONFLICT,
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const WILD_MS_MAX: i64 = 20_000;
const DRIFT_PPM_MAX: i32 = 500;

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("clocks");
    for node in 0..nodes {
        cluster.jump_clock(node, rng.random_range(-CLOCK_MS_MAX..=CLOCK_MS_MAX));
        cluster.drift_clock(node, rng.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX));
    }
    let jumps = rng.random_range(1..=5);
    let wild = rng.random_ratio(2, 3);
    world.parameter("jumps", jumps);
    world.parameter("wild", wild);
    // A node that starts isolated cannot know that its clock is wrong, so its stamps may be in its peers'
    // future.
    let loner = (wild && rng.random_ratio(1, 2)).then(|| rng.random_range(0..nodes));
    world.parameter("loner", loner);
    if let Some(loner) = loner {
        cluster.isolate(loner);
        cluster.jump_clock(loner, rng.random_range(-WILD_MS_MAX + CLOCK_MS_MAX..=WILD_MS_MAX - CLOCK_MS_MAX));
        // Each side founds a cluster of its own.
        for node in 0..nodes {
            cluster.check_start(node, cluster.start_impatient(node).await);
        }
        for node in 0..nodes {
            cluster.wait_until_serving(node).await;
        }
    } else {
        cluster.start_all().await;
        draw_links(&world);
    }
    let workload = draw_workload(&cluster);
    if loner.is_some() {
        pass(&cluster, rng.millis(100..5_000)).await;
        cluster.join_sides();
        draw_links(&world);
    }
    for _ in 0..jumps {
        pass(&cluster, rng.millis(500..10_000)).await;
        let reach = if wild { WILD_MS_MAX } else { CLOCK_MS_MAX };
        let node = rng.random_range(0..nodes);
        let ms = rng.random_range(-reach..=reach);
        // Only one jump is in effect at a time, so that errors do not add up.
        cluster.correct_clocks();
        cluster.jump_clock(node, ms);
    }
    pass(&cluster, rng.millis(500..10_000)).await;
    heal_and_check(&cluster, workload, Duration::from_millis(WILD_MS_MAX.unsigned_abs())).await
}
