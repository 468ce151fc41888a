//! The [packed form](crate::PackedEntry) of a collection: its seen dots, its totals and its elements.

use bytes::Bytes;

use super::small::{SMALL_LIMIT, Small};
use super::table::Table;
use super::{Field, Fields, Payload, Put, Score};
use crate::packing::{Base, Packer, Unpacker};
use crate::{Counter, DotSet};

/// Maximum heap size of the elements of a packed collection, because every access copies all of them.
const HEAP_BYTES_LIMIT: usize = 4096;
/// Maximum number of runs of seen dots in a packed collection, because every change encodes all of them.
const RUNS_LIMIT: usize = 32;
/// A hash table that has shrunk to this many elements is packed. The distance from [`SMALL_LIMIT`] keeps a
/// collection near the limit from changing its form with every write.
const SHRUNK_LIMIT: usize = SMALL_LIMIT / 2;

/// A payload that has a packed form.
pub(crate) trait PackedPayload: Payload {
    fn pack(&self, to: &mut Packer<'_>);

    /// `from` reads from `buffer`, which the payload may share.
    fn unpack(from: &mut Unpacker<'_, '_>, buffer: &Bytes) -> Self;
}

impl PackedPayload for () {
    fn pack(&self, _: &mut Packer<'_>) {}

    fn unpack(_: &mut Unpacker<'_, '_>, _: &Bytes) {}
}

impl PackedPayload for Score {
    fn pack(&self, to: &mut Packer<'_>) {
        to.float(self.0);
    }

    fn unpack(from: &mut Unpacker<'_, '_>, _: &Bytes) -> Self {
        Self(from.float())
    }
}

impl PackedPayload for Bytes {
    fn pack(&self, to: &mut Packer<'_>) {
        to.bytes(self);
    }

    fn unpack(from: &mut Unpacker<'_, '_>, buffer: &Bytes) -> Self {
        buffer.slice_ref(from.bytes())
    }
}

impl<P: Payload> Fields<P> {
    pub(crate) fn may_pack(&self) -> bool {
        (self.fields.small().is_some() || self.fields.len() <= SHRUNK_LIMIT)
            && !self.delta
            && self.sequence.is_none()
            && self.expiring == 0
            && self.heap <= HEAP_BYTES_LIMIT
            && self.seen.runs() <= RUNS_LIMIT
    }

    /// Returns the base of the elements that are still packed.
    pub(crate) fn base(&self) -> Option<&Base> {
        self.fields.small()?.base()
    }

    /// `to` must have started from [`base`](Self::base), if there is one.
    pub(crate) fn pack(&self, to: &mut Packer<'_>) -> Option<()>
    where
        P: PackedPayload,
    {
        self.seen.pack(to);
        for total in [self.visible, self.counted, self.heap, self.fields.len()] {
            to.count(total);
        }
        to.word(self.sum);
        match self.fields.small() {
            Some(small) => small.pack(to),
            None => self.fields.iter().try_for_each(|(name, field)| field.pack(name, to)),
        }
    }

    /// Takes all remaining bytes.
    #[inline]
    pub(crate) fn unpack(from: &mut Unpacker<'_, '_>) -> Self
    where
        P: PackedPayload,
    {
        let seen = DotSet::unpack(from);
        let (visible, counted, heap, len) = (from.count(), from.count(), from.count(), from.count());
        let sum = from.word();
        let fields = Table::from(Small::unpack(len, from));
        Self { fields, seen, visible, counted, sum, heap, ..Self::default() }
    }
}

impl<P> Field<P> {
    /// Writes the name and then the element, each with its length. Returns `None` if a put ever had an
    /// expiry.
    pub(super) fn pack(&self, name: &[u8], to: &mut Packer<'_>) -> Option<()>
    where
        P: PackedPayload,
    {
        to.bytes(name);
        to.sized(|to| {
            to.count(self.puts.len() << 1 | usize::from(self.counter.is_some()));
            for put in &self.puts {
                if put.expiry.is_some() {
                    return None;
                }
                to.stamp(put.stamp);
                put.value.pack(to);
            }
            self.counter.as_ref().map_or(Some(()), |counter| counter.pack(to))
        })
    }

    /// Reads an element without its name and length.
    pub(super) fn unpack(from: &mut Unpacker<'_, '_>, buffer: &Bytes) -> Self
    where
        P: PackedPayload,
    {
        let (shape, mut field) = (from.count(), Self::default());
        for _ in 0..shape >> 1 {
            field.puts.push(Put { stamp: from.stamp(), value: P::unpack(from, buffer), expiry: None });
        }
        field.counter = (shape & 1 == 1).then(|| Box::new(Counter::unpack(from)));
        field
    }
}
