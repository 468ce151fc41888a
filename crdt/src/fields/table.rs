//! The table that maps element names to elements.
//!
//! A small table keeps its elements in insertion order. A larger table is split into parts by name hash,
//! which is the same on every node.

use xxhash_rust::xxh3::xxh3_64;

use super::elements::{Elements, GROWTH, PART_LIMIT};
use super::parts::{Part, Parts};
use super::small::Small;
use super::{Field, FieldName, Payload};

/// Number of low hash bits dropped to form a scan cursor. The remaining 52 bits fit the number type of any
/// client.
const POSITION_SHIFT: u32 = 12;

#[derive(Clone, Debug)]
pub(super) struct Table<P: Payload> {
    /// The key of each part but the first is the lowest hash in its range.
    parts: Parts<Elements<P>, u64>,
    len: usize,
}

impl<P: Payload> Default for Table<P> {
    fn default() -> Self {
        Self { parts: Parts::default(), len: 0 }
    }
}

impl<P: Payload> From<Small<P>> for Table<P> {
    fn from(small: Small<P>) -> Self {
        Self { len: small.len(), parts: Parts::One(Elements::Small(small)) }
    }
}

impl<P: Payload> Table<P> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate capacity in elements.
    pub(super) fn room(&self) -> usize {
        match &self.parts {
            Parts::One(elements) => elements.room(),
            Parts::Several(_) => self.len + self.parts.count() * GROWTH / 2,
        }
    }

    /// Returns the list of a small table.
    pub(super) fn small(&self) -> Option<&Small<P>> {
        match &self.parts {
            Parts::One(Elements::Small(small)) => Some(small),
            _ => None,
        }
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Field<P>> {
        let (elements, place) = self.find(name)?;
        elements.at(place).map(|(_, field)| field)
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_some()
    }

    fn find(&self, name: &[u8]) -> Option<(&Elements<P>, usize)> {
        let hash = xxh3_64(name);
        let elements = self.parts.get(self.part_of(hash))?;
        Some((elements, elements.position(hash, name)?))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&FieldName, &Field<P>)> {
        self.parts.iter().flat_map(Elements::iter)
    }

    pub(super) fn at(&self, place: usize) -> Option<(&FieldName, &Field<P>)> {
        let (part, within) = self.parts.locate(place)?;
        self.parts.get(part)?.at(within)
    }

    fn part_of(&self, hash: u64) -> usize {
        self.parts.last_by_key(|first| *first <= hash)
    }

    /// Modifies an element, creating it if it is absent. `change` receives the hash of the name and returns
    /// its result and whether to keep the element.
    pub(super) fn edit<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(u64, &FieldName, &mut Field<P>) -> (R, bool),
    ) -> R {
        let hash = xxh3_64(name);
        let at = self.part_of(hash);
        let (result, before, after) = self.parts.change(at, |elements| {
            let before = elements.len();
            let (place, name, field) = elements.open(hash, name);
            let (result, stays) = change(hash, name, field);
            if !stays {
                elements.swap_remove(place);
            }
            (result, before, elements.len())
        });
        self.len = self.len + after - before;
        // Names with equal hashes cannot be split, so retry only at multiples of the limit, not on every
        // insert.
        if after > before && after.is_multiple_of(PART_LIMIT) {
            if let Some((first, rest)) = self.parts.change(at, Elements::split) {
                self.parts.insert_after(at, first, rest);
            }
        } else if after < before {
            self.parts.tidy(at, PART_LIMIT / 2, Elements::append);
        }
        result
    }

    /// Returns the next cursor and the elements that satisfy `is_wanted`, in hash order from cursor `from`.
    /// Returns at least `count` elements unless the scan is complete, in which case the cursor is 0.
    pub(super) fn walk(
        &self,
        from: u64,
        count: usize,
        is_wanted: impl Fn(&Field<P>) -> bool,
    ) -> (u64, Vec<(&FieldName, &Field<P>)>) {
        let (mut found, mut last) = (Vec::new(), None);
        let Some(hash) = from.checked_mul(1 << POSITION_SHIFT) else { return (0, found) };
        for part in (self.part_of(hash)..).map_while(|at| self.parts.get(at)) {
            let positioned = part.iter().map(|(name, field)| (xxh3_64(name) >> POSITION_SHIFT, name, field));
            let mut ahead: Vec<_> =
                positioned.filter(|(position, _, field)| *position >= from && is_wanted(field)).collect();
            ahead.sort_unstable_by_key(|(position, ..)| *position);
            for (position, name, field) in ahead {
                // Elements with the same position go in one batch, because no cursor can point between them.
                if found.len() >= count && last != Some(position) {
                    return (position, found);
                }
                last = Some(position);
                found.push((name, field));
            }
        }
        (0, found)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::Amount;
    use crate::fields::tests::by;

    fn change(table: &mut Table<()>, name: u32, is_there: bool) {
        let name = name.to_le_bytes();
        table.edit(&name, |_, _, field| {
            field.counter = None;
            if is_there {
                field.counter.get_or_insert_default().add(Amount::Integer(1), by(1, 1, 1));
            }
            ((), is_there)
        });
    }

    fn names(table: &Table<()>) -> BTreeSet<Vec<u8>> {
        table.iter().map(|(name, _)| name.to_vec()).collect()
    }

    /// The table grows to dozens of parts and then shrinks, and earlier clones stay unchanged.
    #[test]
    fn table_matches_btree_set_and_clones_stay_unchanged() {
        let (mut table, mut expected, mut copies) = (Table::default(), BTreeSet::new(), BTreeMap::new());
        let mut number = 1_u32;
        for step in 0..60_000 {
            number = number.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let name = (number >> 8) % 20_000;
            let is_there = (number >> 4) % 60_000 > step;
            change(&mut table, name, is_there);
            match is_there {
                true => expected.insert(name.to_le_bytes().to_vec()),
                false => expected.remove(&name.to_le_bytes()[..]),
            };
            assert_eq!((table.len(), table.get(&name.to_le_bytes()).is_some()), (expected.len(), is_there));
            if step % 7_000 == 0 {
                copies.insert(step, (table.clone(), expected.clone()));
            }
        }
        assert!(copies.values().any(|(copy, _)| copy.parts.count() > 24));
        for (copy, expected) in copies.values().chain([&(table, expected)]) {
            assert_eq!(&names(copy), expected);
            assert!((0..copy.len()).all(|place| copy.at(place).is_some()) && copy.at(copy.len()).is_none());
            assert!(copy.parts.iter().all(|part| part.len() < PART_LIMIT));
        }
    }

    #[test]
    fn walk_across_replicas_returns_stable_elements_once() {
        // The two nodes insert their elements in different orders. Other elements are added and removed
        // during the scan.
        let mut nodes = [Table::default(), Table::default()];
        (0..5_000).for_each(|name| change(&mut nodes[0], name, true));
        (0..5_000).rev().for_each(|name| change(&mut nodes[1], name, true));
        let (mut cursor, mut met, mut calls) = (0, Vec::new(), 0);
        loop {
            let node = &mut nodes[calls % 2];
            let (next, found) = node.walk(cursor, 100, |_| true);
            assert!(next < 1 << 52 && (next == 0 || found.len() >= 100) && found.len() < 110);
            met.extend(found.into_iter().map(|(name, _)| u32::from_le_bytes((**name).try_into().unwrap())));
            (cursor, calls) = (next, calls + 1);
            if cursor == 0 {
                break;
            }
            let at = calls as u32 * 100;
            (at..at + 100).for_each(|name| {
                change(node, 10_000 + name, true);
                change(node, 4_000 + name % 1_000, false);
            });
        }
        met.retain(|name| *name < 4_000);
        met.sort_unstable();
        assert!(met.into_iter().eq(0..4_000));
        assert_eq!(nodes[0].walk(1 << 52, 100, |_| true), (0, Vec::new()), "a number that is no cursor");
    }
}
