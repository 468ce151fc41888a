//! The settings that nodes get when they start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use rumour::{EvictionPolicy, MemoryLimit, NodeBuilder};

use super::{CLOCK_RATE_ERROR, Cluster};
use crate::check::Tracer;

impl Cluster {
    /// Limits a node's memory, starting with its next start.
    pub fn limit_memory(&self, node: usize, limit: MemoryLimit) {
        self.shared.memory.lock()[node] = limit;
    }

    /// Gives every node the same memory limit, starting with its next start.
    pub(crate) fn limit_all(&self, limit: MemoryLimit) {
        self.shared.memory.lock()[..self.len()].fill(limit);
    }

    /// Returns whether any node has a limit at which it evicts.
    pub(crate) fn has_memory_limits(&self) -> bool {
        let evicts =
            |limit: &MemoryLimit| limit.bytes.is_some() && limit.policy != EvictionPolicy::NoEviction;
        self.shared.memory.lock().iter().any(evicts) || self.shared.tagged.lock().iter().any(Option::is_some)
    }

    /// Limits a node's memory for the workload keys that have a hash tag, starting with its next start.
    pub fn limit_tagged(&self, node: usize, bytes: u64) {
        self.shared.tagged.lock()[node] = Some(bytes);
    }

    /// Changes the settings of each node whenever it starts. Call it once, before any node starts.
    pub(crate) fn configure(
        &self,
        change: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) {
        let _ = self.shared.settings.set(Box::new(change));
    }

    /// Configures snapshots, a disk tier or a source on each node whenever it starts. These nodes are not
    /// watched, because the models do not know entries from those stores. The scenario has to check what
    /// clients see.
    pub(crate) fn add_stores(&self, add: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static) {
        // Set once, before any node starts.
        let _ = self.shared.stores.set(Box::new(add));
    }

    /// Leaves the nodes unwatched, for tests that plant faults or have too many keys for the models. Call it before any
    /// node starts.
    pub fn stop_watching(&self) {
        self.add_stores(|_, builder| builder);
    }

    /// Adds the changes of nodes that are not watched to the trace. Call it before any node starts.
    pub(crate) fn trace_unwatched(&self) -> Arc<Tracer> {
        self.shared.tracer.get_or_init(|| Arc::new(Tracer::new(self.world().trace().clone()))).clone()
    }

    /// Whether the checkers see every change of the nodes; see [`add_stores`](Self::add_stores).
    pub(crate) fn is_watched(&self) -> bool {
        self.shared.stores.get().is_none()
    }

    /// Assigns nodes to zones, starting with their next start.
    pub fn place_in_zones(&self, zones: &[Option<u8>]) {
        *self.shared.zones.lock() = zones.to_vec();
    }

    /// Declares a strong namespace, and gives each node's steady clock its own rate. Call it before any node starts.
    pub(crate) fn use_locks(&self) {
        self.shared.uses_locks.store(true, Ordering::Relaxed);
        let mut rng = self.world().rng("clock rates");
        for member in &*self.shared.members.lock() {
            // Most clocks are as slow or as fast as they may be.
            member
                .clock
                .set_steady_rate(1.0 + CLOCK_RATE_ERROR * rng.random_range(-3.0..3.0_f64).clamp(-1.0, 1.0));
        }
    }

    /// Makes suspended slots wait for missing nodes indefinitely. Call it before any node starts.
    pub(crate) fn never_accept_loss(&self) {
        *self.shared.accept_loss_after.lock() = None;
    }

    pub(super) fn accept_loss_after(&self) -> Option<Duration> {
        *self.shared.accept_loss_after.lock()
    }
}
