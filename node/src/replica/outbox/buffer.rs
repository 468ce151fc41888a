//! The records that one thread has encoded and not yet appended to the logs.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use rumour_crdt::{ActorId, Entry, Hlc, WriteRecord};

use super::ack_tracker::AckTracker;
use super::log::{Pending, Shared};
use super::peer::Priority;
use super::record::{DELTA, FOREIGN, LogRecord, PayloadForm, UNSTORED};

/// The maximum size of an entry that is copied into the logs.
pub(crate) const INLINE_BYTES_LIMIT: usize = 4096;
/// The approximate memory of a shared entry besides its [heap](Entry::heap_bytes). That is most of a patch.
const SHARED_OVERHEAD_BYTES: usize = 256;
/// The capacity above which an empty buffer is freed.
const IDLE_BYTES: usize = 256 * 1024;

/// A local change of a key that this node must send to the other owners.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum OutboundChange {
    /// The whole entry, which is read from the store.
    Whole,
    /// The key's header with only some contributions to its counter or collection, or a [patch](Entry::to_patch).
    Delta(Arc<Entry>),
}

impl OutboundChange {
    /// Creates a change from the contributions or the patch of one operation.
    pub(crate) fn contributed(entry: Entry) -> Self {
        Self::Delta(Arc::new(entry))
    }
}

/// A change in one of the forms in which writers have it.
#[derive(Clone, Copy)]
pub(crate) enum ChangePayload<'a> {
    Record(WriteRecord<'a>),
    /// A whole foreign key that is not in the store, with the [routing](super::Fanout::routing_for_unstored) that
    /// allowed that.
    Unstored(WriteRecord<'a>, u64),
    Change(&'a OutboundChange),
}

/// The key of a change, and how it must be delivered.
#[derive(Clone, Copy)]
pub(crate) struct KeyWrite<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) slot: u16,
    pub(crate) is_foreign: bool,
    pub(crate) priority: Priority,
    /// It must have [counted](AckTracker::add) the change.
    pub(crate) tracker: Option<&'a Arc<AckTracker>>,
}

/// Encoded records, with the information that is needed to append them.
#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    pub(super) items: Vec<Item>,
    pub(super) trackers: Vec<Arc<AckTracker>>,
    /// The payload that is being encoded.
    scratch: Vec<u8>,
    shared_bytes: usize,
    has_keys: bool,
    /// If there are unstored records: the routing for the first, and the time of the last.
    pub(super) unstored: Option<(u64, Hlc)>,
}

/// One record of a [`Buffer`].
pub(super) struct Item {
    encoded: Encoded,
    pub(super) slot: u16,
    pub(super) priority: Priority,
    /// An index into the buffer's trackers.
    pub(super) tracker: Option<usize>,
    /// Whether an earlier record of the same unit already has this change.
    pub(super) is_repeat: bool,
    /// Whether an owner's log had room, and whether that of a connected owner had none.
    pub(super) is_logged: Cell<bool>,
    pub(super) is_left_out: Cell<bool>,
}

struct Encoded {
    bytes: Range<usize>,
    time: Hlc,
    shared: Option<Shared>,
}

impl Buffer {
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns the approximate memory that the records take.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.shared_bytes + self.items.len() * size_of::<Item>()
    }

    /// Encodes a change that `writer` has made.
    #[inline]
    pub(crate) fn push(&mut self, write: KeyWrite<'_>, payload: ChangePayload<'_>, writer: ActorId) {
        let key = write.key;
        let flags = if write.is_foreign { FOREIGN } else { 0 };
        let encoded = match payload {
            ChangePayload::Record(record) => {
                let tag = PayloadForm::Write as u8 | flags | if record.is_delta() { DELTA } else { 0 };
                self.encode(LogRecord { tag, key, payload: record.as_bytes() }, record.newest().time)
            }
            ChangePayload::Unstored(record, routing) => {
                let tag = PayloadForm::Write as u8 | FOREIGN | UNSTORED;
                let time = record.newest().time;
                self.unstored = Some((self.unstored.map_or(routing, |(first, _)| first), time));
                self.encode(LogRecord { tag, key, payload: record.as_bytes() }, time)
            }
            ChangePayload::Change(OutboundChange::Delta(delta)) => {
                self.encode_entry(key, flags | DELTA, delta, writer)
            }
            ChangePayload::Change(OutboundChange::Whole) => {
                self.has_keys = true;
                self.encode(LogRecord { tag: PayloadForm::Key as u8 | flags, key, payload: &[] }, Hlc::MAX)
            }
        };
        let tracker = write.tracker.map(|tracker| {
            if !self.trackers.last().is_some_and(|last| Arc::ptr_eq(last, tracker)) {
                self.trackers.push(tracker.clone());
            }
            self.trackers.len() - 1
        });
        let KeyWrite { slot, priority, .. } = write;
        self.items.push(Item {
            encoded,
            slot,
            priority,
            tracker,
            is_repeat: false,
            is_logged: Default::default(),
            is_left_out: Default::default(),
        });
    }

    /// Adds an attachment for the owners of `slots`. It must be the last record.
    pub(crate) fn attach(&mut self, slots: &[u16], attachment: &[u8]) {
        let Encoded { bytes, time, .. } = self.encode(LogRecord::attachment(attachment), Hlc::MAX);
        self.items.extend(slots.iter().map(|slot| Item {
            encoded: Encoded { bytes: bytes.clone(), time, shared: None },
            slot: *slot,
            priority: Priority::Awaited,
            tracker: None,
            is_repeat: false,
            is_logged: Cell::new(true),
            is_left_out: Cell::new(false),
        }));
    }

    #[inline]
    fn encode(&mut self, record: LogRecord<'_>, time: Hlc) -> Encoded {
        let start = self.bytes.len();
        record.put(&mut self.bytes);
        Encoded { bytes: start..self.bytes.len(), time, shared: None }
    }

    fn encode_entry(&mut self, key: &[u8], flags: u8, entry: &Arc<Entry>, writer: ActorId) -> Encoded {
        let heap_bytes = entry.heap_bytes();
        let mut payload = std::mem::take(&mut self.scratch);
        // Links join the patches of a key, so an encoded one would never be sent.
        let inline = if heap_bytes <= INLINE_BYTES_LIMIT && !entry.is_patch() {
            LogRecord::of_entry(key, entry, writer, &mut payload)
        } else {
            None
        };
        let record = inline.unwrap_or(LogRecord { tag: PayloadForm::Shared as u8, key, payload: &[] });
        let mut encoded = self.encode(LogRecord { tag: record.tag | flags, ..record }, entry.newest().time);
        if inline.is_none() {
            let heap_bytes = heap_bytes + SHARED_OVERHEAD_BYTES;
            self.shared_bytes += heap_bytes;
            encoded.shared = Some(Shared { entry: entry.clone(), heap_bytes });
        }
        self.scratch = payload;
        encoded
    }

    /// Replaces the records by key with the entries that `read` returns for them. A unit needs each key only once.
    pub(crate) fn resolve_keys(
        &mut self,
        is_unit: bool,
        writer: ActorId,
        read: &dyn Fn(&[u8]) -> Option<Entry>,
    ) {
        if !self.has_keys {
            return;
        }
        let mut resolved = BTreeSet::new();
        let mut key = Vec::new();
        for index in 0..self.items.len() {
            let record = self.pending(&self.items[index]).record();
            if record.form() != PayloadForm::Key {
                continue;
            }
            let flags = record.tag & FOREIGN;
            record.key.clone_into(&mut key);
            if is_unit && !resolved.insert((key.clone(), self.items[index].tracker)) {
                self.items[index].is_repeat = true;
            } else if let Some(entry) = read(&key) {
                self.items[index].encoded = self.encode_entry(&key, flags, &Arc::new(entry), writer);
            }
        }
    }

    #[inline]
    pub(super) fn pending<'a>(&'a self, item: &'a Item) -> Pending<'a> {
        let Encoded { bytes, time, shared } = &item.encoded;
        Pending { bytes: &self.bytes[bytes.clone()], time: *time, shared: shared.as_ref() }
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = u16> {
        self.items.iter().map(|item| item.slot)
    }

    /// Returns the keys for which the log of a connected owner, or of every owner, had no room. Sync cannot be relied
    /// on for them: it does not copy a key that the receiving owner has since evicted, or that only reached a former
    /// owner that is dropping the slot.
    pub(crate) fn unlogged(&self) -> impl Iterator<Item = &[u8]> {
        let unlogged = self.items.iter().filter(|item| !item.is_logged.get() || item.is_left_out.get());
        unlogged.map(|item| self.pending(item).record().key)
    }

    pub(crate) fn has_unstored(&self) -> bool {
        self.unstored.is_some()
    }

    pub(crate) fn unstored_records(&self) -> impl Iterator<Item = LogRecord<'_>> {
        self.items.iter().map(|item| self.pending(item).record()).filter(|record| record.is_unstored())
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() + self.items.capacity() * size_of::<Item>() > IDLE_BYTES {
            *self = Self::default();
        }
        self.bytes.clear();
        self.items.clear();
        self.trackers.clear();
        self.shared_bytes = 0;
        self.has_keys = false;
        self.unstored = None;
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::Minter;

    use super::*;

    const WRITER: ActorId = ActorId::new(1);

    fn write_of(key: &[u8]) -> KeyWrite<'_> {
        KeyWrite { key, slot: 0, is_foreign: true, priority: Priority::Normal, tracker: None }
    }

    fn value(bytes: usize) -> Entry {
        Entry::value(vec![b'v'; bytes].into(), None, Minter::new(WRITER).mint(1_000, None), None)
    }

    #[test]
    fn keys_are_replaced_by_their_entries_and_a_unit_reads_each_once() {
        let read = |key: &[u8]| match key {
            b"small" => Some(value(1)),
            b"large" => Some(value(2 * INLINE_BYTES_LIMIT)),
            _ => None,
        };
        for is_unit in [false, true] {
            let mut buffer = Buffer::default();
            for key in ["small", "large", "absent", "small"] {
                buffer.push(write_of(key.as_bytes()), ChangePayload::Change(&OutboundChange::Whole), WRITER);
            }
            buffer.resolve_keys(is_unit, WRITER, &read);
            let records = [0, 1, 2, 3].map(|index| buffer.pending(&buffer.items[index]).record());
            assert_eq!(records.map(|record| record.form().is_inline()), [true, false, false, !is_unit]);
            assert_eq!((records[1].form(), records[2].form()), (PayloadForm::Shared, PayloadForm::Key));
            assert!(records.iter().all(|record| record.tag & FOREIGN != 0 && !record.is_delta()));
            assert_eq!(buffer.items[3].is_repeat, is_unit);
            assert!((2 * INLINE_BYTES_LIMIT..3 * INLINE_BYTES_LIMIT).contains(&buffer.bytes()));
            buffer.clear();
            assert_eq!(buffer.bytes(), 0);
        }
    }

    #[test]
    fn unstored_records_keep_the_routing_of_the_first() {
        let (entry, mut bytes, mut buffer) = (value(1), Vec::new(), Buffer::default());
        assert!(WriteRecord::encode(&entry, WRITER, &mut bytes));
        let record = WriteRecord::parse(&bytes, WRITER).unwrap();
        buffer.push(write_of(b"stored"), ChangePayload::Record(record), WRITER);
        assert!(!buffer.has_unstored());
        for routing in [5, 6] {
            buffer.push(write_of(b"unstored"), ChangePayload::Unstored(record, routing), WRITER);
        }
        assert!(buffer.has_unstored());
        assert_eq!((buffer.unstored, buffer.unstored_records().count()), (Some((5, entry.newest().time)), 2));
    }
}
