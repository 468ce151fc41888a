//! Pauses and partitions, and the deadlines that they set for unanswered writes.

use super::episode::{Episode, POLL, SERVICE_BOUND};
use super::history::Time;
use super::*;

pub(super) async fn check_pauses(stage: &Stage) {
    stage.play("paused primary", pause_primary).await;
    stage.play("paused follower", pause_follower).await;
    stage.play("paused successor", pause_primary).await;
    stage.play("brief pause", pause_briefly).await;
}

pub(super) async fn check_partitions(stage: &Stage) {
    stage.play("primary in the minority", partition_primary).await;
    stage.play("isolated follower", isolate_follower).await;
    stage.play("no majority", isolate_everyone).await;
    stage.play("brief partition", partition_briefly).await;
}

/// Pauses a node while it works on writes, and waits until their clients have left. Returns when the pause began.
async fn pause_during_writes(episode: &Episode, node: usize) -> Time {
    let cluster = &episode.cluster;
    if episode.choose(&[true, true, false]) {
        // The node sends the lost datagrams again when it resumes.
        cluster.cut(Cut::OneWay, &[node], &episode.cluster.all_but(&[node]));
    }
    let pause = async {
        episode.sleep_ms(0..=20).await;
        cluster.pause(node);
        cluster.join_sides();
        episode.clients.now()
    };
    join(episode.clients.write_each(node, SECOND / 2), pause).await.1
}

async fn pause_primary(episode: &Episode, primary: usize) {
    let clients = &episode.clients;
    let paused = pause_during_writes(episode, primary).await;
    let replace = async {
        let Some(answered) = await_successor(episode, &[primary], paused).await else { return };
        let resumed = clients.now();
        clients.history.borrow_mut().set_deadline(answered, |call| call.node == primary);
        clients.history.borrow_mut().set_deadline(paused, |call| call.node == primary && call.sent > paused);
        episode.cluster.resume(primary);

        episode.require_service(&[primary], 3 * SERVICE_BOUND).await;
        let history = clients.history.borrow();
        let mut waiting = history.calls.iter().filter(|call| (paused..resumed).contains(&call.sent));
        if let Some(call) = waiting.find(|call| call.node == primary && call.is_answered()) {
            episode.require(false, "a replaced primary closes its connections unread", || call.to_string());
        }
    };
    // Some clients are still there when the node resumes.
    let patience = episode.choose(&[SECOND, 30 * SECOND]);
    let follower = episode.choose(&episode.cluster.all_but(&[primary]));
    join3(clients.write_each(primary, patience), clients.write_each(follower, SECOND), replace).await;
}

async fn pause_follower(episode: &Episode, primary: usize) {
    let follower = episode.choose(&episode.cluster.all_but(&[primary]));
    episode.lasting_primary.set(Some(primary));
    let paused = pause_during_writes(episode, follower).await;
    episode.clients.write_each(follower, SECOND).await;
    episode.require_service(&episode.cluster.all_but(&[follower]), SERVICE_BOUND).await;
    episode.sleep_ms(2_000..=12_000).await;
    forbid_abandoned(episode, follower, paused);
}

/// The pause ends about when the others give up on the primary, so its writes stay in doubt.
async fn pause_briefly(episode: &Episode, primary: usize) {
    pause_during_writes(episode, primary).await;
    episode.sleep_ms(1_000..=3_000).await;
}

/// Leaves the primary in the largest minority, whose followers receive writes that it cannot answer.
pub(super) async fn partition_primary(episode: &Episode, primary: usize) {
    let clients = &episode.clients;
    let mut minority = vec![primary];
    while minority.len() < episode.cluster.losable() {
        minority.push(episode.choose(&episode.cluster.all_but(&minority)));
    }
    episode.cluster.cut(Cut::BothWays, &minority, &episode.cluster.all_but(&minority));
    let began = clients.now();

    let anyone = episode.choose(&episode.cluster.all_but(&[]));
    let writes = join(clients.write_each(primary, SECOND), clients.write_each(anyone, SECOND));
    if let (_, Some(answered)) = join(writes, await_successor(episode, &minority, began)).await {
        // A command whose client still waits may be forwarded to the successor after healing.
        let mut history = clients.history.borrow_mut();
        history.set_deadline(answered, |call| minority.contains(&call.node) && call.ended.is_some());
    }
}

/// The follower's writes stay in doubt, because those that it has forwarded may arrive after healing.
async fn isolate_follower(episode: &Episode, primary: usize) {
    let follower = episode.choose(&episode.cluster.all_but(&[primary]));
    episode.lasting_primary.set(Some(primary));
    episode.cluster.isolate(follower);
    episode.clients.write_each(follower, SECOND).await;
    episode.require_service(&episode.cluster.all_but(&[follower]), SERVICE_BOUND).await;
    episode.sleep_ms(0..=12_000).await;
}

/// No node can take over. A follower holds writes for the next primary, and their clients leave before there is one.
async fn isolate_everyone(episode: &Episode, primary: usize) {
    let follower = episode.choose(&episode.cluster.all_but(&[primary]));
    for node in episode.cluster.all_but(&[]) {
        episode.cluster.isolate(node);
    }
    episode.clients.write_each(primary, SECOND).await;
    episode.sleep_ms(3_000..=4_000).await;
    if episode.primary_at(follower).is_none() {
        let held = episode.clients.now();
        episode.clients.write_each(follower, POLL).await;
        forbid_abandoned(episode, follower, held);
    }
}

/// The partition, perhaps in one direction only, ends about when a successor takes over.
async fn partition_briefly(episode: &Episode, primary: usize) {
    let others = episode.cluster.all_but(&[primary]);
    match episode.draw(0..=2) {
        0 => episode.cluster.cut(Cut::OneWay, &[primary], &others),
        1 => episode.cluster.cut(Cut::OneWay, &others, &[primary]),
        _ => episode.cluster.isolate(primary),
    }
    join(episode.clients.write_each(primary, SECOND), episode.sleep_ms(1_500..=4_500)).await;
}

/// Forbids the writes to run that `node` has received since a time, and whose clients have left.
fn forbid_abandoned(episode: &Episode, node: usize, since: Time) {
    let mut history = episode.clients.history.borrow_mut();
    history.set_deadline(since, |call| call.node == node && call.sent > since && call.ended.is_some());
}

/// Waits until a successor has served for a while. The `absent` nodes, which include the primary, have been unreachable
/// since `began`. Returns the time of the successor's first reply in the history.
async fn await_successor(episode: &Episode, absent: &[usize], began: Time) -> Option<Time> {
    let clients = &episode.clients;
    let majority = episode.cluster.all_but(absent);
    let successor = episode.require_service(&majority, SERVICE_BOUND).await?;
    episode.lasting_primary.set(Some(successor));
    let served = clients.now();
    clients.read_each(successor).await;

    // A write that was abandoned in the majority may have been on its way to the successor.
    sleep(SECOND / 2).await;
    let arrived = clients.now();
    clients.history.borrow_mut().set_deadline(arrived, |call| call.ended.is_some_and(|ended| ended < served));
    clients.write_each(successor, SERVICE_BOUND).await;

    // The longer absences outlast the connections between the nodes.
    episode.sleep_ms(0..=episode.choose(&[300, 12_000])).await;
    clients.read_each(successor).await;
    let history = clients.history.borrow();
    let later = history.calls.iter().filter(|call| call.sent > began && majority.contains(&call.node));
    later.filter(|call| call.is_answered()).filter_map(|call| call.ended).min()
}
