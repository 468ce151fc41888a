//! A few kilobytes of consecutive elements in one buffer.

use std::collections::VecDeque;
use std::ops::Range;

use super::Element;
use crate::{ActorId, Hlc, Stamp, varint};

/// The maximum size of a chunk's buffer. An element that exceeds it has a chunk of its own.
pub(super) const CHUNK_BYTES_LIMIT: usize = 8192;
const STAMP_BYTES: usize = 24;
/// A buffer may be twice as large as its live records, plus this margin. The margin saves short queues many copies.
pub(super) const SLACK_BYTES: usize = 512;

/// Records are appended to the buffer wherever they belong in the order, so an insertion moves only offsets. A
/// record is the lengths of the name and the value, the name, the stamp and the value.
#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    records: Vec<u8>,
    /// The offsets of the live records, in the order of their names.
    offsets: VecDeque<u16>,
    /// The size of the removed records that are still in the buffer.
    dead_bytes: usize,
}

fn varint_bytes(number: usize) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

fn words_of(stamp: Stamp) -> [[u8; 8]; 3] {
    [stamp.time.bits(), stamp.actor.get(), stamp.seq].map(u64::to_le_bytes)
}

/// Returns the size of an element's record.
pub(super) fn record_bytes(Element { name, value, .. }: Element<'_>) -> usize {
    varint_bytes(name.len()) + varint_bytes(value.len()) + name.len() + STAMP_BYTES + value.len()
}

impl Chunk {
    /// Creates an empty chunk that records of `bytes` fill without growing it.
    pub(super) fn for_records_of(bytes: usize) -> Self {
        let count = CHUNK_BYTES_LIMIT / bytes;
        Self {
            records: Vec::with_capacity(count * bytes),
            offsets: VecDeque::with_capacity(count),
            dead_bytes: 0,
        }
    }

    /// Removes all elements, and keeps the capacity.
    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.offsets.clear();
        self.dead_bytes = 0;
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn live_bytes(&self) -> usize {
        self.records.len() - self.dead_bytes
    }

    pub(super) fn dead_bytes(&self) -> usize {
        self.dead_bytes
    }

    pub(super) fn heap_bytes(&self) -> usize {
        /// The reference counts, the sequence's entry, and the allocator's share of three allocations.
        const OVERHEAD_BYTES: usize = 80;
        OVERHEAD_BYTES + size_of::<Self>() + self.records.capacity() + 2 * self.offsets.capacity()
    }

    /// Returns whether a record of `bytes` can be inserted without compacting the chunk.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.records.len() + bytes <= CHUNK_BYTES_LIMIT
    }

    #[inline]
    pub(super) fn at(&self, within: usize) -> Element<'_> {
        let (name, rest, value_len) = self.record(self.offsets[within]);
        let (words, _) = rest[..STAMP_BYTES].as_chunks();
        let [time, actor, seq] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
        let stamp = Stamp { time: Hlc::from_bits(time), actor: ActorId::new(actor), seq };
        Element { name, stamp, value: &rest[STAMP_BYTES..][..value_len] }
    }

    #[inline]
    pub(super) fn name(&self, within: usize) -> &[u8] {
        self.record(self.offsets[within]).0
    }

    /// Returns a record's name, the bytes that follow the name, and the length of the value.
    #[inline]
    fn record(&self, offset: u16) -> (&[u8], &[u8], usize) {
        let mut rest = &self.records[usize::from(offset)..];
        let (name_len, value_len) = match *rest {
            [name_len @ 0..0x80, value_len @ 0..0x80, ..] => {
                rest = &rest[2..];
                (u64::from(name_len), u64::from(value_len))
            }
            _ => (varint::take(&mut rest), varint::take(&mut rest)),
        };
        let (name, rest) = rest.split_at(name_len as usize);
        (name, rest, value_len as usize)
    }

    /// Returns the number of leading elements whose names satisfy `is_before`.
    pub(super) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.offsets.partition_point(|offset| is_before(self.record(*offset).0))
    }

    /// Inserts an element. The chunk must be empty or [have room](Self::has_room). `is_push` says that the element goes to
    /// an end of a queue.
    pub(super) fn insert(&mut self, within: usize, element: Element<'_>, is_push: bool) {
        let offset = self.records.len();
        let bytes = record_bytes(element);
        if self.records.capacity() - offset < bytes {
            // More pushes are likely to follow at an end. Elsewhere, spare room would mostly stay unused.
            // Removed records still take room in the buffer, so they reduce the spare room that may be added.
            let spare =
                if is_push { offset.min(self.unused_limit().saturating_sub(self.dead_bytes)) } else { 0 };
            self.records.reserve_exact(spare.min(CHUNK_BYTES_LIMIT - offset).max(bytes));
        }
        let Element { name, stamp, value } = element;
        varint::put(&mut self.records, name.len() as u64);
        varint::put(&mut self.records, value.len() as u64);
        self.records.extend_from_slice(name);
        self.records.extend_from_slice(words_of(stamp).as_flattened());
        self.records.extend_from_slice(value);
        if !is_push {
            self.offsets.reserve_exact(1);
        }
        self.offsets.insert(within, offset as u16);
    }

    /// Replaces an element by one with the same name and a value of the same length.
    pub(super) fn overwrite(&mut self, within: usize, element: Element<'_>) {
        let end = usize::from(self.offsets[within]) + record_bytes(element);
        let value_at = end - element.value.len();
        self.records[value_at - STAMP_BYTES..value_at]
            .copy_from_slice(words_of(element.stamp).as_flattened());
        self.records[value_at..end].copy_from_slice(element.value);
    }

    pub(super) fn remove(&mut self, within: usize) {
        let offset = usize::from(self.offsets[within]);
        let bytes = record_bytes(self.at(within));
        self.offsets.remove(within);
        if offset + bytes == self.records.len() {
            self.records.truncate(offset);
        } else {
            self.dead_bytes += bytes;
        }
    }

    /// Returns the size of the buffer that holds no live record.
    pub(super) fn unused_bytes(&self) -> usize {
        self.records.capacity() - self.live_bytes()
    }

    /// Returns the most unused bytes that a chunk keeps. Growth and compaction both follow this limit.
    pub(super) fn unused_limit(&self) -> usize {
        self.live_bytes() + SLACK_BYTES
    }

    /// Frees the spare capacity.
    pub(super) fn shrink(&mut self) {
        self.records.shrink_to_fit();
        self.offsets.shrink_to_fit();
    }

    pub(super) fn elements(&self, range: Range<usize>) -> impl Iterator<Item = Element<'_>> + Clone {
        range.map(|within| self.at(within))
    }

    /// Creates a chunk without unused space. The elements must be in order and fit one chunk.
    pub(super) fn of<'a>(elements: impl Iterator<Item = Element<'a>> + Clone) -> Self {
        let records = Vec::with_capacity(elements.clone().map(record_bytes).sum());
        let offsets = VecDeque::with_capacity(elements.size_hint().0);
        let mut chunk = Self { records, offsets, dead_bytes: 0 };
        elements.for_each(|element| chunk.insert(chunk.len(), element, false));
        chunk
    }

    /// Returns a copy without unused space.
    pub(super) fn compacted(&self) -> Self {
        Self::of(self.elements(0..self.len()))
    }
}
