//! A cluster is partitioned, and new nodes start on the smaller side. Only the larger side can reach quorums,
//! and consistency `One` works on both.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "minority",
    summary: "a partition leaves the smaller side without quorums, even if new nodes start there; both \
              sides keep serving at One",
    evidence: &[
        Evidence::new("a quorum refused on the smaller side", |report| {
            report.figures.sides.refused_on_smaller > 0
        }),
        Evidence::new("a quorum refused at a node that started on the smaller side", |report| {
            report.figures.sides.refused_at_newcomers > 0
        }),
        Evidence::new("a write at One on the smaller side", |report| report.figures.sides.one_on_smaller > 0),
        Evidence::new("a quorum on the larger side", |report| report.figures.sides.quorums_on_larger > 0),
    ],
    ..Scenario::on(7, |world, nodes| Box::pin(script(world, nodes))).down_to(5)
};

/// Number of nodes that start during the partition.
const NEWCOMERS: usize = 2;
/// Maximum time until each node on the larger side reaches a quorum again.
const QUORUM_BOUND: Duration = Duration::from_secs(15);

/// The outcomes of operations on the two sides of a partition.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct SideTally {
    /// Operations on members of the smaller side that found no quorum.
    pub refused_on_smaller: u64,
    /// Operations that found no quorum on nodes that started on the smaller side.
    pub refused_at_newcomers: u64,
    /// Writes at consistency `One` that were acknowledged on the smaller side.
    pub one_on_smaller: u64,
    /// Writes that a quorum on the larger side acknowledged.
    pub quorums_on_larger: u64,
}

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    let mut rng = world.rng("sides");
    let mut members: Vec<usize> = (0..nodes - NEWCOMERS).collect();
    start_each(&cluster, &members).await;
    draw_links(&world);
    let clients = QuorumClients::start(&cluster, 2);
    let workload = draw_workload_without_flushes(&cluster);
    let mut tally = SideTally::default();
    if all_count(&cluster, &members).await {
        pass(&cluster, rng.millis(0..5_000)).await;
        members.shuffle(&mut rng);
        let (smaller, larger) = members.split_at(rng.random_range(1..=(members.len() - 1) / 2));
        let newcomers: Vec<usize> = (nodes - NEWCOMERS..nodes).collect();
        cluster.cut(Cut::BothWays, &[smaller, &newcomers].concat(), larger);
        start_each(&cluster, &newcomers).await;
        tally = try_both(&cluster, &mut rng, smaller, &newcomers, larger).await;
        cluster.join_sides();
    }
    let quorum = clients.stop().await;
    Figures { quorum, sides: tally, ..heal_and_check(&cluster, workload, Duration::ZERO).await }
}

/// Issues writes on both sides for a while, longer than it takes to remove the unreachable members.
async fn try_both(
    cluster: &Cluster,
    rng: &mut SmallRng,
    smaller: &[usize],
    newcomers: &[usize],
    larger: &[usize],
) -> SideTally {
    let mut tally = SideTally::default();
    let rounds = rng.random_range(1..=12);
    for round in 0..rounds {
        for (side, refused) in
            [(smaller, &mut tally.refused_on_smaller), (newcomers, &mut tally.refused_at_newcomers)]
        {
            let Some(&node) = side.choose(rng) else { continue };
            let Some(cache) = cluster.cache(node) else { continue };
            match write(cluster, &cache, Consistency::Quorum, &format!("smaller {round}")).await {
                Err(CacheError::NoQuorum { .. }) => *refused += 1,
                Err(_) => {}
                // For some keys, most owners may be on this side.
                Ok(()) if cluster.owners() < cluster.len() => {}
                Ok(()) => {
                    let detail = format!("{} had one", node_name(node));
                    cluster.violation("no quorum on the smaller side", detail);
                }
            }
        }
        let one = smaller.choose(rng).and_then(|node| cluster.cache(*node));
        if let Some(one) = one
            && write(cluster, &one, Consistency::One, &format!("one {round}")).await.is_ok()
        {
            tally.one_on_smaller += 1;
        }
        pass(cluster, rng.millis(0..5_000)).await;
    }
    for node in larger {
        let deadline = Instant::now() + QUORUM_BOUND;
        // For some keys, most owners may be on the other side, so each attempt uses a different key.
        for attempt in 0.. {
            let Some(cache) = cluster.cache(*node) else { break };
            if write(cluster, &cache, Consistency::Quorum, &format!("larger {attempt}")).await.is_ok() {
                tally.quorums_on_larger += 1;
                break;
            }
            if Instant::now() >= deadline {
                let detail = format!("{}: none within {QUORUM_BOUND:?}", node_name(*node));
                cluster.violation("the larger side has quorums", detail);
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    tally
}

async fn write(cluster: &Cluster, cache: &Cache, level: Consistency, what: &str) -> Result<(), CacheError> {
    let key = format!("side {what}");
    let value = issue(cluster, &key, format!("at {} {what}", cache.engine().node()));
    cache.set(key, value).consistency(level).await.map(|_| ())
}
