//! A small entry that is not a plain register, such as a counter or a short hash, in one allocation.
//!
//! The [common header and the key](super::compact) are followed by the entry's version, its last writes and its
//! [packed form](PackedEntry). The last writes are omitted if they are only the entry's newest write.
//!
//! Most writes change the length by a byte or two. The record is therefore padded to fill its allocation, so that it
//! rarely needs another one.

use std::fmt;
use std::sync::OnceLock;

use bytes::{Buf, Bytes};
use rumour_crdt::varint::{self, unzigzag, zigzag};
use rumour_crdt::{ElementRef, Entry, Hlc, PackedEntry, Stamp};

use super::compact::{Compact, PACKED};
use super::usable;
use crate::replica::store::coherence::last_writes::LastWrites;
use crate::replica::store::layout::actors::Actors;

/// Flag: the last writes are listed after their length in bytes, each as an actor's number and the distance from the
/// newest write.
const LISTS_WRITES: u8 = 1 << 2;
/// The remaining flags hold the number of padding bytes.
const PADDING_SHIFT: u8 = 3;

/// A view of a packed record.
#[derive(Clone, Copy)]
pub(super) struct Packed<'a> {
    pub(super) version: u64,
    /// The listed last writes.
    writes: Option<&'a [u8]>,
    pub(super) entry: PackedEntry<'a>,
}

/// The parts of a record between its key and its packed entry.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) version: u64,
    pub(super) writes: &'a LastWrites,
    /// The entry's newest stamp.
    pub(super) newest: Stamp,
}

/// A packed record that is unpacked only if a reader needs more than its packed form offers.
pub(crate) struct LazyEntry<'a> {
    packed: Packed<'a>,
    actors: &'a Actors,
    entry: OnceLock<Entry>,
}

impl<'a> Packed<'a> {
    /// Encodes an entry, in the allocation of `spare` if that has the right size. Returns `None` if the entry
    /// has no packed form.
    pub(super) fn encode(
        key: &[u8],
        entry: &Entry,
        writes: &LastWrites,
        access: u16,
        actors: &mut Actors,
        spare: Option<Compact>,
    ) -> Option<Compact> {
        Compact::build(spare, |out| {
            let head = Head { version: entry.version(), writes, newest: entry.newest() };
            Self::write(out, key, access, head, actors, |out, actors| {
                entry.pack(out, &mut |actor| actors.intern(actor))
            })
        })
    }

    /// Replaces the content of `out` by a record. `entry` appends the packed entry, and returns whether there is one.
    pub(super) fn write(
        out: &mut Vec<u8>,
        key: &[u8],
        access: u16,
        head: Head<'_>,
        actors: &mut Actors,
        entry: impl FnOnce(&mut Vec<u8>, &mut Actors) -> bool,
    ) -> Option<()> {
        Compact::begin(out, PACKED, key, access);
        let flags = head.write(out, actors)?;
        entry(out, actors).then_some(())?;
        let (len, flags) = padded(out.len(), flags);
        out.resize(len, 0);
        out[0] = flags;
        Some(())
    }

    /// Replaces all that follows a record's key. `out` holds the new packed entry, and is used as a buffer.
    #[inline(always)]
    pub(super) fn replace(
        record: &mut Compact,
        head: Head<'_>,
        out: &mut Vec<u8>,
        actors: &mut Actors,
    ) -> Option<()> {
        let entry_len = out.len();
        let flags = head.write(out, actors)?;
        let (entry, head) = out.split_at(entry_len);
        let start = record.key_end();
        let (len, flags) = padded(start + out.len(), flags);
        let bytes = record.resized(len);
        bytes[0] = flags;
        bytes[start..][..head.len()].copy_from_slice(head);
        bytes[start + head.len()..][..entry.len()].copy_from_slice(entry);
        Some(())
    }

    /// Reads the bytes that follow the key.
    #[inline(always)]
    pub(super) fn new(flags: u8, bytes: &'a [u8]) -> Self {
        let mut bytes = &bytes[..bytes.len() - usize::from(flags >> PADDING_SHIFT)];
        let version = bytes.get_u64_le();
        let mut writes = None;
        if flags & LISTS_WRITES != 0 {
            let len = bytes.get_u8();
            writes = bytes.split_off(..usize::from(len));
        }
        Self { version, writes, entry: PackedEntry::new(bytes) }
    }

    pub(super) fn stamp(&self, actors: &Actors) -> Stamp {
        self.entry.stamp(&|number| actors.get(number))
    }

    pub(super) fn unpack(&self, actors: &Actors) -> Entry {
        self.entry.unpack(&|number| actors.get(number))
    }

    /// Replaces `writes` by the last writes. `newest` is the newest stamp of the unpacked entry.
    #[inline(always)]
    pub(super) fn read_writes(&self, newest: Stamp, actors: &Actors, writes: &mut LastWrites) {
        writes.clear();
        let Some(mut bytes) = self.writes else { return writes.push(newest.actor, newest.time) };
        while !bytes.is_empty() {
            let writer = actors.get(varint::take(&mut bytes) as u16);
            writes.push(
                writer,
                Hlc::from_bits(newest.time.bits().wrapping_sub(unzigzag(varint::take(&mut bytes)))),
            );
        }
    }
}

impl Head<'_> {
    /// Appends these parts, and returns the record's flags. Returns `None` if the last writes take too many bytes.
    #[inline(always)]
    fn write(self, out: &mut Vec<u8>, actors: &mut Actors) -> Option<u8> {
        out.extend_from_slice(&self.version.to_le_bytes());
        if self.writes.as_slice() == [(self.newest.actor, self.newest.time)] {
            return Some(PACKED);
        }
        let len_at = out.len();
        out.push(0);
        for (writer, time) in self.writes.as_slice() {
            varint::put(out, actors.intern(*writer)?.into());
            varint::put(out, zigzag(self.newest.time.bits().wrapping_sub(time.bits())));
        }
        out[len_at] = u8::try_from(out.len() - len_at - 1).ok()?;
        Some(PACKED | LISTS_WRITES)
    }
}

/// Returns the length and the flags of a record of `len` bytes after padding.
#[inline(always)]
fn padded(len: usize, flags: u8) -> (usize, u8) {
    let padded = usable(len);
    (padded, flags | ((padded - len) as u8) << PADDING_SHIFT)
}

impl<'a> LazyEntry<'a> {
    #[inline]
    pub(super) fn new(packed: Packed<'a>, actors: &'a Actors) -> Self {
        Self { packed, actors, entry: OnceLock::new() }
    }

    pub(crate) fn packed(&self) -> PackedEntry<'a> {
        self.packed.entry
    }

    pub(crate) fn entry(&self) -> &Entry {
        self.entry.get_or_init(|| self.packed.unpack(self.actors))
    }

    pub(crate) fn version(&self) -> u64 {
        self.packed.version
    }

    pub(crate) fn newest(&self) -> Stamp {
        self.packed.entry.newest(&|number| self.actors.get(number))
    }

    pub(crate) fn text(&self) -> Option<Bytes> {
        self.packed.entry.text(&|number| self.actors.get(number))
    }

    pub(crate) fn element(&self, name: &[u8]) -> Option<ElementRef<'a>> {
        self.packed.entry.element(name, &|number| self.actors.get(number))
    }
}

impl fmt::Debug for LazyEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry().fmt(f)
    }
}
