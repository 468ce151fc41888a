//! Moves of the primary, crash loops, and two faults at once.

use super::delays::{ROUND_TRIP_MS_MAX, slow_down};
use super::episode::{Episode, POLL, SERVICE_BOUND};
use super::outages::partition_primary;
use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Incident {
    Pause,
    Partition,
    Delay,
    Crash,
    Restart,
    /// An operator asks the node to move the primary.
    Move,
}

impl Incident {
    const ALL: [Self; 6] =
        [Self::Pause, Self::Partition, Self::Delay, Self::Crash, Self::Restart, Self::Move];

    fn loses_data(self) -> bool {
        matches!(self, Self::Crash | Self::Restart)
    }
}

pub(super) async fn check(stage: &Stage) {
    stage.play("crash loop", crash_repeatedly).await;
    stage.play("move", move_primary).await;
    stage.play("failing successor", fail_successor).await;
    for round in 0..2 {
        stage.play(&format!("two faults {round}"), overlap).await;
    }
}

/// A new cluster's primary is the first node by name. It must not take the role back.
async fn crash_repeatedly(episode: &Episode, primary: usize) {
    inject(episode, Incident::Crash, primary).await;
    let successor = episode.require_service(&episode.cluster.all_but(&[primary]), SERVICE_BOUND).await;
    episode.lasting_primary.set(successor);
    for _ in 0..2 {
        start(&episode.cluster, primary).await;
        episode.sleep_ms(100..=4_000).await;
        episode.cluster.crash(primary);
        episode.sleep_ms(10..=1_000).await;
    }
}

async fn move_primary(episode: &Episode, primary: usize) {
    let everyone = episode.cluster.all_but(&[]);
    let writes = episode.clients.write_each(episode.choose(&everyone), SERVICE_BOUND);
    let ((), begun) = join(writes, request_move(&episode.cluster, episode.choose(&everyone))).await;

    poll_until(SERVICE_BOUND, POLL, || episode.primary_at(primary) != Some(primary)).await;
    let successor = episode.require_service(&everyone, SERVICE_BOUND).await;
    let has_moved = begun.is_ok() && successor != Some(primary);
    let rule = "an operator can move the primary";
    episode.require(has_moved, rule, || format!("from {}: {begun:?}", node_name(primary)));
    episode.lasting_primary.set(successor);
}

/// The successor fails just as the former primary returns, whose unanswered writes must still have no effect.
async fn fail_successor(episode: &Episode, primary: usize) {
    partition_primary(episode, primary).await;
    let Some(successor) = episode.lasting_primary.take() else { return };
    episode.heal();
    episode.sleep_ms(0..=episode.choose(&[0, 300, 3_000])).await;
    inject(episode, episode.choose(&[Incident::Crash, Incident::Pause, Incident::Partition]), successor)
        .await;
    episode.sleep_ms(3_000..=8_000).await;
}

/// Strikes the primary, and then its successor if it has one by then, or else any other node.
async fn overlap(episode: &Episode, primary: usize) {
    let can_lose_two = episode.cluster.losable() >= 2;
    let first = episode.choose(&Incident::ALL);
    inject(episode, first, primary).await;
    episode.sleep_ms(0..=episode.choose(&[100, 5_000])).await;

    let other = episode.choose(&episode.cluster.all_but(&[primary]));
    let victim = episode.primary_at(other).filter(|node| *node != primary).unwrap_or(other);
    let mut faults = Incident::ALL.to_vec();
    // An answered write need not survive a majority that loses its memory.
    faults.retain(|fault| can_lose_two || !(first.loses_data() && fault.loses_data()));
    inject(episode, episode.choose(&faults), victim).await;

    if can_lose_two {
        episode.require_service(&episode.cluster.all_but(&[primary, victim]), SERVICE_BOUND).await;
    }
    episode.sleep_ms(500..=8_000).await;
}

/// Injects a fault while the node works on writes.
async fn inject(episode: &Episode, fault: Incident, node: usize) {
    let cluster = &episode.cluster;
    let strike = async {
        episode.sleep_ms(0..=10).await;
        let name = format!("fault at {} ms", cluster.world().trace().elapsed_ms());
        cluster.world().parameter(&name, format!("{fault:?} at {}", node_name(node)));
        match fault {
            Incident::Pause => cluster.pause(node),
            Incident::Partition => cluster.isolate(node),
            Incident::Delay => {
                slow_down(episode, &[node], 0..=ROUND_TRIP_MS_MAX);
            }
            Incident::Crash => cluster.crash(node),
            Incident::Restart => {
                Fault::Crash(node).during(cluster, episode.sleep_ms(10..=500)).await;
            }
            Incident::Move => {
                // The other fault may have left no primary or no candidate.
                let _ = request_move(cluster, node).await;
            }
        }
    };
    join(episode.clients.write_each(node, SECOND / 2), strike).await;
}

/// Begins a move of the primary, as `SENTINEL FAILOVER` at this node does.
async fn request_move(cluster: &Cluster, node: usize) -> Result<(), String> {
    let down = || format!("{} is down", node_name(node));
    let engine = cluster.engine(node).ok_or_else(down)?;
    let process = cluster.process(node).ok_or_else(down)?;
    process.run(engine.move_primary()).await
}
