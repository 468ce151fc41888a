//! The types that are stored as [`Data::Values`](crate::Data::Values), and the names that tell them apart.
//!
//! | name | type |
//! | --- | --- |
//! | empty | multi-value register |
//! | `l` and one or more pairs of a signed time and an actor | an element of a list |
//! | `s`, an entry ID and an actor | an entry of a stream |
//! | `m` | the metadata of a stream |
//! | `g` and one or more bytes | a part of a stream's consumer group |
//! | `h` and an index | a field of a HyperLogLog |
//!
//! The types share one variant so that a node that knows only registers can merge, sync and save them.

mod hyperloglog;
mod list;
mod stream;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Fields, Kind};
pub use hyperloglog::HyperLogLog;
pub use list::{List, Position};
pub use stream::{Stream, StreamId};
pub(crate) use stream::{is_entry, is_of_group};

/// The type of value that a key holds. Unlike [`Kind`], it distinguishes lists, streams and HyperLogLogs from
/// multi-value registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ValueType {
    /// A byte string or a counter.
    String,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A map of fields.
    Map,
    /// A multi-value register.
    Values,
    /// A list.
    List,
    /// A stream.
    Stream,
    /// A HyperLogLog.
    HyperLogLog,
}

impl ValueType {
    /// Returns the kind under which values of this type are stored and replicated.
    pub const fn kind(self) -> Kind {
        match self {
            Self::String => Kind::String,
            Self::Set => Kind::Set,
            Self::SortedSet => Kind::SortedSet,
            Self::Map => Kind::Map,
            Self::Values | Self::List | Self::Stream | Self::HyperLogLog => Kind::Values,
        }
    }

    /// Derives the type of [`Data::Values`](crate::Data::Values) from its names.
    ///
    /// If nodes wrote different types concurrently, the first of stream, list, HyperLogLog and register that
    /// has an element is visible. The other elements are hidden until it is emptied.
    pub fn of(fields: &Fields<Bytes>) -> Self {
        let sequence = fields.sequence();
        if sequence.entry_len() + sequence.group_len() > 0 || fields.contains(Stream::METADATA, 0) {
            Self::Stream
        } else if sequence.len() > 0 {
            Self::List
        } else if fields.members(0).any(|member| hyperloglog::is_field(&member.name())) {
            Self::HyperLogLog
        } else {
            Self::Values
        }
    }
}

impl From<Kind> for ValueType {
    /// [`Kind::Values`] stands for a multi-value register.
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::String => Self::String,
            Kind::Values => Self::Values,
            Kind::Set => Self::Set,
            Kind::SortedSet => Self::SortedSet,
            Kind::Map => Self::Map,
        }
    }
}

impl fmt::Display for ValueType {
    /// Writes the name of the type in words.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List => f.write_str("list"),
            Self::Stream => f.write_str("stream"),
            Self::HyperLogLog => f.write_str("HyperLogLog"),
            _ => self.kind().fmt(f),
        }
    }
}

/// Returns whether a name belongs to an element of a list, or to an entry or a group of a stream.
pub(crate) fn is_position(name: &[u8]) -> bool {
    list::is_element(name) || is_entry(name) || is_of_group(name)
}
