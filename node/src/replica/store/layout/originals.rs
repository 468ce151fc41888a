//! Keeps the *original* of a key, its state at a [cut](crate::replica::store::Cut), if it changes before the cut's reader
//! has reached it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use rumour_crdt::{DigestKey, Entry};

use super::actors::Actors;
use super::slots::Slot;
use crate::base::lock_order::Mutex;
use crate::cluster::slot_set::SlotSet;

/// The memory of one hash in a set.
const HASH_BYTES: usize = 16;
/// The most that a collection counts towards the limit, because its original shares the unchanged chunks.
const COLLECTION_BYTES_MAX: usize = 1024 * 1024;

/// The originals of all shards that wait for the reader.
pub(in crate::replica::store) struct Originals {
    slots: SlotSet,
    waiting: Mutex<Vec<Original>>,
    bytes: AtomicUsize,
    bytes_limit: usize,
    has_overflowed: AtomicBool,
}

struct Original {
    key: Bytes,
    entry: Entry,
    bytes: usize,
}

/// One shard's part of a cut.
pub(in crate::replica::store) struct ShardCut {
    pub(in crate::replica::store) originals: Arc<Originals>,
    first_slot: usize,
    /// The index of the first slot that the reader has not finished.
    next: usize,
    claimed: BTreeMap<usize, ClaimedKeys>,
}

/// The keys of a slot that the reader has copied, or that have changed since the cut.
#[derive(Default)]
struct ClaimedKeys {
    hashes: BTreeSet<u64>,
    changed: usize,
}

impl Originals {
    pub(in crate::replica::store) fn new(slots: SlotSet, bytes_limit: usize) -> Self {
        Self { slots, waiting: Mutex::default(), bytes: 0.into(), bytes_limit, has_overflowed: false.into() }
    }

    pub(in crate::replica::store) fn pop(&self) -> Option<(Bytes, Entry)> {
        let Original { key, entry, bytes } = self.waiting.lock().pop()?;
        self.bytes.fetch_sub(bytes, Relaxed);
        Some((key, entry))
    }

    pub(in crate::replica::store) fn has_overflowed(&self) -> bool {
        self.has_overflowed.load(Relaxed)
    }

    fn push(&self, key: &[u8], entry: Entry) {
        let bytes_max = if entry.contents().is_some() { COLLECTION_BYTES_MAX } else { usize::MAX };
        let bytes = size_of::<Original>() + key.len() + entry.heap_bytes().min(bytes_max);
        let key = Bytes::copy_from_slice(key);
        self.bytes.fetch_add(bytes, Relaxed);
        self.waiting.lock().push(Original { key, entry, bytes });
    }
}

impl ShardCut {
    pub(in crate::replica::store) fn new(originals: Arc<Originals>, first_slot: usize) -> Self {
        Self { originals, first_slot, next: 0, claimed: BTreeMap::new() }
    }

    /// Keeps the original of a key that is about to change, if the reader still needs it.
    #[cold]
    pub(super) fn keep(
        &mut self,
        index: usize,
        slot: &Slot,
        hash: u64,
        digest_key: &DigestKey,
        actors: &Actors,
    ) {
        let originals = &self.originals;
        let is_awaited = index >= self.next && originals.slots.contains((self.first_slot + index) as u16);
        // A key that returns from disk must not count as created after the cut.
        if !is_awaited || originals.has_overflowed() || slot.on_disk(hash).is_some() {
            return;
        }
        let claimed = self.claimed.entry(index).or_default();
        if claimed.hashes.contains(&hash) {
            return;
        }
        if originals.bytes.fetch_add(HASH_BYTES, Relaxed) > originals.bytes_limit {
            originals.has_overflowed.store(true, Relaxed);
            return;
        }
        claimed.hashes.insert(hash);
        claimed.changed += 1;
        for record in slot.find_hash(digest_key, hash) {
            originals.push(record.key(), record.to_entry(actors));
        }
    }

    /// Returns whether the reader must copy a key from the store. Its later changes then keep no original.
    pub(in crate::replica::store) fn claim(&mut self, index: usize, hash: u64) -> bool {
        self.claimed.entry(index).or_default().hashes.insert(hash)
    }

    pub(in crate::replica::store) fn finish_slot(&mut self, index: usize) {
        self.next = index + 1;
        if let Some(claimed) = self.claimed.remove(&index) {
            self.originals.bytes.fetch_sub(claimed.changed * HASH_BYTES, Relaxed);
        }
    }
}
