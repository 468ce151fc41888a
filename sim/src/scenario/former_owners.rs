//! Two of a slot's three owners are partitioned away before they learn that the slot has moved. As long as
//! those two may answer a quorum read together, the other nodes must not acknowledge a write without them.

use crate::harness::prelude::*;
use crate::workload::QuorumSettings;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "former-owners",
    summary: "a majority of a slot's former owners is partitioned away: their quorum reads return the \
              latest write",
    evidence: &[QUORUM_WRITE, NO_QUORUM],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes)))
};

const CLIENTS: QuorumSettings = QuorumSettings { clients: 8, deletes: false, value_bytes_max: 0 };
/// Number of keys of each kind. There are enough that some move away from the two partitioned owners.
const KEYS: usize = 6;
/// Maximum time for a new node to catch up.
const JOIN_BOUND: Duration = Duration::from_secs(20);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let tuning = Tuning {
        rebalance_after: Duration::from_secs(5),
        consistency_patience: Duration::from_millis(500),
        ..Tuning::default()
    };
    let cluster = draw_cluster_tuned(&world.clone().with_replicas(THREE_OWNERS), nodes, &tuning);
    let newcomer = nodes - 1;
    let mut order: Vec<usize> = (0..newcomer).collect();
    start_each(&cluster, &order).await;
    all_count(&cluster, &order).await;
    world.network().set_faults(LinkFaults::latency(rng.random_range(5..=40)));
    pass(&cluster, Duration::from_secs(2)).await;
    order.shuffle(&mut rng);
    order.push(newcomer);
    let (behind, ahead) = order.split_at(2);

    // One of the two nodes misses the whole move. The other hands over its slots but misses the end of the
    // move.
    cluster.cut(Cut::BothWays, &order[..1], &order[1..]);
    start(&cluster, newcomer).await;
    // A timeout is fine, because the cluster must also tolerate a partition in the middle of the move.
    let _ = timeout(JOIN_BOUND, caught_up_with_all(&cluster, ahead)).await;
    cluster.join_sides();
    cluster.cut(Cut::BothWays, behind, ahead);
    let clients = QuorumClients::start_over(&cluster, CLIENTS, KEYS);
    pass(&cluster, Duration::from_secs(rng.random_range(20..40))).await;

    cluster.join_sides();
    all_settled(&cluster, &order).await;
    pass(&cluster, Duration::from_secs(3)).await;
    let quorum = clients.stop().await;
    Figures { quorum, ..end(&cluster).await }
}

/// Returns as soon as these nodes have caught up with a configuration that lists every node, before other
/// nodes can learn of it.
async fn caught_up_with_all(cluster: &Cluster, nodes: &[usize]) {
    let has_caught_up = |node: &usize| {
        let known = cluster.engine(*node).and_then(|engine| engine.status().configuration);
        known.is_some_and(|known| known.caught_up && known.members.len() == cluster.len())
    };
    while !nodes.iter().all(has_caught_up) {
        sleep(Duration::from_millis(4)).await;
    }
}
