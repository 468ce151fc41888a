//! The elements of a large collection: a tree of byte chunks, ordered by the hash of the name.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use super::increments::LatestIncrements;
use super::small::Small;
use super::spent::SpentIndex;
use super::tree::{Attachment, Contents, NAME_BYTES_LIMIT, Record, Stored, TAIL_BYTES_LIMIT, Tree};
use super::{Field, FieldName, Member, Name, Payload, compact};
use crate::Stamp;
use crate::packing::{Base, Packer};

/// Up to this size, elements are listed in insertion order, which clients of Redis expect of a small hash.
const ORDERED_LIMIT: usize = 512;

#[derive(Clone)]
pub(super) struct Large<P> {
    /// An element is whole if it has no [compact] form, or a long name.
    tree: Tree<Field<P>>,
    /// What the stamps of all packed elements refer to.
    base: Base,
    /// The hashes in insertion order, where the last fills the place of a removed one. `None` once there were
    /// more than [`ORDERED_LIMIT`], or two equal ones.
    order: Option<Vec<u64>>,
    spent: SpentIndex,
    increments: LatestIncrements,
    /// An empty buffer for encoding, kept for its capacity.
    scratch: Vec<u8>,
}

impl<P: Payload> Attachment for Field<P> {
    fn attached_bytes(&self, name: &[u8]) -> usize {
        /// The reference counts of the name, and the allocator's share of the name and the value.
        const OVERHEAD_BYTES: usize = 48;
        OVERHEAD_BYTES + name.len() + self.heap_bytes_with_values()
    }
}

impl<P: Payload> From<Small<P>> for Large<P> {
    fn from(small: Small<P>) -> Self {
        let stamp_of = |field: &Field<P>| match field.top() {
            Some(put) => Some(put.stamp),
            None => Some(field.counter()?.shares().next()?.0),
        };
        let stamp = (0..small.len()).find_map(|place| stamp_of(small.at(place)?.1));
        let base = Base::new(stamp.unwrap_or(Stamp::ZERO));
        let mut large = Self {
            tree: Tree::default(),
            base,
            order: Some(Vec::new()),
            spent: SpentIndex::default(),
            increments: LatestIncrements::default(),
            scratch: Vec::new(),
        };
        for (name, field) in small.into_elements() {
            large.edit(xxh3_64(&name), (&name).into(), |_, empty| {
                *empty = field;
                ((), true)
            });
        }
        large
    }
}

impl<P: Payload> Large<P> {
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let order = self.order.as_ref().map_or(0, |order| order.len().next_power_of_two() * size_of::<u64>());
        size_of::<Self>() + order + self.tree.heap_bytes() + self.spent.heap_bytes()
    }

    pub(super) fn spent(&self) -> &SpentIndex {
        &self.spent
    }

    pub(super) fn increments(&self) -> &LatestIncrements {
        &self.increments
    }

    pub(super) fn member(&self, name: &[u8]) -> Option<Member<'_, P>> {
        Some(Member::of(self.tree.get(xxh3_64(name), name)?, &self.base))
    }

    pub(super) fn at(&self, place: usize) -> Option<Member<'_, P>> {
        let record = match &self.order {
            Some(order) => self.tree.get_unique(*order.get(place)?),
            None => self.tree.at(place),
        };
        Some(Member::of(record?, &self.base))
    }

    /// Iterates over the elements in the order of their [places](Self::at).
    pub(super) fn members(&self) -> impl Iterator<Item = Member<'_, P>> {
        let ordered = self.order.as_ref().map_or(0, Vec::len);
        let others = self.tree.between(ordered..self.len(), |record| Member::of(record, &self.base));
        (0..ordered).filter_map(|place| self.at(place)).chain(others)
    }

    /// Iterates over the elements outside the chunks that `other` shares. Returns `None` if that would lose the
    /// insertion order.
    pub(super) fn unshared_with<'a>(
        &'a self,
        other: &Self,
    ) -> Option<impl Iterator<Item = Member<'a, P>> + use<'a, P>> {
        let chunks = self.order.is_none().then(|| self.tree.unshared_with(&other.tree))?;
        Some(
            chunks.into_iter().flat_map(move |ranks| {
                self.tree.between(ranks, move |record| Member::of(record, &self.base))
            }),
        )
    }

    /// Iterates over the elements whose hashes are at least `from`, with their hashes and in that order.
    pub(super) fn by_hash(&self, from: u64) -> impl Iterator<Item = (u64, Member<'_, P>)> {
        let ranks = self.tree.rank_of_key(from, false)..self.len();
        self.tree.between(ranks, |record| (record.key(), Member::of(record, &self.base)))
    }

    /// See [`Table::edit`](super::table::Table::edit).
    pub(super) fn edit<R>(
        &mut self,
        hash: u64,
        name: Name<'_>,
        change: impl FnOnce(Name<'_>, &mut Field<P>) -> (R, bool),
    ) -> R {
        let len_before = self.len();
        let mut result = None;
        self.tree.edit(hash, name.as_bytes(), |record| {
            let (shared, mut field) = decode(record, name, &self.base);
            let name = shared.as_ref().map_or(name, Name::from);
            let spent_before = SpentIndex::keys(&field);
            self.increments.remove(&field);
            let (changed, stays) = change(name, &mut field);
            result = Some(changed);
            self.spent.replace(name, &spent_before, &SpentIndex::keys(&field));
            if !stays {
                return None;
            }
            self.increments.insert(&field);
            Some(encode(name, field, &mut self.base, &mut self.scratch))
        });
        self.scratch.clear();
        self.update_order(hash, len_before);
        result.unwrap_or_else(|| unreachable!("every edit reaches a chunk"))
    }

    /// Updates the insertion order after an edit of the element with this hash.
    fn update_order(&mut self, hash: u64, len_before: usize) {
        let len = self.len();
        let Some(order) = self.order.as_mut().filter(|_| len != len_before) else { return };
        match order.iter().position(|other| *other == hash) {
            Some(place) if len < len_before => _ = order.swap_remove(place),
            None if len > len_before && len <= ORDERED_LIMIT => order.push(hash),
            _ => self.order = None,
        }
    }

    pub(super) fn to_small(&self) -> Small<P> {
        let mut small = Small::default();
        for (place, member) in self.members().enumerate() {
            small.push(member.name().to_shared());
            *small.at_mut(place).1 = member.field().into_owned();
        }
        small
    }
}

/// Returns a copy of an element, which is empty if it is absent. Also returns the name if it is shared.
fn decode<P: Payload>(
    record: Option<Record<'_, Field<P>>>,
    name: Name<'_>,
    base: &Base,
) -> (Option<FieldName>, Field<P>) {
    match record.map(Record::stored) {
        Some(Stored::Whole(name, field)) => (Some(name.clone()), field.clone()),
        Some(Stored::Packed { tail, .. }) => (None, compact::Compact::new(tail).decode(base)),
        None => ((name.len() > NAME_BYTES_LIMIT).then(|| name.to_shared()), Field::default()),
    }
}

/// Returns the stored form of an element. `scratch` must be empty.
fn encode<'a, P: Payload>(
    name: Name<'_>,
    field: Field<P>,
    base: &mut Base,
    scratch: &'a mut Vec<u8>,
) -> Contents<'a, Field<P>> {
    let mut to = Packer { out: &mut *scratch, base: std::mem::replace(base, Base::new(Stamp::ZERO)) };
    let is_encoded = name.len() <= NAME_BYTES_LIMIT && compact::encode(&field, &mut to).is_some();
    *base = to.base;
    if is_encoded && scratch.len() <= TAIL_BYTES_LIMIT {
        Contents::Packed(scratch.as_slice())
    } else {
        Contents::Whole(name.to_shared(), field)
    }
}

impl<P: Payload> fmt::Debug for Large<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.members()).finish()
    }
}
