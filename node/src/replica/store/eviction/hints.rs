//! Access hints: owners notify each other of the keys that their clients read, so that all of them keep those
//! keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use serde::{Deserialize, Serialize};

use super::repeated_writes::RepeatedWrites;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::slot::SLOTS;
use crate::replica::store::{PREFETCH_LIMIT, SHARDS, SLOTS_PER_SHARD, Store};

/// Maximum number of hints that a shard buffers between two batches. Further hints are dropped.
pub(in crate::replica::store) const HINTS_PER_SHARD: usize = 64;
/// An owner that lacks a key asks for it once its use count at the reader is this high.
const USES_TO_FETCH: u8 = 2;
/// Maximum number of missed keys that wait for a background recall.
const MISSED_LIMIT: usize = 1024;
/// The use count of a key of which it is only known that it is in use.
const USES_IN_USE: u8 = 4;
/// Maximum size of an entry that is sent in response to a hint.
const FETCHED_BYTES_LIMIT: usize = 64 * 1024;

/// A key that a client has read, with its use count afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hint {
    pub(crate) at: Position,
    pub(in crate::replica::store) uses: u8,
}

/// Hint state shared by all shards.
#[derive(Debug, Default)]
pub(in crate::replica::store) struct Hints {
    /// Whether any other owner may evict.
    pub(in crate::replica::store) are_wanted: AtomicBool,
    pub(in crate::replica::store) are_waiting: AtomicBool,
    /// Keys that another owner holds, and that clients have missed here or keep writing, or that this node has room for.
    missed: Mutex<BTreeSet<Bytes>>,
    pub(super) repeated_writes: Mutex<RepeatedWrites, rank::RepeatedWrites>,
}

impl Hints {
    pub(in crate::replica::store) fn note_missed(&self, key: &[u8]) {
        self.note_missed_within(key, MISSED_LIMIT);
    }

    /// Queues a key for a background recall, unless `limit` keys are waiting. Returns whether there was room.
    pub(super) fn note_missed_within(&self, key: &[u8], limit: usize) -> bool {
        let mut missed = self.missed.lock();
        let has_room = missed.len() < limit;
        if has_room && !missed.contains(key) {
            missed.insert(Bytes::copy_from_slice(key));
        }
        has_room
    }
}

impl Store {
    pub(crate) fn access_hints(&self) -> AccessHints<'_> {
        AccessHints { store: self, hints: &self.hints }
    }
}

/// Collects the hints of a store, and applies those of other owners.
pub(crate) struct AccessHints<'a> {
    store: &'a Store,
    hints: &'a Hints,
}

impl AccessHints<'_> {
    pub(crate) fn collect_hints(&self, are_wanted: bool) {
        self.hints.are_wanted.store(are_wanted, Relaxed);
    }

    /// Returns the hints collected since the last call.
    pub(crate) fn take_hints(&self) -> Vec<Hint> {
        let mut hints = Vec::new();
        if self.hints.are_waiting.swap(false, Relaxed) {
            (0..SHARDS).for_each(|index| {
                self.store.lock_shard_for_read(index).drain_hints(index * SLOTS_PER_SHARD, &mut hints);
            });
        }
        hints
    }

    /// Counts a use that no client has made. It sends no hint, or a full owner would fetch the key and evict one
    /// that is in use.
    pub(crate) fn count_local_use(&self, key: &[u8], now_ms: u64) {
        self.apply_hints(vec![Hint { at: self.store.position(key), uses: 0 }], now_ms);
    }

    /// Gives a key that has arrived without its use count that of a key in use.
    pub(crate) fn mark_in_use(&self, key: &[u8], now_ms: u64) {
        let (slot, hash) = self.store.locate(key);
        self.apply_hints(vec![Hint { at: Position { slot: slot as u16, hash }, uses: USES_IN_USE }], now_ms);
    }

    /// Counts the reads of another owner. Returns the keys that are absent here and worth sending.
    pub(crate) fn apply_hints(&self, mut hints: Vec<Hint>, now_ms: u64) -> Vec<Position> {
        hints.truncate(SHARDS * HINTS_PER_SHARD);
        hints.retain(|hint| {
            usize::from(hint.at.slot) < SLOTS && self.store.slots.held.contains(usize::from(hint.at.slot))
        });
        let mut absent = Vec::new();
        for hints in hints.chunks(PREFETCH_LIMIT) {
            self.store.prefetch_at(&hints.iter().map(|hint| hint.at).collect::<Vec<_>>());
            for hint @ Hint { at, uses } in hints {
                let slot = usize::from(at.slot);
                let mut shard = self.store.shard(usize::from(at.slot));
                let bytes = shard.counts().bytes;
                let is_held = shard.apply_hint(&self.store.digest_key, slot % SLOTS_PER_SHARD, *hint, now_ms);
                self.store.memory.grew(bytes, shard.counts().bytes);
                if !is_held {
                    self.store.recall_filter.note_lost(at.hash);
                    absent.extend((*uses >= USES_TO_FETCH).then_some(*at));
                }
            }
        }
        self.store.keep_within_limit();
        absent
    }

    /// The key of a small value that a peer has asked for after a hint.
    pub(crate) fn hinted_key(&self, at: Position) -> Option<Bytes> {
        let slot = Some(usize::from(at.slot))
            .filter(|slot| *slot < SLOTS && self.store.slots.served.contains(*slot))?;
        let shard = self.store.shard(slot);
        let record = shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.store.digest_key, at.hash).next()?;
        (record.is_live() && record.heap_bytes() <= FETCHED_BYTES_LIMIT)
            .then(|| Bytes::copy_from_slice(record.key()))
    }

    /// Returns the keys to recall in the background, each only once.
    pub(crate) fn take_missed(&self) -> Vec<Bytes> {
        Vec::from_iter(std::mem::take(&mut *self.hints.missed.lock()))
    }
}
