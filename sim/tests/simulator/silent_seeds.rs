//! Restarts of a majority under the preset, beside a node that is silent or has old data.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rumour::snapshot::SnapshotSettings;
use rumour::{Cache, CacheError, NodeBuilder, Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut, node_name};
use tokio::time::sleep;

use crate::memory_storage::MemoryStorage;
use crate::{first_or_all, output_of};

/// Long enough for a failover or a start, and far below `ACCEPT_LOSS_AFTER`.
const SETTLING: Duration = Duration::from_secs(40);
const ACCEPT_LOSS_AFTER: Duration = Duration::from_secs(200);

fn preset(node: NodeBuilder) -> NodeBuilder {
    node.route(Route::All).partition(Partition::Majority).accept_loss_after(Some(ACCEPT_LOSS_AFTER))
}

fn without_snapshots() -> Simulation {
    Simulation::new(1).configure(|_, node| preset(node))
}

fn with_locations(count: usize) -> Simulation {
    let locations = Vec::from_iter((0..count).map(|_| Arc::new(MemoryStorage::default())));
    Simulation::new(1).configure(move |number, node| {
        preset(node).snapshots(SnapshotSettings::in_storage(locations[number % count].clone()))
    })
}

fn cache(cluster: &Cluster, node: usize) -> Cache {
    cluster.cache(node).unwrap().routed()
}

async fn increment(cluster: &Cluster, node: usize) -> Result<i64, CacheError> {
    cache(cluster, node).counter("~count").add(1).await
}

/// Sets the counter to 1, and stores a session.
async fn fill(cluster: &Cluster) {
    sleep(SETTLING).await;
    assert_eq!(increment(cluster, 0).await, Ok(1));
    cache(cluster, 0).set("session", "open").await.unwrap();
}

async fn save(cluster: &Cluster) {
    cluster.engine(0).unwrap().take_cluster_snapshot().await.unwrap();
}

async fn restart_majority(cluster: &Cluster) {
    (0..2).for_each(|node| cluster.crash(node));
    for node in 0..2 {
        cluster.start(node).await.unwrap();
    }
}

async fn assert_waits_for(cluster: &Cluster, silent: &str) {
    for node in 0..2 {
        let engine = cluster.engine(node).unwrap();
        assert_eq!(engine.status().silent_seeds, [silent]);
        assert!(engine.configuration().is_none() && !engine.is_serving());
        let reason = engine.check_ready().unwrap_err().to_string();
        assert!(reason.contains(&format!("`rumour forget {silent}`")), "{reason}");
        assert!(increment(cluster, node).await.is_err());
    }
}

fn assert_session_is_gone(cluster: &Cluster) {
    for node in 0..3 {
        assert_eq!(cluster.engine(node).unwrap().get(b"session"), None, "at node {node}");
    }
}

#[test]
fn restarted_majority_waits_for_the_node_with_the_data() {
    for simulation in first_or_all([without_snapshots(), with_locations(3)]) {
        output_of(simulation.run(|cluster| async move {
            fill(&cluster).await;
            cluster.cut(Cut::BothWays, &[0, 1], &[2]);
            restart_majority(&cluster).await;
            sleep(SETTLING).await;
            assert_waits_for(&cluster, &cluster.address(2).to_string()).await;

            cluster.heal();
            sleep(SETTLING).await;
            assert_eq!(increment(&cluster, 0).await, Ok(2));
            assert!(cluster.engine(0).unwrap().status().silent_seeds.is_empty());
        }));
    }
}

#[test]
fn wait_ends_by_time_or_by_one_command() {
    for has_operator in first_or_all([true, false]) {
        output_of(without_snapshots().run(move |cluster| async move {
            fill(&cluster).await;
            cluster.crash(2);
            restart_majority(&cluster).await;
            sleep(SETTLING).await;
            let seed = cluster.address(2).to_string();
            assert_waits_for(&cluster, &seed).await;

            if has_operator {
                let engine = cluster.engine(1).unwrap();
                assert!(engine.forget_seed(&cluster.address(0).to_string()).is_err());
                engine.forget_seed(&seed).unwrap();
                sleep(SETTLING).await;
            } else {
                sleep(ACCEPT_LOSS_AFTER).await;
            }
            assert_eq!(increment(&cluster, 0).await, Ok(1));
        }));
    }
}

#[test]
fn snapshot_waits_for_a_silent_member_until_it_is_forgotten() {
    output_of(with_locations(3).run(|cluster| async move {
        fill(&cluster).await;
        save(&cluster).await;
        cluster.crash(2);
        restart_majority(&cluster).await;
        sleep(SETTLING).await;
        assert_waits_for(&cluster, &node_name(2)).await;

        cluster.engine(1).unwrap().forget(&node_name(2).parse().unwrap()).unwrap();
        sleep(SETTLING).await;
        assert_eq!(increment(&cluster, 0).await, Ok(2));
    }));
}

#[test]
fn snapshot_that_the_survivor_has_missed_is_loaded() {
    for (locations, silence) in first_or_all([(1, Duration::ZERO), (3, Duration::ZERO), (3, SETTLING)]) {
        output_of(with_locations(locations).run(move |cluster| async move {
            fill(&cluster).await;
            cluster.pause(2);
            sleep(SETTLING / 2).await;
            assert_eq!(increment(&cluster, 0).await, Ok(2));
            cache(&cluster, 0).list("~jobs").push_back("job").await.unwrap();
            cache(&cluster, 0).delete("session").await.unwrap();
            save(&cluster).await;

            restart_majority(&cluster).await;
            sleep(silence).await;
            cluster.resume(2);
            // Even the first answer must have the snapshot's data.
            let mut jobs = Err(CacheError::Joining);
            for _ in 0..400 {
                jobs = cache(&cluster, 2).list("~jobs").len().await;
                if jobs.is_ok() {
                    break;
                }
                sleep(SETTLING / 400).await;
            }
            assert_eq!(jobs, Ok(1));
            sleep(SETTLING).await;
            assert_eq!(increment(&cluster, 1).await, Ok(3));
            assert_session_is_gone(&cluster);
        }));
    }
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_older_snapshot_brings_no_deleted_key_back() {
    for misses_snapshot in [false, true] {
        output_of(with_locations(3).run(move |cluster| async move {
            fill(&cluster).await;
            if misses_snapshot {
                cluster.pause(2);
                sleep(SETTLING / 2).await;
            }
            save(&cluster).await;
            cluster.resume(2);
            sleep(SETTLING).await;
            cache(&cluster, 0).delete("session").await.unwrap();
            assert_eq!(increment(&cluster, 0).await, Ok(2));
            // The tombstone is removed in this time.
            sleep(SETTLING).await;

            cluster.pause(2);
            restart_majority(&cluster).await;
            sleep(SETTLING).await;
            cluster.resume(2);
            sleep(SETTLING).await;
            assert_eq!(increment(&cluster, 0).await, Ok(3));
            assert_session_is_gone(&cluster);
            let events = format!("{:?}", cluster.engine(0).unwrap().recent_events());
            assert!(!events.contains("SnapshotLoaded"), "{events}");
        }));
    }
}

#[test]
fn final_snapshot_in_a_shared_location_waits_for_no_seed() {
    output_of(with_locations(1).run(|cluster| async move {
        fill(&cluster).await;
        for stopped in join_all((0..3).map(|node| cluster.stop(node))).await {
            stopped.unwrap();
        }
        restart_majority(&cluster).await;
        sleep(SETTLING).await;
        assert_eq!(increment(&cluster, 0).await, Ok(2));
    }));
}

#[test]
fn nodes_that_start_one_by_one_need_no_operator() {
    output_of(without_snapshots().run(|cluster| async move {
        (0..3).for_each(|node| cluster.crash(node));
        for node in 0..3 {
            cluster.start(node).await.unwrap();
            sleep(SETTLING).await;
        }
        assert_eq!(increment(&cluster, 2).await, Ok(1));
    }));
}
