//! Starting, stopping and crashing nodes.

use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rand::RngExt;
use rumour::internals::{Environment, Observer};
use rumour::placement::Replicas;
use rumour::snapshot::{RestoreOptions, Restored, SnapshotError};
use rumour::{EvictionPolicy, NamespaceSettings, Node, NodeError};
use rumour_crdt::Stamp;

use super::{
    CONTAINER_BYTES, Cluster, LEASE_LIMIT, LOADED_PREFIX, PARENT_PREFIX, Running, SEEDS, STRONG_PREFIX,
    TAGGED_NAMESPACE, TAGGED_PREFIX, UNLIMITED_PREFIX, node_name,
};
use crate::check::{Protection, Replica, Watch};
use crate::net::node_address;
use crate::process::SimProcess;

/// Maximum duration of a load.
const LOAD_LIMIT: Duration = Duration::from_secs(5);
/// How long a value may be served as stale after it expires.
const STALE_FOR: Duration = Duration::from_secs(20);

/// How a starting node looks for its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Search {
    Seeds,
    /// It founds a cluster by itself if its seeds are silent.
    SeedsOrAlone,
    NoSeeds,
}

impl Cluster {
    /// Starts a node without waiting until it serves.
    ///
    /// # Errors
    /// Returns the node's startup error. If the node is already running, returns an address-in-use error
    /// instead of panicking.
    pub async fn start(&self, node: usize) -> Result<(), NodeError> {
        self.start_above(node, Stamp::ZERO, Search::Seeds).await
    }

    /// Starts a node without seeds. It founds its own cluster, unless a former peer contacts it first.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_alone(&self, node: usize) -> Result<(), NodeError> {
        self.start_above(node, Stamp::ZERO, Search::NoSeeds).await
    }

    /// Starts a node that founds its own cluster if its seeds are silent. It joins theirs once they answer.
    pub(crate) async fn start_impatient(&self, node: usize) -> Result<(), NodeError> {
        self.start_above(node, Stamp::ZERO, Search::SeedsOrAlone).await
    }

    /// Starts a node that is well connected to its peers, and requires all its writes to be later than every
    /// stamp that they hold now.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_hearing(&self, node: usize) -> Result<(), NodeError> {
        self.start_above(node, self.highest_stamp(), Search::Seeds).await
    }

    async fn start_above(&self, node: usize, floor: Stamp, search: Search) -> Result<(), NodeError> {
        let shared = &self.shared;
        let (address, name) = (node_address(node), node_name(node));
        let (clock, starts) = {
            let mut members = shared.members.lock();
            let member = &mut members[node];
            member.starts += 1;
            (member.clock.clone(), member.starts)
        };
        shared.world.trace().note(format_args!("start {name}, start number {starts}"));
        let socket = shared.world.network().bind(address);
        let socket = socket.map_err(|error| NodeError::Transport(format!("{address}: {error}")))?;
        let label = format!("{name}#{starts}");
        let skew_ms_max = u64::try_from(shared.tuning.max_clock_skew.as_millis()).unwrap_or(u64::MAX);
        let watch =
            Watch::new(shared.world.clone(), label, clock.clone(), shared.ledger.clone(), skew_ms_max);
        let watch =
            watch.above(floor).expiring(shared.early_ms_max.clone()).injecting(shared.injector.clone());
        let watch = Arc::new(watch.protecting(self.protection(node)).of_worker(self.is_worker(node)));
        let tracer = shared.tracer.get().map(|tracer| tracer.clone() as Arc<dyn Observer>);
        // Beside a node with a limit, one without must really have none.
        let is_any_limited = shared.memory.lock().iter().any(|limit| limit.bytes.is_some());
        let container = (!is_any_limited && !self.has_memory_limits()).then_some(CONTAINER_BYTES);
        let environment = Environment {
            wall: Arc::new(clock),
            observer: if self.is_watched() { Some(watch.clone()) } else { tracer },
            seed: Some(shared.rng.lock().random()),
            binding: Some(socket.into_binding()),
            memory: Arc::new(move || container),
        };
        let replicas = shared.world.ownership().replicas.map_or(Replicas::All, Replicas::Count);
        let mut builder = Node::builder()
            .name(name)
            .replicas(replicas)
            .accept_loss_after(self.accept_loss_after())
            .cluster_key(shared.key.clone())
            .listen(address.to_string())
            .tuning(shared.tuning.clone())
            .namespace(
                NamespaceSettings::new("loaded", LOADED_PREFIX)
                    .load_within(LOAD_LIMIT)
                    .stale_for(STALE_FOR)
                    .refresh_from(0.7),
            )
            .namespace(NamespaceSettings::new("parents", PARENT_PREFIX).cascade())
            .environment(environment);
        if self.is_worker(node) {
            builder = builder.own_nothing();
        }
        if let Some(zone) = shared.zones.lock().get(node).copied().flatten() {
            builder = builder.zone(format!("z{zone}"));
        }
        if let Some(bytes) = shared.tagged.lock()[node] {
            builder =
                builder.namespace(NamespaceSettings::new(TAGGED_NAMESPACE, TAGGED_PREFIX).max_memory(bytes));
        }
        if shared.uses_locks.load(Ordering::Relaxed) {
            let strong = NamespaceSettings::new("strong", STRONG_PREFIX).strong().lease_limit(LEASE_LIMIT);
            let unlimited =
                NamespaceSettings::new("unlimited", UNLIMITED_PREFIX).strong().lease_limit(Duration::ZERO);
            builder = builder.lease_limit(LEASE_LIMIT).namespace(strong).namespace(unlimited);
        }
        let memory = shared.memory.lock()[node];
        // A limit that a test configures below must get the builder's default policy, as on a real node.
        if memory.bytes.is_some() || memory.policy != EvictionPolicy::NoEviction {
            builder = builder.max_memory(memory.bytes.unwrap_or(0)).eviction(memory.policy);
        }
        if search != Search::NoSeeds && self.len() > 1 {
            if search == Search::SeedsOrAlone {
                builder = builder.bootstrap_expect(NonZeroUsize::MIN);
            } else if self.len() > SEEDS {
                builder = builder.bootstrap_expect(NonZeroUsize::MIN.saturating_add(self.len() / 2));
            }
            for seed in 0..SEEDS.min(self.len()) {
                builder = builder.seed(node_address(seed).to_string());
            }
        }
        for change in shared.settings.get().into_iter().chain(shared.stores.get()) {
            builder = change(node, builder);
        }
        let process = SimProcess::new(&shared.world, address);
        shared.members.lock()[node].process = Some(process.clone());
        let node_started = process.run(builder.launch()).await?;
        watch.attach(node_started.engine());
        shared.members.lock()[node].running = Some(Running { node: node_started, watch });
        Ok(())
    }

    fn protection(&self, node: usize) -> Protection {
        let limits = self.shared.memory.lock();
        let own = limits[node].bytes.map_or(EvictionPolicy::NoEviction, |_| limits[node].policy);
        let is_any_limited = limits.iter().any(|limit| limit.bytes.is_some());
        Protection {
            policy: (is_any_limited && !self.is_worker(node)).then_some(own),
            has_share: self.shared.tagged.lock()[node].is_some(),
        }
    }

    /// Records a failed start as a violation. Returns whether the node has started.
    pub(crate) fn check_start(&self, node: usize, started: Result<(), NodeError>) -> bool {
        started
            .map_err(|error| self.violation("a node starts", format!("{}: {error}", node_name(node))))
            .is_ok()
    }

    /// Starts all nodes at once and waits until they serve. A node that fails to do so is a violation.
    pub async fn start_all(&self) {
        for node in 0..self.len() {
            self.check_start(node, self.start(node).await);
        }
        for node in 0..self.len() {
            self.wait_until_serving(node).await;
        }
    }

    /// Waits until a node serves, and returns whether it does. Unless the node is crashed first, it must
    /// serve within `join_patience` plus the 3 s for which a fill in progress may receive nothing. Otherwise
    /// that is a violation.
    pub async fn wait_until_serving(&self, node: usize) -> bool {
        let bound = self.shared.tuning.join_patience + Duration::from_secs(4);
        let running_as = || {
            let members = self.shared.members.lock();
            members[node].running.as_ref().map(|running| running.watch.label().to_owned())
        };
        let incarnation = running_as();
        let is_serving = || self.is_serving(node);
        let is_gone = || running_as() != incarnation;
        if self.wait_until(bound, || is_gone() || is_serving()).await.is_some() {
            return !is_gone() && is_serving();
        }
        let state = self.stopped_by_itself(node).unwrap_or_else(|| "it is still joining".to_owned());
        self.violation("a started node begins to serve", format!("{}: {state}", node_name(node)));
        false
    }

    /// Returns the highest stamp on any running node, including flush watermarks.
    pub(super) fn highest_stamp(&self) -> Stamp {
        let members = self.shared.members.lock();
        let running = members.iter().filter_map(|member| member.running.as_ref());
        let highest = |running: &Running| running.watch.replica(Replica::highest_stamp);
        running.map(highest).max().unwrap_or(Stamp::ZERO)
    }

    /// Kills a node like a power failure: its socket goes dead, its tasks stop, its memory is lost, and no
    /// peer is notified.
    pub fn crash(&self, node: usize) {
        let Some(running) = self.take(node) else { return };
        // Counting them stores the writes that only the logs have, so that the model knows what is lost.
        let _ = running.node.foreign_copies();
        self.world().trace().note(format_args!("crash {}", running.watch.label()));
        self.world().network().kill(self.address(node));
        self.process(node).iter().for_each(SimProcess::kill);
        running.watch.end();
        self.lose_memory(&running.watch);
    }

    fn lose_memory(&self, watch: &Watch) {
        if watch.is_worker() {
            let flushed = watch.own_flush().unwrap_or(Stamp::ZERO);
            return self.ledger().lock().end_worker(flushed);
        }
        watch.replica(|replica| {
            *self.shared.lost_entries.lock() += replica.entries().len() as u64;
            self.ledger().lock().crash(watch.label(), replica.entries(), replica.flushed());
        });
    }

    /// Makes a node leave the cluster permanently.
    ///
    /// # Errors
    /// Returns the node's error. The node is stopped even then.
    pub async fn leave(&self, node: usize) -> Result<(), NodeError> {
        self.part(node, "leaves", Node::leave).await
    }

    /// Stops a node gracefully, so that it can be restarted.
    ///
    /// # Errors
    /// Returns the node's error. The node is stopped even then.
    pub async fn stop(&self, node: usize) -> Result<(), NodeError> {
        self.part(node, "is stopped", Node::stop).await
    }

    pub(super) async fn part(
        &self,
        node: usize,
        how: &str,
        part: impl AsyncFnOnce(Node) -> Result<(), NodeError>,
    ) -> Result<(), NodeError> {
        let (Some(running), Some(process)) = (self.take(node), self.process(node)) else { return Ok(()) };
        self.world().trace().note(format_args!("{} {how}", running.watch.label()));
        let Running { node, watch } = running;
        process.resume();
        let left = process.run(part(node)).await;
        process.kill();
        watch.end();
        self.ledger().lock().stop(watch.label());
        // A stop of all nodes is no error, although their data ends with them.
        if left.is_err() || self.running().is_empty() {
            self.lose_memory(&watch);
        }
        left
    }

    /// Runs `rumour snapshot restore` at a node, which does not count as running meanwhile.
    pub(crate) async fn restore(&self, node: usize) -> Option<Result<Restored, SnapshotError>> {
        let process = self.process(node)?;
        let running = self.shared.members.lock()[node].running.take()?;
        let restored = process.run(running.node.restore(RestoreOptions::default())).await;
        self.shared.members.lock()[node].running = Some(running);
        Some(restored)
    }

    pub(super) fn take(&self, node: usize) -> Option<Running> {
        let running = self.shared.members.lock()[node].running.take()?;
        let status = running.node.status();
        *self.shared.past_conflicts.lock() += status.conflicts;
        self.note_usage(&status);
        Some(running)
    }

    /// Returns the error of a node that stopped on its own.
    pub(crate) fn stopped_by_itself(&self, node: usize) -> Option<String> {
        let members = self.shared.members.lock();
        let running = members[node].running.as_ref()?;
        let failed = pin!(running.node.failed());
        match failed.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(error) => Some(error.to_string()),
            Poll::Pending => None,
        }
    }

    /// Crashes all nodes at once.
    pub(super) fn crash_all(&self) {
        for node in self.all_nodes() {
            self.crash(node);
        }
    }
}
