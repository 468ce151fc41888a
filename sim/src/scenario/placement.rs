//! Keys have fewer owners than there are nodes. Slots move as nodes join and leave, and clients must not
//! notice.

use crate::harness::prelude::*;

pub(super) const PLACEMENT: Scenario = Scenario {
    name: "placement",
    summary: "three owners of each key among more nodes, which join, leave and crash one at a time",
    evidence: &[WRITE, LOST_ENTRY, RELEASED_SLOT],
    ..Scenario::on(7, |world, nodes| Box::pin(placement(world, nodes))).down_to(5)
};

pub(super) const REBALANCE: Scenario = Scenario {
    name: "rebalance-under-load",
    summary: "nodes join and leave permanently while clients use quorums: no read misses a key while it \
              moves",
    evidence: &[QUORUM_WRITE, QUORUM_READ, RELEASED_SLOT],
    script: |world, nodes| Box::pin(rebalance(world, nodes)),
    ..PLACEMENT
};

/// Returns the initial nodes: a majority of all nodes, which is enough to found the cluster.
fn first(nodes: usize) -> Vec<usize> {
    (0..nodes / 2 + 1).collect()
}

async fn placement(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world.clone().with_replicas(THREE_OWNERS), nodes);
    let mut rng = world.rng("members");
    let mut running = first(nodes);
    start_each(&cluster, &running).await;
    draw_links(&world);
    let workload = draw_workload(&cluster);
    for _ in 0..rng.random_range(3..=8) {
        // Wait, so that a slot loses only one owner at a time.
        if !all_settled(&cluster, &running).await {
            break;
        }
        cluster.check_slots();
        pass(&cluster, rng.millis(0..5_000)).await;
        match cluster.all_but(&running).choose(&mut rng) {
            Some(node) if running.len() <= nodes / 2 + 1 || rng.random() => {
                start(&cluster, *node).await;
                running.push(*node);
            }
            _ => {
                let Some(node) = running.choose(&mut rng).copied() else { break };
                running.retain(|other| *other != node);
                if rng.random() { drop(cluster.leave(node).await) } else { cluster.crash(node) }
            }
        }
    }
    start_each(&cluster, &cluster.all_but(&running)).await;
    // Newcomers become members after a while, and slots move to them.
    all_count(&cluster, &(0..nodes).collect::<Vec<_>>()).await;
    let healed = heal(&cluster, workload, Duration::ZERO).await;
    cluster.check_slots();
    healed.end(&cluster).await
}

async fn rebalance(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world.clone().with_replicas(THREE_OWNERS), nodes);
    let mut rng = world.rng("members");
    let mut running = first(nodes);
    start_each(&cluster, &running).await;
    draw_links(&world);
    all_count(&cluster, &running).await;
    let clients = QuorumClients::start(&cluster, rng.random_range(2..=5));
    let workload = draw_workload_without_flushes(&cluster);
    for node in first(nodes).len()..nodes {
        pass(&cluster, rng.millis(0..4_000)).await;
        start(&cluster, node).await;
        running.push(node);
        if rng.random() {
            replace_one(&cluster, &mut rng, &mut running).await;
        }
    }
    start_each(&cluster, &cluster.all_but(&running)).await;
    all_count(&cluster, &(0..nodes).collect::<Vec<_>>()).await;
    let quorum = clients.stop().await;
    Figures { quorum, ..heal_and_check(&cluster, workload, Duration::ZERO).await }
}

/// Makes a random node leave once all nodes count towards quorums, however much it still has to hand over.
async fn replace_one(cluster: &Cluster, rng: &mut SmallRng, running: &mut Vec<usize>) {
    if !all_count(cluster, running).await {
        return;
    }
    if let Some(node) = running.choose(rng).copied() {
        running.retain(|other| *other != node);
        // All other nodes are up, so the handover must succeed regardless of their load.
        let left = cluster.leave(node).await;
        let rule = "a leaving node hands over all its data";
        ensure!(cluster, left.is_ok(), rule, "{}: {left:?}", node_name(node));
        all_count(cluster, running).await;
    }
}
