//! Tests that the unanswered writes of a replaced primary do not return through snapshots.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rumour::snapshot::SnapshotSettings;
use rumour::{NodeBuilder, Tuning};
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::sleep;

use crate::deposed::{FAILOVER, HEALING, SECOND, assert_everywhere, call, read};
use crate::deposed_state::{assert_flush_is_undone, flush_in_minority, simulate};
use crate::first_or_all;
use crate::memory_storage::MemoryStorage;

/// A rollback replaces this many values of 100 kB in two parts.
const PAGES: usize = 140;

/// When the replaced primary stops, in relation to the majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrimaryStop {
    /// It is connected again just in time to receive their goodbyes.
    AsTheyExit(Duration),
    /// It stops as they start again.
    AtTheirStart(Duration),
    Never,
}

async fn replace_flushed_primary(cluster: &Cluster, nodes: &[usize]) {
    flush_in_minority(cluster, &nodes[..1], &nodes[1..]).await;
    sleep(FAILOVER).await;
    call(cluster, nodes[1], "SET successor 1").await;
}

/// Restarts the nodes from their snapshots, and checks that the flush is undone.
async fn restart(cluster: &Cluster, nodes: &[usize], stop: PrimaryStop) {
    let primary = nodes[0];
    let stop_majority = join_all(nodes[1..].iter().map(|node| cluster.stop(*node)));
    let stop_primary = async {
        if let PrimaryStop::AsTheyExit(delay) = stop {
            sleep(delay).await;
            cluster.heal();
            sleep(2 * SECOND).await;
            // The stop fails if the node takes no snapshot.
            let _ = cluster.stop(primary).await;
        }
    };
    join(stop_majority, stop_primary).await;
    cluster.heal();
    for node in &nodes[1..] {
        cluster.start(*node).await.unwrap();
    }
    if let PrimaryStop::AtTheirStart(delay) = stop {
        sleep(delay).await;
        let _ = cluster.stop(primary).await;
    }
    if stop != PrimaryStop::Never {
        cluster.start(primary).await.unwrap();
    }

    sleep(2 * HEALING).await;
    assert_eq!(cluster.running().len(), 3, "{stop:?}");
    assert_eq!(call(cluster, primary, "EXISTS a b successor").await, ":3\r\n", "{stop:?}");
    assert_flush_is_undone(cluster).await;
}

/// Returns the settings of nodes that have `count` snapshot locations among them.
fn with_locations(count: usize) -> impl Fn(usize, NodeBuilder) -> NodeBuilder {
    let locations = Vec::from_iter((0..count).map(|_| Arc::new(MemoryStorage::default())));
    move |node, builder| builder.snapshots(SnapshotSettings::in_storage(locations[node % count].clone()))
}

fn assert_snapshots_keep_the_answered_writes(stop: PrimaryStop) {
    for count in first_or_all([3, 1]) {
        simulate(3, with_locations(count), move |cluster, nodes| async move {
            replace_flushed_primary(&cluster, &nodes).await;
            restart(&cluster, &nodes, stop).await;
        });
    }
}

#[test]
fn survivor_rolls_back_to_the_snapshot_of_its_successor() {
    assert_snapshots_keep_the_answered_writes(PrimaryStop::Never);
}

#[test]
fn replaced_primary_that_stops_last_does_not_supersede_the_snapshot_of_its_successor() {
    for delay_ms in first_or_all([50, 0, 20, 150, 400, 1_000]) {
        assert_snapshots_keep_the_answered_writes(PrimaryStop::AtTheirStart(Duration::from_millis(delay_ms)));
    }
}

#[test]
fn replaced_primary_that_sees_the_majority_exit_does_not_supersede_its_snapshot() {
    for delay_ms in first_or_all([0, 100, 500, 1_000]) {
        assert_snapshots_keep_the_answered_writes(PrimaryStop::AsTheyExit(Duration::from_millis(delay_ms)));
    }
}

async fn write_pages(cluster: &Cluster, node: usize) {
    for page in 0..PAGES {
        call(cluster, node, &format!("SETRANGE page:{page} 100000 end")).await;
    }
}

async fn assert_has_all_pages(cluster: &Cluster) {
    // The other keys of this database are `a`, `b` and `successor`.
    assert_everywhere(cluster, "DBSIZE", &format!(":{}", PAGES + 3)).await;
}

#[test]
fn node_that_stops_last_in_the_middle_of_a_rollback_does_not_supersede_the_snapshot_of_its_source() {
    simulate(3, with_locations(3), |cluster, nodes| async move {
        write_pages(&cluster, nodes[0]).await;
        replace_flushed_primary(&cluster, &nodes).await;
        cluster.heal();
        while read(&cluster, nodes[0], "DBSIZE").await == ":0" {
            sleep(Duration::from_millis(2)).await;
        }
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        sleep(FAILOVER).await;
        assert_ne!(read(&cluster, nodes[0], "DBSIZE").await, format!(":{}", PAGES + 3));

        restart(&cluster, &nodes, PrimaryStop::AtTheirStart(Duration::from_millis(50))).await;
        assert_has_all_pages(&cluster).await;
    });
}

#[test]
fn restarted_nodes_found_no_cluster_while_a_distant_survivor_rolls_back() {
    let locations = with_locations(1);
    let tuning = || Tuning { rebalance_after: 5 * SECOND, ..Tuning::default() };
    let settings = move |node, builder| locations(node, builder).tuning(tuning());
    simulate(3, settings, |cluster, nodes| async move {
        write_pages(&cluster, nodes[0]).await;
        replace_flushed_primary(&cluster, &nodes).await;
        // The majority removes the survivor, so its last snapshot waits for nobody.
        sleep(HEALING).await;
        for node in &nodes[1..] {
            cluster.slow_down(*node, nodes[0], Some(LinkFaults { latency_ms: 200, ..LinkFaults::NONE }));
        }

        restart(&cluster, &nodes, PrimaryStop::Never).await;
        assert_has_all_pages(&cluster).await;
    });
}
