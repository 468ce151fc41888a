//! One shard's index of the keys that count in a share. With it, finding a victim takes the same time however
//! many other keys the store holds.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::table::{Share, ShareTable};
use super::weight;
use crate::replica::store::layout::record::Record;

/// The average memory that a key takes in the index.
const INDEXED_KEY_BYTES: usize = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexedKey {
    share: u32,
    /// The index of the slot in its shard.
    pub(super) slot: u8,
    pub(super) hash: u64,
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

    /// Returns the bytes with which a record counts if its namespace has a limit.
    #[inline]
    pub(in crate::replica::store) fn weight(&self, record: &Record) -> u64 {
        if self.table.is_some() && record.is_live() { weight(record) + INDEXED_KEY_BYTES as u64 } else { 0 }
    }

    /// Records that a key's weight has changed. An absent key weighs nothing.
    #[inline]
    pub(in crate::replica::store) fn reweigh(
        &mut self,
        slot: usize,
        hash: u64,
        key: &[u8],
        before: u64,
        after: u64,
    ) {
        let Some(table) = self.table.as_ref().filter(|_| before != after) else { return };
        let Some(share) = table.share_of(key) else { return };
        table.reweigh(share, hash, before, after);
        self.total = self.total + after - before;

        let indexed = IndexedKey { share: share.number, slot: slot as u8, hash };
        if before == 0 {
            self.keys.insert(indexed);
        } else if after == 0 {
            self.keys.remove(&indexed);
        }
    }

    #[inline]
    pub(in crate::replica::store) fn add(&mut self, slot: usize, hash: u64, record: &Record) {
        self.reweigh(slot, hash, record.key(), 0, self.weight(record));
    }

    #[inline]
    pub(in crate::replica::store) fn remove(&mut self, slot: usize, hash: u64, record: &Record) {
        self.reweigh(slot, hash, record.key(), self.weight(record), 0);
    }

    /// Returns the keys of a share, from a slot and hash on.
    pub(super) fn keys_from(
        &self,
        share: &Share,
        slot: usize,
        hash: u64,
    ) -> impl Iterator<Item = IndexedKey> {
        let first = IndexedKey { share: share.number, slot: slot as u8, hash };
        self.keys.range(first..).copied().take_while(move |key| key.share == first.share)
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
        let weights = Vec::from_iter(counted.map(|record| self.weight(record)));
        weights.len() == self.keys.len() && weights.iter().sum::<u64>() == self.total
    }
}
