//! The contents of a stream's entries and of its metadata.
//!
//! Both are replicated and saved, so their encodings must stay readable. All numbers are LEB128. An entry is its
//! fields and values in turn, each preceded by its length. The metadata is the last ID, the number of added entries
//! and the highest deleted ID, where an ID is two numbers.

use rumour_crdt::{Element, Stream, StreamId, varint};
use smallvec::SmallVec;

use super::positioned_bytes;
use crate::engine::write::elements::Projection;
use crate::engine::{StreamWriter, Writer};
use crate::replica::error::CacheError;

/// The facts about a stream that outlive its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamMetadata {
    /// The ID that a new entry must exceed.
    pub(crate) last_id: StreamId,
    /// The number of entries that were ever added. Concurrent additions may be counted only in part.
    pub(crate) entries_added: u64,
    /// The highest ID that was deleted other than by trimming, or zero.
    pub(crate) max_deleted_id: StreamId,
}

impl StreamMetadata {
    /// Returns the maximum of each part over the concurrent puts. The last ID covers the entries that exist or
    /// were deleted, even if one node lowered it while another added entries, or release 0.3.0 lowered it.
    pub(crate) fn of(stream: Stream<'_>) -> Self {
        let of_entries = Self {
            last_id: stream.last().map_or(StreamId::MIN, StreamId::of),
            entries_added: stream.len() as u64,
            max_deleted_id: StreamId::MIN,
        };
        stream.metadata().iter().map(|put| Self::decode(&put.value)).fold(of_entries, |one, other| Self {
            last_id: one.last_id.max(other.last_id).max(other.max_deleted_id),
            entries_added: one.entries_added.max(other.entries_added),
            max_deleted_id: one.max_deleted_id.max(other.max_deleted_id),
        })
    }

    /// Writes this metadata, and thereby creates the stream if necessary.
    pub(crate) fn put(self, stream: &mut StreamWriter<'_, '_>) -> Result<(), CacheError> {
        let encoded = self.encode();
        stream.key.elements_unchecked(Projection::VALUES)?.put_position(|_, _| Stream::METADATA, &encoded);
        Ok(())
    }

    /// Returns the metadata after an entry was added.
    pub(crate) fn with_entry(self, id: StreamId) -> Self {
        Self { last_id: id, entries_added: self.entries_added.saturating_add(1), ..self }
    }

    pub(in crate::engine) fn encode(self) -> SmallVec<u8, 64> {
        let Self { last_id, entries_added, max_deleted_id } = self;
        let mut encoded = SmallVec::<u8, 64>::new();
        for number in [last_id.ms, last_id.seq, entries_added, max_deleted_id.ms, max_deleted_id.seq] {
            varint::write(number, |byte| encoded.push(byte));
        }
        encoded
    }

    fn decode(mut encoded: &[u8]) -> Self {
        let mut number = || varint::take(&mut encoded);
        Self {
            last_id: StreamId { ms: number(), seq: number() },
            entries_added: number(),
            max_deleted_id: StreamId { ms: number(), seq: number() },
        }
    }
}

/// Returns the value of an entry that has these fields and values, in turn.
pub(crate) fn encode_stream_entry(words: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(64);
    for word in words {
        varint::put(&mut encoded, word.as_ref().len() as u64);
        encoded.extend_from_slice(word.as_ref());
    }
    encoded
}

/// Iterates over the fields and values of an entry, in turn.
pub(crate) fn stream_entry_words(entry: Element<'_>) -> impl Iterator<Item = &[u8]> + Clone {
    let mut rest = entry.value;
    std::iter::from_fn(move || {
        let len = (!rest.is_empty()).then(|| varint::take(&mut rest))?;
        rest.split_off(..usize::try_from(len).ok()?)
    })
}

impl Writer<'_> {
    /// Replaces the key, whatever it held, with a stream of [encoded](encode_stream_entry) entries.
    ///
    /// # Errors
    /// [`CacheError::ValueTooLarge`] and [`CacheError::KeyFull`].
    pub(crate) fn replace_with_stream(
        &mut self,
        entries: &[(StreamId, Vec<u8>)],
        metadata: StreamMetadata,
    ) -> Result<(), CacheError> {
        entries.iter().try_for_each(|(_, value)| self.limits().check_value(value.len()))?;
        self.limits().check_payload(entries.iter().map(|(_, value)| positioned_bytes(value)).sum())?;
        self.replace();
        let mut stream = self.stream()?;
        metadata.put(&mut stream)?;
        entries.iter().try_for_each(|(id, value)| stream.add(*id, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Engine;
    use crate::engine::testing::engine_at;

    #[test]
    fn last_id_is_never_below_a_deleted_one() {
        let (engine, deleted) = (Engine::offline(engine_at(1, 1_000_000)), StreamId { ms: 1, seq: 2 });
        let lowered = StreamMetadata { max_deleted_id: deleted, ..StreamMetadata::default() };
        engine.write(b"s", |key| key.replace_with_stream(&[], lowered)).unwrap().unwrap();
        let stored = engine.read(b"s", |view| StreamMetadata::of(view.unwrap().stream().unwrap()));
        assert_eq!(stored.last_id, deleted);
    }

    #[test]
    fn concurrent_metadata_resolves_to_the_maximum_of_each_part() {
        let engine = Engine::offline(engine_at(1, 1_000_000));
        let id = |ms, seq| StreamId { ms, seq };
        let first = StreamMetadata { last_id: id(9, 1), entries_added: 3, max_deleted_id: id(2, 0) };
        let written = engine.write(b"s", |key| {
            key.replace_with_stream(&[(id(1, 0), encode_stream_entry(["field", ""]))], first)?;
            let concurrent = [8, 5, 7, 4, 0];
            key.elements_unchecked(Projection::VALUES)?
                .put_beside(Stream::METADATA, concurrent.to_vec().into());
            Ok::<_, CacheError>(())
        });
        written.unwrap().unwrap();
        engine.read(b"s", |view| {
            let stream = view.unwrap().stream().unwrap();
            let expected = StreamMetadata { entries_added: 7, max_deleted_id: id(4, 0), ..first };
            assert_eq!(StreamMetadata::of(stream), expected);
            assert!(stream_entry_words(stream.iter().next().unwrap()).eq([&b"field"[..], b""]));
        });
    }
}
