//! The types of value that a key can hold, and the contributions of each type.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Counter, Dot, Fields, Score};

/// The type of value that a key holds.
///
/// Two nodes may concurrently create a key with different types. The type that was written last then wins. The
/// contributions of the other type are lost and reported as a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A byte string or a counter.
    String,
    /// A multi-value register, or a list, stream or HyperLogLog. [`ValueType`](crate::ValueType) tells them apart.
    Values,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A map of fields.
    Map,
}

impl fmt::Display for Kind {
    /// Writes the name of the type in words.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::String => "string or number",
            Self::Values => "multi-value register",
            Self::Set => "set",
            Self::SortedSet => "sorted set",
            Self::Map => "map",
        })
    }
}

/// Contributions of one type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Data {
    /// Increments to the number that the key holds.
    Counter(Counter),
    /// The values of a multi-value register, all stored under the empty name, or the elements of another
    /// [`ValueType`](crate::ValueType).
    Values(#[serde(deserialize_with = "Fields::deserialize_with_positions")] Fields<Bytes>),
    /// Members of a set.
    Set(Fields<()>),
    /// Members of a sorted set.
    SortedSet(Fields<Score>),
    /// Fields of a map.
    Map(Fields<Bytes>),
}

impl Data {
    /// Creates a state without contributions.
    pub fn new(kind: Kind) -> Self {
        match kind {
            Kind::String => Self::Counter(Counter::default()),
            Kind::Values => Self::Values(Fields::default().with_positions()),
            Kind::Set => Self::Set(Fields::default()),
            Kind::SortedSet => Self::SortedSet(Fields::default()),
            Kind::Map => Self::Map(Fields::default()),
        }
    }

    /// Creates a delta without contributions.
    pub fn delta(kind: Kind) -> Self {
        match kind {
            Kind::String => Self::Counter(Counter::default()),
            Kind::Values => Self::Values(Fields::delta().with_positions()),
            Kind::Set => Self::Set(Fields::delta()),
            Kind::SortedSet => Self::SortedSet(Fields::delta()),
            Kind::Map => Self::Map(Fields::delta()),
        }
    }

    /// Returns the type of the data.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::String,
            Self::Values(_) => Kind::Values,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Map(_) => Kind::Map,
        }
    }

    /// Returns the number of elements. A counter has length 1 if it was incremented since its last reset.
    pub fn len(&self) -> usize {
        match self {
            Self::Counter(counter) => usize::from(counter.is_active()),
            Self::Values(fields) | Self::Map(fields) => fields.len(),
            Self::Set(fields) => fields.len(),
            Self::SortedSet(fields) => fields.len(),
        }
    }

    /// Returns whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn tops(&self) -> Box<dyn Iterator<Item = Dot> + '_> {
        match self {
            Self::Counter(counter) => Box::new(counter.tops()),
            Self::Values(fields) | Self::Map(fields) => Box::new(fields.tops()),
            Self::Set(fields) => Box::new(fields.tops()),
            Self::SortedSet(fields) => Box::new(fields.tops()),
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Counter(counter) => counter.heap_bytes(),
            Self::Values(fields) | Self::Map(fields) => fields.heap_bytes(),
            Self::Set(fields) => fields.heap_bytes(),
            Self::SortedSet(fields) => fields.heap_bytes(),
        }
    }

    pub(super) fn fingerprint(&self) -> u64 {
        match self {
            Self::Counter(counter) => counter.fingerprint(0),
            Self::Values(fields) | Self::Map(fields) => fields.fingerprint(),
            Self::Set(fields) => fields.fingerprint(),
            Self::SortedSet(fields) => fields.fingerprint(),
        }
    }
}
