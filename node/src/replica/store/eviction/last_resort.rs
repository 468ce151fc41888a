//! The exhaustive search for a key to evict when sampling has found none.

use std::sync::atomic::Ordering::Relaxed;

use super::state::Victims;
use super::{DEAD_SHARE, Evictor, Room};
use crate::base::database::{JOURNAL, database_of};
use crate::replica::store::eviction::shares::weight;
use crate::replica::store::layout::shard::Candidate;
use crate::replica::store::{SHARDS, SLOTS_PER_SHARD};

/// The result of a search through all shards.
pub(super) enum Search {
    /// This key may be evicted. The flag says whether a peer may lack its latest change.
    Found(Candidate, bool),
    /// No key may be evicted.
    Exhausted(Room),
}

impl Evictor<'_> {
    /// Searches every shard for one of the `victims`. Sampling skips pinned keys, journal entries and new keys
    /// on probation, so it can miss the few other keys. It also misses shards when other threads move the
    /// shared cursor past them.
    ///
    /// If no key is found, whether the store is full is decided from each shard's size at the time when it
    /// was searched. The store's total would also count data that other threads have written since and are
    /// about to evict.
    pub(super) fn search_evictable(&self, victims: Victims) -> Search {
        let first = self.memory.hand.load(Relaxed) % SHARDS;
        let policy = self.memory.policy;
        let limit = self.memory.bytes_limit();
        let mut bytes = 0;
        let mut pinned_bytes = 0;
        let mut dead_bytes = 0;
        for index in (0..SHARDS).map(|step| (first + step) % SHARDS) {
            let shard = self.store.lock_shard_for_read(index);
            bytes += shard.counts().bytes;
            dead_bytes += shard.counts().dead_bytes;
            if !shard.counts().has_evictable_keys(policy, victims) {
                continue;
            }
            for (slot, records) in shard.occupied() {
                let mut pinned_keys = 0;
                let live = records.records().filter(|record| victims.include(record));
                for record in live.filter(|record| policy.evicts_any() || record.ends_at_ms().is_some()) {
                    let key = record.key();
                    let hash = self.store.digest_key.key_hash(record.key());
                    if !self.is_unevictable(key, hash) {
                        let candidate = Candidate { rank: 0, slot: index * SLOTS_PER_SHARD + slot, hash };
                        let is_spared = self.is_spared(candidate.slot, record, shard.actors());
                        return Search::Found(candidate, is_spared);
                    }
                    if database_of(key) != JOURNAL {
                        pinned_bytes += weight(record) as usize;
                        pinned_keys += 1;
                    }
                }
                // The table is freed with its last record.
                if pinned_keys == records.records().count() {
                    pinned_bytes += records.table_bytes();
                }
            }
        }
        let has_excess_tombstones = policy.evicts_any() && dead_bytes > limit / DEAD_SHARE;
        Search::Exhausted(if bytes <= limit {
            Room::Free
        } else if bytes <= limit + pinned_bytes || has_excess_tombstones {
            Room::Soon
        } else {
            Room::Full
        })
    }
}
