//! Sets of slots.

use std::ops::{BitAnd, BitOr, Not};

use serde::{Deserialize, Serialize};

use crate::cluster::slot::SLOTS;

const WORDS: usize = SLOTS / 64;

/// A set of slots, stored as a 2 KiB bitmap.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<u64>", into = "Vec<u64>")]
pub(crate) struct SlotSet(Box<[u64; WORDS]>);

impl SlotSet {
    /// Returns the empty set.
    pub(crate) fn none() -> Self {
        Self(Box::new([0; WORDS]))
    }

    /// Returns the set of all slots.
    pub(crate) fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    /// Adds a slot. An out-of-range slot is ignored.
    pub(crate) fn insert(&mut self, slot: u16) {
        if let Some(word) = self.0.get_mut(usize::from(slot) / 64) {
            *word |= 1 << (slot % 64);
        }
    }

    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot) / 64).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self.0 == [0; WORDS]
    }

    pub(crate) fn is_all(&self) -> bool {
        *self.0 == [u64::MAX; WORDS]
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the bitmap, with 64 slots per word.
    pub(crate) fn words(&self) -> &[u64] {
        &self.0[..]
    }

    /// Returns the slots in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        (0_u16..).step_by(64).zip(self.0.iter().copied()).flat_map(|(first, mut word)| {
            std::iter::from_fn(move || {
                let lowest = (word != 0).then(|| word.trailing_zeros() as u16)?;
                word &= word - 1;
                Some(first + lowest)
            })
        })
    }

    /// Counts for each slot how many of `sets` contain it, 64 slots at a time, and returns the lowest count. Returns
    /// `None` if there are no slots.
    pub(crate) fn lowest_count_in(&self, sets: &[Self]) -> Option<usize> {
        // Layer `n` has the slots of one word that are in more than `n` sets.
        let mut layers = Vec::<u64>::new();
        let words = self.0.iter().copied().enumerate().filter(|(_, word)| *word != 0);
        let counts = words.map(|(index, word)| {
            layers.clear();
            for set in sets {
                let mut carry = set.0[index] & word;
                for layer in &mut layers {
                    let repeated = *layer & carry;
                    *layer |= carry;
                    carry = repeated;
                }
                if carry != 0 {
                    layers.push(carry);
                }
            }
            layers.iter().take_while(|layer| **layer == word).count()
        });
        counts.min()
    }

    fn zip(&self, other: &Self, join: impl Fn(u64, u64) -> u64) -> Self {
        let mut joined = Self::none();
        // With iterators, this loop would take up to a tenth of an unoptimised simulation's time.
        let mut index = 0;
        while index < WORDS {
            joined.0[index] = join(self.0[index], other.0[index]);
            index += 1;
        }
        joined
    }
}

impl BitAnd for &SlotSet {
    type Output = SlotSet;

    /// Returns the intersection.
    fn bitand(self, other: Self) -> SlotSet {
        self.zip(other, |ours, theirs| ours & theirs)
    }
}

impl BitOr for &SlotSet {
    type Output = SlotSet;

    /// Returns the union.
    fn bitor(self, other: Self) -> SlotSet {
        self.zip(other, |ours, theirs| ours | theirs)
    }
}

impl Not for &SlotSet {
    type Output = SlotSet;

    /// Returns the complement.
    fn not(self) -> SlotSet {
        self.zip(self, |ours, _| !ours)
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Self {
        let mut set = Self::none();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} slots", self.len())
    }
}

impl From<SlotSet> for Vec<u64> {
    fn from(set: SlotSet) -> Self {
        set.0.to_vec()
    }
}

impl TryFrom<Vec<u64>> for SlotSet {
    type Error = &'static str;

    fn try_from(words: Vec<u64>) -> Result<Self, Self::Error> {
        let words: Box<[u64; WORDS]> = words.try_into().map_err(|_| "a slot set must have 256 words")?;
        Ok(Self(words))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_contains_the_inserted_slots() {
        let set: SlotSet = [0, 63, 64, 16_383, 16_384].into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 63, 64, 16_383]);
        assert_eq!((set.len(), set.contains(1), set.contains(u16::MAX)), (4, false, false));
        assert!(!set.is_empty() && !set.is_all() && SlotSet::none().is_empty() && SlotSet::all().is_all());
    }

    #[test]
    fn set_operations_work_slot_by_slot() {
        let (one, two): (SlotSet, SlotSet) = ([1, 2].into_iter().collect(), [2, 3].into_iter().collect());
        assert_eq!((&one & &two).iter().collect::<Vec<_>>(), [2]);
        assert_eq!((&one | &two).iter().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!((&one & &!&two).iter().collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn bitmap_of_wrong_length_is_not_decoded() {
        let set: SlotSet = [7, 9_000].into_iter().collect();
        let bytes = rumour_transport::codec::encode(&set).expect("encodes");
        assert_eq!(rumour_transport::codec::decode::<SlotSet>(&bytes).ok(), Some(set));
        let short = rumour_transport::codec::encode(&vec![0_u64; WORDS - 1]).expect("encodes");
        assert!(rumour_transport::codec::decode::<SlotSet>(&short).is_err());
    }
}
