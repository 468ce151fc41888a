//! Keeps the store within its memory limit: decides what kind of memory to free, and which keys may go.
//! [`victims`] chooses among those keys.

pub(super) mod access;
pub(super) mod budget;
pub(super) mod ghosts;
pub(super) mod growth;
pub(super) mod hints;
pub(super) mod hot_keys;
mod last_resort;
pub(super) mod memory;
mod moves;
pub(super) mod newcomers;
pub(super) mod probation;
mod repeated_writes;
pub(super) mod shares;
pub(super) mod state;
mod victims;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};

use self::budget::{Hooks, Memory};
use self::memory::EvictionPolicy;
use self::state::Victims;
use super::coherence::horizon::LossCause;
use super::disk_index::OnDisk;
use super::layout::record::{Held, Record};
use super::layout::shard::{Candidate, Shard};
use super::{Actors, SHARDS, SLOTS_PER_SHARD, Store};
use crate::base::database::{JOURNAL, database_of};
use crate::base::slot_locks::LockedSlots;
use crate::cluster::slot::slot_of;
use crate::replica::progress::{OpenWrite, OpenWrites};
use crate::replica::store::disk::DiskTier;
use last_resort::Search;

/// One record in this many may be spared for a peer that lacks it.
const SPARED_SHARE: usize = 4;
/// Tombstones and expired entries are evicted first once they take more than one part in this many of the limit.
pub(super) const DEAD_SHARE: usize = 20;
/// The disk index may take all but one of this many parts of the limit. Entries that the disk has dropped may take one part.
const INDEX_SHARE: usize = 4;
/// Maximum memory per entry in a long list of the disk index.
const INDEX_ENTRY_BYTES: usize = size_of::<OnDisk>() * 5 / 4;

/// Guard for a change that is not in the peers' queues yet. Without it, the change would look acknowledged by
/// every peer.
pub(crate) struct Changing<'a> {
    /// The number of such changes in the key's shard, if that is maintained.
    in_shard: Option<&'a AtomicUsize>,
    _open: OpenWrite<'a>,
}

impl Drop for Changing<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(changes) = self.in_shard {
            changes.fetch_sub(1, SeqCst);
        }
    }
}

/// Whether the store is within its limit after evicting what it could.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    Free,
    /// The excess is temporary: keys that a running request has pinned, or tombstones that will be removed.
    Soon,
    Full,
}

impl Store {
    /// Whether the store is within its limit after evicting what it can.
    pub(crate) fn has_room(&self) -> bool {
        self.make_room() == Room::Free
    }

    /// Returns whether a client may write. A temporary excess does not prevent that, because eviction follows
    /// the write and the excess does not grow.
    pub(crate) fn admits_writes(&self) -> bool {
        self.make_room() != Room::Full
    }

    /// How many keys may wait for one peer and still be evicted last. A longer queue would leave only the most used keys to evict.
    pub(crate) fn spared_limit(&self) -> usize {
        self.memory.live.load(Relaxed) / SPARED_SHARE
    }

    /// The memory limit, or `usize::MAX` without one.
    pub(crate) fn bytes_limit(&self) -> usize {
        self.memory.bytes_limit()
    }

    /// Connects the store to the rest of the node. Called once, when the node is built.
    pub(crate) fn set_hooks(&self, hooks: Hooks) {
        let _ = self.memory.hooks.set(hooks);
    }

    /// Sets the disk tier that receives evicted entries.
    pub(crate) fn set_disk_tier(&self, disk: Arc<DiskTier>) {
        // Set once, when the node is built.
        let _ = self.memory.disk.set(disk);
    }

    #[inline]
    pub(crate) fn disk(&self) -> Option<&DiskTier> {
        self.memory.disk.get().map(|disk| &**disk)
    }

    /// Returns whether the store is not about to drop an entry: it is far from evicting, and holds every slot.
    fn keeps_all(&self) -> bool {
        !(self.memory.is_limit_near() && self.is_eviction_enabled()) && self.slots.held.is_all()
    }

    pub(crate) fn is_eviction_enabled(&self) -> bool {
        self.memory.limit().is_some() && self.memory.policy != EvictionPolicy::NoEviction
            || self.memory.has_shares.load(Relaxed)
    }

    /// Whether every key may be evicted, and tombstones too.
    pub(crate) fn evicts_any(&self) -> bool {
        self.memory.limit().is_some() && self.memory.policy.evicts_any()
    }

    /// Whether tombstones are evicted like other keys, instead of waiting for their removal.
    pub(crate) fn evicts_tombstones(&self) -> bool {
        self.evicts_any() && self.has_evicted_keys()
    }

    /// Marks that a key is about to be changed and queued for peers, until the returned guard is dropped.
    /// Waits while another thread has locked its slot, so the caller must hold no lock that a command takes.
    #[inline]
    pub(crate) fn changing(&self, key: &[u8]) -> Changing<'_> {
        let in_shard = self.counts_changes().then(|| self.count_change(key));
        Changing { in_shard, _open: self.open_writes.begin() }
    }

    // Kept apart, so that `changing` is small enough to inline.
    #[inline(never)]
    fn count_change(&self, key: &[u8]) -> &AtomicUsize {
        let slot = slot_of(key);
        let changes = &self.memory.unqueued[usize::from(slot) / SLOTS_PER_SHARD];
        // The count rises first, so either this thread sees the lock, or the lock's holder sees the change.
        changes.fetch_add(1, SeqCst);
        if self.slot_locks.blocks(slot) {
            self.wait_for_slot(slot, changes);
        }
        changes
    }

    #[cold]
    fn wait_for_slot(&self, slot: u16, changes: &AtomicUsize) {
        // A command that reads snapshots may pause expiry outside the execution lock. The holder may wait for it.
        if !self.standstill.is_own() {
            changes.fetch_sub(1, SeqCst);
            self.slot_locks.wait(slot, || changes.fetch_add(1, SeqCst));
        }
    }

    /// Keeps other threads from beginning to [change](Self::changing) these keys. Returns `None` unless changes are
    /// [always counted](Self::count_unqueued_changes).
    pub(crate) fn lock_slots_of(&self, keys: &[&[u8]]) -> Option<LockedSlots<'_>> {
        let are_counted = self.memory.counts_unqueued.load(SeqCst);
        are_counted.then(|| self.slot_locks.lock(keys.iter().copied().map(slot_of)))
    }

    /// Like [`changing`](Self::changing), for a write that stores nothing, so that there is nothing to spare.
    #[inline]
    pub(crate) fn changing_unstored(&self) -> Changing<'_> {
        Changing { in_shard: None, _open: self.open_writes.begin() }
    }

    /// Returns whether it matters which keys have unqueued changes: keys are evicted or released, or commands routed.
    #[inline]
    pub(crate) fn counts_changes(&self) -> bool {
        !self.keeps_all() || self.memory.counts_unqueued.load(Relaxed)
    }

    pub(crate) fn open_writes(&self) -> &OpenWrites {
        &self.open_writes
    }

    /// Makes [`has_unqueued_change`](Self::has_unqueued_change) reliable for all later changes.
    pub(crate) fn count_unqueued_changes(&self) {
        self.memory.counts_unqueued.store(true, SeqCst);
    }

    /// Returns whether `key` may show a change that is not in the peers' queues yet.
    pub(crate) fn has_unqueued_change(&self, key: &[u8]) -> bool {
        self.memory.is_changing(usize::from(slot_of(key)) / SLOTS_PER_SHARD)
    }

    /// Evicts until the store is within its limit or nothing evictable is left. Between a write and this
    /// call, the store exceeds its limit by at most the size of the write.
    pub(crate) fn keep_within_limit(&self) {
        self.make_room();
    }

    /// Evicts as needed and returns the resulting state. Callers must use the result and not reread the
    /// total, because other threads may have written since.
    #[inline]
    fn make_room(&self) -> Room {
        if self.memory.has_shares.load(Relaxed) {
            self.namespace_limits().trim_overgrown_shares();
        }
        self.memory.check_distance();
        while self.memory.exceeded() {
            if let Some(room) = self.evictor().free_some() {
                return room;
            }
        }
        Room::Free
    }

    pub(super) fn evictor(&self) -> Evictor<'_> {
        Evictor { store: self, memory: &self.memory }
    }
}

/// Frees memory in a store that exceeds a limit.
pub(super) struct Evictor<'a> {
    store: &'a Store,
    memory: &'a Memory,
}

impl Evictor<'_> {
    /// Frees some memory, or returns the state of a store in which nothing more can be freed.
    // Inlined, it would make every write save registers that only eviction needs.
    #[inline(never)]
    fn free_some(&self) -> Option<Room> {
        self.store.prepare_eviction();
        let limit = self.memory.bytes_limit();
        let has_excess_dead = self.store.evicts_any() && self.memory.dead_bytes() > limit / DEAD_SHARE;
        let victims = self.memory.victims();
        // The disk index and the state together must leave room for cached values.
        let unreserved = limit.saturating_sub(self.memory.kept_bytes(victims));
        if self.drop_versions_beyond(unreserved) || has_excess_dead && self.store.collector().evict_dead() {
            return None;
        }
        // Another thread may have removed the dead records while this one was looking for them.
        if !self.memory.exceeded() || self.evict_some() {
            return None;
        }
        // A search would lock every shard for each write, and could only shrink the tombstone queues.
        let has_many_dead = self.memory.dead_cost() > limit / 8;
        if self.memory.policy == EvictionPolicy::NoEviction
            && has_many_dead
            && self.store.collector().awaits_removal()
        {
            return Some(Room::Soon);
        }
        match self.search_evictable(victims) {
            Search::Found(candidate, unacknowledged) => {
                self.evict(candidate, victims, unacknowledged);
                None
            }
            Search::Exhausted(Room::Free) => Some(Room::Free),
            Search::Exhausted(_) if self.store.collector().shrink_tombstone_queues() => None,
            Search::Exhausted(_) if self.store.collector().awaits_removal() => Some(Room::Soon),
            Search::Exhausted(room) => {
                // A key on disk is lost without its index entry, which is too high a price for a temporary
                // excess.
                let has_freed = self.store.evicts_any() && self.store.collector().evict_dead()
                    || room == Room::Full && (self.drop_versions(|_| true) || self.evict_kept(victims));
                (!has_freed).then_some(room)
            }
        }
    }

    /// Evicts a key that is not among the `victims`, because nothing else is left. Returns whether there was one.
    fn evict_kept(&self, victims: Victims) -> bool {
        if victims == Victims::All {
            return false;
        }
        let Search::Found(candidate, unacknowledged) = self.search_evictable(Victims::All) else {
            return false;
        };
        self.evict(candidate, Victims::All, unacknowledged);
        true
    }

    /// Trims the disk index if it takes more than its share of this limit.
    pub(super) fn drop_versions_beyond(&self, bytes_limit: usize) -> bool {
        let bytes = self.memory.version_bytes.load(Relaxed);
        let share = bytes_limit / INDEX_SHARE;
        match self.store.disk() {
            _ if bytes <= share => false,
            Some(disk) if bytes <= share * (INDEX_SHARE - 1) => {
                bytes > share + disk.records() * INDEX_ENTRY_BYTES
                    && self.drop_versions(|left| !disk.has(left.hash, left.version))
            }
            _ => self.drop_versions(|_| true),
        }
    }

    /// Removes the matching entries from the disk index of the next slot that has any entries. Returns
    /// whether it removed any.
    fn drop_versions(&self, which: impl FnMut(&OnDisk) -> bool) -> bool {
        let first = self.memory.version_hand.load(Relaxed);
        for index in (0..SHARDS).map(|step| (first + step) % SHARDS) {
            let mut shard = self.store.lock(index);
            if shard.counts().on_disk == 0 {
                continue;
            }
            let Some(slot) = shard.next_slot_with_versions() else { continue };
            self.memory.version_hand.store(index + 1, Relaxed);
            let dropped = self.store.unlist_lost(&mut shard.slot_mut(&self.store.digest_key, slot), which);
            self.memory.note_unlisted(dropped);
            return dropped > 0;
        }
        false
    }

    pub(super) fn is_unevictable(&self, key: &[u8], hash: u64) -> bool {
        database_of(key) == JOURNAL || self.store.pins.contains(hash)
    }

    /// Returns whether the latest change of a key in this shard may still be in flight from this node to a
    /// connected peer.
    pub(super) fn may_be_unacknowledged(&self, shard: usize, key: &[u8], held: Held<'_>) -> bool {
        let is_relayed = matches!(held, Held::Register(register) if register.stamp.actor != self.store.actor);
        let is_in_transit = |hooks: &Hooks| (hooks.is_in_transit)(key, held.newest().time);
        !is_relayed && (self.memory.is_changing(shard) || self.memory.hooks.get().is_some_and(is_in_transit))
    }

    pub(super) fn evict(&self, candidate: Candidate, victims: Victims, unacknowledged: bool) {
        self.evict_from(
            &mut self.store.lock(candidate.slot / SLOTS_PER_SHARD),
            candidate,
            victims,
            unacknowledged,
        );
    }

    /// Returns whether the candidate was evicted.
    fn evict_from(
        &self,
        shard: &mut Shard,
        candidate: Candidate,
        victims: Victims,
        unacknowledged: bool,
    ) -> bool {
        let Candidate { slot, hash, .. } = candidate;
        // The record may have been changed or pinned since it was sampled.
        let may_go = |record: &Record, actors: &Actors| {
            victims.include(record)
                && !self.is_unevictable(record.key(), hash)
                && (unacknowledged || !self.is_spared(slot, record, actors))
        };
        // Each attempt uses up a reservation, so a leaked reservation does not protect its key forever.
        shard.reserved.iter_mut().find(|reserved| **reserved == Some(hash)).map(Option::take).is_none()
            && self.store.remove_record_if(shard, slot, hash, LossCause::Memory(unacknowledged), may_go)
    }
}

#[cfg(test)]
mod flood_tests;
#[cfg(test)]
mod hit_ratio_tests;
#[cfg(test)]
mod state_tests;
#[cfg(test)]
mod tests;
