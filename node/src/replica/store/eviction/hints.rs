//! Access hints: every node notifies the owners of the keys that its clients read, so that all of them keep those
//! keys. A read of a foreign key, fetched or from a near copy, takes the same path as a read at an owner.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use serde::{Deserialize, Serialize};

use super::repeated_writes::RepeatedWrites;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::slot::SLOTS;
use crate::replica::store::layout::shard::Target;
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

/// The reads that a node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum HintedReads {
    None,
    /// Only reads of foreign keys. The node cannot know how full their owners are before they evict.
    Foreign,
    /// Also the reads that change what the node's own policy knows. Its keys age about as fast as the other owners'.
    News,
    /// All reads. The node has room while another evicts or soon will, so its keys do not age.
    All,
}

/// Hint state shared by all shards.
#[derive(Debug, Default)]
pub(in crate::replica::store) struct Hints {
    /// The [`HintedReads`] as a number.
    reads: AtomicU8,
    /// Whether another owner has asked for hints, because it is near its limit.
    are_requested: AtomicBool,
    pub(in crate::replica::store) are_waiting: AtomicBool,
    /// Keys that another owner holds, and that clients have missed here or keep writing, or that this node has room for.
    missed: Mutex<BTreeSet<Bytes>>,
    pub(super) repeated_writes: Mutex<RepeatedWrites, rank::RepeatedWrites>,
}

impl Hints {
    #[inline(always)]
    pub(in crate::replica::store) fn are_wanted(&self) -> bool {
        self.reads.load(Relaxed) != HintedReads::None as u8
    }

    pub(super) fn set_reads(&self, reads: HintedReads) {
        self.reads.store(reads as u8, Relaxed);
    }

    pub(super) fn reads(&self) -> HintedReads {
        [HintedReads::None, HintedReads::Foreign, HintedReads::News, HintedReads::All]
            [usize::from(self.reads.load(Relaxed))]
    }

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
    /// Decides which reads to report from now on. `is_any_peer_limited` says whether a connected owner may evict.
    pub(crate) fn collect_hints(&self, is_any_peer_limited: bool) {
        let store = self.store;
        let is_emptier_than_a_peer = if store.is_near_eviction() {
            store.has_evicted_keys() && store.is_far_from_full()
        } else {
            self.hints.are_requested.load(Relaxed)
        };
        let reads = if !is_any_peer_limited {
            HintedReads::None
        } else if is_emptier_than_a_peer {
            HintedReads::All
        } else if store.is_near_eviction() {
            HintedReads::News
        } else if store.slots.holds_all() {
            HintedReads::None
        } else {
            HintedReads::Foreign
        };
        self.hints.set_reads(reads);
    }

    /// Records that another owner is near its limit.
    pub(crate) fn handle_request(&self) {
        self.hints.are_requested.store(true, Relaxed);
    }

    /// Reports a write that has changed nothing as a read, because the other owners receive nothing else of it.
    pub(crate) fn hint_unchanged(&self, key: &[u8]) {
        if self.hints.are_wanted() {
            let (slot, hash) = self.store.locate(key);
            let target = Target { slot: slot % SLOTS_PER_SHARD, hash, key };
            self.store.shard(slot).hint_unchanged(target, !self.store.slots.held.contains(slot));
        }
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

    /// Counts the reads of another node. Returns the keys that are absent here and worth sending.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slot_set::SlotSet;
    use crate::engine::testing::engine_within;
    use crate::replica::store::EvictionPolicy;
    use crate::replica::store::tests::{get, limited, write};

    /// Reads one key many times in each of three batches, and returns the use counts in the hints of the last.
    fn hinted_uses(policy: EvictionPolicy, prepare: impl Fn(&Store)) -> Vec<u8> {
        let (store, mut minter) = limited(policy, 1_000_000);
        write(&store, &mut minter, b"key", Some(b"v"), 1000);
        prepare(&store);
        store.access_hints().collect_hints(true);
        let batch = |_| {
            (0..5).for_each(|_| _ = get(&store, b"key", 1000));
            store.access_hints().take_hints()
        };
        let [.., last] = [(); 3].map(batch);
        last.iter().map(|hint| hint.uses).collect()
    }

    #[test]
    fn busy_key_is_hinted_once_in_each_batch_if_its_owners_age_it_and_this_node_does_not() {
        for policy in [EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru, EvictionPolicy::NoEviction] {
            assert_eq!(hinted_uses(policy, |_| {}), [0; 0], "{policy}: nobody is near its limit");
            let foreign = hinted_uses(policy, |store| store.slots.hold(&SlotSet::none(), &SlotSet::none()));
            assert_eq!(foreign, [USES_TO_FETCH - 1], "{policy}");
            assert_eq!(hinted_uses(policy, Store::note_evictions).len(), 1, "{policy}");
        }
    }

    #[test]
    fn write_that_changes_nothing_is_hinted_if_its_key_exists() {
        let replica = engine_within(1, 1_000_000, 1_000_000);
        replica.engine().set_plain("key", "v");
        replica.store.hints.set_reads(HintedReads::All);
        for (key, hints) in [("key", 1), ("absent", 0)] {
            replica.engine().write(key.as_bytes(), |_| ()).unwrap();
            assert_eq!(replica.store.access_hints().take_hints().len(), hints, "{key}");
        }
    }
}
