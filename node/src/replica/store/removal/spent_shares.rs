//! Finds and drops the shares that removed increments leave in live keys.
//! [`progress`](crate::replica::state::removal) decides which of them may go.

use bytes::Bytes;
use rumour_crdt::{Entry, SpentShares};

use crate::replica::store::{SHARDS, SLOTS_PER_SHARD, Store};

impl Store {
    /// Returns the served slots that may have spent shares, in order.
    pub(crate) fn slots_with_spent_shares(&self) -> Vec<usize> {
        let of_shard = |index: usize| {
            let slots = self.lock_shard_for_read(index).due.slots_with_spent_shares();
            slots.map(move |slot| index * SLOTS_PER_SHARD + slot)
        };
        (0..SHARDS).flat_map(of_shard).filter(|slot| self.slots.served.contains(*slot)).collect()
    }

    /// Returns copies of a slot's live keys that have spent shares. A dead key goes as a whole.
    pub(crate) fn keys_with_spent_shares(&self, slot: usize) -> Vec<(Bytes, Entry)> {
        let mut shard = self.shard(slot);
        let records = shard.slot(slot % SLOTS_PER_SHARD).records();
        let found: Vec<_> = records
            .filter(|record| record.has_spent_shares() && record.is_live())
            .map(|record| (Bytes::copy_from_slice(record.key()), record.to_entry(shard.actors())))
            .collect();
        if found.is_empty() {
            shard.due.forget_spent_shares(slot % SLOTS_PER_SHARD);
        }
        found
    }

    /// Drops shares that will have no later version, if their writers' earlier writes count as merged.
    pub(crate) fn drop_spent_shares(&self, key: &[u8], elements: &mut [SpentShares], now_ms: u64) {
        self.hide_stored(key, now_ms);
        let (slot, hash) = self.locate(key);
        let mut has_any = false;
        for shares in &mut *elements {
            has_any |= shares.retain(|last| self.progress.has_merged_through(slot as u16, last));
        }

        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let record = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
        let is_needed =
            has_any && record.is_some_and(|record| record.has_spent_shares() && record.is_shown(now_ms));
        // A foreign copy that its writer has kept may continue a share.
        let is_safe = self.slots.served.contains(slot) && !self.slots.copied.contains(slot);
        if !is_needed || !is_safe {
            return;
        }

        shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD).modify(hash, key, now_ms, |present| {
            let Some(entry) = present else { return };
            let before = self.observer.is_some().then(|| entry.clone());
            if let Some(contents) = entry.contents_mut() {
                elements.iter().for_each(|shares| contents.drop_spent_shares(shares));
            }
            if let Some(observer) = &self.observer {
                observer.merged(&self.node, key, before.as_ref(), entry, entry);
            }
        });
    }
}
