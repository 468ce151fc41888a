//! Lists, and the positions that order their elements.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::ValueType;
use crate::sequence::Sequence;
use crate::{ActorId, Element, ElementRange, Fields, Hlc, Stamp};

const PREFIX: u8 = b'l';
/// The size of a signed time and an actor.
const PAIR_BYTES: usize = 16;
/// The encoding of time zero. Adding it makes signed times sort bytewise.
const ZERO: u64 = 1 << 63;

/// A read-only view of a list. Ranks count from zero at the head, which Redis calls the left end.
#[derive(Clone, Copy, Debug)]
pub struct List<'a> {
    elements: &'a Sequence,
}

/// The name of a new element of a list: a sequence of (signed time, actor) pairs.
///
/// The stamp that a position is made from must be later than every write to the list. Its time then exceeds
/// all times in other positions, so a position is never used twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position(SmallVec<u8, 32>);

impl<'a> List<'a> {
    /// Returns the list that `fields` holds, or `None` if it is empty or has another type.
    pub fn of(fields: &'a Fields<Bytes>) -> Option<Self> {
        (ValueType::of(fields) == ValueType::List).then(|| Self { elements: fields.sequence() })
    }

    /// Returns the number of elements.
    #[expect(clippy::len_without_is_empty, reason = "an empty list does not exist")]
    pub fn len(self) -> usize {
        self.elements.len()
    }

    /// Returns the element with this rank.
    pub fn get(self, rank: usize) -> Option<Element<'a>> {
        self.elements.at(self.elements.place_of_rank(rank))
    }

    /// Iterates over all elements.
    pub fn iter(self) -> ElementRange<'a> {
        self.elements.iter()
    }

    /// Iterates over the elements with these ranks. Ranks beyond the tail are ignored.
    pub fn range(self, ranks: Range<usize>) -> ElementRange<'a> {
        self.elements
            .between(self.elements.place_of_rank(ranks.start)..self.elements.place_of_rank(ranks.end))
    }

    /// Returns the position for a new element that is to get this rank.
    pub fn position(self, rank: usize, stamp: Stamp) -> Position {
        let mut neighbours = self.range(rank.saturating_sub(1)..self.len());
        match (neighbours.next(), neighbours.next()) {
            _ if rank == 0 => Position::head(stamp),
            (Some(before), Some(after)) => Position::between(before.name, after.name, stamp),
            _ => Position::tail(stamp),
        }
    }
}

impl Position {
    /// Returns a position before all existing ones.
    pub fn head(stamp: Stamp) -> Self {
        Self::extend(&[PREFIX], ZERO.saturating_sub(stamp.time.bits()), stamp)
    }

    /// Returns a position after all existing ones.
    pub fn tail(stamp: Stamp) -> Self {
        Self::extend(&[PREFIX], ZERO.saturating_add(stamp.time.bits()), stamp)
    }

    /// Returns whether a name is a position at the head or at the tail, and the time and the actor that give it. Returns
    /// `None` if it is neither.
    pub(crate) fn end_of(name: &[u8]) -> Option<(bool, Hlc, ActorId)> {
        let (time, actor) = name.strip_prefix(&[PREFIX])?.split_first_chunk::<8>()?;
        let time = u64::from_be_bytes(*time);
        let actor = u64::from_be_bytes(actor.try_into().ok()?);
        Some((time < ZERO, Hlc::from_bits(time.abs_diff(ZERO)), ActorId::new(actor)))
    }

    fn between(before: &[u8], after: &[u8], stamp: Stamp) -> Self {
        let pairs = before[1..].chunks(PAIR_BYTES).zip(after[1..].chunks(PAIR_BYTES));
        let shared = pairs.take_while(|(ours, theirs)| ours == theirs).count();
        match before.get(..1 + (shared + 1) * PAIR_BYTES) {
            Some(prefix) => Self::extend(prefix, ZERO.saturating_add(stamp.time.bits()), stamp),
            // `after` extends `before`.
            None => Self::extend(before, ZERO.saturating_sub(stamp.time.bits()), stamp),
        }
    }

    fn extend(prefix: &[u8], time: u64, stamp: Stamp) -> Self {
        let mut name = SmallVec::from(prefix);
        name.extend_from_slice_copy([time, stamp.actor.get()].map(u64::to_be_bytes).as_flattened());
        Self(name)
    }
}

impl AsRef<[u8]> for Position {
    /// Returns the position as the name of an element.
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub(super) fn is_element(name: &[u8]) -> bool {
    name.len() > 1 && name.len() % PAIR_BYTES == 1 && name[0] == PREFIX
}
