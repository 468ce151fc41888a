//! Scenarios in which one node is the primary of all keys, and faults strike at chosen moments.
//!
//! Most scenarios are a series of [`episode`]s, whose histories are checked against the promises of routing. Odd seeds
//! run with `--partition majority` and `--route all`.

mod crashes;
mod episode;
mod flushes;
mod history;
mod links;
mod partitions;
mod pauses;
mod rules;

use super::*;

/// The primary of a healthy cluster, and the node that follows it in the order of candidates.
const PRIMARY: usize = 0;
const SUCCESSOR: usize = 1;
/// A member that is neither.
const THIRD: usize = 2;

/// Maximum time until a dead primary is noticed, and until its successor answers if nothing else has failed.
const NOTICE_BOUND: Duration = Duration::from_secs(4);
/// Maximum time without service after any other fault. The nodes may have to notice two failures in turn.
const SERVICE_BOUND: Duration = Duration::from_secs(10);

pub(in crate::scenario) const CRASHES: Scenario = Scenario {
    name: "failover",
    summary: "the successor of a dead primary serves within 4 s, and has its writes and their replies",
    script: |world, nodes| Box::pin(run(Stage::draw(world, nodes, Tuning::default()), crashes::check)),
    ..ROUTING
};

pub(in crate::scenario) const UNFINISHED_UNITS: Scenario = Scenario {
    name: "unfinished-units",
    summary: "a transaction is whole or absent if its primary dies while sending it, beside frequent syncs",
    script: |world, nodes| {
        let tuning = Tuning { sync_interval: SECOND / 4, ..Tuning::default() };
        Box::pin(run(Stage::draw(world, nodes, tuning), crashes::check_units))
    },
    ..ROUTING
};

pub(in crate::scenario) const PAUSES: Scenario = Scenario {
    name: "pauses",
    summary: "a node that was paused, also in the middle of a command, answers nothing from old data",
    script: |world, nodes| Box::pin(run(Stage::draw(world, nodes, Tuning::default()), pauses::check)),
    ..ROUTING
};

pub(in crate::scenario) const BROKEN_LINKS: Scenario = Scenario {
    name: "broken-links",
    summary: "one broken link leaves one primary, also if the primary or the relay dies next",
    script: |world, nodes| Box::pin(run(Stage::draw(world, nodes, Tuning::default()), links::check)),
    ..ROUTING
};

pub(in crate::scenario) const SIDES: Scenario = Scenario {
    name: "sides",
    summary: "both sides of a partition continue, or only a majority does, also while members join and leave",
    script: |world, nodes| {
        let stage = Stage::new(world, (nodes, nodes + partitions::NEWCOMERS), Tuning::default());
        Box::pin(run(stage, partitions::check))
    },
    ..ROUTING
};

pub(in crate::scenario) const FLUSHES: Scenario = Scenario {
    name: "flushes",
    summary: "an answered flush has reached the connected members, and a majority if the cluster needs one",
    script: |world, nodes| Box::pin(run(Stage::draw(world, nodes, Tuning::default()), flushes::check)),
    ..ROUTING
};

impl Stage {
    fn draw(world: World, nodes: usize, tuning: Tuning) -> Self {
        let nodes = if nodes == 3 && world.rng("size").random_ratio(1, 4) { 5 } else { nodes };
        Self::new(world, (nodes, nodes), tuning)
    }

    fn new(world: World, (founders, nodes): (usize, usize), tuning: Tuning) -> Self {
        let rng = world.rng("failover");
        let needs_majority = world.seed() % 2 == 1;
        world.parameter("cluster_nodes", nodes);
        world.parameter("needs_majority", needs_majority);
        let cluster = Cluster::new(world, nodes, tuning, Writers::Anyone);
        Self { founders, ..Self::prepare(cluster, needs_majority, CLOCK_RATE_ERROR, rng) }
    }

    /// Checks that the nodes send no more than an idle cluster does, as long as no command is routed.
    async fn check_unrouted(&self) -> Result<(), Failed> {
        const SECONDS: u32 = 20;
        let cluster = &self.cluster;
        for node in cluster.running() {
            call_once(cluster, node, "local", &["INCR", &format!("{SEQUENTIAL_MARK}unrouted")]).await?;
        }
        // The nodes have just met, and the first sync sessions do more than later ones.
        sleep(3 * cluster.tuning().sync_interval).await;
        let meter = cluster.meter();
        sleep(SECONDS * SECOND).await;
        if let Err(Broken { detail, .. }) = meter.read().require_idle(SECONDS.into(), 0, false) {
            cluster.violation("a cluster that routes nothing sends nothing more", detail);
        }
        Ok(())
    }
}

async fn run(stage: Stage, check: impl AsyncFnOnce(&Stage) -> Result<(), Failed>) -> Figures {
    let (cluster, founders) = (&stage.cluster, Vec::from_iter(0..stage.founders));
    if cluster.world().ownership().replicas.is_some() {
        cluster.violation("every member owns every key", "run this scenario without --replicas");
        return Figures::default();
    }
    start_each(cluster, &founders).await;
    let checked = if all_settled(cluster, &founders).await { check(&stage).await } else { Ok(()) };
    finish(cluster, checked).await
}
