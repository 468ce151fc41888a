//! The state of one replica, which the engine, the services and the node's tasks share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Body, Entry, Hlc, Merged, Stamp, WriteRecord, Written};
use rumour_transport::NodeId;
use tokio::sync::Notify;

use super::loading::Loading;
use super::{ChangeCause, Departing, Filling, Near, Phase, StatusSource, Units};
use crate::base::counters::Counters;
use crate::base::lock_order::{Mutex, rank};
use crate::base::memory_plan::MemoryPlan;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::traces::Tracer;
use crate::cluster::configuration::{ClusterConfig, SlotState};
use crate::cluster::gossip::MemberState;
use crate::cluster::lock_group::StrongPrefixes;
use crate::replica::clock::NodeClock;
use crate::replica::crdt_actors::CrdtActors;
use crate::replica::hyperloglog_estimates::Estimates;
use crate::replica::key_signals::KeySignals;
use crate::replica::namespace::Namespaces;
use crate::replica::outbox::{Fanout, OutboundChange, Priority};
use crate::replica::progress::Transfer;
use crate::replica::report::conflicts::ConflictLog;
use crate::replica::report::events::{Event, EventLog};
use crate::replica::report::status::MemoryStatus;
use crate::replica::source::{AttachedSource, journal};
use crate::replica::state::handed_keys::HandedKeys;
use crate::replica::state::limits::WriteLimits;
use crate::replica::state::removal::Removals;
use crate::replica::store::{Applied, Delivery, EntrySender, Store};
use crate::replica::tracking::TrackedKeys;
use crate::replica::tracking::subscriptions::Subscriptions;
use crate::replica::waiters::Waiters;

pub(crate) struct Replica {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) store: Store,
    pub(crate) clock: NodeClock,
    pub(crate) fanout: Fanout,
    pub(crate) units: Units,
    pub(crate) counters: Arc<Counters>,
    pub(crate) conflicts: ConflictLog,
    pub(crate) namespaces: Arc<Namespaces>,
    pub(crate) strong: StrongPrefixes,
    pub(crate) limits: WriteLimits,
    /// The route of keys whose namespace has none.
    pub(crate) route: Route,
    pub(crate) partition: Partition,
    pub(crate) phase: Phase,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) status: StatusSource,
    pub(crate) event_log: EventLog,
    /// Notified when a new invalidation is recorded.
    pub(crate) invalidated: Notify,
    /// A guard that holds back the agreed watermark until the store has been swept of invalidated entries.
    pub(crate) unswept: Mutex<Option<Transfer>, rank::Unswept>,
    pub(crate) loading: Loading,
    /// The listeners to notify when keys change.
    pub(crate) tracked: Arc<TrackedKeys>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) signals: KeySignals,
    pub(crate) crdt_actors: CrdtActors,
    pub(crate) estimates: Estimates,
    /// The peers that poll this node for changed keys.
    pub(crate) subscriptions: Mutex<Subscriptions, rank::Subscriptions>,
    /// Near copies of keys that other nodes own, if enabled.
    pub(crate) near: Option<Near>,
    /// The sources attached to namespaces.
    pub(crate) attached: Vec<Arc<AttachedSource>>,
    /// This node's view of the cluster.
    pub(crate) cluster: Mutex<ClusterConfig, rank::Cluster>,
    /// The slots that this node holds, as applied to its store and queues.
    pub(crate) slot_state: Mutex<SlotState, rank::SlotState>,
    pub(crate) removals: Removals,
    pub(super) departing: Mutex<Departing, rank::Departing>,
    pub(crate) filling: Mutex<Filling, rank::Filling>,
    /// Notified when the set of owners that count towards a quorum changes.
    pub(crate) progress_changed: Notify,
    /// Whether the last write that needed other owners was acknowledged by enough of them in time.
    pub(crate) confirms: AtomicBool,
    /// How long a read or a write waits for other owners.
    pub(crate) consistency_patience: Duration,
    /// The times up to which this node has received the peers' state of keys that sync handed over to
    /// replication.
    pub(crate) handed: HandedKeys,
    pub(super) memory_plan: Mutex<MemoryPlan>,
}

fn is_delete(entry: &Entry) -> bool {
    *entry.body() == Body::Tombstone && entry.contents().is_none()
}

/// Returns whether the only conflict of a merge is that of two deletes, which both had their effect.
fn is_between_deletes(merged: &Merged) -> bool {
    let [conflict] = &merged.described[..] else { return false };
    conflict.losing.written == Written::Deleted && conflict.winning.written == Written::Deleted
}

impl Replica {
    /// Returns whether routed commands need a primary. A node without peers may be the rest of a minority.
    pub(crate) fn needs_primary(&self) -> bool {
        self.fanout.has_peers() || self.partition == Partition::Majority
    }

    /// Returns whether this node's settings promise the answers of one server, even after a restart.
    pub(crate) fn needs_latest_data(&self) -> bool {
        self.partition == Partition::Majority && self.route == Route::All && !self.is_lite()
    }

    pub(crate) fn emit(&self, event: Event) {
        self.event_log.emit(self.clock.now_ms(), event);
    }

    /// Merges an entry from a peer and updates the counters. Returns `None` if the entry is refused because
    /// its stamp is too far in the future.
    pub(crate) fn apply(&self, key: &[u8], entry: Entry, brought: Delivery) -> Option<Applied> {
        if self.clock.observe_entry(&entry).is_err() {
            self.counters.refused_future.add(1);
            return None;
        }
        Some(self.apply_observed(key, entry, self.clock.due_ms(), brought))
    }

    /// Like `apply`, for an entry that the clock has already [observed](NodeClock::observe). The caller
    /// supplies the [time](NodeClock::due_ms).
    pub(crate) fn apply_observed(&self, key: &[u8], entry: Entry, due_ms: u64, brought: Delivery) -> Applied {
        if let Some(subject) = journal::subject_of(key) {
            self.journal().check_writable(subject, &entry);
            let applied = self.merge(key, entry, due_ms, brought);
            self.journal().on_journal_change(subject);
            return applied;
        }
        let newest = self.is_loaded_or_cascading(key).then(|| entry.newest());
        let is_fetched = self.is_fetched(key, brought);
        let ended = self.ended_before_delete(key, || is_delete(&entry));
        let applied = self.merge(key, entry, due_ms, brought);
        let is_silent = is_fetched || ended.is_some_and(|ended| self.has_stayed_absent(key, ended));
        self.report_applied(key, &applied, brought, newest, is_silent);
        applied
    }

    /// Like `apply_observed`, for a record that is merged in place. Returns `None` and changes nothing if the
    /// record's [entry](WriteRecord::to_entry) must be applied instead.
    pub(crate) fn apply_record(
        &self,
        key: &[u8],
        record: WriteRecord<'_>,
        due_ms: u64,
        brought: Delivery,
    ) -> Option<Merged> {
        let is_from_writer =
            matches!(brought, Delivery::ByReplication(sender) if sender.actor == record.newest().actor);
        if !is_from_writer || journal::subject_of(key).is_some() {
            return None;
        }
        let newest = self.is_loaded_or_cascading(key).then(|| record.newest());
        let is_fetched = self.is_fetched(key, brought);
        let ended = self.ended_before_delete(key, || !record.is_delta() && is_delete(&record.to_entry()));
        let applied = Applied::Merged(self.store.apply_record(key, record, due_ms)?);
        let is_silent = is_fetched || ended.is_some_and(|ended| self.has_stayed_absent(key, ended));
        self.report_applied(key, &applied, brought, newest, is_silent);
        if let Applied::Merged(merged) = applied { Some(merged) } else { None }
    }

    /// Returns the [ended values](Store::ended_values) before a peer's delete is merged, if listeners must be notified
    /// only when it removes a value here. A listener that deletes every reported key would otherwise never stop.
    #[inline]
    fn ended_before_delete(&self, key: &[u8], is_delete: impl FnOnce() -> bool) -> Option<u32> {
        let may_be_silent = self.tracked.has_listeners()
            && is_delete()
            && !self.is_loaded_or_cascading(key)
            && !self.store.needs_recall(key);
        may_be_silent.then(|| self.store.ended_values(key))
    }

    fn has_stayed_absent(&self, key: &[u8], ended_before: u32) -> bool {
        self.store.key_use(key, self.clock.due_ms()).is_none() && self.store.ended_values(key) == ended_before
    }

    fn is_loaded_or_cascading(&self, key: &[u8]) -> bool {
        let namespaces = self.namespaces.now();
        namespaces.loads_key(key) || namespaces.cascades_key(key)
    }

    /// Returns whether an entry is a foreign copy that this node has fetched. A large one arrives by replication.
    fn is_fetched(&self, key: &[u8], brought: Delivery) -> bool {
        self.store.slots.is_foreign(key) && (matches!(brought, Delivery::AsHeld) || self.store.is_pinned(key))
    }

    /// Notifies everything that depends on a key of a peer's entry, and counts its conflicts. See
    /// [`ChangeCause::Peer`] for the last argument.
    fn report_applied(
        &self,
        key: &[u8],
        applied: &Applied,
        brought: Delivery,
        newest: Option<Stamp>,
        is_silent: bool,
    ) {
        // Update the stale values even if the merge changed nothing, as happens for a delete that is older
        // than a soft invalidation.
        if let Some(newest) = newest.filter(|_| self.namespaces.now().loads_key(key)) {
            self.loading.stale.changed(key, newest);
        }
        // A discarded write still supersedes everything that depends on the key.
        let is_discarded = matches!(applied, Applied::Discarded) && brought != Delivery::AsHeld;
        if is_discarded || matches!(applied, Applied::Merged(merged) if merged.changed && !merged.is_repeat) {
            self.on_change(key, ChangeCause::Peer { newest, is_silent });
        }
        match applied {
            Applied::Merged(merged)
                if merged.conflicts > 0 && !is_between_deletes(merged) && !self.is_overwrite(key, merged) =>
            {
                self.counters.conflicts.add(merged.conflicts as u64);
                self.conflicts.record(key, merged);
            }
            Applied::Collected(_) => self.counters.collected_again.add(1),
            Applied::Merged(_)
            | Applied::Fenced(_)
            | Applied::Spread(_)
            | Applied::Flushed
            | Applied::Discarded
            | Applied::NeedsWhole => {}
        }
    }

    /// Merges an entry into the store, and replicates the result if the other owners need it. Never returns
    /// [`Applied::Fenced`] or [`Applied::Spread`].
    #[inline]
    fn merge(&self, key: &[u8], entry: Entry, due_ms: u64, brought: Delivery) -> Applied {
        let is_collected = |dead: &Entry, is_merged| self.progress().has_collected(dead, is_merged);
        let merged = match self.store.apply(key, entry, due_ms, brought, is_collected) {
            Applied::Fenced(merged) => {
                self.counters.collected_again.add(1);
                merged
            }
            Applied::Spread(merged) => merged,
            applied => return applied,
        };
        if !self.fanout.enqueue(key, &OutboundChange::Whole, Priority::Normal, None) {
            self.foreign_copies().keep_unsent(key);
        }
        Applied::Merged(merged)
    }

    /// Returns the memory statistics.
    pub(crate) fn memory(&self) -> MemoryStatus {
        let Counters { recalled, recalls_failed, .. } = &*self.counters;
        MemoryStatus {
            recalled: recalled.get(),
            recalls_failed: recalls_failed.get(),
            ..self.store.memory_use()
        }
    }

    /// Applies a peer's clock and flush watermark. Each is refused if it is too far in the future.
    pub(crate) fn follow(&self, clock: Hlc, flushed: Stamp) {
        if self.clock.observe(clock).is_err() {
            self.counters.refused_future.add(1);
        }
        self.follow_flush(flushed);
    }

    pub(crate) fn follow_flush(&self, flushed: Stamp) {
        // The flush of a replaced primary must not hide the snapshot that this node may load. Sync brings a valid one.
        if !self.phase.is_start_open() {
            self.adopt_flush(flushed);
        }
    }

    pub(super) fn adopt_flush(&self, flushed: Stamp) {
        if flushed > self.store.flushed() {
            if self.clock.observe(flushed.time).is_err() {
                self.counters.refused_future.add(1);
            } else if self.store.flush(flushed) {
                self.on_flush();
                tracing::info!(watermark = %flushed, "flushed on behalf of a peer");
            }
        }
    }

    /// Records that these entries will arrive by replication. A joining node is not filled until they have, and a
    /// former slot is not compared.
    pub(crate) fn expect_arrival(&self, at: Vec<Position>) {
        let is_joining = self.phase.state() == MemberState::Joining;
        self.handed.add_awaited(
            at.into_iter().filter(|at| is_joining || self.store.slots.is_former(at.slot.into())),
        );
    }

    /// Brings a string that has just arrived up to date with the patches that have overtaken it.
    pub(crate) fn apply_kept_patch(&self, key: &[u8]) {
        let Some(patch) = self.handed.take_patch(key) else { return };
        let held = self.store.copy(key, self.clock.due_ms(), Bytes::copy_from_slice);
        if let Some(entry) = held.and_then(|held| held.patched(&patch)) {
            let Stamp { actor, time: read, .. } = patch.newest();
            self.apply(key, entry, Delivery::ByReplication(EntrySender { actor, read }));
        }
    }

    /// Records that replication has delivered a peer's whole state of a key, as of time `read` on the peer's
    /// clock.
    pub(crate) fn record_arrival(&self, key: &[u8], peer: ActorId, read: Hlc) {
        if self.handed.has_any() {
            self.handed.arrived(peer, self.store.position(key), read);
        }
        if self.phase.state() == MemberState::Joining || self.store.slots.has_former_slots() {
            self.handed.remove_awaited(self.store.position(key));
        }
    }

    /// Returns every entry with its key, including tombstones, in key order.
    pub(crate) fn export(&self) -> Vec<(Bytes, Entry)> {
        let mut entries = Vec::new();
        self.store.for_each(|key, entry| entries.push((Bytes::copy_from_slice(key), entry.clone())));
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        entries
    }
}
