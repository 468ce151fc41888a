//! The keys that one node has listed, and how the listings of several nodes combine into a page.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::{Stamp, ValueType};
use serde::{Deserialize, Serialize};

use crate::cluster::slot_set::SlotSet;
use crate::replica::store::{ListedKey, slots_of};

const SLOTS_PER_WORD: usize = u64::BITS as usize;

/// One node's keys from the requested cursor up to `next`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The keys with their cursors, including removed keys.
    pub(super) keys: Vec<(u64, ListedKey)>,
    pub(super) next: u64,
    /// The number of values that the node has examined.
    pub(super) examined: usize,
    pub(super) served: ServedSlots,
}

/// The listed slots that a node holds completely. A whole [`SlotSet`] would be larger than most listings.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ServedSlots {
    first_word: usize,
    words: Vec<u64>,
}

impl ServedSlots {
    pub(super) fn new(served: &SlotSet, listed: Range<usize>) -> Self {
        let first_word = listed.start / SLOTS_PER_WORD;
        let words = served.words().get(first_word..listed.end.div_ceil(SLOTS_PER_WORD));
        Self { first_word, words: words.unwrap_or_default().to_vec() }
    }

    /// Returns the word of a whole [`SlotSet`] at this index.
    fn word(&self, index: usize) -> u64 {
        index.checked_sub(self.first_word).and_then(|at| self.words.get(at)).copied().unwrap_or(0)
    }
}

/// The listings that start at one cursor.
pub(super) struct Page {
    /// The range that every listing covers.
    pub(super) cursors: Range<u64>,
    listings: Vec<Listing>,
}

impl Page {
    pub(super) fn new(start: u64, own: Listing) -> Self {
        Self { cursors: start..own.next, listings: vec![own] }
    }

    /// Adds a peer's listing. One that makes no progress is ignored, because the scan would never end.
    pub(super) fn add(&mut self, listing: Listing) {
        if listing.next > self.cursors.start {
            self.cursors.end = self.cursors.end.min(listing.next);
            self.listings.push(listing);
        }
    }

    /// Returns whether an owner of each slot has answered.
    pub(super) fn is_covered(&self) -> bool {
        let mut slots = slots_of(&self.cursors);
        while !slots.is_empty() {
            let index = slots.start / SLOTS_PER_WORD;
            let served = self.listings.iter().fold(0_u64, |all, listing| all | listing.served.word(index));
            let covered = (served >> (slots.start % SLOTS_PER_WORD)).trailing_ones();
            if covered == 0 {
                return false;
            }
            slots.start += covered as usize;
        }
        true
    }

    pub(super) fn examined(&self) -> usize {
        self.listings.iter().map(|listing| listing.examined).max().unwrap_or(0)
    }

    /// Returns each key whose latest state has a value. A client thus never sees a key that it has just deleted,
    /// although other nodes still hold it. `floor` returns the stamp below which a key is flushed or invalidated.
    pub(super) fn into_keys(
        self,
        floor: impl Fn(&[u8]) -> Stamp,
    ) -> impl Iterator<Item = (Bytes, ValueType)> {
        // An expiry or an invalidation keeps the stamp, so a removal wins a tie.
        fn order(at: u64, listed: &ListedKey) -> impl Ord {
            (at, &listed.key, Reverse(listed.newest), listed.value_type.is_some())
        }

        let mut lists = self.listings.into_iter().map(|listing| listing.keys);
        let mut keys = lists.next().unwrap_or_default();
        lists.for_each(|list| keys.extend(list));
        keys.retain(|(at, _)| self.cursors.contains(at));
        keys.sort_by(|one, other| order(one.0, &one.1).cmp(&order(other.0, &other.1)));
        keys.dedup_by(|next, first| next.1.key == first.1.key);
        keys.retain(|(_, listed)| listed.value_type.is_some() && listed.newest >= floor(&listed.key));
        keys.into_iter().filter_map(|(_, listed)| Some((listed.key, listed.value_type?)))
    }
}
