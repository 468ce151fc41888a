//! Planned operations on a healthy cluster. Each step must succeed, and the ledger then excuses no loss.

use rumour::NodeError;

use crate::check::{Shown, is_sourced, show, shown_of};
use crate::harness::prelude::*;

/// Maximum time until the nodes of a healthy cluster are ready after a start.
const READY_BOUND: Duration = Duration::from_secs(90);
/// The time under load is most of a run's cost, so clients rest during the remainder of a longer wait.
const LOADED_WAIT_MAX: Duration = Duration::from_secs(3);
/// A worker is ready once it reaches one server, and needs up to this long for the others.
const RECONNECT_BOUND: Duration = Duration::from_secs(5);
const DEPLOYED_NODES_MAX: usize = 4;

/// Starts the first nodes in any order. Some must wait for the others.
pub(super) async fn start_in_any_order(cluster: &Cluster, nodes: &[usize], rng: &mut SmallRng) {
    let mut nodes = nodes.to_vec();
    nodes.shuffle(rng);
    let pause_ms_max = *[0, 0, 500, 8_000].choose(rng).unwrap_or(&0);
    for node in nodes {
        pass(cluster, rng.millis(0..=pause_ms_max)).await;
        start(cluster, node).await;
    }
}

/// Restarts or replaces nodes in turn, and waits for readiness in between, as an orchestrator does.
pub(super) async fn deploy(cluster: &Cluster, rng: &mut SmallRng) {
    let mut nodes = cluster.all_running();
    nodes.shuffle(rng);
    nodes.truncate(DEPLOYED_NODES_MAX);
    await_ready(cluster).await;
    for node in nodes {
        pass(cluster, rng.millis(200..2_500)).await;
        let lineage = || cluster.engine(node)?.configuration().map(|known| known.lineage());
        let before = lineage();
        let exit = if rng.random_ratio(1, 4) { cluster.leave(node).await } else { cluster.stop(node).await };
        check_exit(cluster, node, &exit);
        pass(cluster, rng.millis(0..1_000)).await;
        // Only the first node of a cluster runs without seeds.
        if node == 0 && !cluster.running().is_empty() && rng.random() {
            cluster.check_start(node, cluster.start_alone(node).await);
        } else {
            start(cluster, node).await;
        }
        await_ready(cluster).await;
        // Nothing waits for a worker, which may have no cluster yet.
        ensure!(
            cluster,
            lineage().zip(before).is_none_or(|(after, before)| after == before),
            "a node serves only as a part of its cluster",
            "{}",
            node_name(node)
        );
    }
    cluster.exercise(Feature::Deployments);
}

/// Stops all servers of an idle cluster, and checks that they start from their snapshot with the same data.
pub(super) async fn restart_from_snapshot(cluster: &Cluster) {
    let servers = cluster.running();
    let before = lasting_data(cluster);
    let exits = join_all(servers.iter().map(|node| cluster.stop(*node))).await;
    for (node, exit) in servers.iter().zip(&exits) {
        check_exit(cluster, *node, exit);
    }
    start_each(cluster, &servers).await;
    await_ready(cluster).await;
    cluster.await_workers().await;
    pass(cluster, RECONNECT_BOUND).await;

    let after = lasting_data(cluster);
    let was_evicted = |key: &Bytes| cluster.ledger().lock().was_evicted(key);
    let mut keys = before.keys().chain(after.keys());
    if let Some(key) = keys.find(|key| before.get(*key) != after.get(*key) && !was_evicted(key)) {
        let detail = format!("{} was {:?} and is {:?}", show(key), before.get(key), after.get(key));
        cluster.violation("a restart from a final snapshot changes nothing", detail);
    }
    cluster.check_quorums().await;
    cluster.exercise(Feature::Snapshots);
}

fn check_exit(cluster: &Cluster, node: usize, exit: &Result<(), NodeError>) {
    ensure!(cluster, exit.is_ok(), "a graceful exit succeeds", "{}: {exit:?}", node_name(node));
}

async fn await_ready(cluster: &Cluster) {
    let unready = async || {
        cluster
            .engines()
            .find_map(|engine| Some(format!("{}: {}", engine.node(), engine.check_ready().err()?)))
    };
    let ready = async {
        eventually(cluster, "started nodes become ready members", READY_BOUND, unready).await;
        all_count(cluster, &cluster.running()).await;
    };
    rest_clients_if_slow(cluster, ready).await;
}

/// Runs `wait`, and lets the clients rest once it has taken a few seconds.
pub(super) async fn rest_clients_if_slow(cluster: &Cluster, wait: impl Future<Output = ()>) {
    let mut wait = pin!(wait);
    if timeout(LOADED_WAIT_MAX, &mut wait).await.is_err() {
        cluster.rest_clients(true);
        wait.await;
        cluster.rest_clients(false);
    }
}

/// Returns the contents of the servers' keys that have no expiry and no source.
fn lasting_data(cluster: &Cluster) -> BTreeMap<Bytes, Shown> {
    let mut data = BTreeMap::new();
    for watch in cluster.running().into_iter().filter_map(|node| cluster.watch(node)) {
        watch.replica(|replica| {
            let entries = replica.entries().iter().filter(|(key, _)| !is_sourced(key));
            let lasting = entries.filter(|(_, entry)| entry.is_visible() && entry.expiry().at_ms.is_none());
            data.extend(lasting.map(|(key, entry)| (key.clone(), shown_of(entry, 0))));
        });
    }
    data
}
