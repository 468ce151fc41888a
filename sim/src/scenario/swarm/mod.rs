//! Swarm testing: each seed draws its own cluster, clients and faults, to find combinations of faults that no
//! directed scenario covers.

mod faults;

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use serde::Serialize;
use tokio::time::sleep;

use super::common::{
    CLOCK_MS_MAX, all_count, draw_cluster_tuned, draw_links, draw_settings, end, heal, pass, start,
};
use super::{Evidence, Figures, MET, Scenario, Script, eviction};
use crate::cluster::{Cluster, Cut, SEEDS};
use crate::net::LinkFaults;
use crate::runner::World;
use crate::workload::{
    LockClients, LockTally, Pressure, QUORUM_KEYS, QuorumClients, QuorumSettings, Workload,
};
use faults::{Fault, Faults};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "swarm",
    summary: "each seed chooses its own cluster, clients and mix of faults",
    nodes_default: 7,
    nodes_min: 3,
    evidence: &[Evidence { what: "an acknowledged write", met: |report| report.figures.acked_writes > 0 }],
    script: |world, nodes| -> Script { Box::pin(script(world, nodes)) },
};

/// Maximum time for the nodes to collect all tombstones.
const FORGET_BOUND: Duration = Duration::from_secs(300);
/// Memory for a store's records of past nodes, which it needs however few keys it holds. Without this
/// allowance no key would fit.
const HISTORY_BYTES: u64 = 40_000;

/// The randomly drawn parameters of one run.
#[derive(Debug, Serialize)]
struct Plan {
    nodes: usize,
    /// The number of owners of each key. `None` means all nodes.
    owners: Option<NonZeroU16>,
    rebalance_after: Duration,
    sync_interval: Duration,
    /// The number of nodes with a tight memory limit, counted from the last node.
    full: usize,
    /// How much hotter some keys are than others.
    skew: i32,
    quorum: QuorumSettings,
    lasting: Duration,
    /// Maximum time between two faults.
    calm: Duration,
    /// Maximum duration of a fault.
    fault: Duration,
    weights: BTreeMap<Fault, u32>,
    /// Whether partitions are timed to separate the nodes that know a new configuration from those that do
    /// not.
    ambush: bool,
    /// The length of a pause in the middle of the run, so that tombstones are collected while some nodes are
    /// unreachable.
    rest: Option<Duration>,
    /// How long clients continue after the faults, so that tombstones are collected meanwhile. If set, all
    /// tombstones must be collected in the end.
    calm_after: Option<Duration>,
    /// Whether a majority of a slot's owners may be lost at once, and whether dead nodes and a partition outlast the faults.
    is_reckless: bool,
    accepts_loss: bool,
    uses_locks: bool,
}

impl Plan {
    fn draw(rng: &mut SmallRng, world: &World, nodes_max: usize) -> Self {
        let nodes = rng.random_range(3..=nodes_max.max(3));
        let asked_for = world.ownership();
        let drawn = [None, NonZeroU16::new(2), NonZeroU16::new(3), NonZeroU16::new(3), NonZeroU16::new(5)];
        let owners = asked_for.replicas.or(drawn.choose(rng).copied().flatten());
        let rebalance_after = Duration::from_secs(*[2, 5, 15, 60].choose(rng).unwrap_or(&60));
        let evicts = rng.random_ratio(1, 2);
        // Some kinds of fault are disabled entirely, because they may mask the bugs that others provoke.
        let ambush = rng.random_ratio(1, 4);
        let weight = |fault| {
            let is_out = matches!(fault, Fault::Cut | Fault::OneWayCut) && ambush || rng.random_ratio(1, 3);
            (fault, if is_out { 0 } else { rng.random_range(1..=10) })
        };
        let weights = Fault::ALL.into_iter().map(weight).collect();
        Self {
            nodes,
            owners,
            sync_interval: Duration::from_secs(*[3, 5, 10, 30].choose(rng).unwrap_or(&30)),
            rebalance_after: asked_for.rebalance_after().unwrap_or(rebalance_after),
            full: if evicts { rng.random_range(1..=nodes) } else { 0 },
            skew: *[1, 1, 3, 8].choose(rng).unwrap_or(&1),
            quorum: QuorumSettings {
                clients: rng.random_range(0..=4),
                deletes: rng.random(),
                value_bytes_max: if rng.random_ratio(1, 4) { 60_000 } else { 0 },
            },
            lasting: Duration::from_secs(rng.random_range(10..=90)),
            calm: Duration::from_millis(rng.random_range(200..=8_000)),
            fault: Duration::from_millis(rng.random_range(500..=30_000)),
            weights,
            ambush,
            rest: None,
            calm_after: rng.random_ratio(1, 4).then(|| Duration::from_secs(rng.random_range(40..=100))),
            is_reckless: world.rng("reckless").random_ratio(1, 3),
            accepts_loss: world.rng("accepts loss").random_ratio(3, 4),
            uses_locks: world.rng("uses locks").random_ratio(1, 3),
        }
    }

    /// Shortens the plan, as most runs do. A pair of faults usually needs only seconds to violate a rule, so
    /// a sweep of short runs covers more pairs.
    fn abridge(&mut self, rng: &mut SmallRng) {
        // It takes five nodes to lose two owners of a slot and keep a majority.
        let sizes = if self.is_reckless { [3, 4, 5, 5, 6, 7] } else { [3, 3, 3, 4, 4, 5] };
        self.nodes = self.nodes.min(*sizes.choose(rng).unwrap_or(&3));
        self.lasting = Duration::from_secs(rng.random_range(3..=15));
        self.fault = self.fault.min(Duration::from_secs(8));
        self.calm = self.calm.min(Duration::from_secs(2));
        self.sync_interval = self.sync_interval.min(Duration::from_secs(5));
        self.calm_after = None;
        self.full = if rng.random() && self.full > 0 { self.nodes } else { self.full.min(self.nodes) };
        if self.nodes <= 4 && rng.random_ratio(1, 3) {
            self.rest = Some(Duration::from_secs(rng.random_range(35..=70)));
            self.fault = Duration::from_secs(90);
        }
    }
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("swarm");
    let mut plan = Plan::draw(&mut rng, &world, nodes);
    let mut length = world.rng("length");
    let is_brief = length.random_ratio(31, 32);
    if is_brief {
        plan.abridge(&mut length);
    }
    if plan.is_reckless {
        // Failures must overlap for a slot to lose most of its owners.
        plan.weights.entry(Fault::Crash).and_modify(|weight| *weight += 8);
        plan.fault = plan.fault.max(Duration::from_secs(15));
    }
    let quorum_keys = if plan.full > 0 && length.random() { 12 } else { QUORUM_KEYS };
    world.parameter("plan", &plan);
    let world = match plan.owners {
        Some(owners) => world.with_replicas(owners),
        None => world,
    };
    let tuning = Tuning {
        rebalance_after: plan.rebalance_after,
        sync_interval: plan.sync_interval,
        ..Tuning::default()
    };
    let cluster = draw_cluster_tuned(&world, plan.nodes, &tuning);
    if !plan.accepts_loss {
        cluster.never_accept_loss();
    }
    if plan.uses_locks {
        cluster.use_locks();
    }
    let zones: Vec<Option<u8>> = match rng.random_ratio(1, 3) {
        true => (0..plan.nodes).map(|_| Some(rng.random_range(0..3))).collect(),
        false => vec![None; plan.nodes],
    };
    cluster.place_in_zones(&zones);
    let keys = rng.random_range(20..300);
    let policy =
        if world.rng("policy").random() { EvictionPolicy::AllKeysLru } else { EvictionPolicy::AllKeysLfu };
    world.parameter("policy", policy);
    for node in plan.nodes - plan.full..plan.nodes {
        let least = eviction::limit_bytes(&mut rng, keys * cluster.owners() / plan.nodes) + HISTORY_BYTES;
        let bytes = least * [1, 1, 2, 4].choose(&mut rng).unwrap_or(&1);
        cluster.limit_memory(node, MemoryLimit { bytes: Some(bytes), policy });
    }
    let founders: Vec<usize> = (0..rng.random_range(plan.nodes / 2 + 1..=plan.nodes)).collect();
    for node in &founders {
        start(&cluster, *node).await;
    }
    draw_links(&world);
    all_count(&cluster, &founders).await;
    let clients = QuorumClients::start_over(&cluster, plan.quorum, quorum_keys);
    let settings = draw_settings(&cluster, |settings, _| {
        settings.keys = keys;
        if is_brief {
            // The final checks wait for the longest TTL.
            settings.ttl_ms_max = settings.ttl_ms_max.min(4_000);
        }
        if plan.quorum.clients > 0 {
            settings.flush_permille = 0;
        }
    });
    let workload = Workload::start_skewed(&cluster, settings, plan.skew);
    let pressure = (plan.full > 0).then(|| Pressure::start(&cluster));
    let lock_clients = plan.uses_locks.then(|| LockClients::start(&cluster, 3));
    let mut faults = Faults::new(&cluster, &plan, founders.into_iter().collect());
    let ambush =
        plan.ambush.then(|| tokio::spawn(lie_in_ambush(cluster.clone(), world.rng("ambush"), plan.fault)));
    let drawn = faults.strike(&mut rng).await;
    if let Some(ambush) = ambush {
        ambush.abort();
        // The task only ends by being aborted.
        let _ = ambush.await;
        cluster.join_sides();
    }
    faults.end_most(&mut world.rng("lasting faults")).await;
    if let Some(pressure) = pressure {
        // The filler writes can use more bandwidth than lossy links have, and then no new owner could be
        // filled.
        pressure.stop().await;
    }
    faults.await_leaving().await;
    on_good_links(&world, cluster.check_healing()).await;
    faults.end_all().await;
    world.parameter(MET, &faults.met.0);
    // Restart these nodes, because a departed node stays listed for a long time, and a node that has not met
    // all its seeds treats no entry as known to all members.
    let returning = (0..plan.nodes).filter(|node| *node < SEEDS || cluster.has_started(*node));
    for node in returning.filter(|node| !cluster.running().contains(node)) {
        start(&cluster, node).await;
    }
    on_good_links(&world, all_count(&cluster, &cluster.running())).await;
    if plan.is_reckless {
        on_good_links(&world, cluster.check_healing()).await;
    }
    if !plan.accepts_loss && !faults.has_lost_memory {
        cluster.check_nothing_lost();
    }
    let mut locks = LockTally::default();
    if let Some(clients) = lock_clients {
        on_good_links(&world, clients.check_progress()).await;
        locks = clients.stop().await;
    }
    if let Some(calm) = plan.calm_after {
        pass(&cluster, calm).await;
    }
    let quorum = clients.stop().await;
    if plan.full > 0 {
        return Figures {
            quorum,
            locks,
            faults: drawn,
            ..eviction::finish(&cluster, workload, settings).await
        };
    }
    let healed =
        heal(&cluster, workload, settings, Duration::from_millis(2 * CLOCK_MS_MAX.unsigned_abs())).await;
    if plan.calm_after.is_some() && healed.converged.is_some() {
        cluster.forget_the_dead(FORGET_BOUND).await;
        cluster.check_outcome();
    }
    Figures { quorum, locks, faults: drawn, ..end(&cluster, healed).await }
}

/// Runs `check` on faultless links. The time for healing is bounded only there: on lossy links it depends on
/// how much there is to copy.
async fn on_good_links(world: &World, check: impl Future) {
    world.network().set_faults(LinkFaults::NONE);
    check.await;
    draw_links(world);
}

/// Repeatedly partitions the nodes that know a new configuration from those that do not.
async fn lie_in_ambush(cluster: Cluster, mut rng: SmallRng, longest: Duration) {
    loop {
        sleep(Duration::from_millis(rng.random_range(1..=10))).await;
        let (mut knowing, mut others) = cluster.by_knowledge();
        if others.is_empty() {
            continue;
        }
        // Some of the other nodes stay with the informed side, and so are about to learn of the
        // configuration.
        others.shuffle(&mut rng);
        knowing.extend(others.drain(..rng.random_range(0..others.len())));
        cluster.cut(Cut::BothWays, &knowing, &others);
        sleep(longest.mul_f64(rng.random_range(0.0..1.0))).await;
        cluster.join_sides();
        sleep(Duration::from_secs(1)).await;
    }
}
