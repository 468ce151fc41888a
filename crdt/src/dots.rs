//! Dot sets, which record the contributions to one collection that a state has seen.
//!
//! A dot set is a version vector plus a dot cloud, stored as runs: one run per actor for the vector and
//! further short runs for the cloud. Dots are never forgotten, because that could resurrect a removed
//! element.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::listed::Listed;
use crate::packing::{Packer, Unpacker};
use crate::{ActorId, Dot, Lattice, Stamp};

/// The actor of the [marks](DotSet::mark_shares_of). They are dots, so that every released format can hold them.
const MARKS: ActorId = ActorId::new(u64::from_be_bytes(*b"\xffshares\xff"));

/// A set of dots, stored as runs of consecutive sequence numbers.
///
/// An actor's sequence number counts its writes to all keys, so the dots of one key have gaps. Only the actor
/// knows that a gap contains no write to this key, so it closes the gap below each new dot itself
/// ([`extend`](Self::extend)). A set with a single contributor therefore remains a single run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DotSet {
    /// Sorted, non-empty runs that neither overlap nor adjoin.
    runs: SmallVec<Run, 1>,
}

/// An inclusive range of consecutive writes by one actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Run {
    actor: ActorId,
    first: u64,
    last: u64,
}

/// Returns the fingerprint of a set that ends with this run. `earlier` is that of the runs before it, or 0.
#[inline]
pub(crate) fn run_fingerprint(actor: ActorId, first: u64, last: u64, earlier: u64) -> u64 {
    xxh3_64_with_seed([actor.get(), first, last].map(u64::to_le_bytes).as_flattened(), earlier)
}

/// Returns an actor's mark. It looks like a derived dot, which release 0.4.0 does not take for a write.
fn mark_of(actor: ActorId) -> Dot {
    Dot { actor: MARKS, seq: actor.get() | Stamp::DERIVED }
}

impl DotSet {
    /// Returns whether the set contains the dot. Sequence number 0 identifies no write and is always
    /// contained.
    pub fn contains(&self, dot: Dot) -> bool {
        let at = self.runs.partition_point(|run| (run.actor, run.last) < (dot.actor, dot.seq));
        dot.seq == 0 || self.runs.get(at).is_some_and(|run| run.actor == dot.actor && run.first <= dot.seq)
    }

    /// Adds one dot. A dot with sequence number 0 is ignored.
    pub fn insert(&mut self, dot: Dot) {
        if dot.seq == 0 {
            return;
        }
        self.insert_run(Run { actor: dot.actor, first: dot.seq, last: dot.seq });
    }

    /// Adds an actor's new dot and fills the gap since the actor's previous dot. Returns the added dots as a
    /// delta to replicate.
    ///
    /// Only the actor itself may call this. `unbroken_since` is the sequence number since which the actor has
    /// held this set continuously. The gap is filled only if the previous dot is later than that.
    pub fn extend(&mut self, dot: Dot, unbroken_since: u64) -> Self {
        let latest = self.last_of(dot.actor);
        let first = if latest > unbroken_since && latest < dot.seq { latest + 1 } else { dot.seq };
        let mut added = Self::default();
        added.insert_run(Run { actor: dot.actor, first, last: dot.seq });
        self.join(&added);
        added
    }

    /// Records that an actor's dots stand for its shares as well as its puts. That takes a mark, because a put of
    /// release 0.4.0 fills the gap over its writer's shares, whether or not they have arrived.
    pub(crate) fn mark_shares_of(&mut self, actor: ActorId) {
        self.insert(mark_of(actor));
    }

    /// Returns whether the share that began with `first` was seen, so that it was dropped unless it is listed.
    #[inline]
    pub(crate) fn covers_share(&self, first: Dot) -> bool {
        self.contains(mark_of(first.actor)) && self.contains(first)
    }

    /// Returns the highest sequence number of an actor, or 0 if there is none.
    pub fn last_of(&self, actor: ActorId) -> u64 {
        let end = self.runs.partition_point(|run| run.actor <= actor);
        let last = end.checked_sub(1).map(|at| self.runs[at]).filter(|run| run.actor == actor);
        last.map_or(0, |run| run.last)
    }

    /// Returns the highest dot of each actor.
    pub fn tops(&self) -> impl Iterator<Item = Dot> {
        let last_of_actor =
            |at: usize| self.runs.get(at + 1).is_none_or(|next| next.actor != self.runs[at].actor);
        let runs =
            self.runs.iter().enumerate().filter(move |(at, run)| run.actor != MARKS && last_of_actor(*at));
        runs.map(|(_, run)| Dot { actor: run.actor, seq: run.last })
    }

    /// Returns the first and the last sequence number of each of an actor's runs, in order.
    pub fn runs_of(&self, actor: ActorId) -> impl Iterator<Item = (u64, u64)> {
        let runs = self.runs[self.runs.partition_point(|run| run.actor < actor)..].iter();
        runs.take_while(move |run| run.actor == actor).map(|run| (run.first, run.last))
    }

    /// Adds all dots of another set. Returns whether any were new.
    pub fn join(&mut self, other: &Self) -> bool {
        let mut grew = false;
        for run in &other.runs {
            grew |= self.insert_run(*run);
        }
        grew
    }

    /// Joins many sets. Their runs are inserted in order, so that no insertion moves others.
    pub(crate) fn union(sets: Vec<Self>) -> Self {
        let mut runs: Vec<Run> = sets.into_iter().flat_map(|set| set.runs).collect();
        runs.sort_unstable();
        let mut all = Self::default();
        for run in runs {
            all.insert_run(run);
        }
        all
    }

    /// Adds an actor's dots from `first` to `last`, inclusive. Sequence number 0 is ignored.
    pub fn insert_range(&mut self, actor: ActorId, first: u64, last: u64) {
        if first.max(1) <= last {
            self.insert_run(Run { actor, first: first.max(1), last });
        }
    }

    /// Returns whether every dot of `other` is in this set.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.runs.iter().all(|theirs| {
            let at = self.runs.partition_point(|run| (run.actor, run.last) < (theirs.actor, theirs.last));
            self.runs.get(at).is_some_and(|run| run.actor == theirs.actor && run.first <= theirs.first)
        })
    }

    /// Returns whether some write is in both sets.
    pub(crate) fn intersects(&self, other: &Self) -> bool {
        other.runs.iter().filter(|theirs| theirs.actor != MARKS).any(|theirs| {
            let at = self.runs.partition_point(|run| (run.actor, run.last) < (theirs.actor, theirs.first));
            self.runs.get(at).is_some_and(|run| run.actor == theirs.actor && run.first <= theirs.last)
        })
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the number of runs. Each run takes 24 bytes.
    pub fn runs(&self) -> usize {
        self.runs.len()
    }

    /// Returns a fingerprint that is equal for equal sets.
    pub fn fingerprint(&self) -> u64 {
        self.runs.iter().fold(0, |hash, run| run_fingerprint(run.actor, run.first, run.last, hash))
    }

    /// Writes the [packed form](crate::PackedEntry).
    pub(crate) fn pack(&self, to: &mut Packer<'_>) {
        to.count(self.runs.len());
        for Run { actor, first, last } in self.runs.iter().copied() {
            to.dot(Dot { actor, seq: first });
            to.number(last - first);
        }
    }

    #[inline]
    pub(crate) fn unpack(from: &mut Unpacker<'_, '_>) -> Self {
        let mut set = Self::default();
        set.refill(from);
        set
    }

    /// Like [`unpack`](Self::unpack), reusing this set's memory.
    #[inline]
    pub(crate) fn refill(&mut self, from: &mut Unpacker<'_, '_>) {
        self.clear();
        for _ in 0..from.count() {
            let Dot { actor, seq: first } = from.dot();
            self.runs.push(Run { actor, first, last: first + from.number() });
        }
    }

    pub(crate) fn clear(&mut self) {
        self.runs.clear();
    }

    /// Returns the first dot and the last sequence number of each run.
    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = (Dot, u64)> {
        self.runs.iter().map(|run| (Dot { actor: run.actor, seq: run.first }, run.last))
    }

    fn insert_run(&mut self, run: Run) -> bool {
        let Run { actor, first, last } = run;
        // Runs that overlap or adjoin the new run are merged with it.
        let from = self.runs.partition_point(|run| (run.actor, run.last) < (actor, first.saturating_sub(1)));
        let touching = self.runs[from..]
            .iter()
            .take_while(|run| run.actor == actor && run.first <= last.saturating_add(1))
            .count();
        if touching == 0 {
            self.runs.insert(from, run);
            return true;
        }
        let head = self.runs[from];
        let tail = self.runs[from + touching - 1];
        if touching == 1 && head.first <= first && head.last >= last {
            return false;
        }
        self.runs[from] = Run { actor, first: head.first.min(first), last: tail.last.max(last) };
        if touching > 1 {
            self.runs.drain(from + 1..from + touching);
        }
        true
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut set = Self::default();
        dots.into_iter().for_each(|dot| set.insert(dot));
        set
    }
}

impl Lattice for DotSet {
    fn join(&mut self, other: &Self) -> bool {
        DotSet::join(self, other)
    }

    fn equivalent(&self, other: &Self) -> bool {
        self == other
    }
}

impl Serialize for DotSet {
    /// Serializes as a sorted sequence of (actor, first, last).
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.runs)
    }
}

impl<'de> Deserialize<'de> for DotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Listed(runs) = Listed::<Run>::deserialize(deserializer)?;
        let well_formed = runs.iter().all(|run| 0 < run.first && run.first <= run.last);
        let apart =
            |pair: &[Run]| (pair[0].actor, pair[0].last.saturating_add(1)) < (pair[1].actor, pair[1].first);
        if !well_formed || !runs.windows(2).all(apart) {
            return Err(serde::de::Error::custom("runs of dots are empty, out of order or adjacent"));
        }
        Ok(Self { runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(actor: u64, seq: u64) -> Dot {
        Dot { actor: ActorId::new(actor), seq }
    }

    #[test]
    fn runs_are_independent_of_insertion_order() {
        let mut set: DotSet = [dot(1, 5), dot(1, 3), dot(2, 1), dot(1, 4), dot(1, 9)].into_iter().collect();
        assert_eq!(set.runs(), 3);
        for (there, seq) in [(false, 2), (true, 3), (true, 5), (false, 6), (true, 9), (false, 10)] {
            assert_eq!(set.contains(dot(1, seq)), there, "{seq}");
        }
        assert_eq!(set.tops().collect::<Vec<_>>(), [dot(1, 9), dot(2, 1)]);
        let again = [dot(1, 9), dot(1, 4), dot(1, 5), dot(2, 1), dot(1, 3)].into_iter().collect();
        assert_eq!(set, again);
        assert_eq!(set.fingerprint(), again.fingerprint());
        assert!(!set.join(&again));
        set.insert(dot(2, 2));
        assert_ne!(set.fingerprint(), again.fingerprint());
    }

    #[test]
    fn extend_fills_gap_only_if_set_was_held_continuously() {
        let mut set = DotSet::default();
        assert_eq!(set.extend(dot(1, 10), 0).runs(), 1);
        let added = set.extend(dot(1, 20), 0);
        assert!(added.contains(dot(1, 11)) && !added.contains(dot(1, 10)));
        assert_eq!(set.runs(), 1);
        // The actor dropped the set at sequence 25, so the set may have dots between 20 and 30.
        let added = set.extend(dot(1, 30), 25);
        assert!(!added.contains(dot(1, 29)));
        assert_eq!((set.runs(), set.last_of(ActorId::new(1)), set.last_of(ActorId::new(2))), (2, 30, 0));
    }
}
