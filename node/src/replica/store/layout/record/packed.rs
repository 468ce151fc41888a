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
        out.extend_from_slice(&head.version.to_le_bytes());
        let writes_at = out.len();
        list_writes(head.writes, head.newest, actors, out)?;
        let lists_writes = out.len() > writes_at;
        entry(out, actors).then_some(())?;
        let (len, flags) = padded(out.len(), lists_writes);
        out.resize(len, 0);
        out[0] = flags;
        Some(())
    }

    /// Replaces all that follows a record's key. `writes` is what [`list_writes`] has appended.
    #[inline(always)]
    pub(super) fn replace(record: &mut Compact, version: u64, writes: &[u8], entry: &[u8]) {
        let key_end = record.key_end();
        let writes_at = key_end + size_of::<u64>();
        let entry_at = writes_at + writes.len();
        let (len, flags) = padded(entry_at + entry.len(), !writes.is_empty());
        let bytes = record.reallocated_after(key_end, len);
        bytes[0] = flags;
        bytes[key_end..writes_at].copy_from_slice(&version.to_le_bytes());
        if !writes.is_empty() {
            bytes[writes_at..entry_at].copy_from_slice(writes);
        }
        bytes[entry_at..][..entry.len()].copy_from_slice(entry);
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

    /// Returns whether the last writes are only the entry's newest write.
    pub(super) fn has_one_writer(&self) -> bool {
        self.writes.is_none()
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

/// Appends the last writes, unless they are only the entry's `newest` write. Returns `None` if they take too many bytes,
/// or if a writer gets no number.
pub(super) fn list_writes(
    writes: &LastWrites,
    newest: Stamp,
    actors: &mut Actors,
    out: &mut Vec<u8>,
) -> Option<()> {
    if writes.as_slice() == [(newest.actor, newest.time)] {
        return Some(());
    }
    let len_at = out.len();
    out.push(0);
    for (writer, time) in writes.as_slice() {
        varint::put(out, actors.intern(*writer)?.into());
        varint::put(out, zigzag(newest.time.bits().wrapping_sub(time.bits())));
    }
    out[len_at] = u8::try_from(out.len() - len_at - 1).ok()?;
    Some(())
}

/// Returns the length and the flags of a record of `len` bytes after padding.
#[inline(always)]
fn padded(len: usize, lists_writes: bool) -> (usize, u8) {
    let padded = usable(len);
    (padded, PACKED | if lists_writes { LISTS_WRITES } else { 0 } | ((padded - len) as u8) << PADDING_SHIFT)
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
