//! The store's answers to an operator who compares the owners. None of them counts as a use of a key.

use bytes::Bytes;
use rumour_crdt::reconcile::Position;

use super::layout::record::Record;
use super::{SLOTS_PER_SHARD, Store};
use crate::base::database::{JOURNAL, database_of};

impl Store {
    /// Returns the key of the entry in memory at a position.
    pub(crate) fn key_at(&self, at: Position) -> Option<Bytes> {
        self.record_at(at, |record, _| Bytes::copy_from_slice(record.key()))
    }

    /// Returns whether eviction can explain the absence of this key.
    pub(crate) fn may_have_evicted_key(&self, key: &[u8]) -> bool {
        let (slot, _) = self.place_of(key);
        self.has_horizon(&self.shard(slot), slot, key)
    }

    /// Returns whether this node may evict a key even if it has no expiry.
    pub(crate) fn may_evict_persistent(&self, key: &[u8]) -> bool {
        self.may_evict(key, || false)
    }

    /// Returns whether eviction can explain the absence of any key of a slot, except those of the journal.
    pub(crate) fn may_have_evicted_any(&self, slot: u16) -> bool {
        self.evicts_any() && self.may_have_evicted_in(slot)
    }

    /// Returns whether a slot has entries of the journal, which no policy evicts.
    pub(crate) fn has_journal_in_slot(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        let shard = self.shard(slot);
        let mut keys = shard.slot(slot % SLOTS_PER_SHARD).records().map(Record::key);
        keys.any(|key| database_of(key) == JOURNAL)
    }
}
