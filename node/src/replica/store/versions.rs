//! The one walk over the versions of keys, which sync, rollbacks and `rumour verify` share: a listing of slots, its
//! division into pages, and the comparison of listings.

use std::cmp::Reverse;
use std::iter::Peekable;

use rumour_crdt::reconcile::Position;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::layout::order::PART_RECORDS_MAX;
use super::{SLOTS_PER_SHARD, Store};

/// An item of a version listing: a key's slot and hash, and its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VersionItem {
    pub(crate) at: Position,
    pub(crate) version: u64,
}

/// The versions of one slot in hash order. It locks the shard for one part at a time, so it may omit a key that is
/// created or removed meanwhile.
pub(crate) struct SlotListing<'a> {
    store: &'a Store,
    slot: u16,
    now_ms: u64,
    /// The remaining items of the current part, in descending order.
    items: Vec<VersionItem>,
    /// The first hash of the next part.
    from: Option<u64>,
}

impl SlotListing<'_> {
    fn read_part(&mut self, from: u64) {
        let Self { store, slot, now_ms, .. } = *self;
        let item = |hash, version| VersionItem { at: Position { slot, hash }, version };
        let index = usize::from(slot) % SLOTS_PER_SHARD;

        let mut shard = store.shard(usize::from(slot));
        let part = shard.part(&store.digest_key, index, from..=u64::MAX, PART_RECORDS_MAX);
        self.items.extend(part.records.iter().map(|(hash, record)| item(*hash, record.version(part.actors))));
        let on_disk = part.on_disk.iter().filter(|entry| entry.ends_at_ms() > now_ms);
        self.items.extend(on_disk.map(|entry| item(entry.hash, entry.version)));
        self.from = part.last.checked_add(1);
    }
}

impl Iterator for SlotListing<'_> {
    type Item = VersionItem;

    fn next(&mut self) -> Option<VersionItem> {
        while self.items.is_empty() {
            self.read_part(self.from?);
            self.items.sort_unstable_by_key(|item| Reverse(*item));
        }
        self.items.pop()
    }
}

impl Store {
    /// Returns the versions in some slots in order, from a position on. `slots` must be ascending. Keys on disk are
    /// included as long as their values may be visible on any node.
    pub(crate) fn versions(
        &self,
        slots: impl IntoIterator<Item = u16>,
        from: Position,
        now_ms: u64,
    ) -> impl Iterator<Item = VersionItem> {
        slots.into_iter().filter(move |slot| *slot >= from.slot).flat_map(move |slot| {
            let first_hash = if slot == from.slot { from.hash } else { 0 };
            self.slot_versions(slot, first_hash, now_ms)
        })
    }

    /// Like [`versions`](Self::versions), for one slot from the hash `from` on.
    pub(crate) fn slot_versions(&self, slot: u16, from: u64, now_ms: u64) -> SlotListing<'_> {
        SlotListing { store: self, slot, now_ms, items: Vec::new(), from: Some(from) }
    }
}

/// Takes at most `limit` versions from a listing. Also returns the position of the first one that it leaves out.
pub(crate) fn version_page(
    mut listing: impl Iterator<Item = VersionItem>,
    limit: usize,
) -> (Vec<VersionItem>, Option<Position>) {
    let items = listing.by_ref().take(limit).collect();
    (items, listing.next().map(|item| item.at))
}

/// Reads sorted listings side by side, up to the position `end`. Yields each position that any of them has, with its
/// version in each listing.
pub(crate) fn compare_versions<I: Iterator<Item = VersionItem>>(
    listings: impl IntoIterator<Item = I>,
    end: Option<Position>,
) -> impl Iterator<Item = (Position, SmallVec<Option<u64>, 4>)> {
    let mut listings: Vec<Peekable<I>> = listings.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let at = listings.iter_mut().filter_map(|listing| Some(listing.peek()?.at)).min()?;
        if end.is_some_and(|end| at >= end) {
            return None;
        }
        let version = |listing: &mut Peekable<I>| Some(listing.next_if(|item| item.at == at)?.version);
        Some((at, listings.iter_mut().map(version).collect()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hash: u64) -> Position {
        Position { slot: 1, hash }
    }

    fn listing(versions: &[(u64, u64)]) -> impl Iterator<Item = VersionItem> {
        versions.iter().map(|(hash, version)| VersionItem { at: at(*hash), version: *version })
    }

    #[test]
    fn page_names_the_first_position_that_it_leaves_out() {
        let versions = [(1, 7), (2, 7), (5, 7)];
        assert_eq!(version_page(listing(&versions), 2), (listing(&versions[..2]).collect(), Some(at(5))));
        assert_eq!(version_page(listing(&versions), 3), (listing(&versions).collect(), None));
    }

    #[test]
    fn comparison_shows_each_position_once_and_stops_at_the_end_of_the_page() {
        let listings = [listing(&[(1, 7), (3, 7), (9, 7)]), listing(&[(2, 7), (3, 8)])];
        let compared =
            compare_versions(listings, Some(at(9))).map(|(at, versions)| (at.hash, versions.to_vec()));
        let expected = [(1, vec![Some(7), None]), (2, vec![None, Some(7)]), (3, vec![Some(7), Some(8)])];
        assert_eq!(Vec::from_iter(compared), expected);
    }
}
