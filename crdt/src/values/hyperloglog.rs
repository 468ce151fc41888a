//! The fields of a HyperLogLog. Their contents are opaque here.

use bytes::Bytes;

use super::ValueType;
use crate::{Field, Fields, Put};

const PREFIX: u8 = b'h';

/// A read-only view of a HyperLogLog, which exists while it has at least one field.
#[derive(Clone, Copy, Debug)]
pub struct HyperLogLog<'a> {
    fields: &'a Fields<Bytes>,
}

impl<'a> HyperLogLog<'a> {
    /// The number of fields. Their indices start at zero.
    pub const FIELDS: u8 = 64;

    /// Returns the HyperLogLog that `fields` holds, or `None` if it has another type.
    pub fn of(fields: &'a Fields<Bytes>) -> Option<Self> {
        (ValueType::of(fields) == ValueType::HyperLogLog).then_some(Self { fields })
    }

    /// Returns the name of a field.
    pub const fn name(index: u8) -> [u8; 2] {
        [PREFIX, index]
    }

    /// Returns all concurrent puts of a field, in unspecified order. A field that was never written has none.
    pub fn field(self, index: u8) -> &'a [Put<Bytes>] {
        self.fields.get(&Self::name(index), 0).map_or(&[], Field::puts)
    }

    /// Iterates over the indices and the puts of the fields that were written, in unspecified order.
    pub(crate) fn written_fields(self) -> impl Iterator<Item = (usize, &'a [Put<Bytes>])> {
        let fields = self.fields.iter(0).filter(|(name, _)| is_field(name));
        fields.map(|(name, field)| (usize::from(name[1]), field.puts()))
    }
}

pub(super) fn is_field(name: &[u8]) -> bool {
    matches!(name, [PREFIX, index] if *index < HyperLogLog::FIELDS)
}
