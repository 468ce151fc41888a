//! Clients read and write with quorums while nodes are partitioned, restart empty, and have skewed clocks.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "quorum",
    summary: "quorum reads see every earlier quorum write, while nodes are partitioned and restart without \
              their data",
    evidence: &[
        QUORUM_WRITE,
        QUORUM_READ,
        Evidence::new("a write that was not confirmed", |report| report.figures.quorum.unconfirmed > 0),
        NO_QUORUM,
        LOST_ENTRY,
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

pub(super) const SKEWED: Scenario = Scenario {
    name: "skewed-quorum",
    summary: "quorum writes go through one coordinator after another, with skewed clocks: the later write \
              wins",
    evidence: &[
        QUORUM_WRITE,
        QUORUM_READ,
        Evidence::new("a write retried with a later timestamp", |report| report.figures.overtaken > 0),
    ],
    script: |world, nodes| Box::pin(skewed(world, nodes)),
    ..SCENARIO
};

pub(super) const AMNESIA: Scenario = Scenario {
    name: "amnesia-quorum",
    summary: "owners restart empty between a quorum write and its reads",
    evidence: &[QUORUM_WRITE, QUORUM_READ, LOST_ENTRY],
    script: |world, nodes| Box::pin(amnesia(world, nodes)),
    ..SCENARIO
};

/// Maximum time until a node reaches a quorum again.
const READ_BOUND: Duration = Duration::from_secs(90);
/// The largest difference between two skewed clocks.
const CLOCK_ERROR_MAX: Duration = Duration::from_millis(2 * CLOCK_MS_MAX.unsigned_abs());

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("faults");
    set_clocks_apart(&cluster, &mut rng);
    cluster.start_all().await;
    draw_links(&world);
    let clients = QuorumClients::start(&cluster, rng.random_range(1..=4));
    let workload = draw_workload_without_flushes(&cluster);
    let all: Vec<usize> = (0..nodes).collect();
    for _ in 0..rng.random_range(2..=5) {
        // At most as many nodes crash at once as a quorum tolerates, and none while another is catching up.
        if !all_count(&cluster, &all).await {
            break;
        }
        pass(&cluster, rng.millis(0..5_000)).await;
        if rng.random() {
            cut_for_a_while(&cluster, &mut rng, Duration::from_secs(25)).await;
            continue;
        }
        lose_some(&cluster, &mut rng, Duration::from_secs(20)).await;
    }
    let quorum = clients.stop().await;
    Figures { quorum, ..heal_and_check(&cluster, workload, CLOCK_ERROR_MAX).await }
}

/// Resets and skews all clocks, keeping every pair within the skew limit.
fn set_clocks_apart(cluster: &Cluster, rng: &mut SmallRng) {
    cluster.correct_clocks();
    skew_clocks(cluster, rng);
}

/// Writes through one coordinator after another, with skewed clocks but no crashes or partitions.
async fn skewed(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("clocks");
    set_clocks_apart(&cluster, &mut rng);
    cluster.start_all().await;
    draw_links(&world);
    let clients = QuorumClients::start(&cluster, 4);
    let workload = draw_workload_without_flushes(&cluster);
    for round in 0..rng.random_range(2..=6) {
        for turn in 0..rng.random_range(5..20) {
            take_turns(&cluster, &mut rng, &format!("turns {round} {turn}")).await;
        }
        pass(&cluster, rng.millis(0..3_000)).await;
        set_clocks_apart(&cluster, &mut rng);
    }
    let quorum = clients.stop().await;
    Figures { quorum, ..heal_and_check(&cluster, workload, CLOCK_ERROR_MAX).await }
}

/// Writes a key on one node, then on a second node that receives the first write late, and reads it on a
/// third.
async fn take_turns(cluster: &Cluster, rng: &mut SmallRng, key: &str) {
    let nodes = shuffled_nodes(cluster, rng);
    let [first, second, third] = [nodes[0], nodes[1], nodes[2]];
    let late = LinkFaults::latency(rng.random_range(50..500));
    cluster.slow_down(first, second, Some(late));
    let mut latest = None;
    for writer in [first, second] {
        let Some(cache) = cluster.cache(writer) else { break };
        let value = issue(cluster, key, format!("{key} at {}", node_name(writer)));
        let written = cache.set(key.to_owned(), value.clone()).consistency(Consistency::Quorum).await;
        latest = written.is_ok().then_some(value);
    }
    if let Some(value) = latest {
        reads(cluster, third, key, &value).await;
    }
    cluster.slow_down(first, second, None);
}

/// Restarts owners empty just after a quorum has acknowledged a write, and before the write is read.
async fn amnesia(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    cluster.start_all().await;
    draw_links(&world);
    let workload = draw_workload_without_flushes(&cluster);
    let mut rng = world.rng("amnesia");
    let mut quorum = QuorumTally::default();
    let all: Vec<usize> = (0..nodes).collect();
    for round in 0..rng.random_range(2..=6_u32) {
        if !all_count(&cluster, &all).await {
            break;
        }
        let Some(cache) = all.choose(&mut rng).and_then(|writer| cluster.cache(*writer)) else { break };
        let key = format!("amnesia {round}");
        let value = issue(&cluster, &key, format!("written in round {round}"));
        let written = cache.set(key.clone(), value.clone()).consistency(Consistency::Quorum).await;
        let acknowledged = quorum.ended(&written);
        lose_some(&cluster, &mut rng, Duration::from_millis(1_500)).await;
        for reader in all.iter().filter(|_| acknowledged) {
            quorum.reads += u64::from(reads(&cluster, *reader, &key, &value).await);
        }
    }
    Figures { quorum, ..heal_and_check(&cluster, workload, Duration::ZERO).await }
}

/// Crashes up to as many nodes as a quorum tolerates, and restarts them after a while.
async fn lose_some(cluster: &Cluster, rng: &mut SmallRng, away_max: Duration) {
    let lost = rng.random_range(1..=cluster.losable().max(1));
    let all: Vec<usize> = (0..cluster.len()).collect();
    let victims: Vec<usize> = all.sample(rng, lost).copied().collect();
    victims.iter().for_each(|victim| cluster.crash(*victim));
    pass(cluster, away_max.mul_f64(rng.random_range(0.0..1.0))).await;
    start_each(cluster, &victims).await;
}

/// Reads with a quorum on a node as soon as that is possible, and checks for `value`. Returns whether a
/// quorum answered in time.
async fn reads(cluster: &Cluster, node: usize, key: &str, value: &Bytes) -> bool {
    let deadline = Instant::now() + READ_BOUND;
    while Instant::now() < deadline {
        if let Some(cache) = cluster.cache(node)
            && let Ok(shown) = cache.with(Consistency::Quorum).get(key).await
        {
            let rule = "quorum reads see acknowledged quorum writes";
            ensure!(cluster, shown.as_ref() == Some(value), rule, "{key} at {}: {shown:?}", node_name(node));
            return true;
        }
        sleep(Duration::from_millis(200)).await;
    }
    cluster.violation("a quorum is reached again", format!("{}: not within {READ_BOUND:?}", node_name(node)));
    false
}
