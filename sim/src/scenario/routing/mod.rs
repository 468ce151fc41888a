//! Scenarios in which Redis clients at every node rely on routing, while the primary restarts, crashes and is
//! partitioned.
//!
//! All keys start with [`SEQUENTIAL_MARK`], so the ledger ignores them and the scripts check their values.

mod counters;
mod expiries;
pub(super) mod failover;
mod faults;
mod group_creation;
mod groups;
mod hyperloglogs;
mod interleavings;
mod messages;
pub(super) mod one_redis;
mod queues;
mod registers;
mod scripts;
mod turns;

use self::faults::{Disruption, await_one_primary, primary_of, repeat_during};
use self::interleavings::links_from_primary;
use crate::harness::prelude::*;

/// A link on which a reply often overtakes the write that was sent before it.
const SHUFFLING: LinkFaults = LinkFaults { reorder_share: 0.3, hold_back_ms_max: 50, ..LinkFaults::NONE };
/// A link that messages through a third node overtake. It stays below the limit at which a member lags.
const SLOW: LinkFaults = LinkFaults::latency(90);
/// A link that is too slow for the replication barrier, but fast enough for the failure detector.
const LAGGING: LinkFaults = LinkFaults::latency(700);

pub(super) const ROUTING: Scenario = Scenario {
    name: "routing",
    summary: "routed commands take effect in one order, and continue when their primary fails",
    ..Scenario::on(3, |world, nodes| Box::pin(run(world, nodes, check_routing)))
};

pub(super) const QUEUES: Scenario = Scenario {
    name: "queues",
    summary: "a list delivers each element once, unless its primary crashes or is partitioned",
    script: |world, nodes| Box::pin(run(world, nodes, queues::check)),
    ..ROUTING
};

pub(super) const GROUPS: Scenario = Scenario {
    name: "groups",
    summary: "a consumer group delivers every entry, and keeps it pending until it is acknowledged",
    script: |world, nodes| {
        let tuning = groups::draw_tuning(&world);
        Box::pin(run_tuned(world, nodes, tuning, groups::check))
    },
    ..ROUTING
};

pub(super) const SCRIPTS: Scenario = Scenario {
    name: "scripts",
    summary: "scripts are atomic, run at most once, and are found through every node",
    script: |world, nodes| Box::pin(run(world, nodes, scripts::check)),
    ..ROUTING
};

pub(super) const MESSAGES: Scenario = Scenario {
    name: "messages",
    summary: "subscribers receive each message once and in order, or are disconnected",
    script: |world, nodes| Box::pin(run(world, nodes, messages::check)),
    ..ROUTING
};

pub(super) const TURNS: Scenario = Scenario {
    name: "turns",
    summary: "blocked clients go before later commands, take turns across nodes, and time out on time",
    script: |world, nodes| Box::pin(run(world, nodes, turns::check)),
    ..ROUTING
};

pub(super) const EXPIRIES: Scenario = Scenario {
    name: "expiries",
    summary: "subscribers learn of each expiry once, also if the node that should report it crashes",
    script: |world, nodes| Box::pin(run(world, nodes, expiries::check)),
    ..ROUTING
};

pub(super) const HYPERLOGLOGS: Scenario = Scenario {
    name: "hyperloglogs",
    summary: "additions to a HyperLogLog at all nodes count, also across a partition",
    script: |world, nodes| Box::pin(run(world, nodes, hyperloglogs::check)),
    ..ROUTING
};

async fn check_routing(cluster: &Cluster) -> Result<(), Failed> {
    interleavings::check_races(cluster, "race").await?;
    interleavings::check_release(cluster).await?;
    interleavings::check_jobs(cluster).await?;
    interleavings::check_transactions(cluster).await?;
    if cluster.owners() > 1 {
        counters::check_returning_primary(cluster).await?;
    }
    let has_bad_network = cluster.world().rng("last fault").random();
    let last = if has_bad_network { Disruption::BadNetwork } else { Disruption::WrongClock };
    for fault in Disruption::draw(cluster).into_iter().chain((cluster.owners() > 1).then_some(last)) {
        let counters = counters::Counters::new(cluster, fault, counters::Via::Commands);
        let registers = registers::Registers::new(cluster, fault);
        let step = async |client: &mut _| {
            registers.step(client).await?;
            counters.step(client).await
        };
        repeat_during(cluster, fault, "all", step).await?;
        registers.check();
        counters.check().await?;
    }
    interleavings::check_races(cluster, "healed-race").await?;
    if cluster.owners() == cluster.len() {
        interleavings::check_wait(cluster).await?;
    }
    counters::check_stopping_receiver(cluster).await
}

/// Starts a cluster whose size, links and clocks are drawn from the seed, and runs `check` on it.
async fn run(world: World, nodes: usize, check: impl AsyncFnOnce(&Cluster) -> Result<(), Failed>) -> Figures {
    run_tuned(world, nodes, Tuning::default(), check).await
}

async fn run_tuned(
    world: World,
    nodes: usize,
    tuning: Tuning,
    check: impl AsyncFnOnce(&Cluster) -> Result<(), Failed>,
) -> Figures {
    let world = world.with_replicas(THREE_OWNERS);
    let mut rng = world.rng("routing");
    // With more nodes than replicas, each slot has its own primary.
    let nodes = if nodes == 3 && rng.random_ratio(1, 3) { rng.random_range(4..=5) } else { nodes };
    world.parameter("cluster_nodes", nodes);
    let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Anyone);
    draw_conditions(&cluster, &mut rng);
    cluster.start_all().await;
    let checked =
        if all_settled(&cluster, &cluster.running()).await { check(&cluster).await } else { Ok(()) };
    finish(&cluster, checked).await
}

/// The cluster on which episodes are played. Every member owns every key.
#[derive(Clone)]
struct Stage {
    cluster: Cluster,
    /// The number of nodes that start at once.
    founders: usize,
    needs_majority: bool,
    /// The faults that all links have between the episodes.
    links: LinkFaults,
}

impl Stage {
    /// Configures the nodes, and draws the links and the clocks. Each steady clock is off by `rate_error`.
    fn prepare(cluster: Cluster, needs_majority: bool, rate_error: f64, mut rng: SmallRng) -> Self {
        if needs_majority {
            cluster.configure(|_, builder| builder.partition(Partition::Majority).route(Route::All));
        }
        for node in 0..cluster.len() {
            cluster.clock(node).set_steady_rate(1.0 + if rng.random() { rate_error } else { -rate_error });
        }
        let links = draw_conditions(&cluster, &mut rng);
        Self { founders: cluster.len(), cluster, needs_majority, links }
    }

    /// Ends all partitions and delays.
    fn mend_links(&self) {
        self.cluster.join_sides();
        self.cluster.world().network().heal();
        self.cluster.world().network().set_faults(self.links);
    }
}

/// Draws the links and the clocks of a healthy cluster. Returns the links' faults.
fn draw_conditions(cluster: &Cluster, rng: &mut SmallRng) -> LinkFaults {
    let links = LinkFaults {
        latency_ms: rng.random_range(1..=10),
        jitter_ms: rng.random_range(0..=3),
        reorder_share: if rng.random() { 0.1 } else { 0.0 },
        hold_back_ms_max: 30,
        ..LinkFaults::NONE
    };
    set_links(cluster.world(), links);
    if rng.random() {
        skew_clocks(cluster, rng);
    }
    links
}

async fn finish(cluster: &Cluster, checked: Result<(), Failed>) -> Figures {
    require_ok(cluster, checked, "commands succeed in a healthy cluster");
    converge_and_end(cluster).await
}

/// Returns a key in the slot whose primary the faults strike.
fn key_named(name: impl std::fmt::Display) -> String {
    format!("{SEQUENTIAL_MARK}{{routed}}{name}")
}

/// Runs `work` while `links`, each from one node to another, have `faults`.
async fn with_links<T>(
    cluster: &Cluster,
    links: &[(usize, usize)],
    faults: LinkFaults,
    work: impl Future<Output = T>,
) -> T {
    links.iter().for_each(|(from, to)| cluster.slow_down(*from, *to, Some(faults)));
    let result = work.await;
    links.iter().for_each(|(from, to)| cluster.slow_down(*from, *to, None));
    // Later datagrams queue behind the slow ones.
    sleep(Duration::from_millis(faults.latency_ms)).await;
    result
}
