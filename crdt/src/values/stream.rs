//! Streams. The contents of their entries, metadata and consumer groups are opaque here.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::ValueType;
use crate::{ActorId, DotSet, Element, ElementRange, Field, Fields, Put};

const PREFIX: u8 = b's';
/// The size of the prefix, an ID and an actor.
const NAME_BYTES: usize = 25;

/// A read-only view of a stream. Entries are ordered by ID. Entries that different nodes added concurrently may
/// have the same ID, and are then ordered by actor.
#[derive(Clone, Copy, Debug)]
pub struct Stream<'a> {
    fields: &'a Fields<Bytes>,
}

/// The ID of an entry of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The first part, which is usually a time in Unix milliseconds.
    pub ms: u64,
    /// The second part, which orders entries with the same first part.
    pub seq: u64,
}

impl<'a> Stream<'a> {
    /// The name of the metadata field. A stream that has only this field exists and is empty.
    pub const METADATA: &'static [u8] = b"m";

    /// The first byte of the names of the elements that make up consumer groups.
    pub const GROUP_PREFIX: u8 = b'g';

    /// Returns the stream that `fields` holds, or `None` if it has another type.
    pub fn of(fields: &'a Fields<Bytes>) -> Option<Self> {
        (ValueType::of(fields) == ValueType::Stream).then_some(Self { fields })
    }

    /// Returns the number of entries.
    pub fn len(self) -> usize {
        self.fields.sequence().entry_len()
    }

    /// Returns whether there are no entries.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Iterates over all entries. [`StreamId::of`] returns the ID of an entry.
    pub fn iter(self) -> ElementRange<'a> {
        let sequence = self.fields.sequence();
        sequence.between(sequence.place(|name| !is_entry(name))..sequence.end())
    }

    /// Returns the entry with the highest ID.
    pub fn last(self) -> Option<Element<'a>> {
        self.fields.sequence().iter().next_back().filter(|last| is_entry(last.name))
    }

    /// Iterates over the entries with these IDs.
    pub fn range(self, ids: RangeInclusive<StreamId>) -> ElementRange<'a> {
        let first = ids.start().name(ActorId::new(0));
        let last = ids.end().name(ActorId::new(u64::MAX));
        let sequence = self.fields.sequence();
        sequence.between(sequence.place(|name| *name < first[..])..sequence.place(|name| *name <= last[..]))
    }

    /// Returns all concurrent puts of the metadata, in unspecified order.
    pub fn metadata(self) -> &'a [Put<Bytes>] {
        self.fields.get(Self::METADATA, 0).map_or(&[], Field::puts)
    }

    /// Returns an element of a consumer group. Of concurrent puts, it shows the latest.
    pub fn group_element(self, name: &[u8]) -> Option<Element<'a>> {
        self.fields.sequence().get(name)
    }

    /// Returns the first element of a consumer group whose name is not below `name`.
    pub fn group_element_from(self, name: &[u8]) -> Option<Element<'a>> {
        let sequence = self.fields.sequence();
        sequence.at(sequence.find(name).0).filter(|element| is_of_group(element.name))
    }

    /// Iterates over the elements of consumer groups whose names have a prefix, starting at the name `from`.
    pub fn group_elements(self, prefix: &[u8], from: &[u8]) -> ElementRange<'a> {
        let sequence = self.fields.sequence();
        let end = sequence.place(|name| name < prefix || name.starts_with(prefix));
        sequence.between(sequence.place(|name| name < from)..end)
    }

    /// Returns all puts of an element, unless it has only the one that it shows.
    pub fn concurrent_puts(self, element: Element<'_>) -> Option<Vec<Put<Bytes>>> {
        let field = self.fields.member(element.name, 0)?.field();
        (field.puts().len() > 1).then(|| field.puts().to_vec())
    }

    /// Returns the puts that the stream has seen.
    pub fn seen(self) -> &'a DotSet {
        self.fields.seen()
    }
}

impl StreamId {
    /// The lowest ID.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The highest ID.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Returns the ID of an entry of a stream.
    pub fn of(entry: Element<'_>) -> Self {
        let word =
            |at: usize| entry.name.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default();
        Self { ms: u64::from_be_bytes(word(1)), seq: u64::from_be_bytes(word(9)) }
    }

    /// Returns the actor in the name of an entry, which added it.
    pub fn writer_of(entry: Element<'_>) -> ActorId {
        ActorId::new(u64::from_be_bytes(entry.name.last_chunk().copied().unwrap_or_default()))
    }

    /// Returns the name of the entry that `actor` adds under this ID.
    pub fn name(self, actor: ActorId) -> [u8; NAME_BYTES] {
        let mut name = [PREFIX; NAME_BYTES];
        name[1..].copy_from_slice([self.ms, self.seq, actor.get()].map(u64::to_be_bytes).as_flattened());
        name
    }
}

pub(crate) fn is_of_group(name: &[u8]) -> bool {
    matches!(name, [Stream::GROUP_PREFIX, _, ..])
}

pub(crate) fn is_entry(name: &[u8]) -> bool {
    name.len() == NAME_BYTES && name[0] == PREFIX
}
