//! What the engine shares with the tasks of a node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc};
use rumour_transport::NodeId;
use tokio::sync::Notify;

use super::status::StatusSource;
use super::{Departing, Filling, Herald, Loader, Near, Operator, Phase, RemoteReader, Snapshotter};
use crate::clock::NodeClock;
use crate::cluster::configuration::{ClusterConfig, SlotState};
use crate::cluster::membership::MemberState;
use crate::conflicts::ConflictLog;
use crate::counters::Counters;
use crate::error::ForgetError;
use crate::events::EventLog;
use crate::handed_keys::HandedKeys;
use crate::loads::{Loads, ShownKeys, Sources};
use crate::namespace::Namespaces;
use crate::outbox::Fanout;
use crate::source::{AttachedSource, journal};
use crate::stale_values::StaleValues;
use crate::status::MemoryStatus;
use crate::store::{Applied, Brought, Store};
use crate::tombstone_watermarks::{Transfer, Watermarks};
use crate::traces::Tracer;
use crate::tracked_keys::TrackedKeys;

pub(crate) struct EngineState {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) store: Store,
    pub(crate) clock: NodeClock,
    pub(crate) fanout: Fanout,
    pub(crate) counters: Arc<Counters>,
    pub(crate) conflicts: ConflictLog,
    pub(crate) namespaces: Arc<Namespaces>,
    pub(crate) phase: Phase,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) status: StatusSource,
    pub(crate) event_log: EventLog,
    /// How to have a member forgotten. Set when the node is put together.
    pub(crate) forget: OnceLock<Forget>,
    /// Set when the node is put together.
    pub(crate) remote_reader: OnceLock<Box<dyn RemoteReader>>,
    /// Set when the node is put together.
    pub(crate) loader: OnceLock<Box<dyn Loader>>,
    /// Set when the node is put together.
    pub(crate) herald: OnceLock<Box<dyn Herald>>,
    /// Set when the node is put together.
    pub(crate) operator: OnceLock<Box<dyn Operator>>,
    /// Set when the node is put together, if it has snapshots.
    pub(crate) snapshotter: OnceLock<Box<dyn Snapshotter>>,
    /// Told when something was invalidated.
    pub(crate) invalidated: Notify,
    /// Holds tombstones back while the store has yet to be swept of what was.
    pub(crate) unswept: Mutex<Option<Transfer>>,
    /// Locked while a shard is; lock no shard while it is.
    pub(crate) watermarks: Arc<Mutex<Watermarks>>,
    /// Keys that members load by this node's word. Locked before a shard and the watermarks are.
    pub(crate) granted: Loads<Transfer>,
    /// Keys that callers at this node want to load.
    pub(crate) wanted: Loads<()>,
    /// What was shown while there are such callers. Nothing is locked while it is.
    pub(crate) shown: Arc<ShownKeys>,
    /// Values that may stand in for those that take their place. Locked while a shard or `granted` is; lock only the table of invalidations while it is.
    pub(crate) stale: StaleValues,
    /// Who is to hear when keys change. May be locked under anything.
    pub(crate) tracked: Arc<TrackedKeys>,
    /// How the sources of this node's keys do. Nothing is locked while it is.
    pub(crate) sources: Sources,
    /// Copies of keys that others own, if the node keeps any.
    pub(crate) near: Option<Near>,
    /// The sources that namespaces have.
    pub(crate) attached: Vec<Arc<AttachedSource>>,
    /// What this node knows of the cluster. While this is locked a store's shard, an ack tracker and `paces` may be.
    pub(crate) cluster: Mutex<ClusterConfig>,
    /// What this node holds, as its store and its queues go by. Locked before the cluster configuration and the watermarks are.
    pub(crate) slot_state: Mutex<SlotState>,
    /// The bits of this node's clock when it last came to hold all that there is of some slot.
    pub(crate) complete_since: AtomicU64,
    pub(crate) departing: Mutex<Departing>,
    /// Only what the store knows of its peers is locked under it.
    pub(crate) filling: Mutex<Filling>,
    /// Told when more owners may count than before, or others.
    pub(crate) progress_changed: Notify,
    /// Whether the latest write for which other owners were needed was held by enough of them in time.
    pub(crate) confirms: AtomicBool,
    /// How long a read or a write waits for other owners.
    pub(crate) consistency_patience: Duration,
    /// Up to when this node has all that peers held of such keys.
    pub(crate) handed: HandedKeys,
    /// What sync found to be too large for its messages while this node joins, until replication has brought it.
    pub(crate) awaited: Mutex<BTreeSet<Position>>,
}

pub(crate) type Forget = Box<dyn Fn(&NodeId) -> Result<(), ForgetError> + Send + Sync>;

impl EngineState {
    /// Merges an entry from a peer and counts what came of it. `None`: refused for lying in the future.
    pub(crate) fn apply(&self, key: &[u8], entry: Entry, brought: Brought) -> Option<Applied> {
        if self.clock.observe_entry(&entry).is_err() {
            self.counters.refused_future.add(1);
            return None;
        }
        Some(self.take_in(key, entry, self.clock.due_ms(), brought))
    }

    /// The same for an entry that the clock has [followed](NodeClock::observe) already, by one who knows the [time](NodeClock::due_ms).
    pub(crate) fn take_in(&self, key: &[u8], entry: Entry, due_ms: u64, brought: Brought) -> Applied {
        let is_collected = |incoming: &Entry| self.was_collected(incoming);
        if let Some(subject) = journal::subject_of(key) {
            self.check_writable(subject, &entry);
            let applied = self.store.apply(key, entry, due_ms, brought, is_collected);
            self.follow_journal(subject);
            return applied;
        }
        let newest = self.namespaces.now().are_loaded(key).then(|| entry.newest());
        // A node that is being filled has nothing yet that was made from it.
        let cascades = self.namespaces.now().are_cascading(key) && self.phase.is_serving();
        let changed_by = cascades.then(|| entry.newest());
        // A fetched copy of what others own is no change: its owners tell of those. A large one comes by replication.
        let is_fetched =
            self.store.is_foreign(key) && (matches!(brought, Brought::AsHeld) || self.store.is_pinned(key));
        let applied = self.store.apply(key, entry, due_ms, brought, is_collected);
        // A delete may lie below a soft invalidation, and change nothing by that.
        newest.into_iter().for_each(|newest| self.stale.changed(key, newest));
        // A discarded write has replaced whatever depends on the key all the same.
        let is_discarded = applied == Applied::Discarded && brought != Brought::AsHeld;
        if is_discarded || matches!(&applied, Applied::Merged(merged) if merged.changed) {
            newest.into_iter().for_each(|newest| self.note_change(key, newest));
            if !is_fetched {
                self.follow_journal(key);
                self.tracked.changed(key, None);
                // Its writer may be gone before it tells anybody, and what was told long ago is not told to those who were away.
                changed_by.into_iter().for_each(|newest| self.cascade(key, newest));
            }
        }
        match &applied {
            Applied::Merged(merged) if merged.conflicts > 0 && !self.is_overwrite(key, merged) => {
                self.counters.conflicts.add(merged.conflicts as u64);
                self.conflicts.record(key, merged);
            }
            Applied::Collected(_) => self.counters.collected_again.add(1),
            Applied::Merged(_) | Applied::Flushed | Applied::Discarded => {}
        }
        applied
    }

    /// Memory in numbers.
    pub(crate) fn memory(&self) -> MemoryStatus {
        let Counters { recalled, recalls_failed, .. } = &*self.counters;
        MemoryStatus {
            recalled: recalled.get(),
            recalls_failed: recalls_failed.get(),
            ..self.store.memory_use()
        }
    }

    /// Follows a peer's clock and its flush watermark; either is refused when too far in the future.
    pub(crate) fn follow(&self, clock: Hlc, flushed: rumour_crdt::Stamp) {
        if self.clock.observe(clock).is_err() {
            self.counters.refused_future.add(1);
        }
        if flushed > self.store.flushed() {
            if self.clock.observe(flushed.time).is_err() {
                self.counters.refused_future.add(1);
            } else if self.store.flush(flushed) {
                self.note_flush();
                self.tracked.all_changed();
                tracing::info!(watermark = %flushed, "flushed on behalf of a peer");
            }
        }
    }

    /// While this node joins: these entries come by replication, and it is not filled before.
    pub(crate) fn await_arrival(&self, at: Vec<Position>) {
        if self.phase.state() == MemberState::Joining {
            self.awaited.lock().extend(at);
        }
    }

    /// Replication has brought all that a peer held of a key when the peer's clock showed `read`.
    pub(crate) fn has_arrived(&self, key: &[u8], peer: ActorId, read: Hlc) {
        if self.handed.has_any() {
            self.handed.arrived(peer, self.store.position(key), read);
        }
        if self.phase.state() == MemberState::Joining {
            self.awaited.lock().remove(&self.store.position(key));
        }
    }

    /// Every entry with its key, tombstones included, in key order.
    pub(crate) fn export(&self) -> Vec<(Bytes, Entry)> {
        let mut entries = Vec::new();
        self.store.for_each(|key, entry| entries.push((Bytes::copy_from_slice(key), entry.clone())));
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        entries
    }
}
