//! The store's answers to an operator who compares the owners. None of them counts as a use of a key.

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_crdt::reconcile::Position;

use super::{EvictionPolicy, Store};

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

    /// Returns whether eviction can explain the absence of any key of a slot, whatever its namespace.
    pub(crate) fn may_have_evicted_any(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        self.memory.limit.bytes.is_some()
            && self.memory.limit.policy != EvictionPolicy::NoEviction
            && self.shard(slot).recent.horizon(slot) > Hlc::ZERO
    }
}
