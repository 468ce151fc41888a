//! The store: every key this node holds, in shards of consecutive slots, with a digest cell per slot
//! that each change keeps up to date.
//!
//! The store has no clock, network or queue. Callers pass in stamps and `now`.

mod apply;
mod coherence;
pub(crate) mod compared_keys;
mod cut;
mod digest;
pub mod disk;
mod disk_index;
mod eviction;
mod expiry;
mod flush;
mod foreign_copies;
mod garbage;
mod held_expiry;
mod held_slots;
mod in_place;
mod inspection;
mod invalidation;
pub(crate) mod invalidations;
mod large_keys;
mod layout;
mod merge;
mod recent_edits;
mod removal;
mod rollback;
mod scan;
mod shown_versions;
mod status;
mod tag_index;
mod versions;

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rumour_crdt::{ActorId, DigestKey, Entry, Stamp, Unfreed};
use rumour_transport::NodeId;

use crate::base::database::DATABASES;
use crate::base::env::Observer;
use crate::base::fault_points::FaultPoints;
use crate::base::lock_order::{Mutex, MutexGuard, rank};
use crate::base::slot_locks::SlotLocks;
use crate::base::standstill::Standstill;
use crate::cluster::slot::{SLOTS, SLOTS_PER_SHARD, slot_of};
use crate::replica::progress::{OpenWrites, Progress};
use crate::replica::store::invalidations::Invalidations;
use crate::replica::tracking::Cause;
use apply::Located;
pub(crate) use apply::{Applied, Dead, Delivery, EntrySender, is_written_only_by};
pub(crate) use coherence::owners::SlotContents;
pub(crate) use coherence::pins::Pinned;
use coherence::pins::Pins;
pub(crate) use coherence::purge::{PurgeScope, Purged};
use coherence::recall_filter::RecallFilter;
use compared_keys::ComparedKeys;
pub(crate) use cut::{Cut, LogWait, RelayedWrites};
pub(crate) use digest::Found;
pub(crate) use eviction::Changing;
pub use eviction::access::KeyUse;
use eviction::access::{Ticks, Usage};
pub(crate) use eviction::budget::Hooks;
use eviction::budget::{Memory, Summands};
pub(crate) use eviction::hints::Hint;
use eviction::hints::Hints;
pub(crate) use eviction::hot_keys::HotKeys;
pub use eviction::memory::{EvictionPolicy, MemoryLimit, UnknownPolicy};
use eviction::newcomers::{NewcomerCounts, Newcomers};
pub(crate) use eviction::state::STATE_VALUE_BYTES_LIMIT;
pub(crate) use expiry::ExpiryCursor;
pub(crate) use flush::apply_flush;
use garbage::Garbage;
use held_slots::HeldSlots;
pub(crate) use in_place::InPlaceChange;
pub(crate) use large_keys::LargeKey;
use layout::actors::Actors;
pub(crate) use layout::copies::Copies;
pub(crate) use layout::prefetch::PREFETCH_LIMIT;
use layout::prefetch::Places;
use layout::record::Record;
pub(crate) use layout::record::{Held, InlineRegister, Rewrite, SmallRecord};
use layout::shard::{Shard, Target};
use layout::slots::SlotMut;
use recent_edits::RecentEdits;
pub(crate) use removal::fence::{Evictable, ReplacedDots};
use removal::fence::{PrunedDots, RemovedRecords};
pub(crate) use removal::tombstone_collection::{Collected, CollectionRule, Pressure};
pub(crate) use rollback::WriteOrigins;
pub(crate) use scan::cursor_at;
pub(crate) use scan::{CURSORS_END, KeySelection, ListedKey, StoreListing, StoredKey, Tombstones, slots_of};
pub use status::{EvictionStatus, ExpiryStatus, MemoryStatus};
use tag_index::{ShardTags, TagIndex};
pub(crate) use versions::{VersionItem, compare_versions, version_page};

const SHARDS: usize = SLOTS / SLOTS_PER_SHARD;

/// All entries of one node.
pub(crate) struct Store {
    shards: Box<[Mutex<Shard, rank::Shard>]>,
    /// The memory addresses of each shard's slots, for prefetching.
    places: Box<[Places]>,
    digest_key: DigestKey,
    node: NodeId,
    /// This node's own actor id.
    actor: ActorId,
    observer: Option<Arc<dyn Observer>>,
    flushed: Mutex<Stamp>,
    invalidations: Invalidations,
    tags: Arc<TagIndex>,
    memory: Memory,
    pins: Pins,
    recall_filter: RecallFilter,
    pub(crate) compared: ComparedKeys,
    progress: Progress,
    hints: Arc<Hints>,
    pub(crate) slots: HeldSlots,
    standstill: Arc<Standstill>,
    slot_locks: SlotLocks,
    pruned: PrunedDots,
    removed: RemovedRecords,
    open_writes: OpenWrites,
    edits: RecentEdits,
    relayed: Mutex<Weak<RelayedWrites>>,
}

/// A locked shard. When dropped, it adds the shard's growth to the store's totals.
struct ShardGuard<'a> {
    shard: MutexGuard<'a, Shard>,
    before: Summands,
    /// Dropped last, after the shard's lock is released.
    freed: Freed<'a>,
}

/// The contents of large collections that were removed, to be freed outside the lock.
struct Freed<'a> {
    unfreed: Unfreed,
    memory: &'a Memory,
}

impl Store {
    pub(crate) fn new(
        node: NodeId,
        actor: ActorId,
        digest_key: DigestKey,
        observer: Option<Arc<dyn Observer>>,
        limit: MemoryLimit,
    ) -> Self {
        let ticks = Arc::new(Ticks::new(limit.policy));
        let newcomers = Arc::<NewcomerCounts>::default();
        let tags = Arc::new(TagIndex::new());
        let hints = Arc::<Hints>::default();
        let shard = |index| {
            let newcomers = Newcomers::new(Arc::clone(&newcomers));
            let seed = digest_key.entry_hash(index, 0);
            let usage = Usage::new(limit.policy, Arc::clone(&ticks), newcomers, Arc::clone(&hints), seed);
            let tags = ShardTags::new(Arc::clone(&tags), index as usize * SLOTS_PER_SHARD);
            Mutex::new(Shard::new(SLOTS_PER_SHARD, usage, tags))
        };
        let shards: Box<[Mutex<Shard, rank::Shard>]> = (0..SHARDS as u64).map(shard).collect();
        let places = shards.iter().map(|shard| Places::of(&shard.lock())).collect();
        Self {
            shards,
            places,
            digest_key,
            progress: Progress::new(node.clone(), actor),
            node,
            actor,
            observer,
            flushed: Mutex::new(Stamp::ZERO),
            invalidations: Invalidations::default(),
            tags,
            memory: Memory::new(limit, newcomers),
            pins: Pins::default(),
            recall_filter: RecallFilter::default(),
            compared: ComparedKeys::default(),
            hints,
            slots: HeldSlots::new(),
            standstill: Arc::default(),
            slot_locks: SlotLocks::default(),
            pruned: PrunedDots::default(),
            removed: RemovedRecords::default(),
            open_writes: OpenWrites::default(),
            edits: RecentEdits::default(),
            relayed: Mutex::default(),
        }
    }

    /// Returns the node's replication progress. It is here because merges and evictions ask it under their locks.
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns this node's own actor id.
    pub(crate) fn actor(&self) -> ActorId {
        self.actor
    }

    /// Returns the means to stop expiry in this store, which the node's clock shares.
    pub(crate) fn standstill(&self) -> &Arc<Standstill> {
        &self.standstill
    }

    /// Returns the node's fault points. They are here because the store owns the observer.
    pub(crate) fn fault_points(&self) -> FaultPoints<'_> {
        FaultPoints(self.observer.as_deref())
    }

    /// Reads a key for a client, including tombstones, after applying a due expiry. Calls `now_ms` while the
    /// key is being prefetched, and passes the time to `read`.
    pub(crate) fn look<R>(
        &self,
        key: &[u8],
        now_ms: impl FnOnce() -> u64,
        read: impl FnOnce(Held<'_>, u64) -> R,
    ) -> Option<R> {
        let (slot, hash) = self.locate(key);
        let target = Target { slot: slot % SLOTS_PER_SHARD, hash, key };
        let now_ms = now_ms();
        self.hide_stored(key, now_ms);
        let read = |held: Held<'_>| read(held, now_ms);
        let is_foreign = || !self.slots.held.contains(slot);
        let read = match self.shard(slot).read(target, now_ms, is_foreign, read) {
            Ok(seen) => return seen,
            Err(read) => read,
        };
        {
            let mut shard = self.lock(slot / SLOTS_PER_SHARD);
            let due_ms = self.standstill.limit(now_ms);
            self.expire_if_due(&mut shard.slot_mut(&self.digest_key, target.slot), hash, key, due_ms);
        }
        // An expired entry is kept until every member knows of it, which takes memory.
        self.keep_within_limit();
        self.shard(slot).read(target, now_ms, is_foreign, read).unwrap_or_else(|_| None)
    }

    /// Reads a key for a peer. Unlike `look`, it does not count as an access and evicts nothing.
    pub(crate) fn peek<R>(&self, key: &[u8], now_ms: u64, read: impl FnOnce(&Entry) -> R) -> Option<R> {
        self.peek_at(key, now_ms, |record, actors| record.read(actors, read))
    }

    /// Returns a copy of a key's entry for a peer, as [`peek`](Self::peek) shows it. `copy` copies a value
    /// that is stored inline with its key.
    pub(crate) fn copy(&self, key: &[u8], now_ms: u64, copy: impl FnOnce(&[u8]) -> Bytes) -> Option<Entry> {
        self.peek_at(key, now_ms, |record, actors| record.copy(actors, copy))
    }

    /// Returns the epoch of a key's entry, as [`peek`](Self::peek) shows it.
    pub(crate) fn epoch(&self, key: &[u8], now_ms: u64) -> Option<Stamp> {
        self.peek_at(key, now_ms, Record::stamp)
    }

    fn peek_at<R>(&self, key: &[u8], now_ms: u64, read: impl FnOnce(&Record, &Actors) -> R) -> Option<R> {
        self.hide_stored(key, now_ms);
        let (slot, hash) = self.locate(key);
        let index = slot % SLOTS_PER_SHARD;
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if shard.slot(index).find(hash, key)?.is_due(now_ms) {
            let due_ms = self.standstill.limit(now_ms);
            self.expire_if_due(&mut shard.slot_mut(&self.digest_key, index), hash, key, due_ms);
        }
        shard.slot(index).find(hash, key).map(|record| read(record, shard.actors()))
    }

    /// Returns the access statistics of a key that has a value. This call does not count as an access.
    pub(crate) fn key_use(&self, key: &[u8], now_ms: u64) -> Option<KeyUse> {
        self.hide_stored(key, now_ms);
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let record = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key)?;
        let changed_ms = record.newest(shard.actors()).time.millis();
        record.is_shown(now_ms).then(|| shard.usage().key_use(record.access(), changed_ms, now_ms))
    }

    /// Returns the number of elements in a large collection, and at most 1 for any other key.
    pub(crate) fn elements(&self, key: &[u8]) -> usize {
        let (slot, hash) = self.locate(key);
        self.shard(slot).slot(slot % SLOTS_PER_SHARD).find(hash, key).map_or(0, Record::elements)
    }

    /// Returns the heap usage of a key's record in bytes.
    pub(crate) fn record_bytes(&self, key: &[u8]) -> Option<usize> {
        let (slot, hash) = self.locate(key);
        self.shard(slot).slot(slot % SLOTS_PER_SHARD).find(hash, key).map(Record::heap_bytes)
    }

    /// Changes the state of a key in place, atomically under the shard's lock. `None` stands for an unknown
    /// key. Nothing large is copied, so the cost does not depend on the key's size. `modify` also receives
    /// whether the key [may have been evicted](Self::may_be_evicted).
    ///
    /// `modify` must mint its stamp inside the call, so that the stamp is later than any preceding flush. The
    /// store may be over its limit afterwards: once the change is queued for peers,
    /// [`keep_within_limit`](Self::keep_within_limit) must follow.
    pub(crate) fn modify<R>(
        &self,
        key: &[u8],
        now_ms: u64,
        modify: impl FnOnce(&mut Option<Entry>, bool) -> R,
    ) -> R {
        let (index, hash) = self.locate(key);
        let mut shard = self.lock_for_write(Located { slot: index, hash, key }, now_ms);
        if shard.counts().expiring_elements > 0 {
            shard = self.purge_backlog(shard, Located { slot: index, hash, key }, now_ms);
        }
        let lacks = self.lacks(&shard, index, hash, key);
        shard.reserved.iter_mut().find(|reserved| **reserved == Some(hash)).map(Option::take);
        let mut slot = shard.slot_mut(&self.digest_key, index % SLOTS_PER_SHARD);
        self.expire_if_due(&mut slot, hash, key, now_ms);
        slot.change = Some((self.actor, self.floor_time()));
        slot.modify(hash, key, now_ms, |present| {
            present.iter_mut().for_each(|entry| self.hide(key, entry));
            let Some(observer) = &self.observer else { return modify(present, lacks) };
            let before = present.clone();
            let reply = modify(present, lacks);
            if let Some(after) = present.as_ref().filter(|after| before.as_ref() != Some(after)) {
                observer.minted(&self.node, key, before.as_ref(), after);
            }
            reply
        })
    }

    /// How many keys have a value in each database, and how many of those expire.
    pub(crate) fn databases(&self) -> [(usize, usize); DATABASES as usize] {
        let mut databases = [(0, 0); DATABASES as usize];
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            let counts = shard.counts();
            databases[0].0 += counts.live;
            databases[0].1 += counts.expiring;
            if counts.in_other_databases == 0 {
                continue;
            }
            for (at, database) in counts.databases.iter().enumerate() {
                let keys = database.keys as usize;
                let expiring = database.expiring as usize;
                if let Some(of_clients) = databases.get_mut(at + 1) {
                    *of_clients = (of_clients.0 + keys, of_clients.1 + expiring);
                }
                databases[0].0 -= keys;
                databases[0].1 -= expiring;
            }
        }
        databases
    }

    /// Returns the number of keys that have a value in one database.
    pub(crate) fn database_len(&self, database: u8) -> usize {
        if let Some(live) = self.memory.live_if_one_database() {
            return if database == 0 { live } else { 0 };
        }
        (0..SHARDS).map(|index| self.lock_shard_for_read(index).counts().live_in(database)).sum()
    }

    /// How many keys have a value. Values that are due but not yet expired count.
    pub(crate) fn len(&self) -> usize {
        self.memory.live_if_one_database().unwrap_or_else(|| {
            (0..SHARDS).map(|index| self.lock_shard_for_read(index).counts().shown()).sum()
        })
    }

    /// How many tombstones and expired entries are kept.
    pub(crate) fn tombstones(&self) -> usize {
        self.memory.dead.load(Relaxed)
    }

    /// Calls `visit` with every entry, tombstones included, shard by shard.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[u8], &Entry)) {
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            for record in shard.occupied().flat_map(|(_, slot)| slot.records()) {
                record.read(shard.actors(), |entry| visit(record.key(), entry));
            }
        }
    }

    fn expire_if_due(&self, slot: &mut SlotMut<'_>, hash: u64, key: &[u8], now_ms: u64) {
        slot.expire_if_due(hash, key, now_ms, |key, entry| self.expire(key, entry, now_ms));
        // The change that follows may remove expired fields before the background pass has seen them.
        if slot.report_expired_fields(hash, key, now_ms) {
            self.notify_ended(key, Cause::Expired, None);
        }
    }

    /// Reports that a value, or a part of it, has gone without a write. See [`set_value_ended_hook`](Self::set_value_ended_hook).
    fn notify_ended(&self, key: &[u8], cause: Cause, stale: Option<(&Entry, Stamp)>) {
        if let Some(notify) = self.memory.on_value_ended.get() {
            notify(key, cause, stale);
        }
    }

    /// Applies the due expiry of an entry. Returns whether the entry expired.
    fn expire(&self, key: &[u8], entry: &mut Entry, now_ms: u64) -> bool {
        self.notify_ended(key, Cause::Expired, Some((entry, entry.newest())));
        let has_expired = entry.expire(now_ms);
        if let Some(observer) = self.observer.as_ref().filter(|_| has_expired) {
            observer.expired(&self.node, key, entry);
        }
        has_expired
    }

    /// Sets the callback for values that expire or are invalidated. It receives the key, the cause and, if the old entry
    /// may be served as a stale value, that entry with the key's latest known stamp. It is called under a
    /// shard's lock, so it must not block or call the store.
    pub(crate) fn set_value_ended_hook(
        &self,
        ending: impl Fn(&[u8], Cause, Option<(&Entry, Stamp)>) + Send + Sync + 'static,
    ) {
        // Set once, when the node is built.
        let _ = self.memory.on_value_ended.set(Box::new(ending));
    }

    /// Returns the slot and hash of a key, and prefetches the memory that a lookup needs.
    #[inline]
    fn locate(&self, key: &[u8]) -> (usize, u64) {
        let (slot, hash) = self.place_of(key);
        self.prefetch_table(slot, hash);
        (slot, hash)
    }

    #[inline]
    fn place_of(&self, key: &[u8]) -> (usize, u64) {
        (usize::from(slot_of(key)), self.digest_key.key_hash(key))
    }

    /// Locks a shard for changes.
    fn lock(&self, index: usize) -> ShardGuard<'_> {
        let mut shard = self.lock_shard_for_read(index);
        let before = Summands::of(shard.counts());
        shard.tidy(&self.digest_key);
        ShardGuard { before, shard, freed: Freed { unfreed: Unfreed::gather(), memory: &self.memory } }
    }

    /// Locks the shard of a slot for reading.
    #[inline]
    fn shard(&self, slot: usize) -> MutexGuard<'_, Shard> {
        self.lock_shard_for_read(slot / SLOTS_PER_SHARD)
    }

    #[inline]
    fn lock_shard_for_read(&self, index: usize) -> MutexGuard<'_, Shard> {
        self.shards[index].lock_blocking()
    }
}

impl Deref for ShardGuard<'_> {
    type Target = Shard;

    fn deref(&self) -> &Shard {
        &self.shard
    }
}

impl DerefMut for ShardGuard<'_> {
    fn deref_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }
}

impl Drop for ShardGuard<'_> {
    fn drop(&mut self) {
        self.freed.memory.moved(&self.before, self.shard.counts());
    }
}

impl Freed<'_> {
    #[cold]
    fn dispose(&self) {
        let (collections, bytes) = self.unfreed.take();
        self.memory.dispose(Garbage { collections, bytes, ..Garbage::default() });
    }
}

impl Drop for Freed<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.unfreed.is_empty() {
            self.dispose();
        }
    }
}

#[cfg(test)]
mod tests;
