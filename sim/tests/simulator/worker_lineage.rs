//! Tests which cluster a worker belongs to when its servers are silent, restart or are replaced.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use rumour::snapshot::SnapshotSettings;
use rumour::{Consistency, NodeBuilder, Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut, node_name};
use rumour_sim::net::node_address;
use tokio::time::sleep;

use crate::memory_storage::MemoryStorage;
use crate::output_of;

const SERVERS: [usize; 2] = [0, 1];
const WORKER: usize = 2;
const OURS: [usize; 3] = [0, 1, WORKER];
/// These nodes have the same key and cluster name, but none of our nodes as a seed.
const OTHER_SERVERS: [usize; 2] = [3, 4];
const OTHER_WORKER: usize = 5;
const OTHERS: [usize; 3] = [3, 4, OTHER_WORKER];
/// Longer than the idle timeout of a connection and the longest pause between two dials together.
const SETTLING: Duration = Duration::from_secs(22);

/// Runs a script before which no node runs. Our worker also has the others as seeds, as after the reuse of addresses.
fn run<F: Future<Output = ()> + 'static>(
    change: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    script: impl FnOnce(Cluster) -> F + Send + 'static,
) {
    let begin = Arc::new(AtomicBool::new(false));
    let has_begun = begin.clone();
    let simulation = Simulation::new(1).nodes(OURS.len() + OTHERS.len()).configure(move |node, builder| {
        let builder = if has_begun.load(Relaxed) { change(node, builder) } else { builder };
        let mut builder = builder.bootstrap_expect(NonZeroUsize::new(SERVERS.len()).unwrap());
        if OURS.contains(&node) {
            builder = with_seeds(builder, &SERVERS);
        }
        if node >= WORKER {
            builder = with_seeds(builder, &OTHERS);
        }
        if [WORKER, OTHER_WORKER].contains(&node) { builder.own_nothing() } else { builder }
    });
    output_of(simulation.run(|cluster| async move {
        // The simulation has started all nodes with its own seeds.
        (0..cluster.len()).for_each(|node| cluster.crash(node));
        begin.store(true, Relaxed);
        Box::pin(script(cluster)).await;
    }));
}

fn with_seeds(builder: NodeBuilder, seeds: &[usize]) -> NodeBuilder {
    seeds.iter().fold(builder, |builder, seed| builder.seed(node_address(*seed).to_string()))
}

async fn start(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.start_alone(*node).await.unwrap();
    }
    sleep(Duration::from_secs(6)).await;
}

#[track_caller]
fn assert_members(cluster: &Cluster, node: usize, expected: &[usize]) {
    let configuration = cluster.engine(node).unwrap().configuration().unwrap();
    let members = Vec::from_iter(configuration.members().iter().map(|member| member.node.to_string()));
    assert_eq!(members, Vec::from_iter(expected.iter().copied().map(node_name)), "at node {node}");
}

async fn assert_worker_writes_to(cluster: &Cluster, server: usize) {
    let [worker, server] = [WORKER, server].map(|node| cluster.cache(node).unwrap().with(Consistency::All));
    assert_eq!(worker.engine().configuration(), server.engine().configuration());
    worker.set("key", "value").await.unwrap();
    assert_eq!(server.get("key").await.unwrap().unwrap(), "value");
}

async fn meet_other_cluster(cluster: Cluster, oldest_first: [[usize; 3]; 2]) {
    cluster.cut(Cut::BothWays, &OURS, &OTHERS);
    for nodes in oldest_first {
        start(&cluster, &nodes).await;
    }
    let worker = cluster.cache(WORKER).unwrap();
    let _subscription = cluster.cache(OTHER_WORKER).unwrap().subscribe(["news"]);

    cluster.heal();
    cluster.cut(Cut::BothWays, &SERVERS, &[WORKER]);
    sleep(SETTLING).await;
    assert_members(&cluster, WORKER, &SERVERS);
    assert!(worker.set("key", "value").await.is_err());

    cluster.heal();
    sleep(SETTLING).await;
    assert_worker_writes_to(&cluster, SERVERS[0]).await;
    assert_eq!(worker.publish("news", "ours").await, Ok(0));
    // Two clusters merge if their servers meet, so the worker must not have introduced them to each other.
    assert_members(&cluster, SERVERS[0], &SERVERS);
    assert_members(&cluster, OTHER_SERVERS[0], &OTHER_SERVERS);
    assert_eq!(cluster.cache(OTHER_SERVERS[0]).unwrap().get("key").await, Ok(None));
}

#[test]
fn cut_off_worker_stays_out_of_a_younger_cluster() {
    run(|_, node| node, |cluster| meet_other_cluster(cluster, [OURS, OTHERS]));
}

#[test]
fn cut_off_worker_stays_out_of_an_older_cluster() {
    run(|_, node| node, |cluster| meet_other_cluster(cluster, [OTHERS, OURS]));
}

#[test]
fn cut_off_worker_stays_out_of_a_cluster_with_the_same_node_names() {
    let with_our_names =
        |node, builder: NodeBuilder| match OTHER_SERVERS.iter().position(|other| *other == node) {
            Some(twin) => builder.name(node_name(twin)),
            None => builder,
        };
    run(with_our_names, |cluster| async move {
        cluster.cut(Cut::BothWays, &OURS, &OTHERS);
        start(&cluster, &OURS).await;
        start(&cluster, &OTHER_SERVERS).await;
        sleep(SETTLING).await;
        let worker = cluster.cache(WORKER).unwrap();
        let ours = worker.engine().configuration();

        cluster.cut(Cut::BothWays, &SERVERS, &[WORKER]);
        sleep(SETTLING).await;
        cluster.heal();
        cluster.cut(Cut::BothWays, &SERVERS, &[WORKER]);
        sleep(SETTLING).await;
        assert_eq!(worker.engine().configuration(), ours);
        assert!(worker.set("key", "value").await.is_err());
        assert!(worker.engine().status().refused["clusters"] > 0);

        cluster.heal();
        sleep(2 * SETTLING).await;
        assert_worker_writes_to(&cluster, SERVERS[0]).await;
    });
}

#[test]
fn worker_waits_for_restarted_servers_that_have_no_cluster_yet() {
    run(
        |_, node| node,
        |cluster| async move {
            cluster.cut(Cut::BothWays, &OURS, &OTHERS);
            start(&cluster, &OURS).await;
            start(&cluster, &OTHERS).await;
            SERVERS.into_iter().for_each(|server| cluster.crash(server));
            cluster.heal();
            cluster.cut(Cut::BothWays, &SERVERS[..1], &SERVERS[1..]);
            start(&cluster, &SERVERS).await;
            sleep(SETTLING).await;
            assert_members(&cluster, WORKER, &SERVERS);

            cluster.heal();
            sleep(SETTLING).await;
            assert_worker_writes_to(&cluster, SERVERS[0]).await;
        },
    );
}

async fn crash_and_restart_servers(cluster: Cluster) {
    start(&cluster, &OURS).await;
    sleep(SETTLING).await;
    SERVERS.into_iter().for_each(|server| cluster.crash(server));
    start(&cluster, &SERVERS).await;
    sleep(SETTLING).await;
    assert_worker_writes_to(&cluster, SERVERS[0]).await;
}

#[test]
fn worker_follows_servers_that_restart_empty_under_the_preset() {
    run(|_, node| node.route(Route::All).partition(Partition::Majority), crash_and_restart_servers);
}

#[test]
fn worker_follows_servers_that_restart_from_a_snapshot() {
    let storage = Arc::new(MemoryStorage::default());
    let with_snapshots = move |node, builder: NodeBuilder| {
        let snapshots = SnapshotSettings::in_storage(storage.clone()).every(Duration::from_secs(2));
        if SERVERS.contains(&node) { builder.snapshots(snapshots) } else { builder }
    };
    run(with_snapshots, crash_and_restart_servers);
}

#[test]
fn worker_follows_the_replacements_of_servers_that_have_stopped() {
    run(
        |_, node| node,
        |cluster| async move {
            start(&cluster, &OURS).await;
            for stopped in join_all(SERVERS.map(|server| cluster.stop(server))).await {
                stopped.unwrap();
            }
            start(&cluster, &OTHER_SERVERS).await;
            sleep(SETTLING).await;
            assert_worker_writes_to(&cluster, OTHER_SERVERS[0]).await;
        },
    );
}

#[test]
fn worker_follows_its_servers_into_an_older_cluster() {
    run(
        |_, node| with_seeds(node, &OTHER_SERVERS),
        |cluster| async move {
            cluster.cut(Cut::BothWays, &OURS, &OTHERS);
            start(&cluster, &OTHERS).await;
            start(&cluster, &OURS).await;
            cluster.heal();
            sleep(3 * SETTLING).await;
            assert_worker_writes_to(&cluster, OTHER_SERVERS[0]).await;
            assert_eq!(cluster.cache(WORKER).unwrap().engine().members().len(), cluster.len());
        },
    );
}
