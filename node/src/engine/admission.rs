//! The node's status, readiness checks and write admission.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rumour_transport::NodeId;
use tokio::time::{Instant, timeout};

use super::Engine;
use crate::cluster::configuration::{ClusterConfig, ConfigurationChange};
use crate::cluster::placement::Configuration;
use crate::replica::error::{CacheError, ForgetError, NotReady};
use crate::replica::report::events::{Events, RememberedEvent};
use crate::replica::report::status::warnings::{memory_warning, refusal_warning};
use crate::replica::report::status::{MemoryStatus, Status};
#[cfg(feature = "redis")]
use crate::replica::state::limits::SizeLimits;
use crate::replica::state::limits::{Shortage, WriteLimits};
use crate::replica::store::EvictionStatus;

/// The longest that one write waits for tombstones to be removed.
const REMOVAL_WAIT: Duration = Duration::from_secs(1);
/// The longest that one write waits for compaction.
const GROWTH_WAIT: Duration = Duration::from_secs(1);

impl Engine {
    /// Makes the cluster forget a member that is down and will not return. The member is removed from the
    /// configuration immediately, even if it would be needed for a majority, and no tombstone waits
    /// for it. All reachable members are notified. If the member does return, it stops once it learns
    /// that it was forgotten, but its old data may reappear.
    ///
    /// # Errors
    /// See [`ForgetError`]. On error, nothing is forgotten.
    pub fn forget(&self, member: &NodeId) -> Result<(), ForgetError> {
        self.control().ok_or(ForgetError::Stopped)?.forget(member)
    }

    /// Makes this node and its connected peers start without a [silent seed](Status::silent_seeds), given as
    /// `HOST:PORT`. They then answer without the data that only this seed has. Once no silent seed is left, they found
    /// a cluster, however few they are.
    ///
    /// # Errors
    /// See [`ForgetError`]. On error, nothing is forgotten.
    pub fn forget_seed(&self, seed: &str) -> Result<(), ForgetError> {
        self.control().ok_or(ForgetError::Stopped)?.forget_seed(seed)
    }

    /// Checks that the node's start does not wait for every seed, as it does with the preset.
    pub(crate) fn check_seeds(&self) -> Result<(), NotReady> {
        let control = self.control().filter(|_| self.inner.needs_latest_data());
        let seeds = control.map_or_default(|control| control.silent_seeds());
        if seeds.is_empty() { Ok(()) } else { Err(NotReady::SilentSeeds { seeds }) }
    }

    /// Returns this node's name.
    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.inner.node
    }

    /// Returns whether the node is serving: it has joined and is not shutting down.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.inner.phase.is_serving()
    }

    /// Returns the node's view of itself and its cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        self.inner.status.read(&self.inner, |status| {
            status.rate_limits = self.services().rate_limits.status();
            status.warnings.extend(memory_warning(&self.inner.memory_plan(), self.inner.is_lite()));
            status.warnings.extend(self.refusal().as_ref().map(refusal_warning));
            if let Some(control) = self.control() {
                control.fill_status(status);
            }
        })
    }

    /// Returns a stream of future cluster events, as this node sees them.
    #[must_use]
    pub fn events(&self) -> Events {
        self.inner.conflicts.events()
    }

    /// Registers a callback that adds a port's data to every status. `read` must be fast and must not read
    /// the status itself.
    pub fn extend_status(&self, read: impl Fn(&mut Status) + Send + 'static) {
        self.inner.status.register(read);
    }

    /// Checks that the node is serving.
    ///
    /// # Errors
    /// [`CacheError::Joining`], [`CacheError::NoCluster`] or [`CacheError::Closed`].
    pub fn check_serving(&self) -> Result<(), CacheError> {
        self.inner.phase.check()
    }

    /// Checks that there is memory for another write, after evicting whatever may be evicted. A node that owns
    /// nothing also fails while any owner is full.
    ///
    /// # Errors
    /// [`CacheError::OutOfMemory`].
    pub fn check_memory(&self) -> Result<(), CacheError> {
        let has_room = self.inner.store.admits_writes() && !self.inner.owner_reports(&Shortage::Memory);
        if has_room { Ok(()) } else { Err(CacheError::OutOfMemory) }
    }

    /// Like [`check_memory`](Self::check_memory), for a script or transaction that should not be stopped halfway.
    #[cfg(feature = "redis")]
    #[inline]
    pub(crate) fn check_overdraft(&self) -> Result<(), CacheError> {
        if self.inner.store.is_overdrawn() { Err(CacheError::OutOfMemory) } else { Ok(()) }
    }

    /// Returns the size limits for a value that one command builds in memory from a short request.
    #[cfg(feature = "redis")]
    pub(crate) fn limits_to_build(&self) -> SizeLimits {
        let store = &self.inner.store;
        let mut limits = self.inner.limits.configured;
        if let quarter @ 1.. = usize::try_from(store.memory_use().max_bytes / 4).unwrap_or(usize::MAX) {
            limits.collection_bytes = limits.collection_bytes.min(quarter.max(store.command_bytes()));
        }
        limits
    }

    pub(crate) fn limits(&self) -> &WriteLimits {
        &self.inner.limits
    }

    /// Returns the latest cluster configuration that this node knows, if any.
    #[must_use]
    pub fn configuration(&self) -> Option<Configuration> {
        self.inner.cluster.lock().configuration().cloned()
    }

    /// Returns at most 256 recent events, oldest first. Conflicts are not included.
    #[must_use]
    pub fn recent_events(&self) -> Vec<RememberedEvent> {
        self.inner.event_log.read()
    }

    /// Returns at most 256 configurations that this node has known, oldest first.
    #[must_use]
    pub fn configuration_history(&self) -> Vec<ConfigurationChange> {
        self.inner.cluster.lock().history().cloned().collect()
    }

    /// Checks that the node is ready: it is serving, is a member of the cluster, and has caught up with the
    /// writes acknowledged before it became a member. A procedure that waits for readiness, such as a rolling
    /// restart, loses no data that another member holds. The node stays ready while it catches up with later
    /// membership changes. If the lock group is about to make the node a voter, readiness waits for that too.
    ///
    /// Once any node has evicted, a starting node also waits until its peers have purged its outdated keys and it
    /// has fetched them again. That takes between 3 and 30 s.
    ///
    /// A node with a new name also waits until every member is connected and has caught up, for at most
    /// `accept_loss_after`. For a node with a member's name, it is enough to have copied its slots from all other
    /// nodes while nodes that are down block membership changes. A node that is ready without having caught up
    /// does not count towards quorums.
    ///
    /// A node that [owns nothing](crate::NodeBuilder::own_nothing) is ready while it is connected to a member.
    ///
    /// With [`Partition::Majority`](crate::Partition::Majority), this includes
    /// [`check_majority`](Self::check_majority). A node that routes its commands to one primary is not ready while
    /// they fail for lack of it. A handover or failover only delays them, and does not count.
    ///
    /// A node is not ready while only its clock is wrong, or while it reaches neither a majority nor an owner of every key.
    ///
    /// # Errors
    /// Returns the reason why the node is not ready.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        self.check_joined()?;
        if self.routing().needs_majority() {
            self.check_majority()?;
        }
        self.routing().check_primary()?;
        Ok(self.check_not_worse_than_peers()?)
    }

    /// Returns whether this node has stopped together with all members.
    #[cfg(feature = "admin")]
    pub(crate) fn has_cluster_stopped(&self) -> bool {
        !self.inner.phase.is_serving() && self.inner.cluster.lock().do_all_members_stop()
    }

    fn check_joined(&self) -> Result<(), NotReady> {
        self.check_seeds()?;
        if self.check_serving() == Err(CacheError::NoCluster) && self.configuration().is_none() {
            return Err(NotReady::NoCluster);
        }
        self.check_serving()?;
        let cluster = self.inner.cluster.lock();
        if cluster.is_stopping() {
            return Err(CacheError::Closed.into());
        }
        if cluster.is_lite() {
            return if cluster.is_stranded() { Err(NotReady::NoCluster) } else { Ok(()) };
        }
        let established = check_member(&cluster, ClusterConfig::is_established);
        if established.is_err() && cluster.is_ready_early() {
            return Ok(());
        }
        if cluster.awaits_members() {
            let nodes = cluster.unreachable_members();
            let is_stalled = !nodes.is_empty() && (established.is_ok() || cluster.is_blocked_by_failure());
            return if is_stalled {
                Err(NotReady::MembersDown { nodes })
            } else {
                established.and(Err(NotReady::CatchingUp))
            };
        }
        drop(cluster);
        established?;
        if self.inner.phase.is_settling.load(SeqCst) {
            return Err(NotReady::CatchingUp);
        }
        if self.locks().awaits_promotion() { Err(NotReady::NoVoter) } else { Ok(()) }
    }

    /// Checks that the node is connected to a majority of the members, including itself. A load balancer that
    /// requires this sends clients to at most one side of a partition, and to no node if most have crashed.
    ///
    /// # Errors
    /// [`NotReady::NoMajority`].
    pub fn check_majority(&self) -> Result<(), NotReady> {
        if self.routing().has_majority() { Ok(()) } else { Err(NotReady::NoMajority) }
    }

    /// Checks that the node is serving, is a member, and has caught up with the latest membership change, so
    /// that it holds all the data that it owns.
    ///
    /// # Errors
    /// Returns the reason why the node has not caught up.
    pub fn check_caught_up(&self) -> Result<(), NotReady> {
        self.check_serving()?;
        check_member(&self.inner.cluster.lock(), ClusterConfig::has_caught_up)
    }

    /// Returns whether the node takes some member for crashed or cut off, rather than stopped.
    #[must_use]
    pub fn has_outage(&self) -> bool {
        self.inner.has_outage()
    }

    /// Returns the reason why quorums fail even if owners respond, if there is one: slots are suspended, or
    /// no majority renews this node's lease.
    pub(crate) fn quorum_obstacle(&self) -> Option<String> {
        let steady_ms = self.inner.clock.steady_ms();
        let cluster = self.inner.cluster.lock();
        if cluster.configuration().is_some() && !cluster.has_lease(steady_ms) {
            return Some("this node has not reached a majority of the members for a minute".to_owned());
        }
        let suspension = cluster.suspension()?;
        let missing = Vec::from_iter(suspension.missing.iter().map(|node| node.node.as_str())).join(", ");
        Some(format!(
            "{} slots are suspended while {missing} may hold their only copies",
            suspension.slots.len()
        ))
    }

    /// Returns the limit and usage statistics of the memory for entries.
    #[must_use]
    pub fn memory(&self) -> MemoryStatus {
        self.inner.memory()
    }

    /// Moves some entries out of memory that is mostly free, so that the allocator can reuse or return that
    /// memory. Returns the number of allocations that it moved. Blocks for about 50 ms per million keys.
    #[must_use]
    pub fn compact(&self) -> usize {
        self.inner.store.compactor().compact()
    }

    /// Returns the approximate size of the removed entries that still wait to be freed.
    #[must_use]
    pub fn unfreed_bytes(&self) -> u64 {
        self.inner.store.garbage().bytes() as u64
    }

    /// Returns the number of tombstones and expired entries whose removal waits for no absent member.
    #[must_use]
    pub fn removable_records(&self) -> usize {
        self.inner.store.tombstones().saturating_sub(self.inner.store.collector().kept_tombstones())
    }

    /// Sets a function that returns free pages to the operating system. It is called repeatedly while the entries
    /// of a large flush are freed, so that each call has little to do.
    pub fn set_trim_hook(&self, trim: fn()) {
        self.inner.store.garbage().set_trim_hook(trim);
    }

    /// Makes writers wait once they have allocated this many further bytes, until the next call. `None` lets them
    /// run freely, as they do before the first call. No write waits for more than a second, and none fails.
    pub fn allow_growth(&self, bytes: Option<u64>) {
        self.inner.store.growth().grant(bytes);
    }

    /// Waits until writers have used half of what [`allow_growth`](Self::allow_growth) has allowed.
    pub async fn growth_runs_low(&self) {
        self.inner.store.growth().runs_low().await;
    }

    /// Checks that the node accepts writes.
    pub(super) fn check_accepts_writes(&self) -> Result<(), CacheError> {
        self.inner.phase.check()?;
        self.inner.clock.check().inspect_err(|_| self.inner.counters.refused_clock.add(1))
    }

    /// Checks that the node accepts flushes and invalidations.
    pub(super) fn check_accepts_removals(&self) -> Result<(), CacheError> {
        self.check_accepts_writes()?;
        if self.inner.is_lite() && self.inner.cluster.lock().is_stranded() {
            return Err(CacheError::Unanswered);
        }
        Ok(())
    }

    /// Returns a future that writers should await while memory evicts faster than the disk writes, while tombstones
    /// hold the store above its limit, or while the store may not grow.
    #[inline]
    pub(crate) fn write_backlog(&self) -> Option<BoxFuture<'_, ()>> {
        if self.awaits_removal() {
            return Some(Box::pin(self.await_removal_while(Self::awaits_removal)));
        }
        let growth = self.inner.store.growth();
        if growth.is_spent() {
            return Some(Box::pin(async move { _ = timeout(GROWTH_WAIT, growth.renewed()).await }));
        }
        self.inner.store.disk().filter(|disk| disk.is_behind()).map(|disk| Box::pin(disk.catch_up()) as _)
    }

    /// Returns whether the store is above its limit only until tombstones are removed.
    #[inline]
    pub(crate) fn awaits_removal(&self) -> bool {
        self.inner.store.collector().awaits_removal()
    }

    /// Returns whether clients that delete absent keys must [wait](Self::await_room_for_tombstones).
    #[inline]
    pub(crate) fn lacks_room_for_tombstones(&self) -> bool {
        self.inner.store.collector().lacks_room_for_tombstones()
    }

    /// Slows a client that deletes absent keys to the pace at which tombstones go, once they would displace live keys.
    pub(crate) async fn await_room_for_tombstones(&self) {
        if self.lacks_room_for_tombstones() {
            let removed: BoxFuture<'_, ()> =
                Box::pin(self.await_removal_while(Self::lacks_room_for_tombstones));
            removed.await;
        }
    }

    async fn await_removal_while(&self, must_wait: fn(&Self) -> bool) {
        let deadline = Instant::now() + REMOVAL_WAIT;
        while must_wait(self) && Instant::now() < deadline {
            self.inner.remover().await_removal(deadline).await;
        }
    }

    /// Returns the stamps of the latest changes to the function libraries, in the order of their names.
    #[must_use]
    pub fn library_stamps(&self) -> Vec<rumour_crdt::Stamp> {
        self.services().libraries.stamps()
    }

    /// Returns statistics on debts, purges and repairs.
    #[must_use]
    pub fn eviction(&self) -> EvictionStatus {
        let store = &self.inner.store;
        let counters = &self.inner.counters;
        EvictionStatus {
            debts: store.progress().creditors() as u64,
            purges: counters.purges.get(),
            purged: counters.purged.get(),
            discarded: store.discarded(),
            repairs: counters.repairs.get(),
            listed: counters.sync_slots_listed.get(),
            recall_requests: counters.recall_requests.get(),
        }
    }
}

fn check_member(cluster: &ClusterConfig, has_caught_up: fn(&ClusterConfig) -> bool) -> Result<(), NotReady> {
    match cluster.configuration() {
        None => Err(NotReady::NoCluster),
        Some(_) if !cluster.is_member() && !cluster.is_lite() => Err(NotReady::NoMember),
        Some(_) if has_caught_up(cluster) => Ok(()),
        Some(_) => Err(NotReady::CatchingUp),
    }
}
