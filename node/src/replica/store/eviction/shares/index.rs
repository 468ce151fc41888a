//! One shard's index of the keys that count in a share. With it, finding a victim takes the same time however
//! many other keys the store holds.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::table::{Share, ShareTable};
use super::weight;
use crate::replica::store::eviction::state::Victims;
use crate::replica::store::layout::record::Record;

/// The average memory that a key takes in the index.
const INDEXED_KEY_BYTES: usize = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexedKey {
    share: u32,
    /// The index of the slot in its shard.
    pub(super) slot: u8,
    pub(super) hash: u64,
    is_state: bool,
}

/// What a record adds to its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct Weight {
    pub(super) bytes: u64,
    is_state: bool,
}

impl Weight {
    /// The weight of an absent key.
    pub(in crate::replica::store) const NONE: Self = Self { bytes: 0, is_state: false };

    pub(super) fn state_bytes(self) -> u64 {
        if self.is_state { self.bytes } else { 0 }
    }
}

/// Every change of a record's [weight](Self::weight) must be reported to [`reweigh`](Self::reweigh).
#[derive(Default)]
pub(in crate::replica::store) struct ShareIndex {
    /// `None` while no namespace has a limit.
    table: Option<Arc<ShareTable>>,
    keys: BTreeSet<IndexedKey>,
    /// The sum of their weights.
    total: u64,
}

impl ShareIndex {
    pub(super) fn new(table: Option<Arc<ShareTable>>) -> Self {
        Self { table, ..Self::default() }
    }

    pub(super) fn belongs_to(&self, table: Option<&Arc<ShareTable>>) -> bool {
        self.table.as_ref().map(Arc::as_ptr) == table.map(Arc::as_ptr)
    }

    /// Returns the weight with which a record counts if its namespace has a limit.
    #[inline]
    pub(in crate::replica::store) fn weight(&self, record: &Record) -> Weight {
        if self.table.is_some() && record.is_live() {
            Weight { bytes: weight(record) + INDEXED_KEY_BYTES as u64, is_state: record.is_state() }
        } else {
            Weight::NONE
        }
    }

    /// Records that a key's weight has changed.
    #[inline]
    pub(in crate::replica::store) fn reweigh(
        &mut self,
        slot: usize,
        hash: u64,
        key: &[u8],
        before: Weight,
        after: Weight,
    ) {
        let Some(table) = self.table.as_ref().filter(|_| before != after) else { return };
        let Some(share) = table.share_of(key) else { return };
        table.reweigh(share, hash, before, after);
        self.total = self.total + after.bytes - before.bytes;

        let [old, new] = [before, after].map(|Weight { bytes, is_state }| {
            (bytes > 0).then_some(IndexedKey { share: share.number, slot: slot as u8, hash, is_state })
        });
        if old != new {
            old.inspect(|old| _ = self.keys.remove(old));
            self.keys.extend(new);
        }
    }

    #[inline]
    pub(in crate::replica::store) fn add(&mut self, slot: usize, hash: u64, record: &Record) {
        self.reweigh(slot, hash, record.key(), Weight::NONE, self.weight(record));
    }

    #[inline]
    pub(in crate::replica::store) fn remove(&mut self, slot: usize, hash: u64, record: &Record) {
        self.reweigh(slot, hash, record.key(), self.weight(record), Weight::NONE);
    }

    /// Returns the `victims` in a share, from a slot and hash on.
    pub(super) fn keys_from(
        &self,
        share: &Share,
        victims: Victims,
        slot: usize,
        hash: u64,
    ) -> impl Iterator<Item = IndexedKey> {
        let first = IndexedKey { share: share.number, slot: slot as u8, hash, is_state: false };
        let keys = self.keys.range(first..).copied().take_while(move |key| key.share == first.share);
        keys.filter(move |key| victims == Victims::All || !key.is_state)
    }

    #[inline]
    pub(in crate::replica::store) fn bytes(&self) -> usize {
        self.keys.len() * INDEXED_KEY_BYTES
    }

    /// Returns whether the index agrees with all `records` of its shard. It does unless there is a bug.
    pub(in crate::replica::store) fn agrees_with<'a>(
        &self,
        records: impl Iterator<Item = &'a Record>,
    ) -> bool {
        let Some(table) = &self.table else { return true };
        let counted = records.filter(|record| record.is_live() && table.share_of(record.key()).is_some());
        let weights = Vec::from_iter(counted.map(|record| self.weight(record).bytes));
        weights.len() == self.keys.len() && weights.iter().sum::<u64>() == self.total
    }
}
