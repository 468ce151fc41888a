//! Returns this node's data to the state of a successor, apart from its unrouted writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Stamp};
use rumour_transport::NodeId;

use super::{ChangeCause, Replica};
use crate::base::fault_points::Limit;
use crate::cluster::slot_set::SlotSet;
use crate::replica::store::{Copies, Delivery, Found, SlotContents, WriteOrigins};

/// The encoded size of the differences at which they must be applied. They take a few times that in memory.
const STAGED_BYTES_LIMIT: usize = 8 * 1024 * 1024;

/// A rollback in progress. No peer's entry may be merged until it is over.
///
/// Stage the differences in the order of their positions, and [`apply`](Self::apply) them whenever the rollback
/// [`is_full`](Self::is_full). [`finish`](Self::finish) applies the rest.
pub(crate) struct Rollback<'a> {
    replica: &'a Replica,
    origins: &'a dyn WriteOrigins,
    /// The successor's flush watermark.
    flushed: Stamp,
    /// The successor's entry of each key that differs, or `None` if it lacks the key.
    entries: BTreeMap<Bytes, Option<Entry>>,
    /// The positions that differ and are on this node's disk.
    on_disk: Vec<Position>,
    staged_bytes: usize,
    /// The slots in which the successor may have evicted keys that other owners still hold.
    evicting: SlotSet,
    has_source_evicted: bool,
    restored_keys: usize,
}

impl<'a> Rollback<'a> {
    /// The clock must have observed `flushed`.
    pub(crate) fn new(replica: &'a Replica, flushed: Stamp, origins: &'a dyn WriteOrigins) -> Self {
        Self {
            replica,
            origins,
            flushed,
            entries: BTreeMap::new(),
            on_disk: Vec::new(),
            staged_bytes: 0,
            evicting: SlotSet::none(),
            has_source_evicted: false,
            restored_keys: 0,
        }
    }

    /// Records that a key which the successor lacks in these slots may only have been evicted there.
    pub(crate) fn expect_evictions(&mut self, slots: SlotSet) {
        self.evicting = slots;
        self.has_source_evicted = true;
    }

    /// Records that the successor lacks this node's version at a position.
    pub(crate) fn stage_absence(&mut self, at: Position) {
        // With no room for entries, the store returns only their keys.
        match self.replica.store.entries_at(at, 0, 0, &mut Copies::default()) {
            Found::TooLarge(keys) => keys.into_iter().for_each(|key| self.stage(key, None, 0)),
            Found::OnDisk(_) | Found::Entries(_) => {
                self.on_disk.push(at);
                self.staged_bytes += size_of::<Position>();
            }
        }
    }

    /// Records the successor's entry of a key. The clock must have observed it.
    pub(crate) fn stage(&mut self, key: Bytes, theirs: Option<Entry>, encoded_bytes: usize) {
        self.staged_bytes += size_of::<(Bytes, Option<Entry>)>() + key.len() + encoded_bytes;
        self.entries.insert(key, theirs);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.staged_bytes >= self.replica.store.fault_points().limit(Limit::RollbackBytes, STAGED_BYTES_LIMIT)
    }

    /// Takes the successor's flush watermark, and replaces the staged keys.
    pub(crate) fn apply(&mut self) {
        let replica = self.replica;
        let store = &replica.store;
        let clock = replica.clock.send_time();
        let own_flush = store.flushed();
        if own_flush > self.flushed && self.origins.is_routed(own_flush) {
            store.restorer().undo_flush(self.flushed);
            replica.units.undo_flush();
            replica.fanout.undo_flush();
        }
        replica.adopt_flush(self.flushed);
        store.restorer().forget_undone(self.origins, clock);

        let evicting = std::mem::replace(&mut self.evicting, SlotSet::none());
        if !evicting.is_empty() {
            store.note_evictions();
            store.comparisons().distrust_recall_filter();
        }
        evicting.iter().for_each(|slot| store.inherit_horizon(slot, clock, clock, SlotContents::Served));
        self.on_disk.drain(..).for_each(|at| store.restorer().drop_from_disk(at));
        let due_ms = replica.clock.due_ms();
        for (key, theirs) in std::mem::take(&mut self.entries) {
            let may_be_evicted = theirs.is_none() && self.has_source_evicted;
            if !(may_be_evicted && store.restorer().evict_instead_of_splitting(&key, self.origins, due_ms)) {
                store.restorer().restore(&key, theirs, self.origins, due_ms);
            }
            replica.on_change(&key, ChangeCause::Peer { newest: None, is_silent: false });
            self.restored_keys += 1;
        }
        // The allocator may not reuse the memory of the replaced values, if another thread has allocated it.
        store.growth().spend(std::mem::take(&mut self.staged_bytes));
        store.keep_within_limit();
    }

    /// Completes the rollback to the state of `source`. Returns the number of keys that differed.
    pub(crate) fn finish(mut self, source: &NodeId) -> usize {
        self.apply();
        if !self.replica.is_lite() {
            self.replay_unrouted_writes(source);
            self.replica.forget_reign();
        }
        self.restored_keys
    }

    /// Only the logs still have an unrouted write that a routed one has replaced.
    fn replay_unrouted_writes(&self, source: &NodeId) {
        let replica = self.replica;
        let configured = replica.cluster.lock().configuration().map(|it| it.members().to_vec());
        let members = Vec::from_iter(configured.into_iter().flatten().map(|member| member.node));
        let due_ms = replica.clock.due_ms();
        for (key, entry) in replica.fanout.logged_writes(source, &members, replica.store.actor()) {
            if replica.store.restorer().may_replay(&key, &entry, self.origins)
                && let Some(entry) = replica.store.restorer().discard_if_evicted(&key, entry, due_ms)
            {
                replica.apply_observed(&key, entry, due_ms, Delivery::FromLog);
            }
        }
    }
}

impl Replica {
    /// Drops whatever was derived from the keys of an earlier reign. The pattern names every field, so that the author of
    /// a new one must decide whether it outlasts a rollback.
    fn forget_reign(&self) {
        let Self {
            store,
            fanout,
            loading,
            handed,
            // These have followed each restored key or the flush watermark.
            units: _,
            tracked: _,
            waiters: _,
            signals: _,
            subscriptions: _,
            invalidated: _,
            unswept: _,
            // These are valid only for one version of a key, or until the next change of the connections.
            estimates: _,
            near: _,
            removals: _,
            progress_changed: _,
            confirms: _,
            // A clock or a counter never goes back, and a report describes the past.
            clock: _,
            crdt_actors: _,
            counters: _,
            conflicts: _,
            event_log: _,
            status: _,
            tracer: _,
            // The members agree on these apart from any reign.
            cluster: _,
            slot_state: _,
            departing: _,
            filling: _,
            phase: _,
            // These are settings.
            node: _,
            incarnation: _,
            namespaces: _,
            strong: _,
            limits: _,
            route: _,
            partition: _,
            attached: _,
            consistency_patience: _,
            memory_plan: _,
        } = self;
        fanout.roll_back(&|key| store.slots.is_foreign(key));
        loading.invalidate_all();
        loading.stale.retain(|_| false);
        handed.clear();
        handed.forget_awaited(|_| true);
        store.keep_within_limit();
    }

    /// Completes the flushes of databases, so that the digests show them.
    pub(crate) fn sweep_flushed_databases(&self) {
        if self.store.invalidations().has_unswept_keys() {
            self.store.sweep_databases(None, usize::MAX, self.clock.due_ms());
        }
    }
}
