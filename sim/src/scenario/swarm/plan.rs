//! The parameters that a seed draws for the faults of a swarm run.

use super::faults::FaultKind;
use crate::cluster::SEEDS;
use crate::features::Features;
use crate::harness::prelude::*;
use crate::workload::{QUORUM_KEYS, QuorumSettings};

/// The randomly drawn parameters of one run.
#[derive(Debug, Serialize)]
pub(super) struct SwarmPlan {
    /// The report lists them separately.
    #[serde(skip)]
    pub(super) features: Features,
    /// The number of servers.
    pub(super) nodes: usize,
    pub(super) workers: usize,
    /// The number of owners of each key. `None` means all nodes.
    pub(super) owners: Option<NonZeroU16>,
    pub(super) rebalance_after: Duration,
    pub(super) sync_interval: Duration,
    /// The number of nodes with a tight memory limit, counted from the last node.
    pub(super) full: usize,
    /// What makes nodes remove tombstones at once, even without an absent member.
    pub(super) crowding: Option<Crowding>,
    /// The number of keys that clients end and use again.
    pub(super) reused_keys: usize,
    /// How much hotter some keys are than others.
    pub(super) skew: i32,
    pub(super) quorum: QuorumSettings,
    pub(super) quorum_keys: usize,
    pub(super) lasting: Duration,
    /// Maximum time between two faults.
    pub(super) calm: Duration,
    /// Maximum duration of a fault.
    pub(super) fault: Duration,
    pub(super) weights: BTreeMap<FaultKind, u32>,
    /// Whether partitions are timed to separate the nodes that know a new configuration from those that do
    /// not.
    pub(super) ambush: bool,
    /// The length of a pause in the middle of the run, so that tombstones are collected while some nodes are
    /// unreachable.
    pub(super) rest: Option<Duration>,
    /// How long clients continue after the faults, so that tombstones are collected meanwhile.
    pub(super) calm_after: Option<Duration>,
    /// Whether a majority of a slot's owners may be lost at once, and whether dead nodes and a partition outlast the faults.
    pub(super) is_reckless: bool,
    pub(super) accepts_loss: bool,
    pub(super) uses_locks: bool,
    /// Whether routed commands need a majority. Only a cluster in which all nodes own every key can require that.
    pub(super) needs_majority: bool,
    /// Whether a stall stops the node's tasks and timers too.
    pub(super) pauses: bool,
    /// Whether a cut breaks a single link.
    pub(super) breaks_links: bool,
    /// The number of clients that tag and invalidate values.
    pub(super) tag_clients: usize,
    /// Whether the nodes' code is delayed and fails at its marked points while the other faults last.
    pub(super) has_point_faults: bool,
    /// Whether batches and messages have tiny limits.
    pub(super) has_low_limits: bool,
    pub(super) is_brief: bool,
}

/// A shortage of room for tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Crowding {
    /// A tiny `tombstones_limit`.
    Count(usize),
    /// A memory limit under `noeviction`.
    Bytes(u64),
}

impl SwarmPlan {
    pub(super) fn draw(rng: &mut SmallRng, world: &World, nodes_max: usize) -> Self {
        let mut plan = Self::draw_long(rng, world, nodes_max);
        let mut length = world.rng("length");
        if length.random_ratio(31, 32) {
            plan.abridge(&mut length);
        }
        if plan.is_reckless {
            // Failures must overlap for a slot to lose most of its owners.
            plan.weights.entry(FaultKind::Crash).and_modify(|weight| *weight += 8);
            plan.fault = plan.fault.max(Duration::from_secs(15));
        }
        if plan.features.has(Feature::Workers) {
            let mut workers = world.rng("workers");
            plan.workers = workers.random_range(1..=2);
            plan.weights.insert(FaultKind::WorkerLinks, workers.random_range(1..=10));
        }
        if plan.full > 0 && length.random() {
            plan.quorum_keys = 12;
        }
        let mut removal = world.rng("removal");
        plan.reused_keys = removal.random_range(4..=12);
        plan.crowding = match removal.random_range(0..8) {
            0..3 => Some(Crowding::Count(removal.random_range(1..=20))),
            3..5 if plan.full == 0 => Some(Crowding::Bytes(removal.random_range(1_200_000..=1_600_000))),
            _ => None,
        };
        if matches!(plan.crowding, Some(Crowding::Bytes(_))) || plan.features.has(Feature::VolatileTtl) {
            // The data that may not be evicted must fit.
            plan.quorum.value_bytes_max = 0;
        }
        // Each policy needs a node.
        plan.full = plan.full.max(plan.features.policies().count());
        plan
    }

    /// Draws the servers that start first. The others may join later.
    pub(super) fn draw_founders(&self, rng: &mut SmallRng) -> Vec<usize> {
        let count = rng.random_range(self.nodes / 2 + 1..=self.nodes);
        // With the preset, a new cluster waits for all its seeds.
        let least = if self.has_preset() { SEEDS } else { 0 };
        (0..count.max(least)).collect()
    }

    /// Returns whether the nodes have the settings of `--preset one-redis`.
    pub(super) fn has_preset(&self) -> bool {
        self.needs_majority && self.features.has(Feature::Routes)
    }

    /// Returns whether nodes evict, because they are full or a namespace is.
    pub(super) fn evicts(&self) -> bool {
        self.full > 0 || self.features.has(Feature::Shares)
    }

    /// Returns whether a feature lies on a path that only the public interfaces take.
    pub(super) fn has_interface_clients(&self) -> bool {
        let features = [Feature::Routes, Feature::Workers, Feature::Loading, Feature::NearCopies];
        features.into_iter().any(|feature| self.features.has(feature))
    }

    fn draw_long(rng: &mut SmallRng, world: &World, nodes_max: usize) -> Self {
        let nodes = rng.random_range(3..=nodes_max.max(3));
        let asked_for = world.ownership();
        let features = features_of(world);
        let drawn = [None, NonZeroU16::new(2), NonZeroU16::new(3), NonZeroU16::new(3), NonZeroU16::new(5)];
        let drawn = drawn.choose(rng).copied().flatten().or(NonZeroU16::new(2));
        let owners = asked_for.replicas.or(drawn).filter(|_| features.has(Feature::PartialOwnership));
        let rebalance_after = Duration::from_secs(*[2, 5, 15, 60].choose(rng).unwrap_or(&60));
        // Some kinds of fault are disabled entirely, because they may mask the bugs that others provoke.
        let ambush = rng.random_ratio(1, 4);
        let weight = |fault| {
            let is_out =
                matches!(fault, FaultKind::Cut | FaultKind::OneWayCut) && ambush || rng.random_ratio(1, 3);
            (fault, if is_out { 0 } else { rng.random_range(1..=10) })
        };
        let weights = FaultKind::ALL.into_iter().map(weight).collect();
        Self {
            features,
            nodes,
            workers: 0,
            owners,
            sync_interval: Duration::from_secs(*[3, 5, 10, 30].choose(rng).unwrap_or(&30)),
            rebalance_after: asked_for.rebalance_after().unwrap_or(rebalance_after),
            full: if features.has_policy() { rng.random_range(1..=nodes) } else { 0 },
            crowding: None,
            reused_keys: 0,
            skew: *[1, 1, 3, 8].choose(rng).unwrap_or(&1),
            quorum: QuorumSettings {
                clients: rng.random_range(0..=4),
                deletes: rng.random(),
                value_bytes_max: if rng.random_ratio(1, 4) { 60_000 } else { 0 },
            },
            quorum_keys: QUORUM_KEYS,
            lasting: Duration::from_secs(rng.random_range(10..=90)),
            calm: rng.millis(200..=8_000),
            fault: rng.millis(500..=30_000),
            weights,
            ambush,
            rest: None,
            calm_after: rng.random_ratio(1, 4).then(|| Duration::from_secs(rng.random_range(10..=30))),
            is_reckless: world.rng("reckless").random_ratio(1, 3),
            accepts_loss: world.rng("accepts loss").random_ratio(3, 4),
            uses_locks: features.has(Feature::Locks),
            needs_majority: features.has(Feature::Majority),
            pauses: world.rng("pauses").random(),
            breaks_links: world.rng("breaks links").random_ratio(1, 4),
            tag_clients: if world.rng("uses tags").random() { 2 } else { 0 },
            has_point_faults: world.rng("has point faults").random(),
            has_low_limits: world.rng("has low limits").random(),
            is_brief: false,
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
        self.is_brief = true;
        self.full = if rng.random() && self.full > 0 { self.nodes } else { self.full.min(self.nodes) };
        if self.nodes <= 4 && rng.random_ratio(1, 3) {
            // Only the longer pause outlasts the time for which tombstones wait for an absent member.
            let shortest = if rng.random_ratio(1, 3) { ACCEPT_LOSS_AFTER } else { Duration::ZERO };
            let rest = shortest + Duration::from_secs(rng.random_range(15..=35));
            (self.rest, self.fault) = (Some(rest), 2 * rest);
        }
    }
}

/// Returns the features of the run. A requested number of owners overrides them.
fn features_of(world: &World) -> Features {
    let mut features = world.features();
    if world.ownership().replicas.is_some() {
        features.insert(Feature::PartialOwnership);
        features.remove(Feature::Majority);
    }
    features
}
