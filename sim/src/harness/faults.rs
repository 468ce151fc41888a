//! The faults that scenarios inject.

use super::prelude::*;

/// Time until nodes expect a peer's messages at the normal rate again after its link was slow.
pub(crate) const SLOW_LINK_FORGOTTEN: Duration = Duration::from_secs(20);

/// Crashes a node, and starts it again after `away`.
pub(crate) async fn crash_for(cluster: &Cluster, node: usize, away: Duration) {
    cluster.crash(node);
    sleep(away).await;
    start(cluster, node).await;
}

/// Crashes random nodes at random times, and restarts each under the same name, immediately or after a while.
/// If `reaches_others` is set, a restarted node can reach the serving nodes and must be filled before it
/// serves.
pub(crate) async fn crash_and_restart(cluster: &Cluster, rng: &mut SmallRng, reaches_others: bool) {
    let crashes = rng.random_range(1..=4);
    cluster.world().parameter("crashes", crashes);
    let mut restarts = Vec::new();
    for _ in 0..crashes {
        pass(cluster, Duration::from_millis(rng.random_range(200..10_000))).await;
        let running = cluster.running();
        if !is_dispensable(cluster, &running) {
            continue;
        }
        let Some(&victim) = running.choose(rng) else { continue };
        cluster.crash(victim);
        // Some nodes return before their peers have noticed the crash.
        let away_ms = if rng.random() { rng.random_range(0..1_000) } else { rng.random_range(1_000..25_000) };
        let away = Duration::from_millis(away_ms);
        restarts.push(tokio::spawn(restart(cluster.clone(), victim, away, reaches_others)));
    }
    await_tasks(restarts).await;
    pass(cluster, Duration::from_millis(rng.random_range(0..5_000))).await;
}

/// Returns whether another running node can crash while every key keeps an owner that holds it. Data that no
/// node holds cannot be checked.
fn is_dispensable(cluster: &Cluster, running: &[usize]) -> bool {
    if cluster.owners() == cluster.len() {
        return running.len() > 1;
    }
    let is_filled =
        |node: &&usize| cluster.engine(**node).is_some_and(|engine| engine.check_caught_up().is_ok());
    cluster.len() - running.iter().filter(is_filled).count() + 1 < cluster.owners()
}

async fn restart(cluster: Cluster, node: usize, away: Duration, reaches_others: bool) {
    sleep(away).await;
    let held = cluster.held_by_all();
    let has_started = cluster.check_start(node, cluster.start(node).await);
    if has_started && cluster.wait_until_serving(node).await && reaches_others {
        cluster.check_filled(node, &held);
    }
}

/// Partitions the nodes at random, one way or both ways, and reconnects them after at most `longest`.
pub(crate) async fn cut_for_a_while(cluster: &Cluster, rng: &mut SmallRng, longest: Duration) {
    let mut shuffled: Vec<_> = (0..cluster.len()).collect();
    shuffled.shuffle(rng);
    let (left, right) = shuffled.split_at((shuffled.len() * 2 / 5).max(1));
    // Sometimes one node of the larger side stays connected to both sides.
    let bridge = right.len() > 1 && rng.random_ratio(1, 6);
    let cut = if rng.random_ratio(1, 5) { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, &right[usize::from(bridge)..]);
    let lasting = Duration::from_secs(1).max(longest.mul_f64(rng.random_range(0.0..1.0)));
    pass(cluster, lasting).await;
    cluster.join_sides();
}
