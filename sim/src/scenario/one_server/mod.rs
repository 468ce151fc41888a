//! Concurrent clients of one node, whose operations on keys with one hash tag must be linearizable.
//!
//! Each round uses fresh keys, so that its history is short.

mod history;
mod round;

use self::round::Round;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "one-server",
    summary: "concurrent clients of one node are linearizable on keys with one hash tag, also while slots move",
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const ROUNDS_MIN: usize = 80;
/// The longest operation. It may be a pipeline whose commands each wait for all other clients.
const ROUND_TRIPS_BOUND: u32 = 80;
/// The time that an operation may additionally wait for a slot that moves.
const MOVE_BOUND: Duration = Duration::from_secs(2);

async fn script(world: World, nodes: usize) -> Figures {
    let world = world.with_replicas(THREE_OWNERS);
    let mut rng = world.rng("one server");
    let members = if nodes == 3 { [3, 5, 9][rng.random_range(0..3)] } else { nodes };
    let newcomers = if rng.random() { 2 } else { 0 };
    world.parameter("cluster_nodes", members);
    world.parameter("newcomers", newcomers);

    let cluster = Cluster::new(world, members + newcomers, Tuning::default(), Writers::Anyone);
    // Only the replies are checked, so the nodes need not be watched.
    cluster.stop_watching();
    found(&cluster, members).await;
    require_ok(&cluster, check(&cluster, members, &mut rng).await, "the clients of one node see one server");
    end(&cluster).await
}

async fn check(cluster: &Cluster, members: usize, rng: &mut SmallRng) -> Result<(), Failed> {
    let node = rng.random_range(0..members);
    let events = if rng.random() { "KEA" } else { "" };
    cluster.world().parameter("notifications", events);
    call_once(cluster, node, "local", &["CONFIG", "SET", "notify-keyspace-events", events]).await?;
    let move_bound = if members < cluster.len() { MOVE_BOUND } else { Duration::ZERO };
    let bound = draw_latencies(cluster, rng) * ROUND_TRIPS_BOUND + move_bound;
    sleep(2 * SECOND).await;

    let is_moving = &Cell::new(true);
    let replace_members = async {
        for newcomer in members..cluster.len() {
            sleep(SECOND).await;
            start(cluster, newcomer).await;
            all_settled(cluster, &cluster.running()).await;
            let others = cluster.running_but(&[node]);
            let left = cluster.leave(others[rng.random_range(0..others.len())]).await;
            left.map_err(|error| Failed::Other(format!("a node failed to leave: {error}")))?;
            all_settled(cluster, &cluster.running()).await;
        }
        is_moving.set(false);
        Ok::<_, Failed>(())
    };
    // Two rounds run at a time, one with even numbers and one with odd numbers.
    let rounds = [0, 1].map(|first: usize| async move {
        for number in (first..).step_by(2).take_while(|number| *number < ROUNDS_MIN || is_moving.get()) {
            Round::check(cluster, node, number, bound).await?;
        }
        Ok::<_, Failed>(())
    });
    try_join(replace_members, try_join_all(rounds)).await.map(drop)
}

/// Draws a latency for each link, so that messages overtake others. Returns the longest possible round trip.
fn draw_latencies(cluster: &Cluster, rng: &mut SmallRng) -> Duration {
    let latency_ms_max: u64 = rng.random_range(2..=20);
    let jitter_ms: u64 = rng.random_range(0..=3);
    cluster.world().parameter("latency_ms_max", latency_ms_max);
    cluster.world().parameter("jitter_ms", jitter_ms);
    for from in 0..cluster.len() {
        for to in (0..cluster.len()).filter(|to| *to != from) {
            let latency_ms = rng.random_range(1..=latency_ms_max);
            cluster.slow_down(from, to, Some(LinkFaults { latency_ms, jitter_ms, ..LinkFaults::NONE }));
        }
    }
    Duration::from_millis(2 * (latency_ms_max + jitter_ms))
}
