//! Many nodes start together. With `--nodes` this measures what a cluster of that size costs.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "formation",
    summary: "nodes that start within two seconds form their cluster in at most four configurations",
    evidence: &[Evidence::new("a datagram", |report| report.traffic.delivered > 0)],
    ..Scenario::on(9, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const STARTING: Duration = Duration::from_secs(2);
const CONFIGURATIONS_MAX: u64 = 4;
/// The duration of the idle measurement. It covers two lease renewals and three sync rounds.
const IDLE: Duration = Duration::from_secs(30);

async fn script(world: World, nodes: usize) -> Figures {
    let world = world.with_replicas(THREE_OWNERS);
    let cluster = Cluster::new(world.clone(), nodes, Tuning::default(), Writers::Anyone);
    let began = Instant::now();
    for node in 0..nodes {
        start(&cluster, node).await;
        sleep(STARTING / nodes as u32).await;
    }
    all_settled(&cluster, &cluster.running()).await;
    let formed_after_s = began.elapsed().as_secs_f64();
    cluster.inspect();
    let configurations = cluster.configurations();
    world.parameter("configurations", configurations);
    let rule = "nodes that start together are admitted together";
    ensure!(&cluster, configurations <= CONFIGURATIONS_MAX, rule, "{configurations} configurations");
    sleep(IDLE / 3).await;
    let before = world.network().traffic().delivered_bytes;
    sleep(IDLE).await;
    let bytes = world.network().traffic().delivered_bytes - before;
    world.parameter("idle_bytes_per_node_and_second", bytes / IDLE.as_secs() / nodes as u64);
    Figures { converged_after_s: Some(formed_after_s), ..end(&cluster).await }
}
