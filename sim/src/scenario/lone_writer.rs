//! A partitioned node accepts writes, and the only node that holds them is about to drop them. They must not
//! be lost silently.

use crate::harness::prelude::*;

pub(super) const REPLACED: Scenario = Scenario {
    name: "replaced-writer",
    summary: "a node writes more than its queues hold while others take over its slots: they receive every \
              write",
    evidence: &[WRITE],
    ..Scenario::on(4, |world, nodes| Box::pin(replaced(world, nodes)))
};

pub(super) const EARLY: Scenario = Scenario {
    name: "early-writer",
    summary: "an isolated node writes with its clock ahead, returns and stops: it reports an error if peers \
              lack writes",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, nodes| Box::pin(early(world, nodes)))
};

pub(super) const LOST: Scenario = Scenario {
    name: "lost-writer",
    summary: "a node crashes after its writes reached one peer, and that peer is stopped: the peer forwards \
              them",
    // One of three nodes would hand its slots over, which delivers the writes as well.
    nodes_default: 5,
    script: |world, nodes| Box::pin(lost(world, nodes)),
    ..EARLY
};

pub(super) const BROKEN_REPAIR: Scenario = Scenario {
    name: "broken-repair",
    summary: "a node is isolated while sync repairs an overflow, and stops: it reports an error if peers lack writes",
    script: |world, nodes| Box::pin(broken_repair(world, nodes)),
    ..EARLY
};

const WRITER: usize = 0;
const KEYS: usize = 40;
/// Time without contact to any peer after which a node trusts its own clock.
const ALONE_AFTER: Duration = Duration::from_secs(310);

async fn replaced(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let tuning = Tuning {
        outbox_keys_limit: rng.random_range(1..=5),
        rebalance_after: Duration::from_secs(2),
        ..Tuning::default()
    };
    let cluster = Cluster::new(world.clone().with_replicas(THREE_OWNERS), nodes, tuning, Writers::Workload);
    let others = start_and_cut(&cluster).await;
    let written = write(&cluster).await;
    all_settled(&cluster, &others).await;
    pass(&cluster, rng.millis(0..5_000)).await;
    world.network().set_faults(LinkFaults::latency(rng.random_range(1..=300)));
    cluster.join_sides();
    let rule = "after a partition both sides hold the union";
    eventually(&cluster, rule, CONVERGENCE_BOUND, || missing(&cluster, &written)).await;
    Figures { acked_writes: written.len() as u64, ..end(&cluster).await }
}

async fn early(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let mut tuning = Tuning::default();
    // A removed writer syncs its slots before it stops. One that is still a member relies on its queues.
    if world.seed().is_multiple_of(2) {
        tuning.rebalance_after = Duration::from_secs(3_600);
    }
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Workload);
    start_and_cut(&cluster).await;
    cluster.jump_clock(WRITER, rng.random_range(5_000..60_000));
    pass(&cluster, ALONE_AFTER).await;
    let written = write(&cluster).await;
    cluster.heal();
    pass(&cluster, rng.millis(0..30_000)).await;
    stop_writer(&cluster, &written).await
}

async fn broken_repair(world: World, nodes: usize) -> Figures {
    let tuning = Tuning {
        outbox_keys_limit: world.rng("events").random_range(1..=5),
        sync_interval: Duration::from_secs(3_600),
        ..Tuning::default()
    };
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Workload);
    start_settled(&cluster).await;
    pass(&cluster, Duration::from_secs(5)).await;
    world.network().set_faults(LinkFaults::latency(50));
    let (meter, written) = (cluster.meter(), write(&cluster).await);
    // The queues have drained by the time that a session compares digests.
    poll_until(CONVERGENCE_BOUND, Duration::from_millis(5), || meter.read().get(Count::SYNC_REQUESTS) > 0)
        .await;
    cluster.isolate(WRITER);
    pass(&cluster, Duration::from_secs(30)).await;
    stop_writer(&cluster, &written).await
}

async fn stop_writer(cluster: &Cluster, written: &[String]) -> Figures {
    if cluster.stop(WRITER).await.is_ok() {
        let rule = "a node that stops without an error has handed everything over";
        eventually(cluster, rule, CONVERGENCE_BOUND, || missing(cluster, written)).await;
    }
    Figures { acked_writes: written.len() as u64, ..end(cluster).await }
}

async fn lost(world: World, nodes: usize) -> Figures {
    // A long interval keeps regular sync sessions from interfering.
    let tuning = Tuning { sync_interval: Duration::from_secs(3_600), ..Tuning::default() };
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Workload);
    let heir = nodes - 1;
    start_counting(&cluster).await;
    // Also wait out the sync sessions that follow the start.
    pass(&cluster, Duration::from_secs(5)).await;
    cluster.cut(Cut::BothWays, &[WRITER], &cluster.running()[WRITER + 1..heir]);
    let written = write(&cluster).await;
    pass(&cluster, Duration::from_secs(1)).await;
    cluster.crash(WRITER);
    // Wait until the writer is considered down but has not been removed yet.
    pass(&cluster, world.rng("events").millis(15_000..25_000)).await;
    // The result does not matter, because this node has no writes of its own.
    let _ = cluster.stop(heir).await;
    let rule = "a stopping node forwards the writes of a crashed node";
    eventually(&cluster, rule, CONVERGENCE_BOUND, || missing(&cluster, &written)).await;
    Figures { acked_writes: written.len() as u64, ..end(&cluster).await }
}

/// Starts all nodes and isolates the writer. Returns the other nodes.
async fn start_and_cut(cluster: &Cluster) -> Vec<usize> {
    start_counting(cluster).await;
    cluster.isolate(WRITER);
    cluster.all_but(&[WRITER])
}

/// Writes all keys on the writer, and returns those that were acknowledged.
async fn write(cluster: &Cluster) -> Vec<String> {
    let mut written = Vec::new();
    for key in (0..KEYS).map(|number| format!("alone-{number}")) {
        if let Some(cache) = cluster.cache(WRITER)
            && cache.set(key.clone(), issue(cluster, &key, key.clone())).await.is_ok()
        {
            written.push(key);
        }
    }
    written
}

/// Describes one of the keys that another node does not serve.
async fn missing(cluster: &Cluster, keys: &[String]) -> Option<String> {
    match cluster.cache(WRITER + 1)?.get_many(keys).await {
        Ok(shown) => shown.iter().position(Option::is_none).map(|key| format!("{} is missing", keys[key])),
        Err(error) => Some(error.to_string()),
    }
}
