//! A crashed member restarts without seeds. Its peers find it before it would found a cluster of its own.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "returning-founder",
    summary: "a member crashes and restarts without seeds: it serves only its former cluster, and its writes \
              stay readable while it rejoins",
    evidence: &[WRITE, RELEASED_SLOT],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(4)
};

/// The first seed of every node.
const FOUNDER: usize = 0;
/// How long the restarted node receives writes.
const LASTING: Duration = Duration::from_secs(20);

async fn script(world: World, nodes: usize) -> Figures {
    // Use the default tuning. If a short outbox overflowed, an owner would lack entries until it fetched them
    // from other nodes.
    let cluster =
        Cluster::new(world.clone().with_replicas(THREE_OWNERS), nodes, Tuning::default(), Writers::Workload);
    let mut rng = world.rng("founder");
    let all: Vec<usize> = (0..nodes).collect();
    start_each(&cluster, &all).await;
    if !all_count(&cluster, &all).await {
        return Figures::default();
    }
    let lineage = || cluster.engine(FOUNDER)?.configuration().map(|known| known.lineage());
    let founded = lineage();
    cluster.crash(FOUNDER);
    pass(&cluster, rng.millis(0..40_000)).await;
    cluster.check_start(FOUNDER, cluster.start_alone(FOUNDER).await);
    cluster.wait_until_serving(FOUNDER).await;
    ensure!(&cluster, lineage() == founded, "a node serves only as a part of its cluster", "{:?}", lineage());
    let (mut acked_writes, mut reads, until) = (0, 0, Instant::now() + LASTING);
    while let Some(cache) = cluster.cache(FOUNDER).filter(|_| Instant::now() < until) {
        let entry = |number: u64| (format!("alone-{number}"), Bytes::from(format!("value {number}")));
        let (key, value) = entry(acked_writes);
        cluster.ledger().lock().issue(key.as_bytes(), &value);
        match cache.set(key, value).await {
            Ok(_) => acked_writes += 1,
            Err(error) => world.violation("a serving node accepts writes", error.to_string()),
        }
        for _ in 0..5 {
            let (key, value) = entry(rng.random_range(0..acked_writes.max(1)));
            let shown = cache.get(&key).await;
            let rule = "a node returns the writes it acknowledged";
            ensure!(&cluster, shown == Ok(Some(value)), rule, "{key}: {shown:?}");
            reads += 1;
        }
        sleep(rng.millis(1..=100)).await;
    }
    all_count(&cluster, &all).await;
    Figures { acked_writes, reads, ..end(&cluster).await }
}
