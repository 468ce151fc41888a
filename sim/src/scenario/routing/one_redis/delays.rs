//! Slows down the links of one node or of all, and checks how quickly writes are answered.

use super::episode::{Episode, POLL, SERVICE_BOUND};
use super::*;

/// The longest round trip between all nodes at which the cluster must answer.
const SERVED_MS_MAX: u64 = 1_500;
pub(super) const ROUND_TRIP_MS_MAX: u64 = 3_000;
/// The round trip from which a fast majority must not wait for a node.
const SLOW: Duration = Duration::from_millis(600);
/// Maximum time for a write in a fast majority. It allows for one wait until a member counts as lagging.
const QUICK: Duration = Duration::from_millis(550);
/// The number of consecutive writes that each node must answer in time.
const PROBES: usize = 5;

pub(super) async fn check(stage: &Stage) {
    stage.play("slow follower", slow_follower).await;
    stage.play("slow primary", slow_node).await;
    stage.play("slow cluster", slow_cluster).await;
    stage.play("very slow cluster", very_slow_cluster).await;
}

/// Gives all links of `nodes` one round trip from a range, and returns it.
pub(super) fn slow_down(episode: &Episode, nodes: &[usize], round_trip_ms: RangeInclusive<u64>) -> Duration {
    let latency_ms = episode.draw(round_trip_ms) / 2;
    let faults = Some(LinkFaults::latency(latency_ms));
    for &node in nodes {
        episode.cluster.slow_down_both_ways(node, &episode.cluster.all_but(&[node]), faults);
    }
    let world = episode.cluster.world();
    let name = format!("round_trip_ms of {nodes:?} from {} ms", world.trace().elapsed_ms());
    world.parameter(&name, 2 * latency_ms);
    Duration::from_millis(2 * latency_ms)
}

async fn slow_follower(episode: &Episode, primary: usize) {
    episode.lasting_primary.set(Some(primary));
    slow_node(episode, episode.choose(&episode.cluster.all_but(&[primary]))).await;
}

async fn slow_node(episode: &Episode, node: usize) {
    // Some runs have the whole delay in each direction.
    let longest_ms = episode.choose(&[1_u64, 1, 1, 2]) * ROUND_TRIP_MS_MAX;
    let round_trip = slow_down(episode, &[node], 0..=longest_ms);
    sleep(SERVICE_BOUND).await;

    let bound = if round_trip < SLOW { QUICK + 3 * round_trip } else { QUICK };
    let majority = episode.cluster.all_but(&[node]);
    require_replies(episode, &majority, bound, "a fast majority answers quickly").await;
    if round_trip >= SLOW && episode.lasting_primary.get().is_none() {
        episode.lasting_primary.set(episode.primary_at(majority[0]));
    }
}

async fn slow_cluster(episode: &Episode, _primary: usize) {
    let everyone = episode.cluster.all_but(&[]);
    let shortest_ms = episode.choose(&[0, 0, 0, SERVED_MS_MAX]);
    let round_trip = slow_down(episode, &everyone, shortest_ms..=SERVED_MS_MAX);
    sleep(SERVICE_BOUND).await;

    // The sudden delay may have cost the primary its lease, and a takeover needs about ten round trips.
    episode.require_service(&everyone, SERVICE_BOUND + 10 * round_trip).await;
    // A forwarded write takes three round trips, and may wait for the one before it.
    require_replies(episode, &everyone, SECOND + 6 * round_trip, "a cluster with slow links answers").await;
}

/// The cluster need not answer, but its replies must be right.
async fn very_slow_cluster(episode: &Episode, primary: usize) {
    slow_down(episode, &episode.cluster.all_but(&[]), SERVED_MS_MAX..=ROUND_TRIP_MS_MAX);
    episode.clients.write_each(primary, SERVICE_BOUND).await;
    episode.sleep_ms(5_000..=12_000).await;
}

async fn require_replies(episode: &Episode, nodes: &[usize], bound: Duration, rule: &str) {
    let check_node = async |node: usize| {
        let mut times = Vec::new();
        for _ in 0..PROBES {
            times.push(episode.probe(node).await);
            sleep(2 * POLL).await;
        }
        let is_in_time = times.iter().all(|time| time.as_ref().is_ok_and(|time| *time <= bound));
        episode.require(is_in_time, rule, || {
            format!("writes at {} took {times:?}, allowed {bound:?}", node_name(node))
        });
    };
    join_all(nodes.iter().map(|node| check_node(*node))).await;
}
