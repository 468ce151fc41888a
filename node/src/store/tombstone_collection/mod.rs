//! Removes tombstones and expired entries in the order in which they were deleted or expired on this node.
//!
//! This module knows nothing about peers. [`Watermarks`](crate::replica::watermarks::Watermarks) decides up
//! to which time removal is safe.

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::{Body, Entry, Hlc};

use super::actors::Actors;
use super::horizon::Cause;
use super::key_filter::EvictedWrite;
use super::record::Record;
use super::shard::Shard;
use super::tombstone_queue::{PRUNE_LEN_MIN, QueuedTombstone};
use super::{SHARDS, SLOTS_PER_SHARD, Store};
use crate::base::env::Removal;
use crate::caching::tracked_keys;
use crate::cluster::slot::slot_of;

/// If they cannot be evicted, tombstones and expired entries may use `1 / TOMBSTONES_SHARE` of the memory
/// limit, excluding their tables.
const TOMBSTONES_SHARE: usize = 4;
/// Maximum number of queued tombstones examined per acquisition of a shard's lock.
const TOMBSTONES_PER_LOCK: usize = 256;

impl Store {
    /// Removes the records that were deleted or expired locally before `floor`, examining at most `limit`
    /// queued tombstones. Returns the number of removed records.
    ///
    /// `now` reads the node's clock and is called under a shard's lock. An expired entry is retained until
    /// `floor` has passed its expiry time, so that it has expired by every owner's clock.
    pub(crate) fn collect(&self, floor: Hlc, limit: usize, now: impl Fn() -> Hlc) -> usize {
        let (mut removed, mut left) = (0, limit);
        // Most queues are empty most of the time, and locking a shard for a change costs several times as much.
        for index in
            (0..SHARDS).filter(|index| self.lock_shard_for_read(*index).tombstone_queue.needs_attention())
        {
            loop {
                let mut shard = self.lock(index);
                shard.tombstone_queue.date(&now);
                let step = left.min(TOMBSTONES_PER_LOCK).min(shard.tombstone_queue.len());
                let mut popped = 0;
                while popped < step
                    && let Some(queued) = shard.tombstone_queue.pop_covered(floor)
                {
                    popped += 1;
                    removed += self.clear(&mut shard, queued, Removal::Collected, Some(floor), || ());
                }
                left -= popped;
                if popped < TOMBSTONES_PER_LOCK {
                    shard.shrink_tombstone_queue(&self.digest_key, PRUNE_LEN_MIN);
                    break;
                }
            }
        }
        removed
    }

    /// Releases the spare memory of all tombstone queues, including short ones. Returns whether there was
    /// any.
    pub(super) fn shrink_tombstone_queues(&self) -> bool {
        (0..SHARDS).filter(|index| self.lock(*index).shrink_tombstone_queue(&self.digest_key, 0)).count() > 0
    }

    /// Returns the allowed number of tombstones and expired entries. With a memory limit, they may use only a
    /// share of it.
    pub(crate) fn tombstones_allowed(&self) -> usize {
        let share = self.memory.bytes_limit() / TOMBSTONES_SHARE;
        if share == usize::MAX / TOMBSTONES_SHARE || self.evicts_any() {
            return usize::MAX;
        }
        let (mut dead, mut bytes) = (0, 0);
        for index in 0..SHARDS {
            let shard = self.lock(index);
            dead += shard.counts().dead;
            bytes += shard.counts().dead_bytes;
        }
        // The oldest records are removed regardless of size, so convert the share to a count using the
        // average size.
        if bytes <= share { usize::MAX } else { (dead as u128 * share as u128 / bytes as u128) as usize }
    }

    /// Removes about `excess` of the oldest dead records, proportionally from each shard, even if other
    /// owners have not seen them. Returns the number of removed records and the latest of their local
    /// deletion times. `forced` is called with each deletion time before the record is removed, under the
    /// shard's lock.
    pub(crate) fn force_collect(
        &self,
        excess: usize,
        now: impl Fn() -> Hlc,
        forced: impl Fn(Hlc),
    ) -> (usize, Hlc) {
        let dead = self.tombstones().max(1);
        let (mut removed, mut floor) = (0, Hlc::ZERO);
        for index in 0..SHARDS {
            let mut share = (self.lock(index).counts().dead * excess).div_ceil(dead);
            while share > 0 {
                let mut shard = self.lock(index);
                shard.tombstone_queue.date(&now);
                let step = share.min(TOMBSTONES_PER_LOCK);
                for _ in 0..step {
                    let Some(queued) = shard.tombstone_queue.pop_covered(Hlc::MAX) else {
                        share = 0;
                        break;
                    };
                    let gone = self.clear(&mut shard, queued, Removal::Forced, None, || forced(queued.at));
                    if gone > 0 {
                        floor = floor.max(queued.at);
                        removed += gone;
                    }
                }
                share = share.saturating_sub(step);
            }
        }
        (removed, floor)
    }

    /// Evicts the oldest dead record of the next shard that has one. Returns whether there was one.
    pub(crate) fn evict_dead(&self) -> bool {
        (0..SHARDS).any(|_| {
            let index = self.memory.dead_hand.fetch_add(1, Relaxed) % SHARDS;
            let mut shard = self.lock(index);
            let mut spared = None;
            let mut has_gone = false;
            while !has_gone && spared.is_none() {
                let Some(queued) = shard.tombstone_queue.pop() else { break };
                let slot = index * SLOTS_PER_SHARD + usize::from(queued.slot);
                let is_it = |record: &Record, actors: &Actors| {
                    !record.is_live() && record.version(actors) == queued.version
                };
                let found =
                    shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.digest_key, queued.hash).next();
                let Some(record) = found.filter(|record| is_it(record, shard.actors())) else { continue };
                let is_queued =
                    record.look(shard.actors(), |held| self.may_be_unacknowledged(index, record.key(), held));
                match is_queued || self.is_unevictable(record.key(), queued.hash) {
                    true => spared = Some(queued),
                    false => {
                        has_gone = self.remove_record_if(
                            &mut shard,
                            (slot, queued.hash),
                            Cause::Memory(false),
                            is_it,
                        );
                    }
                }
            }
            spared.into_iter().for_each(|queued| shard.tombstone_queue.requeue_unstamped(queued));
            shard.shrink_tombstone_queue(&self.digest_key, PRUNE_LEN_MIN);
            has_gone
        })
    }

    /// Removes a key that a peer reports as dead at `version`. Returns whether the key was present with that
    /// version.
    pub(crate) fn remove_reported_dead(&self, key: &[u8], version: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let gone = |name: &[u8], entry: &Entry| name == key && entry.version() == version;
        let is_removed = self.remove(&mut shard, slot % SLOTS_PER_SHARD, hash, Removal::Gone, gone) > 0;
        if is_removed {
            self.notify_ended(key, tracked_keys::Cause::Deleted, None);
        }
        is_removed
    }

    /// Removes the record of a queued tombstone if it is still dead, calling `before` first.
    fn clear(
        &self,
        shard: &mut Shard,
        queued: QueuedTombstone,
        why: Removal,
        passed: Option<Hlc>,
        before: impl Fn(),
    ) -> usize {
        let mut early = false;
        let removed = self.remove(shard, usize::from(queued.slot), queued.hash, why, |_, entry| {
            let same = entry.version() == queued.version && !entry.is_visible();
            early |= same && passed.is_some_and(|floor| !is_past(entry, floor));
            let goes = same && !early;
            if goes {
                before();
            }
            goes
        });
        if early {
            // The entry expired by a clock that was ahead, so retry it later.
            shard.tombstone_queue.put_back(queued);
        }
        removed
    }

    pub(super) fn remove(
        &self,
        shard: &mut Shard,
        slot: usize,
        hash: u64,
        why: Removal,
        which: impl FnMut(&[u8], &Entry) -> bool,
    ) -> usize {
        let removed = shard.slot_mut(&self.digest_key, slot).remove(hash, which);
        if why == Removal::Released {
            // The slot's owners have these entries.
            removed.iter().for_each(|(_, entry)| self.note_contributions(entry));
        }
        // In a slot with a horizon, an absent key does not count as deleted. Only a purge prevents its old
        // value from returning.
        for (key, entry) in removed.iter().filter(|_| why == Removal::Forced && self.has_evicted_keys()) {
            let (slot, stamp) = (usize::from(slot_of(key)), entry.newest());
            if self.has_horizon(shard, slot, key) {
                shard.recent.raise_horizon(slot, stamp.time);
                shard.recent.push(
                    (slot, hash),
                    stamp.writer(),
                    EvictedWrite { time: stamp.time, version: entry.version() },
                    false,
                );
                self.memory.note_recent();
            }
        }
        if let Some(observer) = &self.observer {
            for (key, entry) in &removed {
                observer.removed(&self.node, key, entry, why);
            }
        }
        removed.len()
    }
}

/// Returns `false` if the entry is expired with an expiry time that is not before `floor`.
fn is_past(entry: &Entry, floor: Hlc) -> bool {
    *entry.body() != Body::Expired || entry.expiry().at_ms.is_none_or(|at_ms| at_ms < floor.millis())
}

#[cfg(test)]
mod tests;
