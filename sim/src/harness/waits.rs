//! Lets time pass, waits for conditions and tasks, and reports the rules that do not hold.

use super::prelude::*;
use tokio::task::JoinHandle;

/// Interval between inspections of the running nodes.
const INSPECTION_PERIOD: Duration = Duration::from_secs(3);

/// Maximum time until all nodes of a healthy cluster count towards quorums.
const READY_BOUND: Duration = Duration::from_secs(90);

/// Reports a violation of `rule` unless it `holds`.
pub(crate) fn require(cluster: &Cluster, holds: bool, rule: &str, detail: impl FnOnce() -> String) {
    if !holds {
        cluster.violation(rule, detail());
    }
}

/// Waits for `time`, and inspects the nodes periodically meanwhile.
pub(crate) async fn pass(cluster: &Cluster, time: Duration) {
    let mut left = time;
    while !left.is_zero() {
        let step = left.min(INSPECTION_PERIOD);
        sleep(step).await;
        cluster.inspect();
        left -= step;
    }
}

/// Polls `amiss` twice a second until it returns `None`. A problem that remains after `bound` is a violation
/// of `rule`.
pub(crate) async fn eventually<F: Future<Output = Option<String>>>(
    cluster: &Cluster,
    rule: &'static str,
    bound: Duration,
    mut amiss: impl FnMut() -> F,
) {
    let until = Instant::now() + bound;
    while let Some(detail) = amiss().await {
        if Instant::now() >= until {
            cluster.violation(rule, detail);
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Waits for each task in turn.
pub(crate) async fn await_tasks<T>(tasks: impl IntoIterator<Item = JoinHandle<T>>) {
    for task in tasks {
        // A panic in a task ends the whole run.
        let _ = task.await;
    }
}

/// Waits until each of these nodes is running, is a member and has caught up, so that it counts towards
/// quorums. Returns whether that happened in time.
pub(crate) async fn all_count(cluster: &Cluster, nodes: &[usize]) -> bool {
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok()).await
}

/// Like `all_count`, but also waits until there are no other members. The cluster can then tolerate another
/// failure.
pub(crate) async fn all_settled(cluster: &Cluster, nodes: &[usize]) -> bool {
    let members = |engine: &Engine| engine.configuration().map_or(0, |known| known.members().len());
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok() && members(engine) == nodes.len())
        .await
}

/// Like `all_count`, but also waits until no slot is suspended, which takes one more configuration.
pub(crate) async fn all_resumed(cluster: &Cluster, nodes: &[usize]) -> bool {
    let is_suspended = |engine: &Engine| engine.status().membership.suspended.is_some();
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok() && !is_suspended(engine)).await
}

async fn await_members(cluster: &Cluster, nodes: &[usize], test: impl Fn(&Engine) -> bool) -> bool {
    let deadline = Instant::now() + READY_BOUND;
    let counts = |node: &usize| cluster.engine(*node).is_some_and(|engine| test(&engine));
    while !nodes.iter().all(counts) {
        if Instant::now() >= deadline {
            let stand = |node: &usize| match cluster.engine(*node) {
                Some(engine) => {
                    let (epoch, ready) =
                        (engine.configuration().map(|known| known.epoch()), engine.check_caught_up());
                    format!("{} knows {epoch:?}: {ready:?}", node_name(*node))
                }
                None => format!("{} is not running", node_name(*node)),
            };
            let stand = nodes.iter().map(stand).collect::<Vec<_>>().join(", ");
            let detail = format!("not within {READY_BOUND:?}: {stand}");
            cluster.violation("all members count towards quorums", detail);
            return false;
        }
        sleep(Duration::from_millis(100)).await;
    }
    true
}

/// Returns whether some node lacks the latest configuration, or has not caught up with it yet.
pub(crate) fn slots_move(cluster: &Cluster) -> bool {
    let is_behind =
        |node: &usize| cluster.engine(*node).is_some_and(|engine| engine.check_caught_up().is_err());
    !cluster.by_knowledge().1.is_empty() || cluster.running().iter().any(is_behind)
}
