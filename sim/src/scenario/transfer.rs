//! A transfer takes longer than it takes to delete the value and collect its tombstone. The rest of the
//! transfer must not revive the value.

use rumour::values::VALUE_BYTES_LIMIT;

use super::late::delete_once_there;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-transfer",
    summary: "sending a value to a new node takes so long that the key is deleted and its tombstone \
              collected meanwhile",
    evidence: &[RECEIVED_PART, COLLECTED_TOMBSTONE],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

const KEY: &str = "+long";
/// The number of fields of maximum size. Together they are far more than a link carries at once.
const FIELDS: usize = 3;
/// Maximum time for the value to reach the well-connected nodes.
const ARRIVAL_BOUND: Duration = Duration::from_secs(20);
/// Minimum time for which the new node waits for the rest of the value.
const TRANSFER: Duration = Duration::from_secs(240);

async fn script(world: World, nodes: usize) -> Figures {
    let tuning = Tuning { sync_interval: Duration::from_secs(3), ..Tuning::default() };
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Anyone);
    let mut rng = world.rng("transfer");
    let shuffled = shuffled_nodes(&cluster, &mut rng);
    let (newcomer, founders) = (shuffled[0], &shuffled[1..]);
    let [writer, sender, deleter] = [founders[0], founders[1], founders[2]];
    start_each(&cluster, founders).await;
    all_count(&cluster, founders).await;
    let mut acked_writes = 0;
    for field in 0..FIELDS {
        if let Some(cache) = cluster.cache(writer) {
            let put = cache.map(KEY).put(format!("{field}"), vec![b'.'; VALUE_BYTES_LIMIT]).await;
            acked_writes += u64::from(put.is_ok());
        }
    }
    for node in [sender, deleter] {
        poll_until(ARRIVAL_BOUND, Duration::from_millis(50), || cluster.shows(node, KEY)).await;
    }
    // Restart the writer, so that the new node never learns of the incarnation that wrote the value.
    Fault::Crash(writer).briefly(&cluster).await;
    all_count(&cluster, founders).await;
    // This link carries about 0.1 to 0.2 MB per second.
    let slow = LinkFaults {
        latency_ms: rng.random_range(60..=90),
        loss_share: f64::from(rng.random_range(5..=15_u32)) / 1000.0,
        ..LinkFaults::NONE
    };
    world.parameter("slow", slow);
    cluster.slow_down(sender, newcomer, Some(slow));
    let others: Vec<usize> = founders.iter().copied().filter(|node| *node != sender).collect();
    cluster.cut(Cut::BothWays, &[newcomer], &others);
    start(&cluster, newcomer).await;
    pass(&cluster, rng.millis(5_000..15_000)).await;
    acked_writes += u64::from(delete_once_there(&cluster, deleter, KEY).await);
    cluster.join_sides();
    let earlier_parts = cluster.parts_received();
    watch_transfer(&cluster).await;
    for node in (0..nodes).filter(|node| cluster.shows(*node, KEY)) {
        world.violation("deleted keys do not return", node_name(node));
    }
    let parts_received = cluster.parts_received() - earlier_parts;
    Figures { acked_writes, parts_received, ..end(&cluster).await }
}

/// Lets the transfer end, and checks that a node keeps the tombstone until then.
async fn watch_transfer(cluster: &Cluster) {
    let (until, mut parts_at_removal) = (Instant::now() + TRANSFER, None);
    while Instant::now() < until {
        pass(cluster, Duration::from_secs(3)).await;
        if cluster.engines().all(|engine| engine.status().tombstones == 0) {
            parts_at_removal.get_or_insert(cluster.parts_received());
        }
    }
    let late_parts = parts_at_removal.map_or(0, |parts| cluster.parts_received() - parts);
    let rule = "a tombstone outlasts the transfers of its key";
    ensure!(cluster, late_parts == 0, rule, "{late_parts} parts arrived after its removal");
}
