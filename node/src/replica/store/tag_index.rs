//! An index from tags to keys, so that invalidating a tag visits only the keys that have it.
//!
//! A value derived from other keys is listed under the tags that represent those keys. The index is updated
//! under the lock of the key's shard. A tag that the key keeps stays in the index throughout an update.

use std::collections::BTreeSet;
use std::sync::Arc;

use rumour_crdt::Tags;
use rumour_crdt::reconcile::Position;

use crate::base::lock_order::Mutex;
use crate::cluster::slot::SLOTS;

/// The memory that is counted for each tag of a key: 16 bytes in a B-tree node that is half full.
pub(super) const BYTES_PER_TAG: usize = 32;
/// Number of locks that the tags are spread over.
const STRIPES: usize = 64;
const SLOT_MASK: u64 = SLOTS as u64 - 1;

/// Items are sorted by tag, slot and key hash. The slot replaces the tag's low bits, so a lookup may rarely return a key with another tag.
pub(super) struct TagIndex {
    stripes: Box<[Mutex<BTreeSet<u128>>]>,
}

/// A shard's handle on the index.
pub(super) struct ShardTags {
    index: Arc<TagIndex>,
    first_slot: usize,
}

impl TagIndex {
    pub(super) fn new() -> Self {
        Self { stripes: (0..STRIPES).map(|_| Mutex::default()).collect() }
    }

    /// Returns up to `limit` keys that have the tag, starting after the given one.
    pub(super) fn keys(&self, tag: u64, after: Option<Position>, limit: usize) -> Vec<Position> {
        let last = item(tag, SLOTS - 1, u64::MAX);
        let first = after.map_or(item(tag, 0, 0), |at| item(tag, at.slot.into(), at.hash));
        let position =
            |item: &u128| Position { slot: ((item >> 64) as u64 & SLOT_MASK) as u16, hash: *item as u64 };
        let stripe = self.stripe(tag).lock();
        stripe.range(first..=last).map(position).filter(|at| Some(*at) != after).take(limit).collect()
    }

    fn stripe(&self, tag: u64) -> &Mutex<BTreeSet<u128>> {
        &self.stripes[(tag >> 32) as usize % STRIPES]
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.lock().len()).sum()
    }
}

impl ShardTags {
    pub(super) fn new(index: Arc<TagIndex>, first_slot: usize) -> Self {
        Self { index, first_slot }
    }

    /// Records that the tags of a key in this shard have changed.
    #[inline]
    pub(super) fn replace(&self, slot: usize, hash: u64, before: &[u64], after: &[u64]) {
        let slot = self.first_slot + slot;
        let is_among = |tag: u64, tags: &[u64]| tags.iter().any(|other| other ^ tag <= SLOT_MASK);
        for &tag in after.iter().filter(|tag| !is_among(**tag, before)) {
            self.index.stripe(tag).lock().insert(item(tag, slot, hash));
        }
        for &tag in before.iter().filter(|tag| !is_among(**tag, after)) {
            self.index.stripe(tag).lock().remove(&item(tag, slot, hash));
        }
    }
}

/// Returns the tags under which a value is listed. This allocates only if there are any.
#[inline]
pub(super) fn listed(tags: &Tags) -> Vec<u64> {
    if tags.is_empty() {
        return Vec::new();
    }
    tags.hashes().iter().copied().chain(tags.parents().iter().map(|parent| parent.tag)).collect()
}

fn item(tag: u64, slot: usize, hash: u64) -> u128 {
    u128::from(tag & !SLOT_MASK | slot as u64) << 64 | u128::from(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_listed_in_pages_until_they_lose_the_tag() {
        let index = Arc::new(TagIndex::new());
        let shard = ShardTags::new(Arc::clone(&index), SLOTS - 64);
        let (tag, other) = (u64::MAX, 7 << 32);
        let keys = [(0, 0), (0, 9), (63, u64::MAX)];
        keys.iter().for_each(|&(slot, hash)| shard.replace(slot, hash, &[], &[tag, other]));
        let at = keys.map(|(slot, hash)| Position { slot: (SLOTS - 64 + slot) as u16, hash });

        assert_eq!(index.keys(tag, None, 2), at[..2]);
        assert_eq!(index.keys(tag, Some(at[1]), 2), at[2..]);
        assert_eq!(index.keys(tag, Some(at[2]), 2), []);
        shard.replace(0, 9, &[tag, other], &[other]);
        assert_eq!(index.keys(tag, None, 9), [at[0], at[2]]);
        assert_eq!(index.keys(other, None, 9), at);
    }

    #[test]
    fn a_key_stays_listed_when_its_tag_is_replaced_by_one_that_shares_its_item() {
        let index = Arc::new(TagIndex::new());
        let shard = ShardTags::new(Arc::clone(&index), 0);
        shard.replace(1, 2, &[], &[4]);
        shard.replace(1, 2, &[4], &[5]);
        assert_eq!(index.keys(5, None, 9), [Position { slot: 1, hash: 2 }]);
    }
}
