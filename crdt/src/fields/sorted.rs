//! A sorted set with rank queries.
//!
//! Elements are stored in consecutive parts of up to 512, so finding a rank among millions of
//! elements sums a few thousand lengths. It is implemented here because the available order-statistic tree
//! crates were immature and lacked the required range operations.

use std::ops::Range;

use super::parts::{Part, Parts};

/// Maximum part size. A larger part is split in two, and neighbours that together fit in half of this size
/// are merged.
const PART_LIMIT: usize = 512;
/// A part of at least this size grows by this many elements at a time. Doubling would waste a third of it.
const GROWTH: usize = 32;

/// A set of elements in ascending order.
#[derive(Clone, Debug)]
pub(super) struct Sorted<T> {
    parts: Parts<Vec<T>>,
}

/// A position between elements: before an element of a part, or after the last element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    part: usize,
    within: usize,
}

impl<T> Default for Sorted<T> {
    fn default() -> Self {
        Self { parts: Parts::default() }
    }
}

impl<T: Clone> Part for Vec<T> {
    fn len(&self) -> usize {
        self.len()
    }
}

impl<T: Ord + Clone> Sorted<T> {
    pub(super) fn insert(&mut self, element: T) {
        let Place { part, within } = self.place(|other| *other < element);
        if self.parts.get(part).is_some_and(|part| part[within] == element) {
            return;
        }
        // An element that belongs after a part, including after the last part, is appended to that part.
        let (at, within) = match part.checked_sub(1).filter(|_| within == 0) {
            Some(before) => (before, self.parts.get(before).map_or(0, Vec::len)),
            None => (part, within),
        };
        let rest = self.parts.change(at, |part| {
            if part.len() == part.capacity() && part.len() >= GROWTH {
                part.reserve_exact(GROWTH);
            }
            part.insert(within, element);
            (part.len() > PART_LIMIT).then(|| {
                let rest = part.split_off(PART_LIMIT / 2);
                part.shrink_to_fit();
                rest
            })
        });
        if let Some(rest) = rest {
            self.parts.insert_after(at, (), rest);
        }
    }

    pub(super) fn remove(&mut self, element: &T) {
        let Place { part: at, within } = self.place(|other| other < element);
        if self.parts.get(at).is_some_and(|part| part[within] == *element) {
            self.parts.change(at, |part| part.remove(within));
            self.parts.tidy(at, PART_LIMIT / 2, Extend::extend);
        }
    }
}

impl<T: Clone> Sorted<T> {
    pub(super) fn first(&self) -> Option<&T> {
        self.parts.get(0)?.first()
    }

    pub(super) fn last(&self) -> Option<&T> {
        self.parts.get(self.parts.count().checked_sub(1)?)?.last()
    }

    pub(super) fn start(&self) -> Place {
        Place { part: 0, within: 0 }
    }

    pub(super) fn end(&self) -> Place {
        Place { part: self.parts.count(), within: 0 }
    }

    /// Returns the position after all elements for which `is_below` is true.
    pub(super) fn place(&self, is_below: impl Fn(&T) -> bool) -> Place {
        let part = self.parts.partition_point(|part| part.last().is_some_and(&is_below));
        let within = self.parts.get(part).map_or(0, |part| part.partition_point(is_below));
        Place { part, within }
    }

    /// Returns the number of elements before a position.
    pub(super) fn rank(&self, Place { part, within }: Place) -> usize {
        self.parts.before(part) + within
    }

    /// Returns the position after the first `rank` elements.
    fn place_of(&self, rank: usize) -> Place {
        self.parts.locate(rank).map_or(self.end(), |(part, within)| Place { part, within })
    }

    /// Iterates over the elements between two positions.
    pub(super) fn between(&self, range: Range<Place>) -> Between<'_, T> {
        let end = range.end.max(range.start);
        Between { sorted: self, from: range.start, to: end }
    }
}

/// An iterator over consecutive elements. Skipping and counting cost no more than a rank lookup.
#[derive(Clone, Debug)]
pub(super) struct Between<'a, T> {
    sorted: &'a Sorted<T>,
    from: Place,
    to: Place,
}

impl<'a, T: Clone> Iterator for Between<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        if self.from >= self.to {
            return None;
        }
        let part = self.sorted.parts.get(self.from.part)?;
        let element = part.get(self.from.within)?;
        self.from.within += 1;
        if self.from.within == part.len() {
            self.from = Place { part: self.from.part + 1, within: 0 };
        }
        Some(element)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.sorted.rank(self.to) - self.sorted.rank(self.from);
        (len, Some(len))
    }

    fn count(self) -> usize {
        self.size_hint().0
    }

    fn nth(&mut self, skipped: usize) -> Option<&'a T> {
        if skipped > 0 {
            self.from =
                self.sorted.place_of(self.sorted.rank(self.from).saturating_add(skipped)).min(self.to);
        }
        self.next()
    }
}

impl<T: Clone> DoubleEndedIterator for Between<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.from >= self.to {
            return None;
        }
        if self.to.within == 0 {
            self.to.part -= 1;
            self.to.within = self.sorted.parts.get(self.to.part)?.len();
        }
        self.to.within -= 1;
        self.sorted.parts.get(self.to.part)?.get(self.to.within)
    }

    fn nth_back(&mut self, skipped: usize) -> Option<Self::Item> {
        if skipped > 0 {
            let rank = self.sorted.rank(self.to).saturating_sub(skipped);
            self.to = self.sorted.place_of(rank).max(self.from);
        }
        self.next_back()
    }
}

impl<T: Clone> ExactSizeIterator for Between<'_, T> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Compares with a `BTreeSet`, at sizes large enough to split and merge parts.
        #[test]
        fn sorted_set_matches_btree_set(
            seed in any::<u32>(),
            (from, to, skip) in (0_u32..6000, 0_u32..6000, 0_usize..6000),
        ) {
            let (mut sorted, mut tree) = (Sorted::default(), BTreeSet::new());
            let mut number = seed | 1;
            for step in 0..12_000 {
                number = number.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let element = (number >> 8) % 6000;
                // The set grows at first and shrinks towards the end.
                if (number >> 4) % 12_000 > step {
                    sorted.insert(element);
                    tree.insert(element);
                } else {
                    sorted.remove(&element);
                    tree.remove(&element);
                }
            }
            prop_assert!(sorted.parts.iter().all(|part| !part.is_empty() && part.len() <= PART_LIMIT));
            let all = || sorted.between(sorted.start()..sorted.end());
            prop_assert!(all().eq(&tree) && all().rev().eq(tree.iter().rev()));
            prop_assert_eq!((sorted.first(), sorted.last()), (tree.first(), tree.last()));
            let place = |bound: u32| sorted.place(|other| *other < bound);
            prop_assert_eq!(sorted.rank(place(from)), tree.range(..from).count());
            let range = || sorted.between(place(from)..place(to));
            let expected: Vec<u32> = if from < to { tree.range(from..to).copied().collect() } else { Vec::new() };
            prop_assert_eq!(range().count(), expected.len());
            prop_assert!(range().skip(skip).eq(expected.iter().skip(skip)));
            prop_assert!(range().rev().skip(skip).eq(expected.iter().rev().skip(skip)));
        }
    }
}
