//! Keeping the store within its memory.
//!
//! What goes is chosen by sampling: some records in a row are looked at, from where the last look ended, and the one of lowest
//! rank goes. As keys are hashed, records in a row are a random sample. Every record is looked at equally often. Where what is used least goes,
//! newcomers go before that, if they are more than their share and were not used since they came.

mod last_resort;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};

use super::budget::Hooks;
use super::disk_index::OnDisk;
use super::horizon::Cause;
use super::memory::EvictionPolicy;
use super::record::{Held, Record};
use super::shard::Candidate;
use super::{Actors, SHARDS, SLOTS_PER_SHARD, Store};
use crate::cluster::slot::slot_of;
use crate::database::{JOURNAL, database_of};
use crate::disk::DiskTier;
use last_resort::Search;

/// Records looked at to choose one to evict.
const LOOKS: usize = 16;
/// Of those a shard of average size gives so many, where what is used least goes.
const LOOKS_A_SHARD: usize = 6;
/// Further samples that are taken while all that could go has changes that peers lack.
const SAMPLES_LIMIT: usize = 4;
/// One record in this many may be spared for a peer that lacks it.
const SPARED_SHARE: usize = 4;
/// Tombstones and expired entries are evicted first once they take more than one part in this many of the limit.
const DEAD_SHARE: usize = 20;
/// The disk index may take all but one of this many parts of the limit. Entries that the disk has dropped may take one part.
const INDEX_SHARE: usize = 4;
/// What an entry of the disk index takes at most in a long list.
const INDEX_ENTRY_BYTES: usize = size_of::<OnDisk>() * 5 / 4;

/// A change that is not in the peers' queues yet: it looks as if every peer had it.
pub(crate) struct Changing<'a>(&'a AtomicUsize);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Whether the store is within its limit after evicting what it could.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    Free,
    /// The excess is about to go: keys that a running request has pinned, or tombstones beyond their share.
    Soon,
    Full,
}

/// The best of some records to evict.
#[derive(Default)]
struct Sample {
    /// That every peer has.
    best: Option<Candidate>,
    /// That some peer may lack.
    spared: Option<Candidate>,
}

impl Store {
    /// Whether the store is within its limit after evicting what it can.
    pub(crate) fn has_room(&self) -> bool {
        self.make_room() == Room::Free
    }

    /// Whether a client may write. A passing excess does not prevent that: the write is followed by eviction, so it adds nothing to it.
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

    /// Connects the store with the rest of the node. Called once, when the node is put together.
    pub(crate) fn set_hooks(&self, hooks: Hooks) {
        let _ = self.memory.hooks.set(hooks);
    }

    /// Has what is evicted go to a disk.
    pub(crate) fn evict_to(&self, disk: Arc<DiskTier>) {
        // Set once, when the node is put together.
        let _ = self.memory.disk.set(disk);
    }

    #[inline]
    pub(crate) fn disk(&self) -> Option<&DiskTier> {
        self.memory.disk.get().map(|disk| &**disk)
    }

    /// Whether whatever is held stays: nothing is evicted, or released as others own it.
    pub(crate) fn keeps_all(&self) -> bool {
        !self.may_evict_at_all() && self.held.is_all()
    }

    pub(crate) fn may_evict_at_all(&self) -> bool {
        let limit = self.memory.limit;
        limit.bytes.is_some() && limit.policy != EvictionPolicy::NoEviction
            || self.memory.has_shares.load(Relaxed)
    }

    /// Whether every key may be evicted, and tombstones too.
    pub(crate) fn evicts_any(&self) -> bool {
        self.memory.limit.bytes.is_some() && self.memory.limit.policy.evicts_any()
    }

    /// Says that a key is about to change, and the change to be queued for peers, until what is given is dropped. `None` where
    /// nothing is ever evicted or released.
    pub(crate) fn changing(&self, key: &[u8]) -> Option<Changing<'_>> {
        if self.keeps_all() {
            return None;
        }
        let changes = &self.memory.unqueued[usize::from(slot_of(key)) / SLOTS_PER_SHARD];
        changes.fetch_add(1, SeqCst);
        Some(Changing(changes))
    }

    /// Evicts until the limit holds, or nothing is left that could go. Between a write and this the store is over its
    /// limit by no more than what was written.
    pub(crate) fn keep_within_limit(&self) {
        self.make_room();
    }

    /// Callers must go by the result and not look at the total again, because other threads may have written by then.
    #[inline]
    fn make_room(&self) -> Room {
        while self.memory.exceeded() {
            if let Some(room) = self.free_some() {
                return room;
            }
        }
        Room::Free
    }

    /// Frees some memory, or returns the state of a store in which nothing more can be freed.
    fn free_some(&self) -> Option<Room> {
        let limit = self.memory.bytes_limit();
        let has_excess_dead = self.evicts_any() && self.memory.dead_bytes() > limit / DEAD_SHARE;
        if self.drop_versions_beyond(limit) || has_excess_dead && self.evict_dead() || self.evict_one() {
            return None;
        }
        match self.search_evictable(self.memory.hand.load(Relaxed) % SHARDS) {
            Search::Found(candidate, unacknowledged) => {
                self.evict(candidate, unacknowledged);
                None
            }
            Search::Exhausted(Room::Free) => Some(Room::Free),
            Search::Exhausted(room) => {
                // A key on disk is lost without its index entry, which is too high a price for a passing excess.
                let has_freed = self.shrink_tombstone_queues()
                    || self.evicts_any() && self.evict_dead()
                    || room == Room::Full && self.drop_versions(|_| true);
                (!has_freed).then_some(room)
            }
        }
    }

    /// Trims the disk index if it takes more than its share of this limit.
    pub(super) fn drop_versions_beyond(&self, bytes_limit: usize) -> bool {
        let (bytes, share) = (self.memory.version_bytes.load(Relaxed), bytes_limit / INDEX_SHARE);
        match self.disk() {
            _ if bytes <= share => false,
            Some(disk) if bytes <= share * (INDEX_SHARE - 1) => {
                bytes > share + disk.records() * INDEX_ENTRY_BYTES
                    && self.drop_versions(|left| !disk.has(left.hash, left.version))
            }
            _ => self.drop_versions(|_| true),
        }
    }

    /// Removes these entries from the disk index of the next slot that has any. Gives whether it did.
    fn drop_versions(&self, which: impl FnMut(&OnDisk) -> bool) -> bool {
        let first = self.memory.version_hand.load(Relaxed);
        for index in (0..SHARDS).map(|step| (first + step) % SHARDS) {
            let mut shard = self.lock(index);
            if shard.counts().on_disk == 0 {
                continue;
            }
            let Some(slot) = shard.next_slot_with_versions() else { continue };
            self.memory.version_hand.store(index + 1, Relaxed);
            let dropped = shard.slot_mut(&self.digest_key, slot).unlist_where(which);
            self.memory.note_unlisted(dropped);
            return dropped > 0;
        }
        false
    }

    fn evict_one(&self) -> bool {
        if self.memory.limit.policy == EvictionPolicy::NoEviction {
            return false;
        }
        let newcomers = self.memory.newcomers.present.load(Relaxed);
        // Whichever has just come stays: somebody may need it now.
        let later = u32::try_from(newcomers / 2).unwrap_or(u32::MAX).max(1);
        let limit = self.memory.newcomers.probation.next_limit(self.memory.live.load(Relaxed));
        if newcomers > limit && self.evict_newcomer(later) {
            return true;
        }
        let mut spared = None;
        for _ in 0..SAMPLES_LIMIT {
            let sample = self.sample();
            if let Some(best) = sample.best {
                return self.evict(best, false);
            }
            spared = [spared, sample.spared].into_iter().flatten().min();
        }
        // Everything is needed by some peer, but the memory is needed more.
        spared.is_some_and(|candidate| self.evict(candidate, true)) || self.evict_newcomer(0)
    }

    /// Evicts a newcomer that was not used since it came, and after which so many have come, unless some peer may lack it. Gives whether there was one: there is one
    /// less now.
    fn evict_newcomer(&self, later: u32) -> bool {
        if self.memory.newcomers.present.load(Relaxed) == 0 {
            return false;
        }
        let next = |_| self.memory.newcomer_hand.fetch_add(1, Relaxed) % SHARDS;
        (0..SHARDS).map(next).any(|index| {
            if !self.look_into(index).usage().newcomers().has_one_before(later) {
                return false;
            }
            self.prefetch_newcomers(index);
            let candidate = self.lock(index).settle_newcomer(&self.digest_key, later);
            candidate.is_some_and(|candidate| {
                self.evict(Candidate { slot: index * SLOTS_PER_SHARD + candidate.slot, ..candidate }, false)
            })
        })
    }

    /// How many records a sample takes from a shard with so many. Counts age by being looked at, so all have to be looked at equally often.
    fn looks_into(&self, evictable: usize) -> usize {
        match self.memory.limit.policy {
            EvictionPolicy::AllKeysLfu => {
                (evictable * SHARDS * LOOKS_A_SHARD).div_ceil(self.memory.live.load(Relaxed).max(1))
            }
            _ => LOOKS,
        }
    }

    fn sample(&self) -> Sample {
        let mut sample = Sample::default();
        let mut looked = 0;
        for _ in 0..SHARDS {
            let index = self.memory.hand.fetch_add(1, Relaxed) % SHARDS;
            let mut shard = self.look_into(index);
            let evictable = shard.counts().evictable(self.memory.limit.policy);
            if evictable == 0 {
                continue;
            }
            let looks = self.looks_into(evictable).min(LOOKS - looked);
            looked += shard.look(&self.digest_key, looks, |candidate, key, held| {
                let candidate = Candidate { slot: index * SLOTS_PER_SHARD + candidate.slot, ..candidate };
                let beats = |other: Option<Candidate>| other.is_none_or(|other| candidate.rank < other.rank);
                if !beats(sample.best) || self.must_stay(key, candidate.hash) {
                    return;
                }
                if !self.may_be_unacknowledged(index, key, held) {
                    sample.best = Some(candidate);
                } else if beats(sample.spared) {
                    sample.spared = Some(candidate);
                }
            });
            if looked >= LOOKS {
                break;
            }
        }
        sample
    }

    pub(super) fn must_stay(&self, key: &[u8], hash: u64) -> bool {
        database_of(key) == JOURNAL || self.pins.contains(hash)
    }

    /// Whether the latest change of a key in this shard may still be on its way from this node to a connected peer.
    pub(super) fn may_be_unacknowledged(&self, shard: usize, key: &[u8], held: Held<'_>) -> bool {
        let is_relayed = matches!(held, Held::Register(register) if register.stamp.actor != self.actor);
        !is_relayed
            && (self.memory.is_changing(shard)
                || self.memory.hooks.get().is_some_and(|hooks| (hooks.is_in_transit)(key)))
    }

    pub(super) fn evict(&self, candidate: Candidate, unacknowledged: bool) -> bool {
        let Candidate { slot, hash, .. } = candidate;
        let index = slot / SLOTS_PER_SHARD;
        // Since it was looked at, it may have been changed or pinned.
        let may_go = |record: &Record, actors: &Actors| {
            let is_in_transit = |held: Held<'_>| self.may_be_unacknowledged(index, record.key(), held);
            record.is_live()
                && !self.must_stay(record.key(), hash)
                && (unacknowledged || !record.look(actors, is_in_transit))
        };
        let mut shard = self.lock(index);
        // Each attempt uses up a reservation, so a forgotten one does not keep its key for ever.
        if shard.reserved.iter_mut().find(|reserved| **reserved == Some(hash)).map(Option::take).is_none() {
            self.take_out(&mut shard, (slot, hash), Cause::Memory(unacknowledged), may_go);
        }
        // Where another thread was faster there is room as well.
        true
    }
}

#[cfg(test)]
mod tests;
