//! Removes tombstones and expired entries in the order in which they were deleted or expired on this node.
//!
//! This module knows nothing about peers. [`progress`](crate::replica::state::removal) decides up to which time removal is
//! safe.

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::{Body, Entry, Hlc};

use super::tombstone_queue::{PRUNE_LEN_MIN, QueuedTombstone};
use crate::base::database::{JOURNAL, database_of};
use crate::base::env::Removal;
use crate::base::worker;
use crate::replica::store::coherence::horizon::LossCause;
use crate::replica::store::eviction::DEAD_SHARE;
use crate::replica::store::eviction::budget::Memory;
use crate::replica::store::layout::actors::Actors;
use crate::replica::store::layout::record::{Held, Record};
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{EvictionPolicy, PREFETCH_LIMIT, SHARDS, SLOTS_PER_SHARD, Store};

/// If they cannot be evicted, tombstones and expired entries may use `1 / TOMBSTONES_SHARE` of the memory limit.
const TOMBSTONES_SHARE: usize = 4;
/// In a nearly full store, deletes of absent keys wait beyond this share. It is small, because the other owners may
/// remove the same tombstones several rounds later.
const CROWDED_SHARE: usize = 64;
/// The number of rounds of another node's tombstones that must fit beside the live keys, if those can be evicted.
const ROUNDS_BEHIND: usize = 4;
/// Maximum number of queued tombstones examined per acquisition of a shard's lock.
const TOMBSTONES_PER_LOCK: usize = 256;
/// Maximum number of records that are kept for absent members, beyond the limit of tombstones.
const KEPT_LIMIT: usize = 1_000_000;

/// Selects dead records by the local time of their deletion or expiry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CollectionRule {
    /// Every member has the records from before this time, and no older copy is in flight.
    pub(crate) complete: Hlc,
    /// Later records from before this time go only if older copies of their keys would be recognised.
    pub(crate) until: Hlc,
    /// Whether some members may lack those later records.
    pub(crate) lacks_members: bool,
    /// Whether they go even if older copies would not be recognised.
    pub(crate) forces: bool,
}

/// The numbers of records that were removed with and without all members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Collected {
    pub(crate) collected: u64,
    pub(crate) forced: u64,
    /// Whether every record that the rule selects was examined.
    pub(crate) is_complete: bool,
}

/// How urgently dead records must be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    Low,
    /// They take half of their room.
    Rising,
    /// They exceed their room, or the store is nearly full.
    High,
    /// The records that are kept for absent members exceed the room, and there is no other.
    Overfull,
}

/// The decision that a dead record may be removed.
struct RemovalPermit {
    entry: Entry,
    why: Removal,
    /// Whether the record must be evicted, so that a debt keeps older copies of its key away.
    needs_debt: bool,
    /// Whether the debt is needed once eviction begins.
    defers_debt: bool,
    /// Whether the entry must be passed to [`Store::note_removed`].
    must_be_noted: bool,
}

/// The treatment of a dead record that may not be removed yet.
#[derive(Clone, Copy)]
enum Retention {
    /// A later collection examines the record again.
    Retry,
    /// The record is set aside until [`TombstoneCollector::review_kept`].
    Keep,
}

impl Store {
    /// Returns a number that changes whenever a value in the shard of `key` is deleted or expires.
    pub(crate) fn ended_values(&self, key: &[u8]) -> u32 {
        let (slot, _) = self.place_of(key);
        self.shard(slot).tombstone_queue.ended_values()
    }

    pub(in crate::replica::store) fn remove(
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
        if let Some(observer) = &self.observer {
            for (key, entry) in &removed {
                observer.removed(&self.node, key, entry, why);
            }
        }
        removed.len()
    }

    pub(crate) fn collector(&self) -> TombstoneCollector<'_> {
        TombstoneCollector { store: self, memory: &self.memory }
    }
}

/// Removes the dead records of a store.
pub(crate) struct TombstoneCollector<'a> {
    store: &'a Store,
    memory: &'a Memory,
}

impl TombstoneCollector<'_> {
    /// Removes the records that `rule` selects, examining at most `limit` queued tombstones.
    ///
    /// `now` reads the node's clock and is called under a shard's lock. An expired entry is retained until the rule
    /// has passed its expiry time, so that it has expired by every owner's clock.
    ///
    /// `before_removal` is called before each record is removed, and `is_delivered` returns whether enough owners have
    /// a foreign key. Both are also called under a shard's lock.
    pub(crate) fn collect(
        &self,
        rule: CollectionRule,
        limit: usize,
        now: impl Fn() -> Hlc,
        before_removal: &dyn Fn(),
        is_delivered: &dyn Fn(&[u8]) -> bool,
    ) -> Collected {
        let mut collected = Collected::default();
        let mut left = limit;
        let mut kept = 0;
        let mut has_shrunk = false;
        // Most queues are empty most of the time, and locking a shard for a change costs several times as much.
        for index in (0..SHARDS)
            .filter(|index| self.store.lock_shard_for_read(*index).tombstone_queue.needs_attention())
        {
            // Records that are put back must not be examined again, or they would use up the limit.
            let mut unseen = usize::MAX;
            loop {
                let mut shard = self.store.lock(index);
                shard.tombstone_queue.date(&now);
                let queued_before = shard.tombstone_queue.len();
                unseen = unseen.min(queued_before);
                let step = left.min(TOMBSTONES_PER_LOCK).min(unseen);
                let mut popped = 0_usize;
                while popped < step
                    && let Some(queued) = shard.tombstone_queue.pop_covered(rule.until)
                {
                    if popped.is_multiple_of(PREFETCH_LIMIT) {
                        let next = shard.tombstone_queue.places().take(PREFETCH_LIMIT);
                        self.store.prefetch_victims(index, &shard, next);
                    }
                    popped += 1;
                    let slot = index * SLOTS_PER_SHARD + usize::from(queued.slot);
                    match self.collect_one(&mut shard, slot, queued, rule, before_removal, is_delivered) {
                        Some(Removal::Collected) => collected.collected += 1,
                        Some(_) => collected.forced += 1,
                        None => {}
                    }
                }
                left -= popped;
                unseen -= popped;
                has_shrunk |= shard.tombstone_queue.len() < queued_before;
                if popped < TOMBSTONES_PER_LOCK {
                    kept += shard.tombstone_queue.kept();
                    shard.shrink_tombstone_queue(&self.store.digest_key, PRUNE_LEN_MIN);
                    break;
                }
            }
        }
        self.memory.kept.store(kept, Relaxed);
        // Records that are put back count as examined, so they alone must not ask for another call.
        Collected { is_complete: left > 0 || !has_shrunk, ..collected }
    }

    /// Removes the record of a queued tombstone if it is still dead and may go. Returns why it went.
    fn collect_one(
        &self,
        shard: &mut Shard,
        slot: usize,
        queued: QueuedTombstone,
        rule: CollectionRule,
        before_removal: &dyn Fn(),
        is_delivered: &dyn Fn(&[u8]) -> bool,
    ) -> Option<Removal> {
        let index = usize::from(queued.slot);
        let hash = queued.hash;
        let is_it =
            |record: &Record, actors: &Actors| !record.is_live() && record.version(actors) == queued.version;
        let record = shard
            .slot(index)
            .find_hash(&self.store.digest_key, hash)
            .find(|record| is_it(record, shard.actors()))?;

        let permit = match self.may_tombstone_go(shard, slot, record, queued, rule, is_delivered) {
            Ok(permit) => permit,
            Err(retention) => {
                shard.change_tombstone_queue(|queue| match retention {
                    Retention::Retry => queue.put_back(queued),
                    Retention::Keep => queue.keep(queued),
                });
                return None;
            }
        };

        before_removal();
        if permit.must_be_noted {
            self.store.note_removed(slot, hash, &permit.entry);
        }
        if permit.needs_debt {
            _ = self.store.remove_record_if(shard, slot, hash, LossCause::Memory(false), is_it);
        } else {
            if permit.defers_debt {
                self.store.defer_debts(shard, slot, hash, record);
            }
            let mut open = shard.slot_mut(&self.store.digest_key, index);
            open.keep_original(hash);
            let removed = open.take(hash, is_it)?;
            if let Some(observer) = &self.store.observer {
                observer.removed(&self.store.node, removed.key(), &permit.entry, permit.why);
            }
        }
        Some(permit.why)
    }

    /// Decides whether the dead `record` of a queued tombstone may be removed under `rule`.
    ///
    /// The record may go if no older copy of its key can return: every member has the record, or such a copy would be
    /// recognised as dead. A rule that forces removal waives this, unless the record may still be in transit.
    fn may_tombstone_go(
        &self,
        shard: &Shard,
        slot: usize,
        record: &Record,
        queued: QueuedTombstone,
        rule: CollectionRule,
        is_delivered: &dyn Fn(&[u8]) -> bool,
    ) -> Result<RemovalPermit, Retention> {
        let key = record.key();
        let entry = record.to_entry(shard.actors());
        if !is_past(&entry, rule.until) {
            // The entry expired by a clock that was ahead, so retry it later.
            return Err(Retention::Retry);
        }

        let is_complete = queued.at < rule.complete && is_past(&entry, rule.complete);
        let is_held = self.store.slots.held.contains(slot);
        // A key that may be evicted does not count as deleted when it is absent. A debt keeps its old copies away.
        let is_at_risk = !is_complete && is_held && self.store.may_evict(key, || true);
        let needs_debt = is_at_risk && self.store.has_evicted_keys();
        let defers_debt = is_at_risk && rule.lacks_members;
        let is_guarded = || {
            if !is_held {
                is_delivered(key)
            } else if rule.lacks_members && database_of(key) == JOURNAL {
                // Only this entry shows that a value which an absent member has loaded is outdated.
                false
            } else if needs_debt && self.store.may_evict(key, || false) {
                true
            } else {
                self.store.has_merged(slot, queued.hash, &entry)
                    && !self.store.progress.may_absent_member_precede(slot, entry.dots())
            }
        };
        let is_guarded =
            !(is_held && self.store.slots.copied.contains(slot)) && (is_complete || is_guarded());
        if !is_guarded && !rule.forces {
            return Err(Retention::Keep);
        }

        let is_in_transit =
            |held: Held<'_>| self.store.evictor().may_be_unacknowledged(slot / SLOTS_PER_SHARD, key, held);
        if !is_complete && rule.forces && record.look(shard.actors(), is_in_transit) {
            return Err(Retention::Retry);
        }

        let why = if is_guarded && (is_complete || !rule.lacks_members) {
            Removal::Collected
        } else {
            Removal::Forced
        };
        Ok(RemovalPermit { entry, why, needs_debt, defers_debt, must_be_noted: is_complete && is_held })
    }

    /// Lets the next removal examine the kept records again, in the shards where the oldest is from before `time`.
    pub(crate) fn review_kept(&self, time: Hlc) {
        for index in (0..SHARDS).filter(|_| self.memory.kept.load(Relaxed) > 0) {
            self.store.lock(index).change_tombstone_queue(|queue| queue.restore(time));
        }
    }

    /// Returns the number of records that are kept because older copies of their keys might not be recognised as dead.
    pub(crate) fn kept_tombstones(&self) -> usize {
        self.memory.kept.load(Relaxed).min(self.store.tombstones())
    }

    /// Releases the spare memory of all tombstone queues, including short ones. Returns whether there was
    /// any.
    pub(in crate::replica::store) fn shrink_tombstone_queues(&self) -> bool {
        (0..SHARDS)
            .filter(|index| self.store.lock(*index).shrink_tombstone_queue(&self.store.digest_key, 0))
            .count()
            > 0
    }

    /// Returns how urgently dead records must be removed if there may be `limit` of them.
    pub(crate) fn pressure(&self, limit: usize) -> Pressure {
        // Such a store evicts its tombstones instead.
        if self.store.evicts_tombstones() {
            return Pressure::Low;
        }
        let dead = self.store.tombstones();
        let kept = self.kept_tombstones();
        let cost = self.memory.dead_cost();
        let room = self.memory.bytes_limit() / TOMBSTONES_SHARE;
        let paced_room = self.paced_room();
        let is_short =
            cost > paced_room || self.memory.is_nearly_full() && cost > room / 64 || self.memory.exceeded();
        if kept > limit.saturating_add(KEPT_LIMIT)
            || self.memory.exceeded() && cost / dead.max(1) * kept > room
        {
            Pressure::Overfull
        } else if dead - kept > limit || is_short && dead > kept {
            Pressure::High
        } else if dead - kept > limit / 2 || cost > paced_room / 2 && dead > kept {
            Pressure::Rising
        } else {
            Pressure::Low
        }
    }

    /// Returns whether the store is above its limit only until dead records are removed. Writes may then be delayed,
    /// but not refused.
    #[inline]
    pub(crate) fn awaits_removal(&self) -> bool {
        self.memory.exceeded() && !self.store.evicts_any() && self.is_full_of_dead()
    }

    /// Returns whether further tombstones would displace live keys, after evicting those that may go. Clients that
    /// delete must then wait, because the delete of an absent key takes memory and frees none.
    #[inline]
    pub(crate) fn lacks_room_for_tombstones(&self) -> bool {
        let limit = self.memory.bytes_limit();
        if !self.store.evicts_any() {
            let room = if self.memory.is_nearly_full() { limit / CROWDED_SHARE } else { self.paced_room() };
            // Waiting does not help against the records that are kept for an absent member.
            let removable = || self.store.tombstones().saturating_sub(self.kept_tombstones());
            let cost = self.memory.dead_cost();
            return cost > room && cost / self.store.tombstones().max(1) * removable() > room;
        }
        while self.memory.is_nearly_full() && self.memory.dead_bytes() > limit / DEAD_SHARE {
            if !self.evict_dead() {
                return true;
            }
        }
        false
    }

    /// Returns the memory that dead records may take before deletes of absent keys wait for their removal.
    fn paced_room(&self) -> usize {
        let limit = self.memory.bytes_limit();
        if self.memory.policy == EvictionPolicy::NoEviction {
            return limit / TOMBSTONES_SHARE;
        }
        let live_bytes = self.memory.used().saturating_sub(self.memory.dead_cost());
        (limit.saturating_sub(live_bytes) / ROUNDS_BEHIND).max(limit / CROWDED_SHARE)
    }

    fn is_full_of_dead(&self) -> bool {
        let limit = self.memory.bytes_limit();
        let used = self.memory.used();
        let is_removable = self.store.tombstones() > self.kept_tombstones();
        let live_bytes_limit = if is_removable { limit } else { limit - limit / TOMBSTONES_SHARE };
        // Requests that do not wait, such as a running script, must not grow the store without bound.
        used.saturating_sub(self.memory.dead_cost()) <= live_bytes_limit && used / 2 <= limit
    }

    /// Evicts the oldest dead records beyond `limit`, if the policy evicts every key. Eviction records a horizon and
    /// debts, so deleted keys cannot reappear.
    pub(crate) fn evict_dead_beyond(&self, limit: usize) {
        let dead = self.store.tombstones();
        // The alternative is a removal that lets deleted keys return, which justifies a store's first eviction.
        let is_overfull =
            self.store.evicts_any() && self.kept_tombstones() > limit.saturating_add(KEPT_LIMIT);
        if (self.store.evicts_tombstones() || is_overfull) && dead > limit {
            // Evict an extra tenth of the limit, so that it is not exceeded again immediately.
            let excess = dead - limit + limit / 10;
            worker::occupy(|| (0..excess).map_while(|_| self.evict_dead().then_some(())).for_each(drop));
        }
    }

    /// Evicts the oldest dead record of the next shard that has one. Returns whether there was one.
    pub(crate) fn evict_dead(&self) -> bool {
        self.store.prepare_eviction();
        (0..SHARDS).any(|_| {
            let index = self.memory.dead_hand.fetch_add(1, Relaxed) % SHARDS;
            let mut shard = self.store.lock(index);
            let mut spared = None;
            let mut has_gone = false;
            while !has_gone && spared.is_none() {
                let Some(queued) = shard.tombstone_queue.pop() else { break };
                let slot = index * SLOTS_PER_SHARD + usize::from(queued.slot);
                let is_it = |record: &Record, actors: &Actors| {
                    !record.is_live() && record.version(actors) == queued.version
                };
                let found =
                    shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.store.digest_key, queued.hash).next();
                let Some(record) = found.filter(|record| is_it(record, shard.actors())) else { continue };
                let is_queued = record.look(shard.actors(), |held| {
                    !self.was_ended_by_peer(held)
                        && self.store.evictor().may_be_unacknowledged(index, record.key(), held)
                });
                if is_queued || self.store.evictor().is_unevictable(record.key(), queued.hash) {
                    spared = Some(queued);
                } else {
                    let cause = LossCause::Memory(false);
                    has_gone = self.store.remove_record_if(&mut shard, slot, queued.hash, cause, is_it);
                }
            }
            spared.into_iter().for_each(|queued| shard.tombstone_queue.put_back(queued));
            shard.shrink_tombstone_queue(&self.store.digest_key, PRUNE_LEN_MIN);
            has_gone
        })
    }

    /// Returns whether a dead record holds only a peer's write. That peer replicates the write, so this node may evict
    /// the record at once. A derived stamp does not count, because this node may have made it from a peer's stamp.
    fn was_ended_by_peer(&self, held: Held<'_>) -> bool {
        let Held::Entry(entry) = held else { return false };
        let newest = entry.newest();
        entry.contents().is_none() && newest.actor != self.store.actor && !newest.is_derived()
    }
}

/// Returns `false` if the entry is expired with an expiry time that is not before `floor`.
fn is_past(entry: &Entry, floor: Hlc) -> bool {
    *entry.body() != Body::Expired || entry.expiry().at_ms.is_none_or(|at_ms| at_ms < floor.millis())
}

#[cfg(test)]
mod tests;
