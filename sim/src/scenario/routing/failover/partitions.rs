//! Partitions the cluster, also while a member restarts or the configuration changes.

use super::episode::Episode;
use super::*;

/// Enough nodes that a majority of the new members need not overlap a majority of the old ones.
pub(super) const NEWCOMERS: usize = 2;

pub(super) async fn check(stage: &Stage) -> Result<(), Failed> {
    stage.episode("primary in the minority", async |episode| split(episode, true).await).await?;
    stage.episode("primary in the majority", async |episode| split(episode, false).await).await?;
    stage.episode("member changes sides", restart_on_other_side).await?;
    stage.episode("newcomers", async |episode| grow(episode, stage.founders).await).await?;
    stage.episode("primary in a larger minority", async |episode| split(episode, true).await).await?;
    stage.episode("departure", shrink).await
}

async fn split(episode: &Episode<'_>, has_lost_majority: bool) {
    let mut nodes = episode.cluster.running();
    if !has_lost_majority {
        nodes.reverse();
    }
    let (minority, majority) = nodes.split_at((nodes.len() - 1) / 2);
    episode.allow_split();
    episode.cluster.cut(Cut::BothWays, minority, majority);
    let continues = async {
        episode.require_service(majority, SERVICE_BOUND).await;
        probe_both_sides(episode, majority[0], minority[0]).await;
    };
    join(continues, episode.require_minority(minority, SERVICE_BOUND)).await;
}

/// The member that gave the primary its majority forgets that, and meets the other side at once.
async fn restart_on_other_side(episode: &Episode<'_>) {
    let (cluster, nodes) = (episode.cluster, episode.cluster.running());
    let (left, rest) = nodes.split_at(nodes.len() / 2);
    let Some((&member, right)) = rest.split_last() else { return };
    episode.allow_split();
    cluster.cut(Cut::BothWays, left, right);
    episode.sleep_ms(4_000..=8_000).await;
    // The other side does not receive these writes.
    episode.burst(PRIMARY);
    episode.sleep_ms(100..=200).await;
    cluster.crash(member);
    cluster.cut(Cut::BothWays, left, &[member]);
    start(cluster, member).await;
    probe_both_sides(episode, right[0], PRIMARY).await;
    cluster.wait_until_serving(member).await;
    for _ in 0..4 {
        probe_both_sides(episode, right[0], PRIMARY).await;
    }
}

/// The primary keeps a majority of the old members, and none of them learns of the new ones. The other side has a majority
/// of those.
async fn grow(episode: &Episode<'_>, founders: usize) {
    let (cluster, newcomers) = (episode.cluster, Vec::from_iter(founders..founders + NEWCOMERS));
    let (Some(engine), members) = (cluster.engine(SUCCESSOR), cluster.len()) else { return };
    episode.allow_split();
    // The successor then proposes the change, and is the first to know that it is decided.
    cluster.cut(Cut::BothWays, &[PRIMARY], &newcomers);
    cluster.pause_when(SUCCESSOR, move || {
        engine.configuration().is_some_and(|known| known.members().len() == members)
    });
    start_each(cluster, &newcomers).await;
    let rule = "a majority admits newcomers";
    episode.await_within(CONVERGENCE_BOUND, rule, || cluster.is_paused(SUCCESSOR)).await;
    let left = Vec::from_iter((0..founders / 2 + 2).filter(|node| *node != SUCCESSOR));
    cluster.cut(Cut::BothWays, &left, &episode.cluster.running_but(&left));
    cluster.resume(SUCCESSOR);
    for _ in 0..8 {
        probe_both_sides(episode, SUCCESSOR, PRIMARY).await;
    }
}

/// Splits the cluster soon after some node knows that the last one leaves.
async fn shrink(episode: &Episode<'_>) {
    let (cluster, nodes) = (episode.cluster, episode.cluster.running());
    let (left, right) = nodes.split_at(nodes.len() / 2);
    let configuration = |node: &usize| cluster.engine(*node)?.configuration();
    let has_changed =
        || nodes.iter().filter_map(configuration).any(|known| known.members().len() < nodes.len());
    let split = async {
        episode.await_within(CONVERGENCE_BOUND, "a node that leaves is removed", has_changed).await;
        episode.sleep_ms(0..=[0, 30, 1_000][episode.draw(0..=2) as usize]).await;
        episode.allow_split();
        cluster.cut(Cut::BothWays, left, right);
        for _ in 0..6 {
            probe_both_sides(episode, right[0], PRIMARY).await;
        }
        episode.stage.mend_links();
    };
    // The partition may keep the node from handing everything over.
    let (_, ()) = join(cluster.leave(nodes.len() - 1), split).await;
}

/// Writes at one node and then reads at another, for about two seconds. If both answer, the history shows it.
async fn probe_both_sides(episode: &Episode<'_>, one: usize, other: usize) {
    for node in [one, other].repeat(2) {
        episode.burst(node);
        episode.sleep_ms(200..=800).await;
    }
}
