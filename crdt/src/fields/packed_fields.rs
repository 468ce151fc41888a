//! Reads and changes single elements of a [packed](super::packed) collection.

use xxhash_rust::xxh3::xxh3_64;

use super::Field;
use super::borrowed::{ElementRef, PayloadRef};
use super::in_place::{Effect, Operation};
use super::packed::{HEAP_BYTES_LIMIT, RUNS_LIMIT, Totals};
use super::small::SMALL_LIMIT;
use crate::packing::{Base, Packer, Unpacker};
use crate::{DotSet, Kind, Stamp};

/// The first number of a packed element that has one put and no counter.
pub(super) const ONLY_PUT: usize = 1 << 1;

/// A packed map, set or sorted set that is changed without unpacking its other elements.
pub(crate) struct PackedFields<'a> {
    kind: Kind,
    base: Base,
    totals: Totals,
    /// The elements until the first change. From then on they are in the first of the [`Buffers`].
    unchanged: Option<&'a [u8]>,
}

/// The reusable memory of [`PackedFields`].
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    pub(crate) seen: DotSet,
    elements: [Vec<u8>; 2],
}

/// The place of an element among packed elements.
pub(super) struct Found<'a> {
    pub(super) before: &'a [u8],
    /// The element without its name and length.
    pub(super) element: &'a [u8],
    pub(super) after: &'a [u8],
}

#[inline(always)]
pub(super) fn search<'a>(elements: &'a [u8], base: &Base, name: &[u8]) -> Option<Found<'a>> {
    let mut from = Unpacker { rest: elements, base };
    while !from.rest.is_empty() {
        let start = elements.len() - from.rest.len();
        let other = from.bytes();
        let element = from.bytes();
        // The names in a collection often share a prefix.
        if other.last() == name.last() && other == name {
            return Some(Found { before: &elements[..start], element, after: from.rest });
        }
    }
    None
}

/// Splits packed elements before the last one.
fn split_last<'a>(elements: &'a [u8], base: &Base) -> (&'a [u8], &'a [u8]) {
    let mut from = Unpacker { rest: elements, base };
    let mut last = elements;
    while !from.rest.is_empty() {
        last = from.rest;
        let _name_and_element = (from.bytes(), from.bytes());
    }
    elements.split_at(elements.len() - last.len())
}

/// Returns `Some` if an element is missing, or is one put without a counter. It holds that put.
#[inline(always)]
pub(super) fn only_put<'a>(
    kind: Kind,
    element: Option<&'a [u8]>,
    base: &Base,
) -> Option<Option<(Stamp, PayloadRef<'a>)>> {
    let Some(rest) = element else { return Some(None) };
    let mut from = Unpacker { rest, base };
    if from.count() != ONLY_PUT {
        return None;
    }
    Some(Some((from.stamp(), PayloadRef::unpack(kind, &mut from))))
}

#[inline(always)]
pub(super) fn pack_only_put(to: &mut Packer<'_>, name: &[u8], stamp: Stamp, value: PayloadRef<'_>) {
    to.bytes(name);
    to.sized(|to| {
        to.count(ONLY_PUT);
        to.stamp(stamp);
        value.pack(to);
        Some(())
    });
}

fn borrow<'a>(kind: Kind, element: &'a [u8], base: &Base) -> Field<PayloadRef<'a>> {
    Field::unpack_with(&mut Unpacker { rest: element, base }, |from| PayloadRef::unpack(kind, from))
}

impl<'a> PackedFields<'a> {
    /// Returns a visible element of the collection that makes up the remaining bytes.
    pub(crate) fn find(kind: Kind, name: &[u8], from: &mut Unpacker<'a, '_>) -> Option<ElementRef<'a>> {
        for _ in 0..from.count() {
            let _run_of_seen_dots = (from.dot(), from.number());
        }
        Totals::unpack(from);
        borrow(kind, search(from.rest, from.base, name)?.element, from.base).lend(|value| *value)
    }

    pub(crate) fn new(kind: Kind, buffers: &mut Buffers) -> Self {
        buffers.seen.clear();
        Self { kind, base: Base::new(Stamp::ZERO), totals: Totals::default(), unchanged: Some(&[]) }
    }

    /// Takes all remaining bytes.
    #[inline]
    pub(crate) fn open(kind: Kind, from: &mut Unpacker<'a, '_>, buffers: &mut Buffers) -> Self {
        buffers.seen.refill(from);
        let totals = Totals::unpack(from);
        Self { kind, base: from.base.clone(), totals, unchanged: Some(from.rest) }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn base(&self) -> &Base {
        &self.base
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.totals.visible == 0
    }

    pub(crate) fn has_counters(&self) -> bool {
        self.totals.counted > 0
    }

    pub(crate) fn has_spent_shares(&self) -> bool {
        self.totals.spent > 0
    }

    pub(crate) fn fingerprint(&self, buffers: &Buffers) -> u64 {
        self.totals.sum.wrapping_add(buffers.seen.fingerprint())
    }

    /// Returns whether the collection is still small enough for this form.
    pub(crate) fn fits(&self, buffers: &Buffers) -> bool {
        self.totals.len <= SMALL_LIMIT
            && self.totals.heap <= HEAP_BYTES_LIMIT
            && buffers.seen.runs() <= RUNS_LIMIT
    }

    /// Returns an element, even if it is not visible.
    pub(crate) fn get<'b>(&'b self, name: &[u8], buffers: &'b Buffers) -> Option<Field<PayloadRef<'b>>> {
        let found = search(self.elements(buffers), &self.base, name)?;
        Some(borrow(self.kind, found.element, &self.base))
    }

    /// Applies an operation to one element, as [`Fields`] would. `stamp` is that of the write. Returns `None` if the
    /// result has no packed form.
    pub(crate) fn apply(
        &mut self,
        name: &[u8],
        operation: Operation<'_>,
        stamp: Stamp,
        buffers: &mut Buffers,
        effect: &mut Effect,
    ) -> Option<()> {
        if self.totals.len == 0 {
            self.base = Base::new(stamp);
        }
        let [current, next] = &mut buffers.elements;
        let elements = self.unchanged.unwrap_or(current);
        let found = search(elements, &self.base, name);
        let element = found.as_ref().map(|found| found.element);
        let name_hash = xxh3_64(name);
        let (head, tail) = found.map_or((elements, &[][..]), |found| (found.before, found.after));
        next.clear();
        next.extend_from_slice(head);
        let mut to = Packer { out: next, base: std::mem::replace(&mut self.base, Base::new(stamp)) };
        let mut packed = Some(());
        let is_kept = if let Some(old) = only_put(self.kind, element, &to.base)
            && let Some((new_stamp, value)) =
                operation.replacement(old.map(|(stamp, _)| stamp), &buffers.seen, effect)
        {
            let before = old
                .map_or_else(Totals::default, |(stamp, value)| Totals::of_put(name, name_hash, stamp, value));
            self.totals.replace(before, Totals::of_put(name, name_hash, new_stamp, value));
            pack_only_put(&mut to, name, new_stamp, value);
            true
        } else {
            let mut field =
                element.map_or_else(Field::default, |element| borrow(self.kind, element, &to.base));
            let before = Totals::of(self.kind, name, name_hash, &field);
            field.apply(name, operation, &buffers.seen, effect);
            self.totals.replace(before, Totals::of(self.kind, name, name_hash, &field));
            if !field.is_empty() {
                packed = field.pack_with(name, &mut to, PayloadRef::pack);
            }
            !field.is_empty()
        };
        self.base = to.base;
        packed?;
        // The last element fills a gap, as in an unpacked collection.
        let (middle, last) = if is_kept { (tail, &[][..]) } else { split_last(tail, &self.base) };
        next.extend_from_slice(last);
        next.extend_from_slice(middle);
        self.unchanged = None;
        buffers.elements.swap(0, 1);
        Some(())
    }

    /// Writes all but the [elements](Self::elements). `to` must have started from [`base`](Self::base).
    pub(crate) fn pack_totals(&self, to: &mut Packer<'_>, buffers: &Buffers) {
        buffers.seen.pack(to);
        self.totals.pack(to);
    }

    pub(crate) fn elements<'b>(&'b self, buffers: &'b Buffers) -> &'b [u8] {
        self.unchanged.unwrap_or(&buffers.elements[0])
    }
}
