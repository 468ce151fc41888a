//! An observed-remove set without its values.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{Dot, DotSet};

/// The dots that a state has seen, and those of them that it still holds. The others are removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Observed {
    pub(super) seen: DotSet,
    /// Sorted.
    pub(super) held: Vec<Dot>,
}

/// Returns the places in a sorted list of the items whose dots are in `seen`.
pub(super) fn places_within<'a, T>(
    seen: &'a DotSet,
    sorted: &'a [T],
    dot_of: fn(&T) -> Dot,
) -> impl Iterator<Item = Range<usize>> + 'a {
    seen.ranges().map(move |(first, last)| {
        let start = sorted.partition_point(|item| dot_of(item) < first);
        start..sorted.partition_point(|item| dot_of(item) <= Dot { seq: last, ..first })
    })
}

/// Adds sorted items to a sorted list. Only the part of the list that follows the first of them is read.
pub(super) fn insert_sorted<T>(sorted: &mut Vec<T>, added: Vec<T>, dot_of: fn(&T) -> Dot) {
    let Some(first) = added.first().map(dot_of) else { return };
    let start = sorted.partition_point(|item| dot_of(item) < first);
    sorted.extend(added);
    // The stable sort merges the two runs in linear time.
    sorted[start..].sort_by_key(dot_of);
}

impl Observed {
    pub(super) fn holds(&self, dot: Dot) -> bool {
        self.held.binary_search(&dot).is_ok()
    }

    /// Returns whether this set has seen all that `other` has, and holds nothing that `other` has removed.
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.seen.includes(&other.seen) && self.removed_by(other).next().is_none()
    }

    pub(super) fn join(&mut self, other: &Self) {
        let removed = Vec::from_iter(self.removed_by(other));
        if !removed.is_empty() {
            self.held.retain(|dot| removed.binary_search(dot).is_err());
        }
        let added = Vec::from_iter(other.held.iter().copied().filter(|dot| !self.seen.contains(*dot)));
        insert_sorted(&mut self.held, added, |dot| *dot);
        self.seen.join(&other.seen);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val::<[Dot]>(&self.held) + self.seen.runs() * size_of::<(Dot, u64)>()
    }

    fn removed_by<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Dot> + 'a {
        let seen = places_within(&other.seen, &self.held, |dot| *dot).flat_map(|places| &self.held[places]);
        seen.copied().filter(|dot| !other.holds(*dot))
    }
}
