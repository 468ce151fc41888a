//! What was evicted here and may be with peers.

use std::collections::btree_map::Entry as BTreeEntry;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Hlc};

use super::{EvictedItem, SLOTS_PER_SHARD, Store, VersionItem};

/// Keys that are [wanted](Store::want) until this is dropped.
pub(crate) struct Pinned<'a> {
    store: &'a Store,
    hashes: Vec<u64>,
}

impl<'a> Pinned<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        Self { store, hashes: Vec::new() }
    }

    pub(crate) fn add(&mut self, positions: &[Position]) {
        self.store.pin(positions.iter().map(|at| at.hash));
        self.hashes.extend(positions.iter().map(|at| at.hash));
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        self.store.unpin(self.hashes.drain(..));
        self.store.keep_within_limit();
    }
}

impl Store {
    /// When what is known of a key, evicted or not, was last replaced whole.
    pub(crate) fn epoch_of(&self, key: &[u8]) -> Option<Hlc> {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let slot = shard.slot(slot % SLOTS_PER_SHARD);
        let held = slot.find(hash, key).map(|record| record.stamp(shard.actors()).time);
        held.or_else(|| Some(slot.evicted_version(hash)?.epoch))
    }

    /// Up to which of its own contributions this node may have evicted some.
    pub(crate) fn contributed_until(&self) -> u64 {
        self.memory.contributed_until()
    }

    /// Whether anything was ever evicted, here or by peers: otherwise no key is lacking. Quick.
    pub(crate) fn has_evicted_keys(&self) -> bool {
        self.memory.has_evicted_keys.load(Relaxed)
    }

    /// Whether what the key holds, or a part of it, was evicted here: others may still show it.
    pub(crate) fn is_evicted(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        self.shard(slot).slot(slot % SLOTS_PER_SHARD).lacks(hash, key)
    }

    /// Whether the key may have been evicted here without this node knowing it any more.
    pub(crate) fn may_be_evicted(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        self.lacks(slot, shard.slot(slot % SLOTS_PER_SHARD), hash, key)
    }

    /// Whether something that was written after this time may have been evicted here of a key.
    pub(crate) fn may_have_evicted_after(&self, key: &[u8], time: Hlc) -> bool {
        let (slot, hash) = self.locate(key);
        self.has_evicted_keys() && self.shard(slot).may_have_evicted_after(slot % SLOTS_PER_SHARD, hash, time)
    }

    /// Whether this node holds all that it ever acknowledged of a key, so that it may count where several owners are read from.
    pub(crate) fn vouches_for(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let held = shard.slot(slot % SLOTS_PER_SHARD);
        let is_doubted = || shard.doubted_since(slot % SLOTS_PER_SHARD, hash, key).is_some();
        !(self.lacks(slot, held, hash, key) || self.has_evicted_keys() && is_doubted())
    }

    /// Enough others have given what they hold of a key: what this node had acknowledged and evicted is among that, unless it came back after `until_ms`.
    pub(crate) fn trust(&self, key: &[u8], until_ms: u64) {
        let (slot, hash) = self.locate(key);
        let (index, mut shard) = (slot % SLOTS_PER_SHARD, self.shard(slot));
        if shard.doubted_since(index, hash, key).is_some_and(|since| since.millis() <= until_ms) {
            shard.trust(index, hash, key);
        }
    }

    /// Lets these keys come back as they were evicted and keeps them here, until [`want_no_more`](Self::want_no_more).
    pub(crate) fn want<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        self.pin(keys.into_iter().map(|key| self.digest_key.key_hash(key)));
    }

    fn pin(&self, hashes: impl Iterator<Item = u64>) {
        let mut wanted = self.memory.wanted.lock();
        for hash in hashes {
            *wanted.entry(hash).or_default() += 1;
        }
        self.memory.wanting.store(wanted.len(), Relaxed);
    }

    /// Keys are needed no more, whether they came or not, by one of those who wanted them.
    pub(crate) fn want_no_more<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        self.unpin(keys.into_iter().map(|key| self.digest_key.key_hash(key)));
    }

    fn unpin(&self, hashes: impl Iterator<Item = u64>) {
        let mut wanted = self.memory.wanted.lock();
        hashes.for_each(|hash| {
            if let BTreeEntry::Occupied(mut wants) = wanted.entry(hash) {
                *wants.get_mut() -= 1;
                if *wants.get() == 0 {
                    wants.remove();
                }
            }
        });
        self.memory.wanting.store(wanted.len(), Relaxed);
    }

    /// Takes what is held of a key for all that there is: no peer has more. Returns whether anything is.
    pub(crate) fn settle(&self, key: &[u8], now_ms: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let mut slot = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        let held = slot.slot().find(hash, key).is_some();
        if held {
            slot.modify(hash, key, now_ms, |entry| entry.iter_mut().for_each(Entry::settle));
        }
        held
    }

    /// Takes note that no peer holds anything of a key either. An evicted version stays until something is written: a change that is under way
    /// from one peer to another may yet bring the value.
    pub(crate) fn note_absent(&self, key: &[u8]) {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        // Unless something came just now.
        if shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none() {
            self.memory.absent.insert(hash);
        }
    }

    /// Whether what lies there was evicted, and can be read from disk.
    pub(crate) fn is_on_disk(&self, at: Position, now_ms: u64) -> bool {
        self.disk().is_some_and(|disk| {
            self.evicted_at(at, now_ms).is_some_and(|evicted| disk.has(at.hash, evicted.item.version))
        })
    }

    /// Whether there ever were more evicted versions than had room.
    pub(crate) fn have_versions_overflowed(&self) -> bool {
        self.memory.versions_overflowed.load(Relaxed)
    }

    /// A peer lists this and cannot give it, because it was evicted there. Once every peer was asked in vain its version is taken over,
    /// so that all agree that none has it. Does nothing where something is held of the key, in memory or on disk. Returns whether something is known of it
    /// now.
    ///
    /// `now` is this node's clock when it began to ask the peer; at `asked_all` by that clock, or later, it asked every peer for all
    /// that it held.
    pub(crate) fn evicted_elsewhere(&self, evicted: &EvictedItem, now: Hlc, asked_all: Hlc) -> bool {
        let VersionItem { at, version } = evicted.item;
        let slot = usize::from(at.slot);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let mut slot = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        let own = slot.slot().evicted_version(at.hash).map(|evicted_version| evicted_version.version);
        if let Some(disk) = self.disk().filter(|_| own != Some(version)) {
            if own.is_some_and(|own| disk.has(at.hash, own)) {
                return true;
            }
            // An earlier state may still lie there, and would pass for the latest.
            disk.forget(at.hash, version);
        }
        let is_known = own.is_some() || slot.slot().find_hash(&self.digest_key, at.hash).next().is_some();
        if !is_known && !self.memory.evicted_by_peers.lock().hear(at.hash, now, asked_all) {
            return false;
        }
        slot.adopt(at.hash, version, evicted.ends_at_ms);
        self.memory.absent.remove(at.hash);
        drop(slot);
        drop(shard);
        self.keep_within_limit();
        true
    }
}
