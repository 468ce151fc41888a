//! The names of a group's elements. They are replicated and saved, so they must stay readable.

use rumour_crdt::{ActorId, Stream, StreamId};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

const SHARED_GENERATIONS: u64 = 64;

/// Enough for every name but that of a cursor.
const INLINE_BYTES: usize = 40;

pub(crate) type Name = SmallVec<u8, INLINE_BYTES>;

/// The kinds of elements. All but cursors and generations continue with the group's hash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Part {
    /// Continues with the group's name.
    Cursor = 0,
    /// Continues with the consumer's hash.
    Consumer = 1,
    /// The first delivery of a pending entry. Continues with the entry's ID.
    Delivery = 2,
    /// A later delivery of a pending entry. Continues with the entry's ID.
    Claim = 3,
    /// An index of the pending entries. Continues with the consumer's hash and the entry's ID.
    Assignment = 4,
    /// The generation with which a group begins after it was destroyed. Groups share these, to bound their number.
    Generation = 5,
    /// A cursor that was replaced before it could count. Continues with its author.
    Deferred = 6,
}

/// The hash of a consumer's name. It keeps the size of a pending entry independent of that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConsumerId(pub(super) u64);

impl ConsumerId {
    pub(crate) fn of(name: &[u8]) -> Self {
        Self(xxh3_64(name))
    }
}

/// The names of one group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Names(u64);

impl Names {
    pub(crate) fn of(group: &[u8]) -> Self {
        Self(xxh3_64(group))
    }

    pub(crate) fn cursor(group: &[u8]) -> Name {
        let mut name = Name::from(&[Stream::GROUP_PREFIX, Part::Cursor as u8]);
        name.extend_from_slice_copy(group);
        name
    }

    pub(crate) fn generation(self) -> Name {
        Name::from(&[Stream::GROUP_PREFIX, Part::Generation as u8, (self.0 % SHARED_GENERATIONS) as u8])
    }

    /// Returns the start that all names of a part have in common.
    pub(crate) fn prefix(self, part: Part) -> Name {
        self.extend(part, &[])
    }

    /// Returns the name of a consumer, or the start of its assignments.
    pub(crate) fn of_consumer(self, part: Part, consumer: ConsumerId) -> Name {
        self.extend(part, &[consumer.0])
    }

    pub(crate) fn of_entry(self, part: Part, id: StreamId) -> Name {
        self.extend(part, &[id.ms, id.seq])
    }

    pub(super) fn deferred(self, author: ActorId) -> Name {
        self.extend(Part::Deferred, &[author.get()])
    }

    pub(crate) fn assignment(self, consumer: ConsumerId, id: StreamId) -> Name {
        self.extend(Part::Assignment, &[consumer.0, id.ms, id.seq])
    }

    #[inline]
    fn extend(self, part: Part, words: &[u64]) -> Name {
        let mut name = [0; INLINE_BYTES];
        let mut len = 10;
        name[0] = Stream::GROUP_PREFIX;
        name[1] = part as u8;
        name[2..len].copy_from_slice(&self.0.to_be_bytes());
        for word in words {
            name[len..len + 8].copy_from_slice(&word.to_be_bytes());
            len += 8;
        }
        Name::inline_with_length(name, len)
    }
}

/// Returns the ID at the end of a name.
pub(crate) fn id_in(name: &[u8]) -> StreamId {
    let id = u128::from_be_bytes(name.last_chunk().copied().unwrap_or_default());
    StreamId { ms: (id >> 64) as u64, seq: id as u64 }
}
