//! Keys in slots that this node does not hold, or holds only partially.
//!
//! A node can operate on any key, by first fetching it if other nodes own it. Such a *foreign copy* is
//! dropped once no local request uses it and the owners have its changes.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use rumour_crdt::{Entry, Stamp, WriteRecord};

use super::coherence::horizon::LossCause;
use super::layout::record::Record;
use super::layout::shard::Shard;
use super::layout::slots::Slot;
use super::{SHARDS, SLOTS_PER_SHARD, Store};
use crate::base::env::Removal;
use crate::replica::progress::{EvictedWrite, Loss};

/// Maximum number of records removed under one shard lock.
const RECORDS_PER_LOCK: usize = 256;

impl Store {
    /// Calls `mint` under the shard's lock if a key is foreign, has no copy here, and no request needs one.
    pub(crate) fn mint_unstored(&self, key: &[u8], slot: u16, mint: impl FnOnce() -> Stamp) -> Option<Stamp> {
        let slot = usize::from(slot);
        let hash = self.digest_key.key_hash(key);
        let shard = self.shard(slot);
        let is_needed =
            self.slots.held.contains(slot) || self.slots.is_former(slot) || self.pins.contains(hash);
        (!is_needed && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none()).then(mint)
    }

    /// Reports a write that was not stored to the observer, as a copy that is released at once.
    pub(crate) fn observe_unstored(&self, key: &[u8], record: WriteRecord<'_>) {
        if let Some(observer) = &self.observer {
            let entry = record.to_entry();
            observer.minted(&self.node, key, None, &entry);
            observer.removed(&self.node, key, &entry, Removal::Released);
        }
    }

    /// Returns keys in slots that this node does not hold, starting at the slot `from` and stopping after the
    /// slot in which `limit` is reached. Also returns the slot to continue with, or `None` at the end.
    pub(crate) fn foreign_copies(&self, from: u16, limit: usize) -> (Vec<Bytes>, Option<u16>) {
        let mut foreign_copies = Vec::new();
        if self.slots.held.is_all() {
            return (foreign_copies, None);
        }
        for index in usize::from(from) / SLOTS_PER_SHARD..SHARDS {
            let shard = self.lock_shard_for_read(index);
            for (slot, foreign) in
                self.foreign_slots(index, &shard).filter(|(slot, _)| *slot >= usize::from(from))
            {
                if foreign_copies.len() >= limit {
                    return (foreign_copies, Some(slot as u16));
                }
                foreign_copies.extend(foreign.records().map(|record| Bytes::copy_from_slice(record.key())));
            }
        }
        (foreign_copies, None)
    }

    /// Returns the slots in which this node has a foreign copy that is not dead.
    pub(crate) fn live_foreign_slots(&self) -> Vec<u16> {
        let mut slots = Vec::new();
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            let live =
                self.foreign_slots(index, &shard).filter(|(_, found)| found.records().any(Record::is_live));
            slots.extend(live.map(|(slot, _)| slot as u16));
        }
        slots
    }

    /// The keys of all records in a slot, tombstones included.
    pub(crate) fn record_keys(&self, slot: u16) -> Vec<Bytes> {
        let shard = self.shard(usize::from(slot));
        let records = shard.slot(usize::from(slot) % SLOTS_PER_SHARD).records();
        records.map(|record| Bytes::copy_from_slice(record.key())).collect()
    }

    /// Drops a foreign copy, and returns whether it did. If `version` is set, only that version is dropped.
    /// The copy stays while it is [pinned](Self::pin) or `is_queued` reports that an owner may lack it.
    /// `is_queued` is called under the shard's lock and must not block.
    pub(crate) fn release(
        &self,
        key: &[u8],
        version: Option<u64>,
        is_queued: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        self.pins.with(hash, |pin| {
            let record = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
            let held = record.map(|record| record.version(shard.actors()));
            if version.is_none() {
                pin.acknowledged = held;
            } else if version == held {
                pin.fetched = held;
            }
        });
        if self.slots.held.contains(slot) || self.is_in_use(slot, hash, key, is_queued) {
            return false;
        }
        let may_go = |name: &[u8], entry: &Entry| {
            name == key && version.is_none_or(|version| entry.version() == version)
        };
        // An owner whose queue had no room lacks the change, and the other owners may evict it before they notice.
        if version.is_none() && self.has_evicted_keys() {
            let written = shard
                .slot(slot % SLOTS_PER_SHARD)
                .find(hash, key)
                .map(|record| record.read(shard.actors(), EvictedWrite::of));
            let loss = Loss { is_foreign: true, ..Loss::default() };
            written.into_iter().for_each(|write| shard.recent.push(slot, hash, self.actor, write, loss));
            self.memory.note_recent();
        }
        self.remove(&mut shard, slot % SLOTS_PER_SHARD, hash, Removal::Released, may_go) > 0
    }

    /// Drops a foreign copy even if it is pinned. The requests that have pinned it must fail.
    pub(crate) fn discard_foreign(&self, key: &[u8]) {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let may_go = |name: &[u8], _: &Entry| name == key;
        self.remove(&mut shard, slot % SLOTS_PER_SHARD, hash, Removal::Released, may_go);
    }

    /// Evicts a foreign copy that only disconnected owners lack, if this node's policy allows it and the copy is not in
    /// use. `is_needed` is called under the shard's lock and must not block.
    pub(crate) fn evict_foreign(&self, key: &[u8], is_needed: impl Fn(&[u8]) -> bool) {
        self.prepare_eviction();
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if !self.slots.held.contains(slot) && !self.is_in_use(slot, hash, key, is_needed) {
            let may_go =
                |record: &Record, _: &_| record.key() == key && self.may_evict(key, || record.has_expiry());
            self.remove_record_if(&mut shard, slot, hash, LossCause::Delivered, may_go);
        }
    }

    /// Records that an owner may never receive this node's contributions up to the sequence number `seq` from
    /// this node.
    pub(crate) fn note_undelivered(&self, seq: u64) {
        self.memory.undelivered_until.fetch_max(seq, SeqCst);
    }

    /// Lets the next contribution to a foreign copy continue this node's earlier ones. The copy must contain the
    /// state of an owner that has every write that this node has released. Otherwise each write would add a
    /// share or a run of dots to the key for good.
    pub(crate) fn continue_contributions(&self, key: &[u8], now_ms: u64) {
        let (slot, hash) = self.locate(key);
        let since = self.memory.undelivered_until.load(SeqCst);
        let index = slot % SLOTS_PER_SHARD;
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let is_broken = |entry: &Entry, _: &_| {
            let contents = entry.contents();
            contents.is_some_and(|held| held.unbroken_since() > since && held.last_of(self.actor) > since)
        };
        let record = shard.slot(index).find(hash, key).filter(|_| !self.slots.held.contains(slot));
        if record.and_then(|record| record.with_writes(shard.actors(), is_broken)) == Some(true) {
            shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |entry| {
                entry
                    .iter_mut()
                    .filter_map(Entry::contents_mut)
                    .for_each(|held| held.set_unbroken_since(since));
            });
        }
    }

    /// Drops all entries of a slot that the owners now have, except for the keys that are in use.
    pub(crate) fn release_slot(&self, slot: u16, is_queued: impl Fn(&[u8]) -> bool) {
        let slot = usize::from(slot);
        let keys: Vec<Bytes> = {
            let shard = self.shard(slot);
            let records = shard.slot(slot % SLOTS_PER_SHARD).records();
            records.map(|record| Bytes::copy_from_slice(record.key())).collect()
        };
        for keys in keys.chunks(RECORDS_PER_LOCK) {
            let mut shard = self.lock(slot / SLOTS_PER_SHARD);
            if self.slots.held.contains(slot) {
                return;
            }
            for key in keys {
                let hash = self.digest_key.key_hash(key);
                if !self.is_in_use(slot, hash, key, &is_queued) {
                    let may_go = |name: &[u8], _: &Entry| name == key;
                    self.remove(&mut shard, slot % SLOTS_PER_SHARD, hash, Removal::Released, may_go);
                }
            }
        }
        self.forget_evictions(slot);
    }

    /// Calls `then` if the key is absent, under the shard's lock so that the key cannot be inserted
    /// concurrently. Returns whether it did.
    pub(crate) fn if_absent(&self, key: &[u8], then: impl FnOnce()) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let is_gone = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none();
        if is_gone {
            then();
        }
        is_gone
    }

    fn is_in_use(&self, slot: usize, hash: u64, key: &[u8], is_queued: impl Fn(&[u8]) -> bool) -> bool {
        self.slots.is_former(slot)
            || self.pins.contains(hash)
            || self.memory.is_changing(slot / SLOTS_PER_SHARD)
            || is_queued(key)
    }

    /// How many keys there are in slots that this node does not hold.
    pub(crate) fn foreign_len(&self) -> usize {
        if self.slots.held.is_all() {
            return 0;
        }
        let foreign_of = |index: usize| {
            let shard = self.lock_shard_for_read(index);
            self.foreign_slots(index, &shard).map(|(_, slot)| slot.records().count()).sum::<usize>()
        };
        (0..SHARDS).map(foreign_of).sum()
    }

    /// Returns the occupied slots of a shard that this node does not hold, with their numbers.
    fn foreign_slots<'a>(&self, index: usize, shard: &'a Shard) -> impl Iterator<Item = (usize, &'a Slot)> {
        let numbered = shard.occupied().map(move |(slot, found)| (index * SLOTS_PER_SHARD + slot, found));
        numbered.filter(|(slot, _)| !self.slots.held.contains(*slot))
    }
}
