//! The unacknowledged bytes of one peer's log. An offset counts all bytes that were ever appended.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc};
use smallvec::SmallVec;

use super::record::{ATTACHMENT, FOLLOWS, FOREIGN, LogRecord, PayloadForm, Records, UNSTORED};

/// A segment ends with the unit that reaches this size or this number of records.
const SEGMENT_BYTES: usize = 192 * 1024;
const SEGMENT_RECORDS: usize = 2048;
/// The number of unsent records that are worth a frame, however many are in flight.
pub(super) const FULL_RECORDS: usize = SEGMENT_RECORDS / 2;

/// An encoded record that is about to be appended.
#[derive(Clone, Copy)]
pub(super) struct Pending<'a> {
    pub(super) bytes: &'a [u8],
    /// The time of its write, or [`Hlc::MAX`] for a record by key.
    pub(super) time: Hlc,
    pub(super) shared: Option<&'a Shared>,
}

/// The entry of a record of the form [`PayloadForm::Shared`].
#[derive(Debug, Clone)]
pub(super) struct Shared {
    pub(super) entry: Arc<Entry>,
    pub(super) heap_bytes: usize,
}

/// Consecutive records, which a link takes together.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) start: u64,
    bytes: Bytes,
    pub(crate) summary: Summary,
}

/// The facts that let a link handle a segment without reading its records.
#[derive(Debug, Clone)]
pub(crate) struct Summary {
    /// Attachments are not counted, here or in the log.
    pub(crate) records: usize,
    /// No write in the segment is earlier. Records by key have no time.
    pub(crate) oldest: Hlc,
    /// Whether a record may not be [inline](PayloadForm::is_inline).
    pub(crate) has_references: bool,
    /// Whether a record [may release](LogRecord::may_release) a foreign copy.
    pub(crate) may_release: bool,
    /// The large entries, by the offsets of their records.
    shared: Vec<(u64, Shared)>,
}

/// Segments in flight, then unsent ones, and then the tail to which records are appended.
#[derive(Default)]
pub(super) struct Log {
    segments: VecDeque<Segment>,
    tail: Vec<u8>,
    tail_summary: Summary,
    acknowledged: u64,
    /// Always the start of a segment or of the tail.
    sent: u64,
    end: u64,
    records: usize,
    unsent_records: usize,
    shared_bytes: usize,
    /// The end of the last [unstored](LogRecord::is_unstored) record, and the offset before which all have been stored.
    unstored_end: u64,
    stored_until: u64,
}

impl<'a> Pending<'a> {
    #[inline]
    pub(super) fn form(&self) -> PayloadForm {
        PayloadForm::of(self.bytes[0])
    }

    #[inline]
    pub(super) fn is_attachment(&self) -> bool {
        self.bytes[0] & ATTACHMENT != 0
    }

    #[inline]
    pub(super) fn is_unstored(&self) -> bool {
        self.bytes[0] & UNSTORED != 0
    }

    pub(super) fn record(&self) -> LogRecord<'a> {
        LogRecord::take(&mut { self.bytes }).unwrap_or_else(|| unreachable!("this node has encoded it"))
    }

    /// Returns the memory that the record takes in a log.
    #[inline]
    pub(super) fn weight(&self) -> usize {
        self.bytes.len() + self.shared.map_or(0, |shared| shared.heap_bytes)
    }
}

impl Default for Summary {
    fn default() -> Self {
        Self { records: 0, oldest: Hlc::MAX, has_references: false, may_release: false, shared: Vec::new() }
    }
}

impl Segment {
    pub(crate) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    pub(crate) fn records(&self) -> Records<'_> {
        Records::new(self.start, &self.bytes)
    }

    pub(crate) fn slice(&self, offsets: Range<u64>) -> Bytes {
        self.bytes.slice((offsets.start - self.start) as usize..(offsets.end - self.start) as usize)
    }

    /// Returns a key of one of the segment's records without copying it.
    pub(crate) fn share(&self, key: &[u8]) -> Bytes {
        self.bytes.slice_ref(key)
    }

    /// Returns the entry of the record at `offset`, if that has the form [`PayloadForm::Shared`].
    pub(crate) fn shared(&self, offset: u64) -> Option<&Arc<Entry>> {
        let shared = &self.summary.shared;
        shared.binary_search_by_key(&offset, |(at, _)| *at).ok().map(|index| &shared[index].1.entry)
    }

    /// Removes and returns the records from `offset` on.
    fn split_off(&mut self, offset: u64) -> Self {
        let bytes = self.bytes.split_off((offset - self.start) as usize);
        let kept = self.records().changes().count();
        let summary = &mut self.summary;
        let shared = summary.shared.split_off(summary.shared.partition_point(|(at, _)| *at < offset));
        let records = std::mem::replace(&mut summary.records, kept) - kept;
        Self { start: offset, bytes, summary: Summary { records, shared, ..*summary } }
    }
}

impl Log {
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn records(&self) -> usize {
        self.records
    }

    pub(super) fn unsent_records(&self) -> usize {
        self.unsent_records
    }

    /// Returns the size of the records and of the entries that they refer to.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        (self.end - self.acknowledged) as usize + self.shared_bytes
    }

    pub(super) fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// Returns whether the unsent records would fill a frame.
    pub(super) fn fills_frame(&self) -> bool {
        self.unsent_records >= FULL_RECORDS || self.end - self.sent >= SEGMENT_BYTES as u64
    }

    /// Returns a time that no write in the log precedes.
    pub(super) fn oldest(&self) -> Hlc {
        self.segments.iter().map(|segment| segment.summary.oldest).fold(self.tail_summary.oldest, Hlc::min)
    }

    /// Appends a record and returns its offset. If it `follows` the last one, they stay in one segment.
    #[inline]
    pub(super) fn append(&mut self, pending: Pending<'_>, follows: bool) -> u64 {
        if !follows && (self.tail.len() >= SEGMENT_BYTES || self.tail_summary.records >= SEGMENT_RECORDS) {
            self.seal();
        }
        let offset = self.end;
        let at = self.tail.len();
        let summary = &mut self.tail_summary;
        self.tail.extend_from_slice(pending.bytes);
        if follows {
            self.tail[at] |= FOLLOWS;
        }
        let counted = usize::from(!pending.is_attachment());
        summary.records += counted;
        summary.oldest = summary.oldest.min(pending.time);
        summary.has_references |= !pending.form().is_inline();
        summary.may_release |=
            pending.bytes[0] & (FOREIGN | UNSTORED) == FOREIGN || pending.form() == PayloadForm::Key;
        if let Some(shared) = pending.shared {
            self.shared_bytes += shared.heap_bytes;
            summary.shared.push((offset, shared.clone()));
        }
        self.end += pending.bytes.len() as u64;
        if pending.is_unstored() {
            self.unstored_end = self.end;
        }
        self.records += counted;
        self.unsent_records += counted;
        offset
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            // The next segment is probably as long as this one.
            let start = self.tail_start();
            let next = Vec::with_capacity(self.tail.len().min(SEGMENT_BYTES) * 9 / 8);
            let mut bytes = std::mem::replace(&mut self.tail, next);
            if bytes.capacity() > 2 * bytes.len() {
                bytes.shrink_to_fit();
            }
            let summary = std::mem::take(&mut self.tail_summary);
            self.segments.push_back(Segment { start, bytes: bytes.into(), summary });
        }
    }

    fn tail_start(&self) -> u64 {
        self.end - self.tail.len() as u64
    }

    fn segment_at(&self, offset: u64) -> usize {
        self.segments.partition_point(|segment| segment.end() <= offset)
    }

    /// Returns the first unsent segment, which counts as sent from now on.
    pub(super) fn take(&mut self) -> Option<Segment> {
        if self.sent == self.tail_start() {
            self.seal();
        }
        let segment = self.segments.get(self.segment_at(self.sent))?.clone();
        self.sent = segment.end();
        self.unsent_records -= segment.summary.records;
        Some(segment)
    }

    /// Makes the records from `offset` on unsent again. It must lie in the segment that was taken last.
    pub(super) fn give_back(&mut self, offset: u64) {
        let mut index = self.segment_at(offset);
        if self.segments[index].start < offset {
            let rest = self.segments[index].split_off(offset);
            index += 1;
            self.segments.insert(index, rest);
        }
        self.sent = offset;
        self.unsent_records += self.segments[index].summary.records;
    }

    /// Makes all records unsent again. Later ones begin a new segment.
    pub(super) fn rewind(&mut self) {
        self.seal();
        self.sent = self.acknowledged;
        self.unsent_records = self.records;
    }

    /// Removes and returns the segments before `offset`, which must have been sent.
    pub(super) fn acknowledge(&mut self, offset: u64) -> SmallVec<Segment, 1> {
        let mut segments = SmallVec::new();
        while let Some(mut segment) = self.segments.pop_front_if(|segment| segment.end() <= offset) {
            segment.summary.may_release |= segment.start < self.stored_until;
            self.records -= segment.summary.records;
            self.shared_bytes -= segment.summary.shared.iter().map(|(_, it)| it.heap_bytes).sum::<usize>();
            segments.push(segment);
        }
        self.acknowledged = offset;
        segments
    }

    /// Appends the unstored records to `records`. They count as stored from now on.
    pub(super) fn take_unstored(&mut self, records: &mut Vec<u8>) {
        let from = self.stored_until.max(self.acknowledged);
        if from < self.unstored_end {
            let unstored = self.records_from(from).filter(|(_, record)| record.is_unstored());
            unstored.for_each(|(_, record)| record.put(records));
            self.stored_until = self.unstored_end;
        }
    }

    /// Drops all records. Offsets are not used again.
    pub(super) fn clear(&mut self) {
        *self = Self { acknowledged: self.end, sent: self.end, end: self.end, ..Self::default() };
    }

    pub(super) fn segments_before(&self, offset: u64) -> impl Iterator<Item = &Segment> {
        self.segments.range(..self.segment_at(offset))
    }

    /// Returns the changes from `offset` on.
    pub(super) fn records_from(&self, offset: u64) -> impl Iterator<Item = (u64, LogRecord<'_>)> {
        let segments = self.segments.range(self.segment_at(offset)..);
        let parts = segments.map(|segment| (segment.start, &segment.bytes[..]));
        parts.chain([(self.tail_start(), &self.tail[..])]).flat_map(move |(start, bytes)| {
            Records::new(start.max(offset), &bytes[offset.saturating_sub(start) as usize..]).changes()
        })
    }
}
