//! A member is down for maintenance while others restart. It keeps its slots for the announced time, and no
//! longer.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "maintenance",
    summary: "a member is down for maintenance while others restart; it keeps its place until maintenance \
              ends",
    evidence: &[Evidence::new("a membership check", |report| report.figures.reads > 0)],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes)))
};

const REBALANCE_AFTER: Duration = Duration::from_secs(5);
const WINDOW: Duration = Duration::from_secs(90);
const BOUND: Duration = Duration::from_secs(30);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let tuning = Tuning { rebalance_after: REBALANCE_AFTER, ..Tuning::default() };
    // Always use an explicit replica count. With `Replicas::All`, a stopped node leaves the cluster
    // permanently unless it knows that it is in maintenance.
    let replicas = NonZeroU16::new(if rng.random() { 3 } else { nodes as u16 });
    let cluster =
        draw_cluster_tuned(&replicas.into_iter().fold(world.clone(), World::with_replicas), nodes, &tuning);
    start_settled(&cluster).await;
    let away = rng.random_range(0..nodes);
    maintain(&cluster, rng.random_range(0..nodes), away, WINDOW).await;
    let fault = if rng.random() { Fault::Crash(away) } else { Fault::Stop(away) };
    fault.inject(&cluster).await;
    let others = cluster.running();
    let restarted = others[rng.random_range(0..others.len())];
    // With three owners, a second failure is too many. That node could not be filled before the first one
    // returns.
    if cluster.losable() > 1 {
        Fault::Crash(restarted).briefly(&cluster).await;
    }
    all_count(&cluster, &others).await;
    pass(&cluster, BOUND).await;
    if let Some(node) = others.iter().find(|node| !cluster.lists(**node, away)) {
        world.violation("a member in maintenance keeps its place", format!("n{node} has removed n{away}"));
    }
    let short = cluster.engine(restarted).and_then(|engine| engine.coverage());
    if short.is_none_or(|coverage| {
        coverage.short == 0 || coverage.ownerless > 0 || coverage.copies_min != cluster.owners() as u64 - 1
    }) {
        world.violation("missing copies are counted", format!("{short:?}"));
    }
    if rng.random() {
        maintain(&cluster, restarted, away, Duration::ZERO).await;
    } else {
        pass(&cluster, WINDOW - BOUND).await;
    }
    let keeper = || others.iter().find(|node| cluster.lists(**node, away));
    let amiss = async || keeper().map(|node| format!("n{node} still has n{away}"));
    eventually(&cluster, "maintenance ends", BOUND, amiss).await;
    Figures { reads: others.len() as u64, ..end(&cluster).await }
}

async fn maintain(cluster: &Cluster, asked: usize, member: usize, time: Duration) {
    let (Some(engine), Ok(name)) = (cluster.engine(asked), node_name(member).parse()) else { return };
    require_ok(cluster, engine.maintain(name, time).await, "a healthy cluster accepts a maintenance request");
}
