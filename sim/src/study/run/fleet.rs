//! The nodes of a scenario, with the user's settings.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rumour::disk::DiskSettings;
use rumour::internals::{Environment, LocalServer};
use rumour::settings::node_builder::{self_contained, with_schedule};
use rumour::snapshot::SnapshotSettings;
use rumour::{Cache, ClusterKey, Node, NodeBuilder, NodeError};
use tokio::sync::watch;
use tokio::time::timeout;

use super::record::{Record, Recorder};
use crate::clock::SimClock;
use crate::cluster::SEEDS;
use crate::disk::SimDisk;
use crate::net::node_address;
use crate::process::SimProcess;
use crate::runner::World;
use crate::study::plan::{self, Shutdown, StudyPlan};
use crate::study::timeline::Process;

/// The longest time that an access to a disk or to the snapshot location takes.
const DISK_LATENCY_MS_MAX: u64 = 1;

pub(super) struct Fleet {
    world: World,
    plan: Arc<StudyPlan>,
    record: Arc<Mutex<Record>>,
    key: ClusterKey,
    /// The snapshot location, which all nodes share.
    snapshots: SimDisk,
    machines: Vec<Machine>,
}

struct Machine {
    clock: SimClock,
    /// The number of faults that keep the node down. It is locked while the node starts or stops.
    holds: tokio::sync::Mutex<usize>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Option<Running>,
    /// The process of the latest start.
    process: Option<SimProcess>,
    is_paused: bool,
    is_stopping: bool,
    starts: u32,
    /// The conflicts that earlier incarnations counted.
    past_conflicts: u64,
}

struct Running {
    node: Node,
    server: LocalServer,
    /// Dropped when the process ends.
    alive: watch::Sender<()>,
}

/// A client's way to one incarnation of a node.
pub(super) struct Port {
    pub(super) server: LocalServer,
    pub(super) cache: Cache,
    alive: watch::Receiver<()>,
    process: SimProcess,
}

impl Port {
    /// Runs `work` in the node's process. An error is the reason why it did not finish.
    pub(super) async fn serve<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, String> {
        let mut alive = self.alive.clone();
        tokio::select! {
            biased;
            _ = alive.changed() => Err("connection lost".to_owned()),
            output = timeout(limit, self.process.run(work)) => output.map_err(|_| "timed out".to_owned()),
        }
    }
}

impl Fleet {
    pub(super) fn new(world: World, plan: Arc<StudyPlan>, record: Arc<Mutex<Record>>) -> Self {
        let machine = |_| Machine { clock: world.clock(), holds: 1.into(), state: Mutex::default() };
        Self {
            key: ClusterKey::from_bytes(world.rng("cluster key").random()),
            snapshots: SimDisk::new(world.rng("snapshots"), DISK_LATENCY_MS_MAX),
            machines: plan.nodes.iter().map(machine).collect(),
            world,
            plan,
            record,
        }
    }

    /// Starts the nodes that run from the beginning.
    pub(super) async fn start_first_nodes(&self) {
        for node in self.select(|node| node.joins_at.is_none()) {
            self.release(node).await;
        }
    }

    fn select(&self, is_wanted: fn(&plan::Node) -> bool) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| is_wanted(&self.plan.nodes[*node])).collect()
    }

    /// Takes a node down, if it is up, until [`release`](Self::release) is called.
    pub(super) async fn hold_down(&self, node: usize, how: Shutdown) {
        let machine = &self.machines[node];
        let mut holds = machine.holds.lock().await;
        *holds += 1;
        let Some((running, process)) = machine.state.lock().take() else { return };
        self.world.trace().note(format_args!("{how:?} {}", self.plan.nodes[node].name));
        // A node that cannot hand its writes over reports an error. The audit counts those writes as lost.
        let _ = match how {
            Shutdown::Crash => Ok(()),
            Shutdown::Stop => process.run(running.node.stop()).await,
            Shutdown::Leave => process.run(running.node.leave()).await,
        };
        self.world.network().kill(node_address(node));
        process.kill();
        machine.state.lock().is_stopping = false;
    }

    /// Starts a node, unless another fault still keeps it down.
    pub(super) async fn release(&self, node: usize) {
        let mut holds = self.machines[node].holds.lock().await;
        *holds -= 1;
        if *holds == 0
            && let Err(error) = self.start(node).await
        {
            self.world.violation("a node starts", format!("{}: {error}", self.plan.nodes[node].name));
        }
    }

    async fn start(&self, number: usize) -> Result<(), NodeError> {
        let (machine, name, address) =
            (&self.machines[number], &self.plan.nodes[number].name, node_address(number));
        let starts = machine.state.lock().starts;
        self.world.trace().note(format_args!("start {name} at {address}"));
        let socket =
            self.world.network().bind(address).map_err(|error| NodeError::Transport(error.to_string()))?;
        let environment = Environment {
            wall: Arc::new(machine.clock.clone()),
            observer: Some(Arc::new(Recorder::new(number, self.world.trace().clone(), self.record.clone()))),
            seed: Some(self.world.rng(&format!("{name} {starts}")).random()),
            binding: Some(socket.into_binding()),
            memory: Arc::new(|| Some(crate::cluster::CONTAINER_BYTES)),
        };
        let builder = self.with_seeds(self.builder(number), number, starts);
        let process = SimProcess::new(&self.world, address);
        let node = process.run(builder.listen(address.to_string()).environment(environment).launch()).await?;
        let running =
            Running { server: LocalServer::new(node.engine()), node, alive: watch::Sender::new(()) };
        let mut state = machine.state.lock();
        (state.running, state.starts) = (Some(running), starts + 1);
        if state.is_paused {
            process.pause();
        }
        state.process = Some(process);
        Ok(())
    }

    fn builder(&self, number: usize) -> NodeBuilder {
        let node = &self.plan.nodes[number];
        let settings = &*node.settings;
        let mut builder =
            self_contained(settings).name(&node.name).zone(&node.zone).cluster_key(self.key.clone());
        if settings.snapshots.is_some() {
            builder = builder.snapshots(with_schedule(
                SnapshotSettings::in_storage(Arc::new(self.snapshots.clone())),
                settings,
            ));
        }
        if settings.disk.is_some() {
            let disk = SimDisk::new(self.world.rng(&format!("disk of {}", node.name)), DISK_LATENCY_MS_MAX);
            let rate = settings.disk_write_rate.map(|rate| rate.as_u64());
            builder = builder.disk(
                rate.into_iter().fold(DiskSettings::in_storage(Arc::new(disk)), DiskSettings::write_rate),
            );
        }
        builder
    }

    /// Adds a few seeds, from different zones if possible.
    fn with_seeds(&self, mut builder: NodeBuilder, number: usize, starts: u32) -> NodeBuilder {
        let owners = self.select(plan::Node::owns_keys);
        let mut candidates = self.select(plan::Node::is_founder);
        if candidates == [number] && (starts == 0 || owners.len() == 1) {
            return builder;
        }
        match NonZeroUsize::new(candidates.len() / 2 + 1).filter(|_| candidates.len() > 1) {
            Some(majority) => builder = builder.bootstrap_expect(majority),
            None if candidates == [number] => candidates = owners,
            None => {}
        }
        let mut zones = BTreeSet::new();
        let (first_of_zone, rest): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|node| zones.insert(&self.plan.nodes[*node].zone));
        let mut seeds = Vec::from_iter(first_of_zone.into_iter().chain(rest).take(SEEDS));
        // A deployment may have replaced all founders.
        let running = self.each_owner(|node, _| node);
        if !seeds.iter().any(|seed| running.contains(seed)) {
            seeds.extend(running.into_iter().take(SEEDS));
        }
        seeds.into_iter().fold(builder, |builder, seed| builder.seed(node_address(seed).to_string()))
    }

    /// Pauses or resumes a node.
    pub(super) fn set_paused(&self, node: usize, is_paused: bool) {
        let mut state = self.machines[node].state.lock();
        match (std::mem::replace(&mut state.is_paused, is_paused), is_paused, &state.process) {
            (false, true, Some(process)) => process.pause(),
            (true, false, Some(process)) => process.resume(),
            _ => {}
        }
    }

    pub(super) fn has_paused_node(&self) -> bool {
        self.machines.iter().any(|machine| machine.state.lock().is_paused)
    }

    pub(super) fn clock(&self, node: usize) -> &SimClock {
        &self.machines[node].clock
    }

    pub(super) fn process(&self, node: usize) -> Process {
        let state = self.machines[node].state.lock();
        match &state.running {
            Some(running) if running.node.engine().check_ready().is_ok() => Process::Ready,
            Some(_) => Process::NotReady,
            None if state.is_stopping => Process::Stopping,
            None => Process::Off,
        }
    }

    pub(super) fn port(&self, node: usize) -> Option<Port> {
        let state = self.machines[node].state.lock();
        let Running { node, server, alive } = state.running.as_ref()?;
        Some(Port {
            server: server.clone(),
            cache: node.cache(),
            alive: alive.subscribe(),
            process: state.process.clone()?,
        })
    }

    /// Calls `look` for each running node.
    pub(super) fn each<T>(&self, mut look: impl FnMut(usize, &Node) -> T) -> Vec<T> {
        let machines = self.machines.iter().enumerate();
        machines
            .filter_map(|(number, machine)| Some(look(number, &machine.state.lock().running.as_ref()?.node)))
            .collect()
    }

    /// Like [`each`](Self::each), without the nodes of weight 0.
    pub(super) fn each_owner<T>(&self, mut look: impl FnMut(usize, &Node) -> T) -> Vec<T> {
        let seen = self.each(|number, node| self.plan.nodes[number].owns_keys().then(|| look(number, node)));
        seen.into_iter().flatten().collect()
    }

    /// Returns the conflicts that all incarnations have counted.
    pub(super) fn conflicts(&self) -> u64 {
        let past = self.machines.iter().map(|machine| machine.state.lock().past_conflicts).sum::<u64>();
        past + self.each(|_, node| node.status().conflicts).iter().sum::<u64>()
    }
}

impl State {
    fn take(&mut self) -> Option<(Running, SimProcess)> {
        let running = self.running.take()?;
        self.past_conflicts += running.node.status().conflicts;
        self.is_stopping = true;
        Some((running, self.process.clone()?))
    }
}
