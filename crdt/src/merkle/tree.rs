//! Splits slots into parts of about equal size and finds the parts that differ.

use std::ops::Range;

use super::Replica;
use super::scan::Located;
use crate::Cell;

/// A snapshot of the summed cells of each part.
pub(crate) struct Parts {
    sums: Vec<Cell>,
    whole: Cell,
    salt: u64,
}

/// The lowest `bits` bits of each part's fingerprint.
#[derive(Debug, PartialEq)]
pub(crate) struct Digests {
    pub(crate) bits: u32,
    pub(crate) all: Vec<u64>,
}

/// Returns the range of part `index` when a list of length `len` is split into `count` parts.
pub(crate) fn part(len: usize, count: usize, index: usize) -> Range<usize> {
    index * len / count..(index + 1) * len / count
}

/// Returns the slots of the chosen parts, each with its part's index among the chosen parts.
pub(crate) fn locate(slots: &[u16], count: usize, is_chosen: impl Fn(usize) -> bool) -> Located {
    let chosen = (0..count).filter(|index| is_chosen(*index));
    let slots_of = |(new, old)| slots[part(slots.len(), count, old)].iter().map(move |slot| (*slot, new));
    chosen.enumerate().flat_map(slots_of).collect()
}

/// Returns the slots of the chosen parts.
pub(crate) fn choose(slots: &[u16], count: usize, is_chosen: impl Fn(usize) -> bool) -> Vec<u16> {
    locate(slots, count, is_chosen).into_iter().map(|(slot, _)| slot).collect()
}

impl Parts {
    /// Reads the current cells of `slots` and sums them into `count` parts.
    pub(crate) fn of(replica: &impl Replica, slots: &[u16], count: usize, salt: u64) -> Self {
        let cells = replica.cells(slots);
        let sum = |index| cells[part(cells.len(), count, index)].iter().sum();
        Self { sums: (0..count).map(sum).collect(), whole: cells.iter().sum(), salt }
    }

    pub(crate) fn count(&self) -> usize {
        self.sums.len()
    }

    /// Returns the total number of keys.
    pub(crate) fn keys(&self) -> u64 {
        self.whole.count
    }

    /// Returns the fingerprint of all slots together, which shows whether anything differs.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.whole.fingerprint(self.salt)
    }

    pub(crate) fn digests(&self, bits: u32) -> Digests {
        let mask = u64::MAX >> (u64::BITS - bits);
        Digests { bits, all: self.sums.iter().map(|part| part.fingerprint(self.salt) & mask).collect() }
    }

    /// Returns the indices of the parts whose digests differ from the peer's.
    pub(crate) fn differing(&self, theirs: &Digests) -> Vec<usize> {
        let mine = self.digests(theirs.bits);
        (0..self.count()).filter(|index| mine.all[*index] != theirs.all[*index]).collect()
    }

    /// Returns the fingerprint of the sum of all parts except `differing`.
    pub(crate) fn rest(&self, differing: &[usize]) -> u64 {
        let mut rest: Cell = self.sums.iter().sum();
        differing.iter().for_each(|index| rest -= self.sums[*index]);
        rest.fingerprint(self.salt)
    }
}

/// Estimates how far the number of differing keys exceeds the number of differing parts, assuming that the
/// keys are spread at random.
pub(crate) fn surplus(differing: usize, count: usize) -> f64 {
    let (differing, count) = (differing as f64, count as f64);
    // If all parts differ, the estimate would be infinite, so assume that half a part is equal.
    let share = differing.min(count - 0.5) / count;
    (-libm::log1p(-share) * count - differing).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_parts_are_numbered_from_zero() {
        assert_eq!([0, 1, 2].map(|index| part(10, 3, index)), [0..3, 3..6, 6..10]);
        assert_eq!(locate(&[10, 11, 12, 13, 14], 3, |index| index != 1), [(10, 0), (13, 1), (14, 1)]);
    }

    #[test]
    fn surplus_grows_with_the_share_of_differing_parts_and_stays_finite() {
        assert_eq!([0, 10, 50, 100].map(|differing| surplus(differing, 100).round() as u32), [0, 1, 19, 430]);
    }
}
