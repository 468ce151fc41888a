//! Decoded values.

use rumour_crdt::StreamId;

use super::StreamGroup;
use crate::engine::{element_bytes, positioned_bytes};

/// The value of a key. Bitmaps and HyperLogLogs are strings, and geo indexes are sorted sets.
#[derive(Debug, PartialEq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A hash, a set or a sorted set.
    Collection(Kind, Vec<Element>),
    /// The elements of a list, from head to tail.
    List(Vec<Vec<u8>>),
    /// A stream.
    Stream(Stream),
}

/// The type of a collection whose elements have names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A hash.
    Hash,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
}

/// A field or a member.
#[derive(Debug, PartialEq)]
pub struct Element {
    /// The name of a hash field, or a member.
    pub name: Vec<u8>,
    /// The value of a hash field, or the score of a sorted set member as text. Empty for a set member.
    pub value: Vec<u8>,
    /// The expiry of a hash field, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

/// A stream.
#[derive(Debug, PartialEq)]
pub struct Stream {
    /// The entries, with strictly increasing IDs.
    pub entries: Vec<StreamEntry>,
    /// The state that outlasts the entries.
    pub history: StreamHistory,
    /// The consumer groups, with different names.
    pub groups: Vec<StreamGroup>,
}

/// The counters of a stream that also cover deleted entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamHistory {
    /// The greatest ID that was ever added.
    pub last_id: StreamId,
    /// The greatest ID that was deleted with `XDEL`.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
}

/// An entry of a stream. Its strings share one buffer, because most are only a few bytes long.
#[derive(Debug, PartialEq)]
pub struct StreamEntry {
    /// The ID.
    pub id: StreamId,
    bytes: Vec<u8>,
    lengths: Vec<u32>,
}

/// The reason why a node cannot store a valid value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsupported {
    /// An array of Redis 8.8.
    Array,
    /// A path hash of Valkey 9.2.
    PathHash,
    /// A type that a module defines.
    Module,
    /// A field name or a member exceeds the size limit of keys.
    NameTooLong,
    /// A string, an element or a stream entry exceeds the size limit of values.
    ValueTooLarge,
    /// The elements together exceed the memory limit of a key.
    CollectionTooLarge,
}

impl Value {
    /// Returns the approximate memory usage in a node.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
            Self::Collection(_, elements) => elements.iter().map(Element::bytes).sum(),
            Self::List(elements) => elements.iter().map(|element| positioned_bytes(element)).sum(),
            Self::Stream(stream) => stream.bytes(),
        }
    }

    /// Returns the number of elements, or 1 for a string.
    pub(crate) fn elements(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::Collection(_, elements) => elements.len(),
            Self::List(elements) => elements.len(),
            Self::Stream(stream) => {
                let consumers = stream.groups.iter().flat_map(|group| &group.consumers);
                stream.entries.len() + consumers.map(|consumer| consumer.pending.len()).sum::<usize>()
            }
        }
    }

    /// Drops the hash fields that have expired at `now_ms`. Returns whether the key still exists.
    pub fn drop_expired(&mut self, now_ms: u64) -> bool {
        match self {
            Self::String(_) | Self::Stream(_) => true,
            Self::List(elements) => !elements.is_empty(),
            Self::Collection(_, elements) => {
                elements.retain(|element| element.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms));
                !elements.is_empty()
            }
        }
    }

    pub(crate) fn postpone_expiries(&mut self, ms: u64) {
        if let Self::Collection(_, elements) = self {
            let expiries = elements.iter_mut().filter_map(|element| element.expires_at_ms.as_mut());
            expiries.for_each(|at_ms| *at_ms = at_ms.saturating_add(ms));
        }
    }
}

impl Stream {
    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().map(StreamEntry::bytes).chain(self.groups.iter().map(StreamGroup::bytes)).sum()
    }
}

impl Element {
    /// Returns the approximate memory usage, both here and in a node.
    #[must_use]
    pub fn bytes(&self) -> usize {
        element_bytes(&self.name, self.value.len())
    }
}

impl StreamEntry {
    pub(super) fn new(id: StreamId) -> Self {
        Self { id, bytes: Vec::new(), lengths: Vec::new() }
    }

    /// Appends a field name or a value, which must be shorter than 4 GiB.
    pub(super) fn push(&mut self, string: &[u8]) {
        self.bytes.extend_from_slice(string);
        self.lengths.push(string.len() as u32);
    }

    /// Returns the field names and their values, alternating.
    pub fn strings(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(move |length| rest.split_off(..*length as usize).unwrap_or_default())
    }

    /// Returns the approximate memory usage, both here and in a node.
    #[must_use]
    pub fn bytes(&self) -> usize {
        positioned_bytes(&self.bytes) + size_of_val(&self.lengths[..])
    }
}
