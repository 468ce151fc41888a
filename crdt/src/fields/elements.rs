//! One part of a collection's table: a list while it is small, and a hash table afterwards. Both keep their
//! elements in insertion order, and fill the place of a removed element with the last one.

use indexmap::IndexMap;
use indexmap::map::raw_entry_v1::{RawEntryApiV1, RawEntryMut};
use xxhash_rust::xxh3::xxh3_64;

use super::parts::Part;
use super::small::{SMALL_LIMIT, Small};
use super::{Field, FieldName, Payload};

/// A part that reaches this size is split in two, and neighbours that together fit in half of it are merged.
/// This size exactly fills a hash table.
pub(super) const PART_LIMIT: usize = 448;

/// A hash table grows by this many elements at a time. Doubling would waste a third of it.
pub(super) const GROWTH: usize = 32;

/// A map without a hasher. The caller supplies every hash.
type Map<P> = IndexMap<FieldName, Field<P>, ()>;

#[derive(Clone, Debug)]
pub(super) enum Elements<P: Payload> {
    Small(Small<P>),
    Hashed(Map<P>),
}

impl<P: Payload> Default for Elements<P> {
    fn default() -> Self {
        Self::Small(Small::default())
    }
}

impl<P: Payload> Part for Elements<P> {
    fn len(&self) -> usize {
        match self {
            Self::Small(small) => small.len(),
            Self::Hashed(map) => map.len(),
        }
    }
}

/// Inserts an element, which must not be present yet.
fn insert<P>(map: &mut Map<P>, hash: u64, name: FieldName, field: Field<P>) {
    if map.len() == map.capacity() {
        map.reserve_exact(GROWTH);
    }
    if let RawEntryMut::Vacant(place) = map.raw_entry_mut_v1().from_hash(hash, |_| false) {
        place.insert_hashed_nocheck(hash, name, field);
    }
}

impl<P: Payload> Elements<P> {
    /// Returns the approximate capacity in elements.
    pub(super) fn room(&self) -> usize {
        match self {
            Self::Small(small) => small.len(),
            Self::Hashed(map) => map.capacity(),
        }
    }

    pub(super) fn position(&self, hash: u64, name: &[u8]) -> Option<usize> {
        match self {
            Self::Small(small) => small.position(name),
            Self::Hashed(map) => map.raw_entry_v1().index_from_hash(hash, |other| **other == *name),
        }
    }

    pub(super) fn at(&self, place: usize) -> Option<(&FieldName, &Field<P>)> {
        match self {
            Self::Small(small) => small.at(place),
            Self::Hashed(map) => map.get_index(place),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&FieldName, &Field<P>)> {
        (0..self.len()).filter_map(|place| self.at(place))
    }

    /// Returns an element with its position, appending an empty element if it is absent.
    pub(super) fn open(&mut self, hash: u64, name: &[u8]) -> (usize, &FieldName, &mut Field<P>) {
        let place = self.position(hash, name).unwrap_or_else(|| {
            match self {
                Self::Small(small) if small.len() < SMALL_LIMIT => small.push(name.into()),
                _ => insert(self.hashed(), hash, name.into(), Field::default()),
            }
            self.len() - 1
        });
        let (name, field) = match self {
            Self::Small(small) => small.at_mut(place),
            Self::Hashed(map) => {
                map.get_index_mut(place).unwrap_or_else(|| unreachable!("the element was found or added"))
            }
        };
        (place, name, field)
    }

    pub(super) fn swap_remove(&mut self, place: usize) {
        match self {
            Self::Small(small) => small.swap_remove(place),
            Self::Hashed(map) => drop(map.swap_remove_index(place)),
        }
    }

    /// Converts a list into a hash table, and returns the table.
    fn hashed(&mut self) -> &mut Map<P> {
        if let Self::Small(small) = self {
            let mut map = Map::with_capacity_and_hasher(small.len() + 1, ());
            for (name, field) in std::mem::take(small).into_elements() {
                insert(&mut map, xxh3_64(&name), name, field);
            }
            *self = Self::Hashed(map);
        }
        match self {
            Self::Hashed(map) => map,
            Self::Small(_) => unreachable!("the list has just been converted"),
        }
    }

    /// Moves all elements of another part into this one.
    pub(super) fn append(&mut self, mut other: Self) {
        let map = self.hashed();
        for (name, field) in other.hashed().drain(..) {
            insert(map, xxh3_64(&name), name, field);
        }
    }

    /// Splits off the upper half of the elements by hash, and returns it with its lowest hash. Returns `None`
    /// if all hashes are equal.
    pub(super) fn split(&mut self) -> Option<(u64, Self)> {
        let lower = self.hashed();
        let mut hashes: Vec<u64> = lower.keys().map(|name| xxh3_64(name)).collect();
        hashes.sort_unstable();
        let middle = hashes[hashes.len() / 2..].iter().copied().find(|hash| *hash > hashes[0])?;
        let empty = || Map::with_capacity_and_hasher(PART_LIMIT / 2, ());
        let (all, mut upper) = (std::mem::replace(lower, empty()), empty());
        for (name, field) in all {
            let hash = xxh3_64(&name);
            insert(if hash < middle { lower } else { &mut upper }, hash, name, field);
        }
        Some((middle, Self::Hashed(upper)))
    }
}
