//! Eviction bookkeeping that involves other owners: checks evictions against confirmations, and prepares the slots
//! that are copied from an owner which has evicted.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Hlc, WriteSet};

use super::horizon::LossCause;
use crate::base::database::{JOURNAL, database_of};
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::{Capacity, EvictedWrite, MayLack};
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{EvictionPolicy, SHARDS, SLOTS_PER_SHARD, Store};

/// The contents of a slot when this node starts to fill it from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotContents {
    /// Only foreign copies and replicated writes, all accepted without a horizon check. The peer may have
    /// evicted newer versions of them.
    Unchecked,
    /// Also keys that were copied from another peer.
    PartlyCopied,
    /// Also client writes, which may exist on no other node.
    Served,
}

impl Store {
    /// Records that all owners have every write up to `floor`, so evicting those writes causes no debt.
    pub(crate) fn raise_floor(&self, floor: Hlc) {
        if self.memory.floor.fetch_max(floor.bits(), Relaxed) < floor.bits() {
            self.progress.raise_floor(floor);
        }
    }

    pub(crate) fn floor_time(&self) -> Hlc {
        Hlc::from_bits(self.memory.floor.load(Relaxed))
    }

    /// Sets whether this node is the only owner, in which case evicted keys cannot be recalled.
    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.memory.is_alone.store(is_alone, Relaxed);
    }

    /// Returns whether this node knows of no other node that may hold data, reachable or not.
    pub(crate) fn is_alone(&self) -> bool {
        self.memory.is_alone.load(Relaxed)
    }

    /// Returns the memory status that this node reports to its peers, except while it is being filled.
    pub(crate) fn capacity(&self) -> Capacity {
        let may_lack = if self.memory.limit().is_none() || self.disk().is_some() {
            MayLack::Nothing
        } else {
            match self.memory.policy {
                EvictionPolicy::NoEviction => MayLack::Nothing,
                EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLfu => MayLack::AnyKey,
                EvictionPolicy::VolatileTtl => MayLack::ExpiringKeys,
            }
        };
        Capacity {
            is_limited: self.is_eviction_enabled(),
            may_lack,
            is_full: may_lack != MayLack::Nothing && self.memory.is_nearly_full(),
        }
    }

    /// Returns the memory status that a peer has reported. Until a node has evicted, every peer takes all keys.
    pub(crate) fn capacity_of(&self, peer: ActorId) -> Capacity {
        let capacity = self.progress.capacity_of(peer);
        if self.has_evicted_keys() { capacity } else { capacity.taking_all() }
    }

    /// Returns whether this node or `peer` may evict, or any node has evicted.
    pub(crate) fn may_either_evict(&self, peer: ActorId) -> bool {
        self.has_evicted_keys() || self.is_eviction_enabled() || self.progress.capacity_of(peer).is_limited
    }

    /// Returns whether this node or any other owner may evict, or any node has evicted.
    pub(crate) fn may_any_evict(&self) -> bool {
        self.has_evicted_keys() || self.is_eviction_enabled() || self.progress.may_any_owner_evict()
    }

    /// Returns whether local reads should produce access hints: some node evicts, or this node soon will.
    pub(crate) fn is_near_eviction(&self) -> bool {
        self.has_evicted_keys() || self.memory_use().used_bytes > self.memory.bytes_limit() as u64 / 2
    }

    /// Remembers a dead record that is removed without the absent owners, in a cluster that has evicted nothing. So far
    /// the key's absence proves its delete. From the first eviction on, only a debt keeps its old copies away.
    pub(in crate::replica::store) fn defer_debts(
        &self,
        shard: &Shard,
        slot: usize,
        hash: u64,
        record: &Record,
    ) {
        let stamp = record.stamp(shard.actors());
        let listed = record
            .with_writes(shard.actors(), |entry, last| (entry.write_set(), Vec::from_iter(last.of(entry))));
        let (writes, writers) =
            listed.unwrap_or_else(|| (WriteSet::of_register(stamp), vec![(stamp.writer(), stamp.time)]));
        for (writer, time) in writers {
            self.progress.defer_debts(
                slot as u16,
                hash,
                writer,
                &EvictedWrite { time, writes: writes.clone() },
            );
        }
    }

    pub(super) fn adopt_deferred_debts(&self, clock: Hlc) {
        for (slots, until) in self.progress.adopt_deferred_debts(clock) {
            for slot in slots.iter().map(usize::from).filter(|slot| self.slots.held.contains(*slot)) {
                self.shard(slot).recent.raise_horizon(slot, until);
            }
        }
    }

    /// Counts the deferred debts as evictions if the store is half full. They then reach the other owners before this
    /// node evicts, and outlast its restart.
    pub(crate) fn review_deferred_debts(&self) {
        if self.memory.used() >= self.memory.bytes_limit() / 2 {
            self.prepare_eviction();
        }
    }

    /// Makes the deferred debts due before this node's first eviction, after which a key's absence proves no delete. The
    /// caller must hold no shard.
    pub(in crate::replica::store) fn prepare_eviction(&self) {
        if !self.has_evicted_keys() && self.progress.has_deferred_debts() {
            self.note_evictions();
        }
    }

    /// Settles confirmed evictions and turns overdue ones into debts. `due` names an owner that is
    /// immediately owed a purge for all evictions reviewed up to the given time. Returns the writers whose
    /// confirmations are still pending.
    pub(crate) fn review_evictions(&self, clock: Hlc, due: Option<(ActorId, Hlc)>) -> Vec<ActorId> {
        let mut writers = Vec::new();
        let mut owed = 0;
        if self.has_evicted_keys() {
            self.adopt_deferred_debts(clock);
        }
        let shards = if self.memory.has_recent.swap(false, Relaxed) { SHARDS } else { 0 };
        for index in 0..shards {
            let mut shard = self.lock_shard_for_read(index);
            if shard.recent.is_empty() {
                continue;
            }
            shard.recent.adopt_foreign(|slot| self.slots.held.contains(slot));
            owed += self.progress.review_evictions(&mut shard.recent, clock, due, &mut writers);
            if !shard.recent.is_empty() {
                self.memory.note_recent();
            }
        }
        self.progress.review_debts(clock);
        if let Some(observer) = &self.observer {
            observer.debts_recorded(&self.node, owed);
        }
        writers.into_iter().filter(|(.., waits)| *waits).map(|(writer, ..)| writer).collect()
    }

    /// Returns the highest horizon of all slots.
    pub(crate) fn highest_horizon(&self) -> Hlc {
        let of_shard = |index| {
            let shard = self.lock_shard_for_read(index);
            (0..SLOTS_PER_SHARD).map(|slot| shard.recent.horizon(slot)).max()
        };
        (0..SHARDS).filter_map(of_shard).max().unwrap_or_default()
    }

    /// Prepares a slot to be filled from a peer that has evicted entries up to the epoch `horizon`, and so
    /// may lack keys that other owners hold. `clock` is this node's clock.
    pub(crate) fn inherit_horizon(&self, slot: u16, horizon: Hlc, clock: Hlc, contents: SlotContents) {
        let index = usize::from(slot) % SLOTS_PER_SHARD;
        let slot = usize::from(slot);
        if !self.is_eviction_enabled() {
            return;
        }
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        // Suspect records are dropped. The fill restores the ones that are still current.
        let is_suspect = |record: &Record| match contents {
            SlotContents::Unchecked => record.look(shard.actors(), |held| {
                held.newest().time <= horizon
                    || !self.evictor().may_be_unacknowledged(slot / SLOTS_PER_SHARD, record.key(), held)
            }),
            SlotContents::PartlyCopied => record.may_be_fragment(shard.actors()),
            SlotContents::Served => false,
        };
        let suspects =
            shard.slot(index).records().filter(|record| is_suspect(record) && self.may_drop(slot, record));
        for hash in Vec::from_iter(suspects.map(|record| self.digest_key.key_hash(record.key()))) {
            self.remove_record_if(&mut shard, slot, hash, LossCause::Stale, |_, _| true);
        }
        shard.recent.raise_horizon(slot, horizon);
        // This node has no record of the peer's evictions, so it must doubt every copy that was read before
        // now.
        shard.recent.forget(clock);
    }

    /// Prepares for slots that this node is about to hold. `clock` is this node's clock.
    pub(crate) fn gain_slots(&self, slots: &SlotSet, clock: Hlc) {
        self.slots.is_gaining.store(true, SeqCst);
        self.comparisons().distrust_recall_filter();
        let mut oldest = Hlc::MAX;
        for slot in slots.iter().map(usize::from) {
            self.forget_evictions(slot);
            let mut shard = self.shard(slot);
            // This node may know of evicted writes to the slot, and only a horizon makes it check copies against them.
            if self.has_evicted_keys() && self.is_eviction_enabled() {
                shard.recent.raise_horizon(slot, clock);
            }
            for record in shard.slot(slot % SLOTS_PER_SHARD).records() {
                let copy = record.to_entry(shard.actors());
                oldest = oldest.min(copy.newest().time);
                // The slot's merged writes begin now, so a writer's later write does not stand for those of this copy.
                let hash = self.digest_key.key_hash(record.key());
                copy.dots().for_each(|dot| self.note_unmerged(slot, hash, dot));
            }
        }
        if oldest < Hlc::MAX {
            self.progress.handle_adopted_copies(oldest, clock);
        }
    }

    /// Clears the horizon and the disk index of a slot that this node does not hold.
    pub(in crate::replica::store) fn forget_evictions(&self, slot: usize) {
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        shard.recent.clear_horizon(slot);
        if !shard.slot(slot % SLOTS_PER_SHARD).on_disk.all().is_empty() {
            shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD).unlist_where(|_| true);
        }
    }

    /// Returns whether a repair may leave the entry at this position out, because `owner` has had it and `may_lack` it.
    pub(crate) fn may_omit_for(&self, owner: ActorId, may_lack: MayLack, at: Position) -> bool {
        let expires = || self.record_at(at, |record, _| record.has_expiry()) == Some(true);
        may_lack.includes(expires) && self.is_confirmed_for(owner, at)
    }

    /// Returns whether `owner` has confirmed every write in the entry at this position.
    pub(crate) fn is_confirmed_for(&self, owner: ActorId, at: Position) -> bool {
        let shard = self.shard(usize::from(at.slot));
        let slot = shard.slot(usize::from(at.slot) % SLOTS_PER_SHARD);
        let is_confirmed = |(writer, time)| self.progress.has_received(owner, writer, time);
        let mut records = slot.find_hash(&self.digest_key, at.hash);
        records.all(|record| {
            let stamp = record.stamp(shard.actors());
            database_of(record.key()) != JOURNAL
                && record
                    .with_writes(shard.actors(), |entry, writes| writes.of(entry).all(is_confirmed))
                    .unwrap_or_else(|| is_confirmed((stamp.writer(), stamp.time)))
        })
    }
}
