//! Members join and leave while clients read and write with quorums. Acknowledged writes must survive.

use crate::harness::prelude::*;

pub(super) const ROLLING: Scenario = Scenario {
    name: "rolling-restart",
    summary: "a rolling restart: each node is restarted once the previous one is ready",
    evidence: &[QUORUM_WRITE, QUORUM_READ, COMPLETE_HANDOVER],
    ..Scenario::on(5, |world, nodes| Box::pin(rolling(world, nodes))).down_to(3)
};

pub(super) const REPLACE: Scenario = Scenario {
    name: "replace",
    summary: "members fail permanently and nodes with new names replace them",
    evidence: &[QUORUM_WRITE, QUORUM_READ, LOST_ENTRY],
    ..Scenario::on(6, |world, nodes| Box::pin(replace(world, nodes))).down_to(4)
};

pub(super) const FLAPPING: Scenario = Scenario {
    name: "flapping",
    summary: "fewer than half of the nodes crash, leave or are isolated every few seconds",
    evidence: &[QUORUM_WRITE, QUORUM_READ, LOST_ENTRY],
    script: |world, nodes| Box::pin(flapping(world, nodes)),
    ..ROLLING
};

pub(super) const ASYMMETRIC: Scenario = Scenario {
    name: "asymmetric",
    summary: "one-way partitions, and nodes that reach both sides of a partition",
    evidence: &[
        QUORUM_WRITE,
        QUORUM_READ,
        Evidence::new("an operation without a quorum", |report| {
            report.figures.quorum.refused + report.figures.quorum.unconfirmed > 0
        }),
    ],
    script: |world, nodes| Box::pin(asymmetric(world, nodes)),
    ..ROLLING
};

/// Maximum time until other nodes consider a crashed member down.
const DOWN_MS_MAX: u64 = 10_000;
/// The time that a member may be silent before it is removed, plus some time to agree on the removal.
const TAKEN_OUT_MS_MAX: u64 = 45_000;
/// Maximum time until the other nodes are certain that a member is down and agree to forget it.
const FORGET_BOUND: Duration = Duration::from_secs(30);

async fn rolling(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let all: Vec<usize> = (0..nodes).collect();
    let mut rng = world.rng("restarts");
    let in_good_order: bool = rng.random();
    world.parameter("in_good_order", in_good_order);
    work_through(&cluster, &all, async |cluster| {
        for &node in &all {
            let fault = if in_good_order { Fault::Stop(node) } else { Fault::Crash(node) };
            fault.during(cluster, pass(cluster, rng.millis(0..6_000))).await;
            if !all_count(cluster, &[node]).await {
                return;
            }
        }
    })
    .await
}

async fn replace(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("replacements");
    // A majority of the nodes must found the cluster.
    let spares = rng.random_range(1..=(nodes - 1) / 2);
    let mut members: Vec<usize> = (0..nodes - spares).collect();
    let first = members.clone();
    work_through(&cluster, &first, async |cluster| {
        for spare in nodes - spares..nodes {
            if !all_count(cluster, &members).await {
                return;
            }
            pass(cluster, rng.millis(0..5_000)).await;
            let Some(victim) = members.choose(&mut rng).copied() else { return };
            members.retain(|member| *member != victim);
            // Some replacements start before the node that they replace has crashed.
            if rng.random() {
                start(cluster, spare).await;
                pass(cluster, rng.millis(0..5_000)).await;
            }
            cluster.crash(victim);
            pass(cluster, rng.millis(DOWN_MS_MAX..TAKEN_OUT_MS_MAX)).await;
            // Forget the node, whether or not the others have already removed it. Otherwise it is listed as
            // down forever.
            forget(cluster, victim, &members).await;
            if !cluster.running().contains(&spare) {
                start(cluster, spare).await;
            }
            members.push(spare);
        }
        all_count(cluster, &members).await;
    })
    .await
}

/// Asks a member to forget a node that will not return, and retries until the member is certain that the node
/// is down.
async fn forget(cluster: &Cluster, victim: usize, members: &[usize]) {
    let start = Instant::now();
    let mut refused = None;
    while start.elapsed() < FORGET_BOUND {
        let name = node_name(victim).parse();
        let engine = members.iter().find_map(|member| cluster.engine(*member));
        match name.ok().zip(engine).map(|(name, engine)| engine.forget(&name)) {
            Some(Ok(())) => return,
            other => refused = other,
        }
        pass(cluster, Duration::from_secs(1)).await;
    }
    cluster.violation("a member is forgotten", format!("{}: {refused:?}", node_name(victim)));
}

async fn flapping(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let all: Vec<usize> = (0..nodes).collect();
    let mut rng = world.rng("flapping");
    let mut restless = all.clone();
    restless.shuffle(&mut rng);
    restless.truncate(rng.random_range(1..=cluster.losable().max(1)));
    world.parameter("restless", &restless);
    work_through(&cluster, &all, async |cluster| {
        for _ in 0..rng.random_range(5..=25) {
            pass(cluster, rng.millis(500..5_000)).await;
            let Some(&node) = restless.choose(&mut rng) else { return };
            if !cluster.running().contains(&node) {
                start(cluster, node).await;
                continue;
            }
            match rng.random_range(0..4) {
                0 => drop(cluster.leave(node).await),
                1 => {
                    Fault::Isolation(node).during(cluster, pass(cluster, rng.millis(500..6_000))).await;
                }
                _ => cluster.crash(node),
            }
        }
        for &node in restless.iter().filter(|node| !cluster.running().contains(node)) {
            start(cluster, node).await;
        }
    })
    .await
}

async fn asymmetric(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let all: Vec<usize> = (0..nodes).collect();
    let mut rng = world.rng("cuts");
    work_through(&cluster, &all, async |cluster| {
        for _ in 0..rng.random_range(2..=6) {
            pass(cluster, rng.millis(0..4_000)).await;
            cut_askew(cluster, &mut rng);
            pass(cluster, rng.millis(1_000..40_000)).await;
            cluster.join_sides();
        }
    })
    .await
}

/// Creates a one-way partition with or without bridge nodes, or a two-way partition with bridge nodes.
fn cut_askew(cluster: &Cluster, rng: &mut SmallRng) {
    let all = shuffled_nodes(cluster, rng);
    let bridges = rng.random_range(0..=cluster.len() - 2);
    let sides = &all[bridges..];
    let (left, right) = sides.split_at(rng.random_range(1..sides.len()));
    let cut = if bridges == 0 || rng.random() { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, right);
}

/// Starts the nodes in `first` and all kinds of clients, runs `happen`, then heals the cluster and checks the
/// outcome.
async fn work_through(cluster: &Cluster, first: &[usize], happen: impl AsyncFnOnce(&Cluster)) -> Figures {
    start_each(cluster, first).await;
    draw_links(cluster.world());
    let clients = QuorumClients::start(cluster, cluster.world().rng("clients").random_range(1..=3));
    let workload = draw_workload_without_flushes(cluster);
    if all_count(cluster, first).await {
        happen(cluster).await;
    }
    let quorum = clients.stop().await;
    Figures { quorum, ..heal_and_check(cluster, workload, Duration::ZERO).await }
}
