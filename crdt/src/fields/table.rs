//! The table that maps element names to elements: a list while it is small, and chunks of bytes afterwards.

use xxhash_rust::xxh3::xxh3_64;

use super::large::Large;
use super::small::{SMALL_LIMIT, Small};
use super::{Field, FieldName, Member, Name, Payload};

/// Number of low hash bits dropped to form a scan cursor. The remaining 52 bits fit the number type of any
/// client.
const POSITION_SHIFT: u32 = 12;
/// A large table that has shrunk to this many elements becomes a list again. The distance from
/// [`SMALL_LIMIT`] keeps a collection near the limit from changing its form with every write.
const SHRUNK_LIMIT: usize = SMALL_LIMIT / 2;

#[derive(Clone, Debug)]
pub(super) enum Table<P: Payload> {
    Small(Small<P>),
    Large(Box<Large<P>>),
}

impl<P: Payload> Default for Table<P> {
    fn default() -> Self {
        Self::Small(Small::default())
    }
}

impl<P: Payload> Table<P> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Small(small) => small.len(),
            Self::Large(large) => large.len(),
        }
    }

    pub(super) fn small(&self) -> Option<&Small<P>> {
        if let Self::Small(small) = self { Some(small) } else { None }
    }

    pub(super) fn large(&self) -> Option<&Large<P>> {
        if let Self::Large(large) = self { Some(large) } else { None }
    }

    pub(super) fn member(&self, name: &[u8]) -> Option<Member<'_, P>> {
        match self {
            Self::Small(small) => small.member_at(small.position(name)?),
            Self::Large(large) => large.member(name),
        }
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::Small(small) => small.position(name).is_some(),
            Self::Large(large) => large.member(name).is_some(),
        }
    }

    pub(super) fn at(&self, place: usize) -> Option<Member<'_, P>> {
        match self {
            Self::Small(small) => small.member_at(place),
            Self::Large(large) => large.at(place),
        }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = Member<'_, P>> {
        let mut places = 0..;
        let mut large = self.large().map(Large::members);
        std::iter::from_fn(move || match &mut large {
            Some(members) => members.next(),
            None => self.at(places.next()?),
        })
    }

    /// Like [`members`](Self::members), but may skip elements that are equal in `other`. For a changed clone, the
    /// number of elements follows the changes.
    pub(super) fn unshared_with<'a>(
        &'a self,
        other: &Self,
    ) -> impl Iterator<Item = Member<'a, P>> + use<'a, P> {
        let mut unshared =
            self.large().zip(other.large()).and_then(|(ours, theirs)| ours.unshared_with(theirs));
        let mut all = self.members();
        std::iter::from_fn(move || match &mut unshared {
            Some(members) => members.next(),
            None => all.next(),
        })
    }

    /// Iterates over references to the elements, for which a large table keeps them decoded.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&FieldName, &Field<P>)> {
        self.members().map(Member::lend)
    }

    /// Modifies an element, creating it if it is absent. `change` receives the hash of the name and returns
    /// its result and whether to keep the element.
    pub(super) fn edit<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(u64, Name<'_>, &mut Field<P>) -> (R, bool),
    ) -> R {
        let hash = xxh3_64(name);
        match self {
            Self::Small(small) => {
                let place = small.position(name).unwrap_or_else(|| {
                    small.push(name.into());
                    small.len() - 1
                });
                let (name, field) = small.at_mut(place);
                let (result, stays) = change(hash, name.into(), field);
                if !stays {
                    small.swap_remove(place);
                } else if small.len() > SMALL_LIMIT {
                    *self = Self::Large(Box::new(std::mem::take(small).into()));
                }
                result
            }
            Self::Large(large) => {
                let result = large.edit(hash, name.into(), |name, field| change(hash, name, field));
                if large.len() <= SHRUNK_LIMIT {
                    *self = Self::Small(large.to_small());
                }
                result
            }
        }
    }

    /// Returns the next cursor and the elements that have not expired by `now_ms`, in hash order from cursor
    /// `from`. Returns at least `count` elements unless the scan is complete, in which case the cursor is 0.
    pub(super) fn walk(&self, from: u64, count: usize, now_ms: u64) -> (u64, Vec<Member<'_, P>>) {
        let mut found = Vec::with_capacity(count.min(self.len()));
        let mut last = None;
        let Some(from) = from.checked_mul(1 << POSITION_SHIFT) else { return (0, found) };
        let listed = self.members().take(self.small().map_or(0, Small::len));
        let mut listed: Vec<_> = listed.map(|member| (xxh3_64(&member.name()), member)).collect();
        listed.retain(|(hash, _)| *hash >= from);
        listed.sort_unstable_by_key(|(hash, _)| *hash);
        let ahead = listed.into_iter().chain(self.large().into_iter().flat_map(|large| large.by_hash(from)));
        for (hash, member) in ahead.filter(|(_, member)| member.is_live(now_ms)) {
            let position = hash >> POSITION_SHIFT;
            // Elements with the same position go in one batch, because no cursor can point between them.
            if found.len() >= count && last != Some(position) {
                return (position, found);
            }
            last = Some(position);
            found.push(member);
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

    /// The table grows to many chunks and then shrinks, and earlier clones stay unchanged.
    #[test]
    fn table_matches_btree_set_and_clones_stay_unchanged() {
        let (mut table, mut expected, mut copies) = (Table::default(), BTreeSet::new(), BTreeMap::new());
        let mut number = 1_u32;
        for step in 0..60_000 {
            number = number.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let name = (number >> 8) % 20_000;
            let is_there = (number >> 4) % 60_000 > step;
            change(&mut table, name, is_there);
            if is_there {
                expected.insert(name.to_le_bytes().to_vec())
            } else {
                expected.remove(&name.to_le_bytes()[..])
            };
            assert_eq!((table.len(), table.contains(&name.to_le_bytes())), (expected.len(), is_there));
            if step % 7_000 == 0 {
                copies.insert(step, (table.clone(), expected.clone()));
            }
        }
        assert!(copies.values().any(|(copy, _)| copy.len() > 10_000));
        for (copy, expected) in copies.values().chain([&(table, expected)]) {
            assert_eq!(&names(copy), expected);
            assert!((0..copy.len()).all(|place| copy.at(place).is_some()) && copy.at(copy.len()).is_none());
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
            let (next, found) = node.walk(cursor, 100, 0);
            assert!(next < 1 << 52 && (next == 0 || found.len() >= 100) && found.len() < 110);
            met.extend(
                found.into_iter().map(|member| u32::from_le_bytes((*member.name()).try_into().unwrap())),
            );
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
        assert!(matches!(nodes[0].walk(1 << 52, 100, 0), (0, found) if found.is_empty()), "no cursor");
    }
}
