//! Tests that an operation fails at once if its consistency level needs members that are known to be down.

use std::time::Duration;

use rumour::{Cache, CacheError, Consistency, Tuning};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

/// The time in which new members are admitted, and in which a crashed member is found to be down.
const CHANGE_BOUND: Duration = Duration::from_secs(20);

/// Returns for each kind of operation whether it was refused, and how long it took.
async fn try_each(cache: &Cache) -> Vec<(bool, Duration)> {
    let mut outcomes = Vec::new();
    for kind in 0..4 {
        let began = Instant::now();
        let outcome = match kind {
            0 => cache.get("key").await.map(drop),
            1 => cache.set("key", "value").await.map(drop),
            2 => cache.delete("key").await.map(drop),
            _ => cache.invalidate_tag("tag").await,
        };
        outcomes.push((matches!(outcome, Err(CacheError::NoQuorum { .. })), began.elapsed()));
    }
    outcomes
}

/// Two nodes join node 0 together. Node 1 crashes, and `fault` then hits node 2.
fn assert_refused_at_once(level: Consistency, fault: fn(&Cluster, usize), delay: Duration) {
    let outcome = run(Settings::new(1), move |world| async move {
        let tuning = Tuning { rebalance_after: Duration::from_secs(3_600), ..Tuning::default() };
        let cluster = Cluster::new(world, 3, tuning, Writers::Anyone);
        cluster.start_alone(0).await.unwrap();
        cluster.wait_until_serving(0).await;
        for node in [1, 2] {
            cluster.start(node).await.unwrap();
        }
        sleep(CHANGE_BOUND).await;
        cluster.crash(1);
        sleep(CHANGE_BOUND).await;
        fault(&cluster, 2);
        sleep(delay).await;
        let outcomes = try_each(&cluster.cache(0).unwrap().with(level)).await;
        cluster.end().await;
        outcomes
    });
    let outcome = outcome.unwrap();
    assert_eq!(outcome.violations, []);
    let outcomes = outcome.output.unwrap();
    let bound = Duration::from_millis(100);
    assert!(outcomes.iter().all(|(is_refused, took)| *is_refused && *took < bound), "{outcomes:?}");
}

#[test]
fn quorum_fails_at_once_at_the_founder_when_the_nodes_that_joined_it_are_down() {
    assert_refused_at_once(Consistency::Quorum, Cluster::crash, CHANGE_BOUND);
}

#[test]
fn all_does_not_wait_for_a_silent_owner_when_another_is_down() {
    assert_refused_at_once(Consistency::All, Cluster::stall, Duration::ZERO);
}
