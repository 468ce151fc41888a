//! Lets time pass, waits for conditions and tasks, and reports the rules that do not hold.

use super::prelude::*;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The rule that an unexpected error of a command violates.
pub(crate) const SERVES_CLIENTS: &str = "a healthy cluster serves its clients";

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

/// Like [`require()`], with the arguments of `format!` as the detail.
macro_rules! ensure {
    ($cluster:expr, $holds:expr, $rule:expr, $($detail:tt)+) => {
        $crate::harness::require($cluster, $holds, $rule, || format!($($detail)+))
    };
}
pub(crate) use ensure;

/// Reports a problem that a check has described as a violation of `rule`.
pub(crate) fn require_none(cluster: &Cluster, problem: Option<String>, rule: &str) {
    require_ok(cluster, problem.map_or(Ok(()), Err), rule);
}

/// Reports an error as a violation of `rule`.
pub(crate) fn require_ok<T>(cluster: &Cluster, outcome: Result<T, impl ToString>, rule: &str) {
    if let Err(error) = outcome {
        cluster.violation(rule, error.to_string());
    }
}

/// Checks `holds` at every `interval` until it is true or `bound` has passed. Returns whether it is true.
pub(crate) async fn poll_until(bound: Duration, interval: Duration, holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + bound;
    while !holds() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(interval).await;
    }
    true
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

/// Aborts the tasks, and waits until they have ended.
pub(crate) async fn abort_tasks(tasks: impl IntoIterator<Item = JoinHandle<()>>) {
    let tasks = Vec::from_iter(tasks);
    tasks.iter().for_each(JoinHandle::abort);
    await_tasks(tasks).await;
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
    let counts = |node: &usize| cluster.engine(*node).is_some_and(|engine| test(&engine));
    let do_all_count = poll_until(READY_BOUND, SECOND / 10, || nodes.iter().all(counts)).await;
    let describe = |node: &usize| match cluster.engine(*node) {
        Some(engine) => {
            let epoch = engine.configuration().map(|known| known.epoch());
            format!("{} knows {epoch:?}: {:?}", node_name(*node), engine.check_caught_up())
        }
        None => format!("{} is not running", node_name(*node)),
    };
    require(cluster, do_all_count, "all members count towards quorums", || {
        format!("not within {READY_BOUND:?}: {}", Vec::from_iter(nodes.iter().map(describe)).join(", "))
    });
    do_all_count
}

/// Returns whether some node lacks the latest configuration, or has not caught up with it yet.
pub(crate) fn slots_move(cluster: &Cluster) -> bool {
    !cluster.by_knowledge().1.is_empty() || cluster.engines().any(|engine| engine.check_caught_up().is_err())
}
