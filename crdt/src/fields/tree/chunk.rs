//! A leaf of the tree: up to 128 consecutive records, most of them in one buffer.

use std::ops::Range;
use std::sync::OnceLock;

use super::{Attachment, equal_keys};
use crate::fields::{FieldName, Name};

/// A longer name is not copied into a buffer, so that all trees of a collection share it.
pub(in crate::fields) const NAME_BYTES_LIMIT: usize = 128;
/// The maximum size of the bytes that follow the name in a buffer.
pub(in crate::fields) const TAIL_BYTES_LIMIT: usize = u8::MAX as usize;
/// A chunk that exceeds this number of records, or [`BYTES_LIMIT`], is split.
const RECORDS_LIMIT: usize = 128;
const BYTES_LIMIT: usize = 8192;
/// The lengths of the name and the tail.
const HEADER_BYTES: usize = 2;
/// The maximum number of slots by which a chunk grows at a time. Doubling would waste a third of them.
const GROWTH: usize = 16;
/// Flag in [`Slot::at`] for an index into [`Chunk::whole`].
const WHOLE: u16 = 1 << 15;

/// Records are appended to the buffer wherever they belong in the order, so an insertion moves only slots.
#[derive(Clone)]
pub(super) struct Chunk<T> {
    /// Sorted by key, then by name.
    slots: Vec<Slot>,
    /// The header, the name and the tail of each packed record.
    bytes: Vec<u8>,
    /// The size of the parts of the buffer that belong to no record any more.
    dead_bytes: usize,
    whole: Vec<(FieldName, T)>,
    /// The heap usage of the attachments in `whole`.
    attached_bytes: usize,
    lent: Lent<T>,
}

#[derive(Clone, Copy)]
struct Slot {
    /// A `u64` would pad the slot from 10 bytes to 16.
    key: [u8; 8],
    /// An offset in the buffer, unless it has the flag [`WHOLE`].
    at: u16,
}

/// The packed records that [`Record::lend`] has decoded since the chunk last changed, by slot.
struct Lent<T>(OnceLock<Box<[LentRecord<T>]>>);

type LentRecord<T> = OnceLock<Box<(FieldName, T)>>;

/// A record in its chunk.
pub(in crate::fields) struct Record<'a, T> {
    pub(super) chunk: &'a Chunk<T>,
    pub(super) slot: usize,
}

/// The name and the contents of a record.
pub(in crate::fields) enum Stored<'a, T> {
    Packed { name: &'a [u8], tail: &'a [u8] },
    Whole(&'a FieldName, &'a T),
}

/// The contents of a record that is to be stored.
pub(in crate::fields) enum Contents<'a, T> {
    /// The name and these bytes must be within [`NAME_BYTES_LIMIT`] and [`TAIL_BYTES_LIMIT`].
    Packed(&'a [u8]),
    Whole(FieldName, T),
}

impl Slot {
    #[inline]
    fn key(&self) -> u64 {
        u64::from_ne_bytes(self.key)
    }

    #[inline]
    fn whole(self) -> Option<usize> {
        self.at.checked_sub(WHOLE).map(usize::from)
    }
}

/// Returns the room to leave for further records in a buffer with `live` bytes.
fn spare_bytes(live: usize) -> usize {
    (live / 5).max(live.min(256))
}

/// Returns the packed record that starts at an offset.
#[inline]
fn record_at(bytes: &[u8], offset: u16) -> &[u8] {
    let rest = &bytes[usize::from(offset)..];
    &rest[..HEADER_BYTES + usize::from(rest[0]) + usize::from(rest[1])]
}

/// Appends a packed record and returns its offset.
fn append(bytes: &mut Vec<u8>, record: &[u8]) -> u16 {
    bytes.extend_from_slice(record);
    (bytes.len() - record.len()) as u16
}

impl<T> Chunk<T> {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    fn live_bytes(&self) -> usize {
        self.bytes.len() - self.dead_bytes
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len() > RECORDS_LIMIT || self.live_bytes() > BYTES_LIMIT
    }

    pub(super) fn is_sparse(&self) -> bool {
        self.len() < RECORDS_LIMIT / 4 && self.live_bytes() < BYTES_LIMIT / 4
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let whole = self.whole.capacity() * size_of::<(FieldName, T)>() + self.attached_bytes;
        self.slots.capacity() * size_of::<Slot>() + self.bytes.capacity() + whole
    }

    #[inline]
    fn stored(&self, slot: Slot) -> Stored<'_, T> {
        if let Some(at) = slot.whole() {
            return Stored::Whole(&self.whole[at].0, &self.whole[at].1);
        }
        let record = record_at(&self.bytes, slot.at);
        let (name, tail) = record[HEADER_BYTES..].split_at(usize::from(record[0]));
        Stored::Packed { name, tail }
    }

    #[inline]
    fn name(&self, slot: Slot) -> Name<'_> {
        match self.stored(slot) {
            Stored::Packed { name, .. } => name.into(),
            Stored::Whole(name, _) => name.into(),
        }
    }

    /// Returns the slots of the records with this key.
    #[inline]
    pub(super) fn with_key(&self, key: u64) -> Range<usize> {
        equal_keys(&self.slots, key, Slot::key)
    }

    /// Returns the slot of a record, or else the slot that it would get.
    pub(super) fn search(&self, key: u64, name: &[u8]) -> Result<usize, usize> {
        let Range { start, end } = self.with_key(key);
        let found = self.slots[start..end].binary_search_by(|slot| self.name(*slot).as_bytes().cmp(name));
        found.map(|at| start + at).map_err(|at| start + at)
    }

    fn packed_bytes(&self, slot: Slot) -> usize {
        if slot.whole().is_some() { 0 } else { record_at(&self.bytes, slot.at).len() }
    }

    /// Moves the packed records to a new buffer that has room for `room` more bytes.
    fn compact(&mut self, room: usize) {
        let mut bytes = Vec::with_capacity(self.live_bytes() + room);
        for slot in self.slots.iter_mut().filter(|slot| slot.whole().is_none()) {
            slot.at = append(&mut bytes, record_at(&self.bytes, slot.at));
        }
        self.bytes = bytes;
        self.dead_bytes = 0;
    }
}

impl<T: Attachment> Chunk<T> {
    /// Inserts, replaces or removes a record. `found` is the result of its [search](Self::search).
    pub(super) fn set(
        &mut self,
        found: Result<usize, usize>,
        key: u64,
        name: &[u8],
        contents: Option<Contents<'_, T>>,
    ) {
        self.lent.0.take();
        match (found, contents) {
            (Ok(slot), Some(contents)) => self.replace(slot, name, contents),
            (Ok(slot), None) => self.remove(slot),
            (Err(_), None) => {}
            (Err(slot), Some(contents)) => {
                let at = self.store(name, contents);
                if self.len() == self.slots.capacity() {
                    self.slots.reserve_exact(self.len().clamp(2, GROWTH));
                }
                self.slots.insert(slot, Slot { key: key.to_ne_bytes(), at });
            }
        }
    }

    fn replace(&mut self, slot: usize, name: &[u8], contents: Contents<'_, T>) {
        let old = self.slots[slot];
        match (old.whole(), contents) {
            (None, Contents::Packed(tail))
                if HEADER_BYTES + name.len() + tail.len() <= self.packed_bytes(old) =>
            {
                let record = &mut self.bytes[usize::from(old.at)..];
                self.dead_bytes += usize::from(record[1]) - tail.len();
                record[1] = tail.len() as u8;
                record[HEADER_BYTES + name.len()..][..tail.len()].copy_from_slice(tail);
            }
            (Some(at), Contents::Whole(_, new)) => {
                self.attached_bytes += new.attached_bytes(name);
                self.attached_bytes -= std::mem::replace(&mut self.whole[at].1, new).attached_bytes(name);
            }
            (_, contents) => {
                // Storing may move the old record, so its slot is read again.
                let at = self.store(name, contents);
                let old = self.slots[slot];
                self.slots[slot].at = at;
                self.release(old);
            }
        }
    }

    fn remove(&mut self, slot: usize) {
        let old = self.slots.remove(slot);
        self.release(old);
        if self.slots.capacity() - self.len() > 2 * GROWTH {
            self.slots.shrink_to(self.len() + GROWTH / 2);
        }
    }

    /// Stores a record that has no slot yet, and returns its [`Slot::at`].
    fn store(&mut self, name: &[u8], contents: Contents<'_, T>) -> u16 {
        match contents {
            Contents::Packed(tail) => {
                let bytes = HEADER_BYTES + name.len() + tail.len();
                if self.bytes.capacity() - self.bytes.len() < bytes {
                    let room = bytes.max(spare_bytes(self.live_bytes()));
                    if self.dead_bytes == 0 { self.bytes.reserve_exact(room) } else { self.compact(room) }
                }
                let offset = append(&mut self.bytes, &[name.len() as u8, tail.len() as u8]);
                self.bytes.extend_from_slice(name);
                self.bytes.extend_from_slice(tail);
                offset
            }
            Contents::Whole(name, attachment) => {
                if self.whole.len() == self.whole.capacity() {
                    self.whole.reserve_exact(self.whole.len().clamp(1, GROWTH / 2));
                }
                self.attached_bytes += attachment.attached_bytes(&name);
                self.whole.push((name, attachment));
                WHOLE + (self.whole.len() - 1) as u16
            }
        }
    }

    /// Frees a record that has lost its slot.
    fn release(&mut self, old: Slot) {
        let Some(at) = old.whole() else {
            self.dead_bytes += self.packed_bytes(old);
            if self.bytes.capacity() > self.live_bytes() + 2 * spare_bytes(self.live_bytes()) {
                self.compact(0);
            }
            return;
        };
        let (name, attachment) = self.whole.swap_remove(at);
        self.attached_bytes -= attachment.attached_bytes(&name);
        let last = Some(self.whole.len());
        if let Some(moved) = self.slots.iter_mut().find(|slot| slot.whole() == last) {
            moved.at = old.at;
        }
        if self.whole.capacity() - self.whole.len() > self.whole.len().min(GROWTH) {
            self.whole.shrink_to_fit();
        }
    }

    /// Appends copies of some records of a chunk, which must follow all of this chunk's records.
    fn extend(&mut self, from: &Self, slots: &[Slot]) {
        self.slots.reserve_exact(slots.len());
        self.bytes.reserve_exact(slots.iter().map(|slot| from.packed_bytes(*slot)).sum());
        self.whole.reserve_exact(slots.iter().filter(|slot| slot.whole().is_some()).count());
        for slot in slots {
            let at = match from.stored(*slot) {
                Stored::Packed { .. } => append(&mut self.bytes, record_at(&from.bytes, slot.at)),
                Stored::Whole(name, whole) => self.store(name, Contents::Whole(name.clone(), whole.clone())),
            };
            self.slots.push(Slot { at, ..*slot });
        }
    }

    fn copy(&self, slots: &[Slot]) -> Self {
        let mut copy = Self::default();
        copy.extend(self, slots);
        copy
    }

    /// Appends the records of the next chunk.
    pub(super) fn join(&mut self, next: &Self) {
        *self = self.copy(&self.slots);
        self.extend(next, &next.slots);
    }

    /// Splits off the upper half of an overfull chunk.
    pub(super) fn split(&mut self) -> Self {
        // The halves balance both the number of records and their size, because either can fill a chunk.
        const SLOT_WEIGHT: usize = BYTES_LIMIT / RECORDS_LIMIT;
        let half = (self.len() * SLOT_WEIGHT + self.live_bytes()) / 2;
        let mut weight = 0;
        let is_lower = |slot: &&Slot| {
            weight += SLOT_WEIGHT + self.packed_bytes(**slot);
            weight <= half
        };
        let (lower, upper) = self.slots.split_at(self.slots.iter().take_while(is_lower).count());
        let upper = self.copy(upper);
        *self = self.copy(lower);
        upper
    }
}

impl<T> Default for Chunk<T> {
    fn default() -> Self {
        Self {
            slots: Default::default(),
            bytes: Default::default(),
            dead_bytes: 0,
            whole: Default::default(),
            attached_bytes: 0,
            lent: Lent(OnceLock::new()),
        }
    }
}

impl<T> Clone for Lent<T> {
    /// A chunk is cloned in order to be changed, which discards the decoded records.
    fn clone(&self) -> Self {
        Self(OnceLock::new())
    }
}

impl<'a, T> Record<'a, T> {
    #[inline]
    pub(in crate::fields) fn key(self) -> u64 {
        self.chunk.slots[self.slot].key()
    }

    #[inline]
    pub(in crate::fields) fn name(self) -> Name<'a> {
        self.chunk.name(self.chunk.slots[self.slot])
    }

    #[inline]
    pub(in crate::fields) fn stored(self) -> Stored<'a, T> {
        self.chunk.stored(self.chunk.slots[self.slot])
    }

    /// Returns references to the record in its general form. For a packed record, the chunk keeps the result
    /// of `decode` until it changes. That memory is not counted, because the reported size of a collection
    /// must not change while it is shared.
    pub(in crate::fields) fn lend(self, decode: impl FnOnce() -> T) -> (&'a FieldName, &'a T) {
        match self.stored() {
            Stored::Whole(name, whole) => (name, whole),
            Stored::Packed { name, .. } => {
                let cells = || self.chunk.slots.iter().map(|_| OnceLock::new()).collect();
                let cell = &self.chunk.lent.0.get_or_init(cells)[self.slot];
                let (name, whole) = &**cell.get_or_init(|| Box::new((name.into(), decode())));
                (name, whole)
            }
        }
    }
}

impl<T> Clone for Record<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Record<'_, T> {}
