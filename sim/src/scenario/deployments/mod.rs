//! An orchestrator stops, restarts and replaces nodes in any order, number and pace, while clients write.
//!
//! The checks judge what clients see, and use none of the ledger's exceptions. Data may vanish only after a kill, if an
//! exit fails after its handover timeout has passed, or if there are no snapshots and all nodes were told to stop before a
//! newcomer had connected.

mod clients;
mod load;
mod orchestrator;
mod plan;
mod snapshots;

use std::fmt;

use rumour::NodeBuilder;

use self::clients::Data;
use self::plan::{Folders, Goal, Phase, Setup, Timetable, Variant};
use crate::check::Tracer;
use crate::harness::prelude::*;

pub(super) const GRACEFUL: Scenario = Scenario {
    name: "deployments",
    summary: "nodes stop, leave, join and restart in any order: nothing is lost, and the remaining nodes answer",
    evidence: &[WRITE],
    ..Scenario::on(6, |world, nodes_max| Box::pin(script(world, nodes_max, Variant::Graceful))).down_to(1)
};

pub(super) const KILLED: Scenario = Scenario {
    name: "deployments-killed",
    summary: "deployments kill nodes after a short grace period: the cluster recovers, or names the command for that",
    evidence: &[WRITE, Evidence::new("a kill", |report| report.parameters.contains_key("killed"))],
    script: |world, nodes_max| Box::pin(script(world, nodes_max, Variant::Killed)),
    ..GRACEFUL
};

pub(super) const BUSY: Scenario = Scenario {
    name: "deployments-busy",
    summary: "deployments of a full cluster over slow links: counters and hashes that change all the time are not reset",
    script: |world, nodes_max| Box::pin(script(world, nodes_max, Variant::Busy)),
    ..GRACEFUL
};

pub(super) const STOP_FIRST: Scenario = Scenario {
    name: "deployments-stop-first",
    summary: "nodes of a full cluster stop before their replacements start: counters and hashes in use are not reset",
    script: |world, nodes| Box::pin(script(world, nodes, Variant::StopFirst)),
    ..SLOW
};

pub(super) const SLOW: Scenario = Scenario {
    name: "deployments-slow",
    summary: "nodes leave and join a full cluster on overloaded machines: counters and hashes in use are not reset",
    evidence: &[WRITE, EVICTION],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes, Variant::Slow))).down_to(4)
};

pub(super) const IN_FLIGHT: Scenario = Scenario {
    name: "deployments-in-flight",
    summary: "writes are in flight during handovers and a large snapshot: each reaches its quorum, and none is saved in part",
    evidence: &[WRITE],
    ..Scenario::on(2, |world, nodes| Box::pin(script(world, nodes, Variant::InFlight)))
};

pub(super) const DISTANT: Scenario = Scenario {
    name: "deployments-distant",
    summary: "most nodes stop together, on overloaded machines with slow links: nothing is lost",
    evidence: &[WRITE],
    script: |world, nodes| Box::pin(script(world, nodes, Variant::Distant)),
    ..SLOW
};

pub(super) const OVERDUE: Scenario = Scenario {
    name: "deployments-overdue",
    summary: "most nodes stop with too little time for their handover: nothing is lost unless an exit reports it",
    evidence: &[WRITE, Evidence::new("an overdue stop", |report| report.parameters.contains_key("overdue"))],
    script: |world, nodes| Box::pin(script(world, nodes, Variant::Overdue)),
    ..DISTANT
};

/// The memory limit in a full cluster. All keys but the fillers fit into one node.
const MEMORY_BYTES: usize = 250_000;

struct Run {
    cluster: Cluster,
    setup: Setup,
    tracer: Arc<Tracer>,
    disks: Vec<SimDisk>,
    discovery: Arc<Mutex<Discovery>>,
    rng: RefCell<SmallRng>,
    wanted: RefCell<Vec<usize>>,
    stopping: RefCell<BTreeSet<usize>>,
    /// The time of the latest start, signal or exit.
    last_event: Cell<Instant>,
    /// The times at which nodes were told to stop or leave.
    signals_ms: RefCell<Vec<u64>>,
    /// When the last running node was told to stop, unless a node has started since.
    all_stop_since: Cell<Option<Instant>>,
    /// Whether a loss was permitted since the cluster last settled.
    may_lose: Cell<bool>,
    /// Whether a node was killed since the cluster last settled.
    has_killed: Cell<bool>,
    /// Whether a stop took longer than a handover timeout that was made short on purpose.
    has_overdue_stop: Cell<bool>,
    acked_writes: Cell<u64>,
}

/// How the next node to start finds its cluster.
#[derive(Default)]
struct Discovery {
    seeds: BTreeSet<usize>,
    founders: Option<NonZeroUsize>,
}

async fn script(world: World, nodes_max: usize, variant: Variant) -> Figures {
    let setup = Setup::draw(&mut world.rng("setup"), nodes_max, variant);
    let plan = Timetable::draw(setup, world.rng("plan"));
    world.parameter("setup", format!("{setup:?}"));
    for (number, Phase { name, steps, until, .. }) in plan.phases.iter().enumerate() {
        let steps = steps.iter().map(|step| format!("+{} ms n{} {:?}, ", step.at_ms, step.node, step.action));
        world.parameter(
            &format!("phase {number:02}"),
            format!("{name}: {}until {until:?}", String::from_iter(steps)),
        );
    }
    let run = Run::new(&setup.replicas.into_iter().fold(world, World::with_replicas), setup, &plan);
    let is_complete = run.deploy(&plan).await.is_some();
    let rule = "a deployment completes";
    require(&run.cluster, is_complete, rule, || "a wait or a client's check failed".to_owned());
    if variant == Variant::StopFirst {
        run.check_debt_copies(plan.names);
    }
    Figures { acked_writes: run.acked_writes.get(), ..end(&run.cluster).await }
}

impl Run {
    fn new(world: &World, setup: Setup, plan: &Timetable) -> Self {
        let names = plan.names;
        world.network().set_faults(LinkFaults::latency(setup.latency_ms));
        let tuning =
            Tuning { rebalance_after: Duration::from_secs(setup.rebalance_after_s), ..Tuning::default() };
        let cluster = Cluster::new(world.clone(), names, tuning, Writers::Anyone);
        if let Some(policy) = setup.eviction {
            let limit = MemoryLimit { bytes: Some(MEMORY_BYTES as u64), policy };
            cluster.limit_all(limit);
        }
        if setup.uses_locks {
            cluster.use_locks();
        }

        let disks =
            Vec::from_iter((0..names).map(|node| SimDisk::new(world.rng(&format!("disk {node}")), 3)));
        let folder_of = |node| plan.predecessors.get(&node).copied().unwrap_or(node);
        let of_nodes = Vec::from_iter((0..names).map(|node| disks[folder_of(node)].clone()));
        cluster.add_stores(move |node, builder| {
            let disk = match setup.folders {
                Folders::None => return builder,
                Folders::Shared => &of_nodes[0],
                Folders::Own => &of_nodes[node],
            };
            builder.snapshots(SnapshotSettings::in_storage(Arc::new(disk.clone())))
        });
        let discovery = Arc::<Mutex<Discovery>>::default();
        let next = discovery.clone();
        cluster.configure(move |_, builder| {
            let Discovery { seeds, founders } = &*next.lock();
            let builder = founders.iter().fold(builder, |builder, count| builder.bootstrap_expect(*count));
            let builder = setup.handover_timeout.into_iter().fold(builder, NodeBuilder::handover_timeout);
            seeds.iter().fold(builder, |builder, seed| builder.seed(node_address(*seed).to_string()))
        });
        Self {
            tracer: cluster.trace_unwatched(),
            cluster,
            setup,
            disks,
            discovery,
            rng: RefCell::new(world.rng("clients")),
            wanted: RefCell::default(),
            stopping: RefCell::default(),
            last_event: Cell::new(Instant::now()),
            signals_ms: RefCell::default(),
            all_stop_since: Cell::default(),
            may_lose: Cell::default(),
            has_killed: Cell::default(),
            has_overdue_stop: Cell::default(),
            acked_writes: Cell::default(),
        }
    }

    async fn deploy(&self, plan: &Timetable) -> Option<()> {
        // In the cluster's first minute, no node is on trial. The founder spends most of it alone, to save CPU time.
        self.start(0).await;
        self.reach(Goal::Settled).await?;
        sleep(55 * SECOND).await;
        self.wanted.replace(Vec::from_iter(0..self.setup.nodes));
        for node in 1..self.setup.nodes {
            self.start(node).await;
        }
        sleep(6 * SECOND).await;
        self.reach(Goal::Settled).await?;
        self.take_lock().await?;
        let mut data = Data::preload(self).await?;
        if self.setup.grace_ms.is_some() && self.setup.folders != Folders::None {
            // Nodes refuse to start if their only snapshot is unfinished.
            self.take_snapshot().await?;
        }

        for phases in plan.phases.split_inclusive(|phase| phase.until == Goal::Settled) {
            self.play_under_load(phases, &data).await?;
            self.take_lock().await?;
            // The last writes at `One` reach the other owners.
            sleep(SECOND).await;
            let losses = self.tracer.take_losses();
            self.has_killed.set(false);
            if self.may_lose.take() {
                data = Data::preload(self).await?;
            } else if !self.has_overdue_stop.get() {
                let rule = "a deployment loses no slots";
                require(&self.cluster, losses.is_empty(), rule, || losses.join(", "));
            }
            data.check().await?;
            self.cluster.check_quorums().await;
        }
        if self.setup.variant == Variant::InFlight {
            return self.check_large_snapshot().await;
        }
        if self.setup.grace_ms.is_none() && self.setup.folders != Folders::None && !data.may_be_evicted() {
            self.check_snapshot_beside_moves(&data).await?;
        }
        Some(())
    }

    /// Each peer may send a debt before the first copy arrives, and again in each of the moves that follow a stop.
    fn check_debt_copies(&self, nodes: usize) {
        let copies = self.tracer.debt_copies_max();
        self.cluster.world().parameter("copies of a large debt", copies);
        let rule = "repairs do not repeat large debts";
        ensure!(&self.cluster, copies <= 3 * nodes, rule, "a node was sent the same debt {copies} times");
    }

    async fn take_lock(&self) -> Option<()> {
        if !self.setup.uses_locks {
            return Some(());
        }
        let cache = self.cluster.cache(*self.cluster.running().first()?)?;
        let amiss = async || match timeout(10 * SECOND, cache.lock("deployed")).await {
            Ok(Ok(_)) => None,
            refused => Some(format!("{refused:?} with {:?}", cache.engine().status().locks)),
        };
        self.supervise("a lock can be taken", amiss).await
    }

    /// Returns the number of copies of each key, once the running nodes are the members.
    fn copies(&self) -> usize {
        self.cluster.owners().min(self.cluster.running().len())
    }

    fn now_ms(&self) -> u64 {
        self.cluster.world().trace().elapsed_ms()
    }

    fn note(&self, event: fmt::Arguments<'_>) {
        self.cluster.world().trace().note(event);
    }
}
