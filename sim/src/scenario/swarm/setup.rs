//! Creates the cluster of a swarm run, with the planned features turned on.

use rumour::NodeBuilder;

use super::plan::{Crowding, SwarmPlan};
use crate::features::Features;
use crate::harness::prelude::*;
use crate::scenario::eviction;
use crate::table::Table;

/// Memory for a store's records of past nodes, which it needs however few keys it holds. Without this
/// allowance no key would fit.
const HISTORY_BYTES: u64 = 40_000;
/// Memory for the keys without an expiry, which `volatile-ttl` may not evict.
const PERSISTENT_BYTES: u64 = 100_000;
/// A limit that no run reaches. Unlike a node without a limit, such a node obeys purges.
const ROOMY_BYTES: u64 = 100_000_000;
const NEAR_BYTES: u64 = 1_000_000;
const DISK_LATENCY_MS_MAX: u64 = 10;

/// A cluster that has not started yet.
pub(super) struct Setup {
    pub(super) cluster: Cluster,
    /// The number of keys that the memory limits are too small for.
    pub(super) keys: usize,
    /// The source of the rows, if the plan has that feature.
    pub(super) table: Table,
}

impl Setup {
    pub(super) fn draw(world: &World, plan: &SwarmPlan, rng: &mut SmallRng) -> Self {
        let cluster = create(world, plan);
        if !plan.accepts_loss {
            cluster.never_accept_loss();
        }
        if plan.uses_locks {
            cluster.use_locks();
        }
        if plan.features.has(Feature::Routes) {
            cluster.route_calls();
        }
        if plan.features.has(Feature::Zones) {
            cluster.place_in_zones(&Vec::from_iter((0..plan.nodes).map(|_| Some(rng.random_range(0..3)))));
        }
        let keys = rng.random_range(20..300);
        limit_memory(&cluster, plan, keys, rng);
        if plan.has_low_limits {
            cluster.lower_limits();
        }

        let table = Table::new(world.rng("source"), true);
        let settings = NodeSettings::draw(world, plan, table.clone());
        cluster.configure(move |node, builder| settings.apply(node, builder));
        Self { cluster, keys, table }
    }
}

fn create(world: &World, plan: &SwarmPlan) -> Cluster {
    let tuning = Tuning {
        rebalance_after: plan.rebalance_after,
        sync_interval: plan.sync_interval,
        tombstones_limit: match plan.crowding {
            Some(Crowding::Count(limit)) => limit,
            _ => Tuning::default().tombstones_limit,
        },
        ..Tuning::default()
    };
    Cluster::with_workers(
        world.clone(),
        plan.nodes,
        plan.workers,
        draw_tuning(world, &tuning),
        Writers::Workload,
    )
}

fn limit_memory(cluster: &Cluster, plan: &SwarmPlan, keys: usize, rng: &mut SmallRng) {
    let world = cluster.world();
    let policies = Vec::from_iter(plan.features.policies());
    world.parameter("policy", policies.first());

    let mut roomy = world.rng("roomy");
    let keys_held = keys * cluster.owners() / plan.nodes;
    for (node, &policy) in (plan.nodes - plan.full..plan.nodes).zip(policies.iter().cycle()) {
        let least = eviction::limit_bytes(rng, keys_held) + HISTORY_BYTES;
        let mut bytes = least * [1, 1, 2, 4].choose(rng).unwrap_or(&1);
        if policy == EvictionPolicy::VolatileTtl {
            bytes = least + PERSISTENT_BYTES;
        } else if node + 1 < plan.nodes && roomy.random_ratio(1, 3) {
            bytes = ROOMY_BYTES;
        }
        cluster.limit_memory(node, MemoryLimit { bytes: Some(bytes), policy });
    }
    if let Some(Crowding::Bytes(bytes)) = plan.crowding {
        let limit = MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::NoEviction };
        (0..plan.nodes).for_each(|node| cluster.limit_memory(node, limit));
    }
    if plan.features.has(Feature::Shares) {
        // A third of the keys are in the namespace, and each takes a few hundred bytes.
        let bytes = 1_000 + keys_held as u64 * world.rng("shares").random_range(10..40);
        (0..plan.nodes).for_each(|node| cluster.limit_tagged(node, bytes));
    }
}

/// The features that are settings of a node's builder.
struct NodeSettings {
    world: World,
    features: Features,
    servers: usize,
    /// The first server with a memory limit.
    first_full: usize,
    route: Route,
    table: Table,
    /// The delay of write-behind, or `None` for write-through.
    write_delay: Option<Duration>,
    /// The location of all servers' snapshots.
    snapshots: SimDisk,
}

impl NodeSettings {
    fn draw(world: &World, plan: &SwarmPlan, table: Table) -> Self {
        let routes_all = plan.needs_majority || world.rng("route").random();
        let mut writes = world.rng("write mode");
        Self {
            world: world.clone(),
            features: plan.features,
            servers: plan.nodes,
            first_full: plan.nodes - plan.full,
            route: if routes_all { Route::All } else { Route::Decisions },
            table,
            write_delay: writes
                .random::<bool>()
                .then(|| Duration::from_millis(writes.random_range(0..3_000))),
            snapshots: SimDisk::new(world.rng("snapshots"), DISK_LATENCY_MS_MAX),
        }
    }

    fn apply(&self, node: usize, builder: NodeBuilder) -> NodeBuilder {
        // A worker has near copies by default.
        let builder = builder.near_memory(0);
        self.features.iter().fold(builder, |builder, feature| self.turn_on(feature, node, builder))
    }

    fn turn_on(&self, feature: Feature, node: usize, builder: NodeBuilder) -> NodeBuilder {
        match feature {
            Feature::Routes => builder.route(self.route),
            Feature::Majority => builder.partition(Partition::Majority),
            Feature::Loading => builder.load_by_default(),
            Feature::NearCopies => builder.near_memory(NEAR_BYTES),
            Feature::Disk if (self.first_full..self.servers).contains(&node) => {
                let disk = SimDisk::new(self.world.rng(&format!("disk {node}")), DISK_LATENCY_MS_MAX);
                builder.disk(DiskSettings::in_storage(Arc::new(disk)))
            }
            Feature::Sources => {
                let source = self.table.source(node, self.write_delay);
                builder.namespace(NamespaceSettings::new("rows", ROW_PREFIX)).source("rows", source)
            }
            Feature::Snapshots if node < self.servers => {
                builder.snapshots(SnapshotSettings::in_storage(Arc::new(self.snapshots.clone())))
            }
            _ => builder,
        }
    }
}
