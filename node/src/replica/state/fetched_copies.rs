//! Ends the life of a fetched foreign copy together with the requests that use it.
//!
//! A copy that stayed would be offered to its owners, and would wait for the slowest of them. It receives no writes
//! meanwhile, so it would bring back old data once the owners have evicted the key and started it afresh.

use std::slice;

use bytes::Bytes;
use rumour_crdt::Entry;

use super::Replica;
use crate::cluster::slot::slot_of;
use crate::replica::store::{Applied, Delivery};

impl Replica {
    /// Like [`apply`](Self::apply), for an entry in the reply to a read, whose request may have ended.
    pub(crate) fn apply_reply(&self, key: &Bytes, entry: Entry) -> Option<Applied> {
        if !self.store.slots.is_foreign(key) {
            return self.apply(key, entry, Delivery::AsHeld);
        }
        self.store.pin([key]);
        let applied = self.apply(key, entry, Delivery::AsHeld);
        self.unpin(slice::from_ref(key), &mut []);
        applied
    }

    /// Unpins keys, and releases the foreign copies that only their pins have kept. Also releases the `known` copies,
    /// each at the version that its owners have.
    pub(crate) fn unpin(&self, keys: &[Bytes], known: &mut [(Bytes, u64)]) {
        known.sort_unstable();
        for ended in self.store.unpin(keys) {
            let key = &keys[ended.index];
            if ended.acknowledged.is_some() && self.store.version(key) == ended.acknowledged {
                self.foreign_copies().release(key, None);
            } else if let Some(fetched) = ended.fetched
                && known.binary_search_by(|(name, version)| (name, *version).cmp(&(key, fetched))).is_err()
            {
                self.foreign_copies().release(key, Some(fetched));
            }
        }
        known.iter().for_each(|(key, version)| self.foreign_copies().release(key, Some(*version)));
    }

    /// Returns the version of a replicated entry that must be [released](Self::release_replicated) after its merge. The
    /// owners may evict a collection, so a foreign copy of it must not stay until they have it again.
    pub(crate) fn large_fetch_version(&self, key: &[u8], entry: &Entry) -> Option<u64> {
        let is_collection = entry.contents().is_some() && !entry.is_delta();
        (is_collection && !self.may_repair(key)).then(|| entry.version())
    }

    /// Releases a foreign copy at the `version` that the node `sender` has replicated, if that node owns the key. A key
    /// that is too large for a reply arrives that way, possibly after its read has ended.
    pub(crate) fn release_replicated(&self, key: &[u8], version: u64, sender: u64) {
        let is_from_owner = self.cluster.lock().owns(sender, slot_of(key));
        if is_from_owner {
            self.foreign_copies().release(key, Some(version));
        }
    }

    /// Returns whether a read may queue this node's state of a key for an owner that is behind. A foreign copy would
    /// stay until that owner has it.
    pub(crate) fn may_repair(&self, key: &[u8]) -> bool {
        !(self.store.has_evicted_keys() && self.store.slots.is_foreign(key))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::slot_set::SlotSet;
    use crate::engine::PinGuard;
    use crate::engine::testing::engine_at;

    fn key() -> Bytes {
        Bytes::from_static(b"key")
    }

    /// Returns a node that owns nothing, and two successive states of a key.
    fn non_owner() -> (Arc<Replica>, [Entry; 2]) {
        let (here, owner) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000));
        here.store.slots.hold(&SlotSet::none(), &SlotSet::none());
        let states = ["old", "new"].map(|value| {
            owner.engine().set_plain("key", value);
            owner.store.peek(&key(), 0, Entry::clone).expect("it was just written")
        });
        (here, states)
    }

    #[test]
    fn late_reply_leaves_no_copy() {
        let (here, [state, _]) = non_owner();
        here.apply_reply(&key(), state).expect("not in the future");
        assert_eq!(here.store.version(&key()), None);
    }

    #[test]
    fn failed_read_leaves_no_copy() {
        let (here, states) = non_owner();
        let pinned = PinGuard::new(&here, vec![key()]);
        for state in states {
            let version = state.version();
            here.apply_reply(&key(), state).expect("not in the future");
            assert_eq!(here.store.version(&key()), Some(version));
        }
        drop(pinned);
        assert_eq!(here.store.version(&key()), None);
    }

    #[test]
    fn release_that_a_new_pin_prevents_follows_that_pin() {
        let (here, [state, _]) = non_owner();
        let version = state.version();
        here.apply(&key(), state, Delivery::AsHeld).expect("not in the future");
        let pinned = PinGuard::new(&here, vec![key()]);
        here.foreign_copies().release(&key(), Some(version));
        assert_eq!(here.store.version(&key()), Some(version));
        drop(pinned);
        assert_eq!(here.store.version(&key()), None);
    }

    #[test]
    fn copy_that_was_not_only_fetched_stays() {
        for is_fetched_first in [true, false] {
            let (here, [old, new]) = non_owner();
            let (pinned, version) = (PinGuard::new(&here, vec![key()]), new.version());
            let mut deliveries = [Delivery::AsHeld, Delivery::FromSnapshot];
            deliveries.rotate_left(usize::from(!is_fetched_first));
            for (state, brought) in [old, new].into_iter().zip(deliveries) {
                here.apply(&key(), state, brought).expect("not in the future");
            }
            drop(pinned);
            assert_eq!(here.store.version(&key()), Some(version));
        }
    }

    #[test]
    fn only_owners_repair_once_the_cluster_evicts() {
        let ((here, _), owner) = (non_owner(), engine_at(3, 1_000_000));
        assert!(here.may_repair(&key()));
        here.store.note_evictions();
        owner.store.note_evictions();
        assert!(!here.may_repair(&key()) && owner.may_repair(&key()));
    }
}
