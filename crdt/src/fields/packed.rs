//! The [packed form](crate::PackedEntry) of a collection: its seen dots, its totals and its elements.

use bytes::Bytes;

use super::borrowed::PayloadRef;
use super::field::put_fingerprint;
use super::small::Small;
use super::table::Table;
use super::{Field, Fields, Payload, Put, Score};
use crate::packing::{Base, Packer, Unpacker};
use crate::{Counter, DotSet, Kind, Stamp};

/// Maximum heap size of the elements of a packed collection, because every access copies all of them.
pub(super) const HEAP_BYTES_LIMIT: usize = 4096;
/// Maximum number of runs of seen dots in a packed collection, because every change encodes all of them.
pub(super) const RUNS_LIMIT: usize = 32;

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
        self.fields.small().is_some()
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
        let Self { visible, counted, spent, heap, sum, .. } = *self;
        Totals { visible, counted, spent, heap, len: self.fields.len(), sum }.pack(to);
        self.fields.small()?.pack(to)
    }

    /// Takes all remaining bytes.
    #[inline]
    pub(crate) fn unpack(from: &mut Unpacker<'_, '_>) -> Self
    where
        P: PackedPayload,
    {
        let seen = DotSet::unpack(from);
        let Totals { visible, counted, spent, heap, len, sum } = Totals::unpack(from);
        let fields = Table::Small(Small::unpack(len, from));
        Self { fields, seen, visible, counted, spent, sum, heap, ..Self::default() }
    }
}

impl<P> Field<P> {
    /// Writes the name and then the element, each with its length. Returns `None` if a put ever had an
    /// expiry.
    pub(super) fn pack(&self, name: &[u8], to: &mut Packer<'_>) -> Option<()>
    where
        P: PackedPayload,
    {
        self.pack_with(name, to, P::pack)
    }

    /// Reads an element without its name and length.
    pub(super) fn unpack(from: &mut Unpacker<'_, '_>, buffer: &Bytes) -> Self
    where
        P: PackedPayload,
    {
        Self::unpack_with(from, |from| P::unpack(from, buffer))
    }

    pub(super) fn pack_with(
        &self,
        name: &[u8],
        to: &mut Packer<'_>,
        payload: impl Fn(&P, &mut Packer<'_>),
    ) -> Option<()> {
        to.bytes(name);
        to.sized(|to| {
            to.count(self.puts.len() << 1 | usize::from(self.counter.is_some()));
            for put in &self.puts {
                if put.expiry.is_some() {
                    return None;
                }
                to.stamp(put.stamp);
                payload(&put.value, to);
            }
            self.counter.as_ref().map_or(Some(()), |counter| counter.pack(to))
        })
    }

    #[inline]
    pub(super) fn unpack_with<'a>(
        from: &mut Unpacker<'a, '_>,
        payload: impl Fn(&mut Unpacker<'a, '_>) -> P,
    ) -> Self {
        let shape = from.count();
        let mut field = Self::default();
        for _ in 0..shape >> 1 {
            field.puts.push(Put { stamp: from.stamp(), value: payload(from), expiry: None });
        }
        field.counter = (shape & 1 == 1).then(|| Box::new(Counter::unpack(from)));
        field
    }
}

/// The derived data of a packed collection, or one element's part in it. See [`Fields`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) visible: usize,
    pub(super) counted: usize,
    pub(super) spent: usize,
    pub(super) heap: usize,
    pub(super) len: usize,
    pub(super) sum: u64,
}

impl Totals {
    pub(super) fn of(kind: Kind, name: &[u8], name_hash: u64, field: &Field<PayloadRef<'_>>) -> Self {
        if field.is_empty() {
            return Self::default();
        }
        // The heap size is that of the unpacked element, whose puts have another type.
        let put_bytes = match kind {
            Kind::Set => size_of::<Put<()>>(),
            Kind::SortedSet => size_of::<Put<Score>>(),
            Kind::String | Kind::Values | Kind::Map => size_of::<Put<Bytes>>(),
        };
        let spilled = if field.puts.len() > 1 { field.puts.len() } else { 0 };
        let puts = field.heap_bytes() - spilled * size_of::<Put<PayloadRef<'_>>>() + spilled * put_bytes;
        Self {
            visible: usize::from(field.is_visible()),
            counted: usize::from(field.counter.is_some()),
            spent: usize::from(field.has_spent_shares()),
            heap: name.len() + puts + field.puts.iter().map(|put| put.value.heap_bytes()).sum::<usize>(),
            len: 1,
            sum: field.fingerprint(name_hash),
        }
    }

    /// Like [`of`](Self::of), for an element that is one put without a counter.
    #[inline]
    pub(super) fn of_put(name: &[u8], name_hash: u64, stamp: Stamp, value: PayloadRef<'_>) -> Self {
        let sum = name_hash.max(1).wrapping_add(put_fingerprint(stamp, Stamp::ZERO, name_hash));
        Self { visible: 1, counted: 0, spent: 0, heap: name.len() + value.heap_bytes(), len: 1, sum }
    }

    pub(super) fn replace(&mut self, before: Self, after: Self) {
        self.visible = self.visible - before.visible + after.visible;
        self.counted = self.counted - before.counted + after.counted;
        self.spent = self.spent - before.spent + after.spent;
        self.heap = self.heap - before.heap + after.heap;
        self.len = self.len - before.len + after.len;
        self.sum = self.sum.wrapping_sub(before.sum).wrapping_add(after.sum);
    }

    #[inline(always)]
    pub(super) fn pack(&self, to: &mut Packer<'_>) {
        for total in [self.visible, self.counted, self.heap, self.len] {
            to.count(total);
        }
        if self.counted > 0 {
            to.count(self.spent);
        }
        to.word(self.sum);
    }

    #[inline(always)]
    pub(super) fn unpack(from: &mut Unpacker<'_, '_>) -> Self {
        let visible = from.count();
        let counted = from.count();
        let heap = from.count();
        let len = from.count();
        let spent = if counted > 0 { from.count() } else { 0 };
        Self { visible, counted, spent, heap, len, sum: from.word() }
    }
}
