//! A small entry that is not a plain register, such as a counter or a short hash, in one allocation.
//!
//! The [common header and the key](super::compact) are followed by the entry's last writes and its
//! [packed form](PackedEntry). The last writes are omitted if they are only the entry's newest write.

use std::cell::RefCell;

use rumour_crdt::varint::{self, unzigzag, zigzag};
use rumour_crdt::{Entry, Hlc, PackedEntry, Stamp};

use super::compact::Compact;
use crate::store::coherence::last_writes::LastWrites;
use crate::store::layout::actors::Actors;

/// Flag: the last writes are listed, each as an actor's number and the distance from the newest write.
const LISTS_WRITES: u8 = 1 << 2;

thread_local! {
    /// The buffer in which a record is built before its size is known.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A view of a packed record.
#[derive(Clone, Copy)]
pub(super) struct Packed<'a> {
    /// The listed last writes.
    writes: Option<&'a [u8]>,
    pub(super) entry: PackedEntry<'a>,
}

impl<'a> Packed<'a> {
    /// Encodes an entry, in the allocation of `spare` if that has the right size. Returns `None` if the entry
    /// has no packed form.
    pub(super) fn encode(
        key: &[u8],
        (entry, writes): (&Entry, &LastWrites),
        access: u16,
        actors: &mut Actors,
        spare: Option<Compact>,
    ) -> Option<Compact> {
        let newest = entry.newest();
        let lists_writes = writes.as_slice() != [(newest.actor, newest.time)];
        SCRATCH.with_borrow_mut(|out| {
            out.clear();
            Compact::begin_packed(out, if lists_writes { LISTS_WRITES } else { 0 }, access, key);
            if lists_writes {
                varint::put(out, writes.as_slice().len() as u64);
                for (writer, time) in writes.as_slice() {
                    varint::put(out, actors.intern(*writer)?.into());
                    varint::put(out, zigzag(newest.time.bits().wrapping_sub(time.bits())));
                }
            }
            entry.pack(out, &mut |actor| actors.intern(actor)).then(|| Compact::from_bytes(out, spare))
        })
    }

    /// Reads the bytes that follow the key.
    #[inline]
    pub(super) fn new(flags: u8, mut bytes: &'a [u8]) -> Self {
        let writes = (flags & LISTS_WRITES != 0).then_some(bytes);
        if writes.is_some() {
            for _ in 0..2 * varint::take(&mut bytes) {
                varint::take(&mut bytes);
            }
        }
        Self { writes, entry: PackedEntry::new(bytes) }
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
