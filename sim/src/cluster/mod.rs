//! Real nodes on the simulated network, which can be started, stopped, crashed and partitioned.
//!
//! Each incarnation is observed from its first write until well after it stops. `inspect` has the checks that
//! run while nodes are up and after healing.

mod accounts;
mod clocks;
mod configuration;
mod convergence;
mod counts;
mod fault_points;
mod faults;
mod healing;
mod inspect;
mod lifecycle;
mod meter;
mod outcome;
mod queries;
mod recalls;
mod service;
mod settings;
mod usage;
mod workers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rumour::internals::{Engine, WallClock};
use rumour::placement::{Configuration, Lineage, RingEpoch};
use rumour::{Cache, ClusterKey, MemoryLimit, Node, NodeBuilder, Tuning};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::fault_points::Injector;
pub(crate) use self::meter::{Count, Meter, QUIET};
use crate::check::{Ledger, Tracer, Watch};
use crate::clock::SimClock;
use crate::features::Features;
use crate::net::node_address;
use crate::process::SimProcess;
use crate::runner::World;

/// Prefix of the keys that callers may load.
pub(crate) const LOADED_PREFIX: &str = "loaded:";
/// Prefix of some workload keys, which all map to one slot.
pub(crate) const TAGGED_PREFIX: &str = "{tag}-";
/// The namespace of the keys under `TAGGED_PREFIX`, if they have a memory limit of their own.
const TAGGED_NAMESPACE: &str = "tagged";
/// Prefix of the keys that have a source.
pub(crate) const ROW_PREFIX: &str = "row:";
/// Prefixes of the keys that clients invalidate while others scan.
pub(crate) const INVALIDATED_PREFIXES: [&str; 2] = ["page:", "feed:"];
/// Prefix of the keys whose changes invalidate the values that depend on them.
pub(crate) const PARENT_PREFIX: &str = "parent:";
/// Prefix of the strong keys, in a cluster that [uses locks](Cluster::use_locks).
pub(crate) const STRONG_PREFIX: &str = "strong:";
/// Prefix of the strong keys whose expiries have no limit.
pub(crate) const UNLIMITED_PREFIX: &str = "unlimited:";
/// The longest lease. It is short, because a quarantine lasts as long.
pub(crate) const LEASE_LIMIT: Duration = Duration::from_secs(6);
/// The largest error of a steady clock's rate that locks allow for.
pub(crate) const CLOCK_RATE_ERROR: f64 = 0.01;
/// Number of seed nodes that each node is configured with.
pub(crate) const SEEDS: usize = 3;
/// The memory of a simulated machine. No run reaches the default limit that follows from it.
pub(crate) const CONTAINER_BYTES: u64 = 16 << 30;
/// The minimum that a node allows, because simulated time also costs real time.
pub(crate) const ACCEPT_LOSS_AFTER: Duration = Duration::from_secs(120);
/// Maximum time for which a healthy cluster keeps a tombstone.
pub(crate) const REMOVAL_BOUND: Duration = Duration::from_secs(10);
/// Initial interval for polling a condition. It grows with each poll, because comparing all nodes is
/// expensive.
const POLL: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(500);

/// The nodes of one run. Cheap to clone; all clones are the same cluster.
///
/// Nodes are numbered from zero. A stopped node can be restarted with the same name and address, but with
/// empty memory.
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
}

struct Shared {
    world: World,
    nodes: usize,
    workers: usize,
    key: ClusterKey,
    tuning: Tuning,
    ledger: Arc<Mutex<Ledger>>,
    injector: Arc<Injector>,
    members: Mutex<Vec<Member>>,
    rng: Mutex<SmallRng>,
    sides: Mutex<Option<Vec<usize>>>,
    /// Number of entries in the memory of nodes that crashed, or that left without a complete handover.
    lost_entries: Mutex<u64>,
    /// Conflicts counted by stopped incarnations.
    past_conflicts: Mutex<u64>,
    clients_rest: AtomicBool,
    uses_locks: AtomicBool,
    routes_calls: AtomicBool,
    exercised: Mutex<Features>,
    /// The memory limit of each node. The default is unlimited.
    memory: Mutex<Vec<MemoryLimit>>,
    /// Each node's memory limit for the keys under `TAGGED_PREFIX`.
    tagged: Mutex<Vec<Option<u64>>>,
    /// Nodes that exceeded their memory limit at the last inspection, and since when.
    over_limit: Mutex<BTreeMap<String, Instant>>,
    /// The zone of each node, if it has one.
    zones: Mutex<Vec<Option<u8>>>,
    accept_loss_after: Mutex<Option<Duration>>,
    early_ms_max: Arc<OnceLock<u64>>,
    stores: OnceLock<Configure>,
    tracer: OnceLock<Arc<Tracer>>,
    settings: OnceLock<Configure>,
    /// Every configuration observed on any node, by lineage, epoch and revision.
    configurations: Mutex<BTreeMap<(Lineage, RingEpoch, u64), Configuration>>,
}

type Configure = Box<dyn Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync>;

/// One node name and its current incarnation.
struct Member {
    clock: SimClock,
    starts: u32,
    /// The process of the latest start.
    process: Option<SimProcess>,
    running: Option<Running>,
}

struct Running {
    node: Node,
    watch: Arc<Watch>,
}

impl WallClock for SimClock {
    fn now_ms(&self) -> u64 {
        Self::now_ms(self)
    }

    fn steady_ms(&self) -> Option<u64> {
        Self::steady_ms(self)
    }
}

impl Cluster {
    /// Creates a cluster of `nodes` nodes, without starting any.
    pub fn new(world: World, nodes: usize, tuning: Tuning, writers: Writers) -> Self {
        Self::with_workers(world, nodes, 0, tuning, writers)
    }

    /// Creates a cluster of `nodes` servers and some [workers](Self::workers), without starting any.
    pub(crate) fn with_workers(
        world: World,
        nodes: usize,
        workers: usize,
        mut tuning: Tuning,
        writers: Writers,
    ) -> Self {
        let all = nodes + workers;
        let mut rng = world.rng("cluster");
        if let Some(rebalance_after) = world.ownership().rebalance_after() {
            tuning.rebalance_after = rebalance_after;
        }
        let clock = || world.clock();
        let member = |_| Member { clock: clock(), starts: 0, process: None, running: None };
        let members = Mutex::new((0..all).map(member).collect());
        let shared = Shared {
            // The key determines the layout of the store's tables, so it must be derived from the seed.
            key: ClusterKey::from_bytes(rng.random()),
            world,
            nodes,
            workers,
            tuning,
            ledger: Arc::new(Mutex::new(Ledger::new(writers))),
            injector: Arc::default(),
            members,
            rng: Mutex::new(rng),
            sides: Mutex::new(None),
            lost_entries: Mutex::new(0),
            past_conflicts: Mutex::new(0),
            clients_rest: AtomicBool::new(false),
            uses_locks: AtomicBool::new(false),
            routes_calls: AtomicBool::new(false),
            exercised: Mutex::default(),
            memory: Mutex::new(vec![MemoryLimit::default(); all]),
            tagged: Mutex::new(vec![None; all]),
            over_limit: Mutex::default(),
            zones: Mutex::new(vec![None; nodes]),
            accept_loss_after: Mutex::new(Some(ACCEPT_LOSS_AFTER)),
            early_ms_max: Arc::default(),
            stores: OnceLock::new(),
            tracer: OnceLock::new(),
            settings: OnceLock::new(),
            configurations: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the world that the nodes run in.
    pub fn world(&self) -> &World {
        &self.shared.world
    }

    /// Records that a rule was broken.
    pub(crate) fn violation(&self, rule: &str, detail: impl Into<String>) {
        self.world().violation(rule, detail);
    }

    /// Returns the tuning of all nodes.
    pub fn tuning(&self) -> &Tuning {
        &self.shared.tuning
    }

    /// Returns the number of nodes, running or not.
    pub fn len(&self) -> usize {
        self.shared.nodes
    }

    /// Returns whether the cluster has no nodes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of owners of each key.
    pub fn owners(&self) -> usize {
        self.world()
            .ownership()
            .replicas
            .map_or(self.len(), |replicas| usize::from(replicas.get()).min(self.len()))
    }

    /// Returns how many nodes can fail at once while every key keeps a quorum of its owners.
    pub fn losable(&self) -> usize {
        (self.owners() - 1) / 2
    }

    /// Returns the engine of a running node. The engine is closed when the node stops.
    pub fn engine(&self, node: usize) -> Option<Engine> {
        self.shared.members.lock()[node].running.as_ref().map(|running| running.node.engine())
    }

    /// Returns the number of foreign copies on a running node.
    pub(crate) fn foreign_copies(&self, node: usize) -> Option<usize> {
        self.shared.members.lock()[node].running.as_ref().map(|running| running.node.foreign_copies())
    }

    /// Returns what a running node holds for its present and former peers.
    pub fn peer_resources(&self, node: usize) -> Option<rumour::internals::PeerResources> {
        self.shared.members.lock()[node].running.as_ref().map(|running| running.node.peer_resources())
    }

    /// Returns the cache of a running node.
    pub fn cache(&self, node: usize) -> Option<Cache> {
        self.shared.members.lock()[node].running.as_ref().map(|running| running.node.cache())
    }

    /// Makes the Rust calls of clients follow the nodes' route, as their Redis commands do.
    pub(crate) fn route_calls(&self) {
        self.shared.routes_calls.store(true, Ordering::Relaxed);
    }

    /// Returns the handle through which clients use a running node.
    pub(crate) fn client(&self, node: usize) -> Option<Cache> {
        let cache = self.cache(node)?;
        Some(if self.shared.routes_calls.load(Ordering::Relaxed) { cache.routed() } else { cache })
    }

    /// Returns the process of a node's latest start, which may have ended.
    pub(crate) fn process(&self, node: usize) -> Option<SimProcess> {
        self.shared.members.lock()[node].process.clone()
    }

    /// Returns the wall clock of a node, which survives restarts.
    pub fn clock(&self, node: usize) -> SimClock {
        self.shared.members.lock()[node].clock.clone()
    }

    /// Returns the network address of a node.
    pub fn address(&self, node: usize) -> SocketAddr {
        node_address(node)
    }

    /// Returns the running nodes.
    pub fn running(&self) -> Vec<usize> {
        let members = self.shared.members.lock();
        (0..self.len()).filter(|node| members[*node].running.is_some()).collect()
    }

    /// Returns the running nodes that are not paused, which are those that a client can call.
    pub(crate) fn responsive(&self) -> Vec<usize> {
        self.running().into_iter().filter(|node| !self.is_paused(*node)).collect()
    }

    /// Returns whether a node has ever been started.
    pub fn has_started(&self, node: usize) -> bool {
        self.shared.members.lock()[node].starts > 0
    }

    /// Pauses or resumes the clients.
    pub(crate) fn rest_clients(&self, rest: bool) {
        self.shared.clients_rest.store(rest, Ordering::Relaxed);
    }

    pub(crate) fn clients_rest(&self) -> bool {
        self.shared.clients_rest.load(Ordering::Relaxed)
    }

    pub(crate) fn ledger(&self) -> &Mutex<Ledger> {
        &self.shared.ledger
    }

    pub(crate) fn watch(&self, node: usize) -> Option<Arc<Watch>> {
        self.shared.members.lock()[node].running.as_ref().map(|running| running.watch.clone())
    }

    /// Waits until `holds` is true and returns how long that took, or `None` on timeout.
    async fn wait_until(&self, within: Duration, holds: impl Fn() -> bool) -> Option<Duration> {
        let started = Instant::now();
        let held = async {
            let mut pause = POLL;
            while !holds() {
                sleep(pause).await;
                pause = (pause + pause / 8).min(POLL_MAX);
            }
        };
        let is_held = timeout(within, held).await.is_ok() || holds();
        is_held.then(|| started.elapsed())
    }
}

/// The source of the writes to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    /// Only [`Workload`](crate::workload::Workload), which registers its values and never writes one twice.
    /// Any other value is a violation.
    Workload,
    /// Any client, with any values.
    Anyone,
}

/// The direction of a partition between two groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cut {
    /// Traffic is blocked in both directions.
    BothWays,
    /// Traffic from the first group to the second is blocked.
    OneWay,
}

/// Returns the name of a node.
pub fn node_name(node: usize) -> String {
    format!("n{node}")
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("nodes", &self.len()).field("running", &self.running()).finish()
    }
}
