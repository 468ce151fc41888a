//! A small entry that is not a plain register, such as a counter or a short hash, in one allocation.
//!
//! The [common header and the key](super::compact) are followed by the entry's version, its last writes and its
//! [packed form](PackedEntry). The last writes are omitted if they are only the entry's newest write.

use std::fmt;
use std::sync::OnceLock;

use bytes::{Buf, Bytes};
use rumour_crdt::varint::{self, unzigzag, zigzag};
use rumour_crdt::{ElementRef, Entry, Hlc, PackedEntry, Stamp};

use super::compact::{Compact, PACKED};
use crate::replica::store::coherence::last_writes::LastWrites;
use crate::replica::store::layout::actors::Actors;

/// Flag: the last writes are listed, each as an actor's number and the distance from the newest write.
const LISTS_WRITES: u8 = 1 << 2;

/// A view of a packed record.
#[derive(Clone, Copy)]
pub(super) struct Packed<'a> {
    pub(super) version: u64,
    /// The listed last writes.
    writes: Option<&'a [u8]>,
    pub(super) entry: PackedEntry<'a>,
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
            Self::begin(out, key, access, entry.version(), writes, entry.newest(), actors)?;
            entry.pack(out, &mut |actor| actors.intern(actor)).then_some(())
        })
    }

    /// Replaces the content of `out` by the parts of a record that precede its packed entry.
    pub(super) fn begin(
        out: &mut Vec<u8>,
        key: &[u8],
        access: u16,
        version: u64,
        writes: &LastWrites,
        newest: Stamp,
        actors: &mut Actors,
    ) -> Option<()> {
        let lists_writes = writes.as_slice() != [(newest.actor, newest.time)];
        Compact::begin(out, PACKED | if lists_writes { LISTS_WRITES } else { 0 }, key, access);
        out.extend_from_slice(&version.to_le_bytes());
        if lists_writes {
            varint::put(out, writes.as_slice().len() as u64);
            for (writer, time) in writes.as_slice() {
                varint::put(out, actors.intern(*writer)?.into());
                varint::put(out, zigzag(newest.time.bits().wrapping_sub(time.bits())));
            }
        }
        Some(())
    }

    /// Reads the bytes that follow the key.
    #[inline(always)]
    pub(super) fn new(flags: u8, mut bytes: &'a [u8]) -> Self {
        let version = bytes.get_u64_le();
        let writes = (flags & LISTS_WRITES != 0).then_some(bytes);
        if writes.is_some() {
            for _ in 0..2 * varint::take(&mut bytes) {
                varint::take(&mut bytes);
            }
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

    /// Returns the last writes. `newest` is the newest stamp of the unpacked entry.
    pub(super) fn writes(&self, newest: Stamp, actors: &Actors) -> LastWrites {
        let Some(mut bytes) = self.writes else {
            return LastWrites::from_iter([(newest.actor, newest.time)]);
        };
        (0..varint::take(&mut bytes))
            .map(|_| {
                let writer = actors.get(varint::take(&mut bytes) as u16);
                (writer, Hlc::from_bits(newest.time.bits().wrapping_sub(unzigzag(varint::take(&mut bytes)))))
            })
            .collect()
    }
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
