//! Scenarios for `--preset one-redis`, with clients that time out, close their connection and continue elsewhere.
//!
//! Each is a series of [`episode`]s, whose [`history`] must be that of one Redis. Odd seeds have five nodes.

mod clients;
mod delays;
mod episode;
mod history;
mod model;
mod outages;
mod overlaps;
#[cfg(test)]
mod tests;

use super::*;

/// The drift that nodes allow for while links are too slow for reading each other's clocks. A node with more drift
/// soon finds its clock faulty, and gives up the primary's role.
const UNREAD_CLOCK_RATE_ERROR: f64 = 0.000_5;

pub(in crate::scenario) const PAUSES: Scenario = Scenario {
    name: "one-redis-pauses",
    summary: "a node that resumes runs no command whose client has left, and its successor stays",
    script: |world, nodes| Box::pin(run(world, nodes, CLOCK_RATE_ERROR, outages::check_pauses)),
    ..ROUTING
};

pub(in crate::scenario) const PARTITIONS: Scenario = Scenario {
    name: "one-redis-partitions",
    summary: "the unanswered writes of a replaced primary have no effect when a partition heals",
    script: |world, nodes| Box::pin(run(world, nodes, CLOCK_RATE_ERROR, outages::check_partitions)),
    ..ROUTING
};

pub(in crate::scenario) const DELAYS: Scenario = Scenario {
    name: "one-redis-delays",
    summary: "a fast majority answers quickly beside a slow node, and a slow cluster stays linearizable",
    script: |world, nodes| Box::pin(run(world, nodes, UNREAD_CLOCK_RATE_ERROR, delays::check)),
    ..ROUTING
};

pub(in crate::scenario) const OVERLAPS: Scenario = Scenario {
    name: "one-redis-overlaps",
    summary: "commands stay linearizable through two failures at once, crashes and moves of the primary",
    script: |world, nodes| Box::pin(run(world, nodes, CLOCK_RATE_ERROR, overlaps::check)),
    ..ROUTING
};

async fn run(world: World, nodes: usize, clock_rate_error: f64, check: impl AsyncFnOnce(&Stage)) -> Figures {
    if world.ownership().replicas.is_some() {
        world.violation("every member owns every key", "run this scenario without --replicas");
        return Figures::default();
    }
    let nodes = if nodes == 3 && world.seed() % 2 == 1 { 5 } else { nodes };
    world.parameter("cluster_nodes", nodes);
    let rng = world.rng("one-redis");
    let cluster = Cluster::new(world, nodes, Tuning::default(), Writers::Anyone);
    let stage = Stage::prepare(cluster, true, clock_rate_error, rng);
    start_settled(&stage.cluster).await;
    check(&stage).await;
    finish(&stage.cluster, Ok(())).await
}
