//! Version vectors, which record the writes that a state has seen.
//!
//! Most keys have a single writer, and their vectors need no heap allocation. A vector with several writers
//! spills to one allocation. This module does not intern actors or implement the dot clouds that collections
//! need.

use std::fmt;
use std::num::NonZeroU64;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use crate::packing::{Packer, Unpacker};
use crate::{ActorId, Dot, Lattice};

/// Maximum number of actors in a decoded vector. Longer vectors are rejected.
pub const VECTOR_ACTORS_LIMIT: usize = 1024;

/// The highest sequence number seen from each actor. All lower sequence numbers count as seen.
///
/// Writers are ordered by recency, which decides the writers that [`prune`](Self::prune) drops.
/// [`insert`](Self::insert) moves a local write to the front, and [`join`](Self::join) appends new writers in
/// order of arrival. Equality ignores this order.
///
/// A vector takes 16 bytes and does not allocate for up to one writer. Lookup is linear, as it is designed
/// for a handful of writers.
#[derive(Clone, Default)]
pub struct VersionVector {
    dots: Dots,
}

/// The sequence number is never zero, and this niche lets the enum do without a tag.
#[derive(Clone)]
enum Dots {
    One(ActorId, NonZeroU64),
    /// Dots in order of recency, with distinct actors and non-zero sequence numbers. `None` is the empty
    /// vector, and a list has at least two dots. The list stores inline as many dots as an entry keeps.
    Other(Option<Box<List>>),
}

type List = SmallVec<Dot, 3>;

impl Default for Dots {
    fn default() -> Self {
        Self::Other(None)
    }
}

impl VersionVector {
    /// Creates an empty vector.
    pub const fn new() -> Self {
        Self { dots: Dots::Other(None) }
    }

    /// Returns whether the write was seen. Sequence number 0 identifies no write and is always covered.
    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        self.get(dot.actor) >= dot.seq
    }

    /// Returns the highest sequence number seen from `actor`, or 0 if there is none.
    #[inline]
    pub fn get(&self, actor: ActorId) -> u64 {
        self.iter().find(|dot| dot.actor == actor).map_or(0, |dot| dot.seq)
    }

    /// Records a local write and makes its actor the most recent writer. Does nothing if the write is already
    /// covered.
    pub fn insert(&mut self, dot: Dot) {
        self.put(0, dot);
    }

    /// Records a remote write that was just received, making its actor the second most recent writer unless
    /// it is already first.
    pub(crate) fn insert_after_front(&mut self, dot: Dot) {
        let is_front = self.iter().next().is_none_or(|front| front.actor == dot.actor);
        self.put(usize::from(!is_front), dot);
    }

    /// Records `dot` at index `place`, which must not exceed the number of other actors.
    fn put(&mut self, place: usize, dot: Dot) {
        if self.covers(dot) {
            return;
        }
        // Most keys have one writer, so avoid building a list in that case.
        if self.iter().all(|seen| seen.actor == dot.actor)
            && let Some(seq) = NonZeroU64::new(dot.seq)
        {
            self.dots = Dots::One(dot.actor, seq);
            return;
        }
        let mut list: List = self.iter().filter(|seen| seen.actor != dot.actor).collect();
        list.insert(place, dot);
        *self = Self::from_list(list);
    }

    /// Adds all writes that `other` has seen. New actors are appended in the order that they have in `other`.
    /// Returns whether anything was new.
    pub fn join(&mut self, other: &Self) -> bool {
        if other.iter().all(|dot| self.covers(dot)) {
            return false;
        }
        let mut list: List = self.iter().collect();
        for dot in other.iter() {
            match list.iter_mut().find(|seen| seen.actor == dot.actor) {
                Some(seen) => seen.seq = seen.seq.max(dot.seq),
                None => list.push(dot),
            }
        }
        *self = Self::from_list(list);
        true
    }

    /// Drops all but the `keep` most recent writers. Prune only the vectors of registers, which can tolerate
    /// the loss.
    pub fn prune(&mut self, keep: usize) {
        if self.len() > keep {
            *self = Self::from_list(self.iter().take(keep).collect());
        }
    }

    /// Iterates over the highest dot of each actor, most recent writer first.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Dot> {
        let (one, list): (_, &[Dot]) = match &self.dots {
            Dots::One(actor, seq) => (Some(Dot { actor: *actor, seq: seq.get() }), &[]),
            Dots::Other(list) => (None, list.as_ref().map_or(&[], |list| list.as_slice())),
        };
        one.into_iter().chain(list.iter().copied())
    }

    /// Returns the number of actors.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.dots {
            Dots::One(..) => 1,
            Dots::Other(list) => list.as_ref().map_or(0, |list| list.len()),
        }
    }

    /// Returns whether the vector is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the vector equals the one made from `dot` alone.
    #[inline]
    pub(crate) fn is_only(&self, dot: Dot) -> bool {
        match &self.dots {
            Dots::One(actor, seq) => *actor == dot.actor && seq.get() == dot.seq,
            Dots::Other(list) => list.is_none() && dot.seq == 0,
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.dots {
            Dots::Other(Some(list)) if list.spilled() => {
                size_of::<List>() + list.capacity() * size_of::<Dot>()
            }
            Dots::Other(Some(_)) => size_of::<List>(),
            Dots::One(..) | Dots::Other(None) => 0,
        }
    }

    /// Converts the vector to the type of the `crdts` crate, which the public API exposes.
    pub fn to_vclock(&self) -> crdts::VClock<u64> {
        self.iter().map(|dot| crdts::Dot::new(dot.actor.get(), dot.seq)).collect()
    }

    /// Returns a copy without `dot`, if that is its actor's highest dot.
    pub(crate) fn without(&self, dot: Dot) -> Self {
        if self.is_only(dot) {
            return Self::new();
        }
        Self::from_list(self.iter().filter(|seen| *seen != dot).collect())
    }

    /// Writes the [packed form](crate::PackedEntry).
    pub(crate) fn pack(&self, to: &mut Packer<'_>) {
        to.count(self.len());
        self.iter().for_each(|dot| to.dot(dot));
    }

    /// Reads the packed form. The caller must validate a vector from another node.
    pub(crate) fn unpack(from: &mut Unpacker<'_, '_>) -> Self {
        let len = from.count();
        Self::from_list((0..from.at_most(len)).map(|_| from.dot()).collect())
    }

    /// Builds a vector from `list`, which must have distinct actors and non-zero sequence numbers.
    pub(crate) fn from_list(mut list: List) -> Self {
        let dots = match list.as_slice() {
            [] => Dots::Other(None),
            &[Dot { actor, seq }] => {
                NonZeroU64::new(seq).map_or(Dots::Other(None), |seq| Dots::One(actor, seq))
            }
            _ => {
                list.shrink_to_fit();
                Dots::Other(Some(Box::new(list)))
            }
        };
        Self { dots }
    }
}

impl From<&crdts::VClock<u64>> for VersionVector {
    /// Orders the writers by actor id, because `crdts` does not track recency.
    fn from(clock: &crdts::VClock<u64>) -> Self {
        let dots = clock.iter().map(|dot| Dot { actor: ActorId::new(*dot.actor), seq: dot.counter });
        Self::from_list(dots.filter(|dot| dot.seq > 0).collect())
    }
}

impl From<Dot> for VersionVector {
    /// Creates a vector that covers one actor's writes up to `dot`.
    #[inline]
    fn from(Dot { actor, seq }: Dot) -> Self {
        Self { dots: NonZeroU64::new(seq).map_or(Dots::Other(None), |seq| Dots::One(actor, seq)) }
    }
}

impl PartialEq for VersionVector {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match &self.dots {
            Dots::One(actor, seq) => other.is_only(Dot { actor: *actor, seq: seq.get() }),
            Dots::Other(None) => other.is_empty(),
            Dots::Other(Some(list)) => {
                list.len() == other.len() && list.iter().all(|dot| other.get(dot.actor) == dot.seq)
            }
        }
    }
}

impl Eq for VersionVector {}

impl fmt::Debug for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|dot| dot.to_string())).finish()
    }
}

impl Lattice for VersionVector {
    fn join(&mut self, other: &Self) -> bool {
        VersionVector::join(self, other)
    }

    fn equivalent(&self, other: &Self) -> bool {
        self == other
    }
}

impl Serialize for VersionVector {
    /// Serializes as a sequence of dots, most recent writer first.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for VersionVector {
    /// Rejects more than [`VECTOR_ACTORS_LIMIT`] dots, duplicate actors and sequence number zero.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(VectorVisitor)
    }
}

struct VectorVisitor;

impl<'de> Visitor<'de> for VectorVisitor {
    type Value = VersionVector;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "up to {VECTOR_ACTORS_LIMIT} dots of different actors")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<VersionVector, A::Error> {
        // Do not preallocate the length that the sender claims. The list grows as dots are decoded.
        let mut list: List = SmallVec::new();
        while let Some(dot) = seq.next_element::<Dot>()? {
            if list.len() == VECTOR_ACTORS_LIMIT {
                return Err(A::Error::custom("version vector has too many actors"));
            }
            if dot.seq == 0 {
                return Err(A::Error::custom("version vector has a dot with sequence number zero"));
            }
            list.push(dot);
        }
        let mut actors: SmallVec<ActorId, 3> = list.iter().map(|dot| dot.actor).collect();
        actors.sort_unstable();
        if actors.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(A::Error::custom("version vector lists an actor twice"));
        }
        Ok(VersionVector::from_list(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(actor: u64, seq: u64) -> Dot {
        Dot { actor: ActorId::new(actor), seq }
    }

    fn actors(vector: &VersionVector) -> Vec<u64> {
        vector.iter().map(|dot| dot.actor.get()).collect()
    }

    #[test]
    fn covers_equal_and_lower_sequence_numbers() {
        let mut vector = VersionVector::new();
        assert!(vector.is_empty() && !vector.covers(dot(1, 1)) && vector.covers(dot(1, 0)));
        vector.insert(dot(1, 3));
        assert!(vector.covers(dot(1, 3)) && vector.covers(dot(1, 1)));
        assert!(!vector.covers(dot(1, 4)) && !vector.covers(dot(2, 1)));
        vector.insert(dot(1, 2));
        vector.insert(dot(9, 0));
        assert_eq!((vector.get(ActorId::new(1)), vector.len()), (3, 1));
    }

    #[test]
    fn insert_prepends_and_join_appends_writers() {
        let mut vector = VersionVector::from(dot(1, 1));
        vector.insert(dot(2, 1));
        let mut other = VersionVector::from(dot(3, 5));
        other.insert(dot(4, 5));
        vector.join(&other);
        assert_eq!(actors(&vector), [2, 1, 4, 3]);
        vector.insert(dot(3, 6));
        assert_eq!(actors(&vector), [3, 2, 1, 4]);
        vector.insert_after_front(dot(4, 6));
        vector.insert_after_front(dot(2, 1));
        vector.insert_after_front(dot(3, 7));
        assert_eq!(actors(&vector), [3, 4, 2, 1]);
        vector.prune(2);
        assert_eq!(actors(&vector), [3, 4]);
        vector.prune(1);
        assert_eq!(vector, VersionVector::from(dot(3, 7)));
        vector.prune(0);
        assert!(vector.is_empty());
    }

    #[test]
    fn equality_ignores_writer_order() {
        let vector = |dots: &[Dot]| {
            let mut vector = VersionVector::new();
            dots.iter().for_each(|&dot| vector.insert(dot));
            vector
        };
        assert_eq!(vector(&[dot(1, 1), dot(2, 2)]), vector(&[dot(2, 2), dot(1, 1)]));
        assert_ne!(vector(&[dot(1, 1), dot(2, 2)]), vector(&[dot(1, 1), dot(2, 1)]));
        assert_ne!(vector(&[dot(1, 1)]), vector(&[dot(1, 1), dot(2, 2)]));
        assert_eq!(format!("{:?}", vector(&[dot(1, 2)])), r#"{"0000000000000001#2"}"#);
    }
}
