//! The root and the groups of slots below it, and the descent from groups to their slots.

use std::ops::Range;

use super::{Cell, Located, Replica};

/// A snapshot of the upper levels of a replica's Merkle tree, for the slots that one request compares.
///
/// The lower levels stay in the [`Replica`]. [`locate`] descends from groups to their slots, and a
/// [`Scan`](super::Scan) from slots to their keys.
pub(crate) struct MerkleTree {
    /// The sum of all slots' cells.
    root: Cell,
    /// The root's children. Each is the sum of the cells of the slots in its [`group_range`]. A request that
    /// goes straight to the keys has no groups.
    groups: Vec<Cell>,
    /// The salt of all fingerprints, which both replicas must share.
    salt: u64,
}

/// The lowest `bits` bits of each group's fingerprint.
#[derive(Debug, PartialEq)]
pub(crate) struct Digests {
    pub(crate) bits: u32,
    pub(crate) all: Vec<u64>,
}

impl MerkleTree {
    /// Reads the current cells of `slots` and sums them into `count` groups.
    pub(crate) fn of(replica: &impl Replica, slots: &[u16], count: usize, salt: u64) -> Self {
        let cells = replica.cells(slots);
        let sum = |index| cells[group_range(cells.len(), count, index)].iter().sum();
        Self { groups: (0..count).map(sum).collect(), root: cells.iter().sum(), salt }
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Returns the total number of keys.
    pub(crate) fn keys(&self) -> u64 {
        self.root.count
    }

    /// Returns the fingerprint of the root, which shows whether anything differs.
    pub(crate) fn root_fingerprint(&self) -> u64 {
        self.root.fingerprint(self.salt)
    }

    pub(crate) fn digests(&self, bits: u32) -> Digests {
        let mask = u64::MAX >> (u64::BITS - bits);
        Digests { bits, all: self.groups.iter().map(|group| group.fingerprint(self.salt) & mask).collect() }
    }

    /// Returns the indices of the groups whose digests differ from the peer's.
    pub(crate) fn differing(&self, theirs: &Digests) -> Vec<usize> {
        let mine = self.digests(theirs.bits);
        (0..self.group_count()).filter(|index| mine.all[*index] != theirs.all[*index]).collect()
    }

    /// Returns the fingerprint of the sum of all groups except `differing`.
    pub(crate) fn rest(&self, differing: &[usize]) -> u64 {
        let mut rest: Cell = self.groups.iter().sum();
        differing.iter().for_each(|index| rest -= self.groups[*index]);
        rest.fingerprint(self.salt)
    }
}

/// Returns the range of group `index` when a list of length `len` is split into `count` groups.
pub(crate) fn group_range(len: usize, count: usize, index: usize) -> Range<usize> {
    index * len / count..(index + 1) * len / count
}

/// Returns the slots of the chosen groups, each with its group's index among the chosen groups.
pub(crate) fn locate(slots: &[u16], count: usize, is_chosen: impl Fn(usize) -> bool) -> Located {
    let chosen = (0..count).filter(|index| is_chosen(*index));
    let slots_of =
        |(new, old)| slots[group_range(slots.len(), count, old)].iter().map(move |slot| (*slot, new));
    chosen.enumerate().flat_map(slots_of).collect()
}

/// Returns the slots of the chosen groups.
pub(crate) fn choose(slots: &[u16], count: usize, is_chosen: impl Fn(usize) -> bool) -> Vec<u16> {
    locate(slots, count, is_chosen).into_iter().map(|(slot, _)| slot).collect()
}

/// Estimates how far the number of differing keys exceeds the number of differing groups, assuming that the
/// keys are spread at random.
pub(crate) fn surplus(differing: usize, count: usize) -> f64 {
    let differing = differing as f64;
    let count = count as f64;
    // If all groups differ, the estimate would be infinite, so assume that half a group is equal.
    let share = differing.min(count - 0.5) / count;
    (-libm::log1p(-share) * count - differing).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_groups_are_numbered_from_zero() {
        assert_eq!([0, 1, 2].map(|index| group_range(10, 3, index)), [0..3, 3..6, 6..10]);
        assert_eq!(locate(&[10, 11, 12, 13, 14], 3, |index| index != 1), [(10, 0), (13, 1), (14, 1)]);
    }

    #[test]
    fn surplus_grows_with_the_share_of_differing_groups_and_stays_finite() {
        assert_eq!([0, 10, 50, 100].map(|differing| surplus(differing, 100).round() as u32), [0, 1, 19, 430]);
    }
}
