//! The [packed form](crate::PackedEntry) of a key's contributions.

use super::{Contents, Data, Kind};
use crate::packing::{Base, Packer, Unpacker};
use crate::{Counter, Fields, Stamp};

impl Contents {
    pub(crate) fn may_pack(&self) -> bool {
        match &self.data {
            Data::Counter(counter) => !self.partial && counter.may_pack(),
            Data::Values(fields) | Data::Map(fields) => fields.may_pack(),
            Data::Set(fields) => fields.may_pack(),
            Data::SortedSet(fields) => fields.may_pack(),
        }
    }

    /// Returns the base for [`pack`](Self::pack). Elements that are still packed need their previous base.
    pub(crate) fn base(&self) -> Base {
        let previous = match &self.data {
            Data::Counter(_) => None,
            Data::Values(fields) | Data::Map(fields) => fields.base(),
            Data::Set(fields) => fields.base(),
            Data::SortedSet(fields) => fields.base(),
        };
        previous.map_or_else(|| Base::new(self.latest), Base::clone)
    }

    /// Writes the contributions. For a counter, the latest stamp is the base.
    pub(crate) fn pack(&self, to: &mut Packer<'_>) -> Option<()> {
        if self.kind() != Kind::String {
            to.stamp(self.latest);
        }
        match &self.data {
            Data::Counter(counter) => counter.pack(to),
            Data::Values(fields) | Data::Map(fields) => fields.pack(to),
            Data::Set(fields) => fields.pack(to),
            Data::SortedSet(fields) => fields.pack(to),
        }
    }

    #[inline(always)]
    pub(crate) fn unpack_latest(kind: Kind, from: &mut Unpacker<'_, '_>) -> Stamp {
        if kind == Kind::String { from.base.stamp() } else { from.stamp() }
    }

    #[inline]
    pub(crate) fn unpack(kind: Kind, from: &mut Unpacker<'_, '_>) -> Self {
        let latest = Self::unpack_latest(kind, from);
        let data = match kind {
            Kind::String => Data::Counter(Counter::unpack(from)),
            Kind::Values => Data::Values(Fields::unpack(from).with_positions()),
            Kind::Set => Data::Set(Fields::unpack(from)),
            Kind::SortedSet => Data::SortedSet(Fields::unpack(from)),
            Kind::Map => Data::Map(Fields::unpack(from)),
        };
        Self::from_parts(latest, false, data)
    }
}
