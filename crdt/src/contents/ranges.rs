//! The contributions in some ranges of the hashes of element names. A counter has no ranges.

use super::{Contents, Data};

impl Contents {
    /// Returns the fingerprints of `count` equal ranges, of which there must be at least one.
    pub(crate) fn range_fingerprints(&self, count: usize) -> Vec<u64> {
        let mut sums = vec![0; count];
        match &self.data {
            Data::Counter(_) => {}
            Data::Values(fields) | Data::Map(fields) => fields.sum_ranges(&mut sums),
            Data::Set(fields) => fields.sum_ranges(&mut sums),
            Data::SortedSet(fields) => fields.sum_ranges(&mut sums),
        }
        sums
    }

    /// Returns a copy with only the elements in the chosen ranges.
    pub(crate) fn in_ranges(&self, chosen: &[bool]) -> Option<Self> {
        Some(self.with_data(match &self.data {
            Data::Counter(_) => return None,
            Data::Values(fields) => Data::Values(fields.in_ranges(chosen)),
            Data::Set(fields) => Data::Set(fields.in_ranges(chosen)),
            Data::SortedSet(fields) => Data::SortedSet(fields.in_ranges(chosen)),
            Data::Map(fields) => Data::Map(fields.in_ranges(chosen)),
        }))
    }

    /// Returns `part`, which [`in_ranges`](Self::in_ranges) made, with this state's elements in the other ranges.
    pub(crate) fn with_ranges(&self, chosen: &[bool], part: &Self) -> Option<Self> {
        Some(part.with_data(match (&self.data, &part.data) {
            (Data::Values(ours), Data::Values(part)) => Data::Values(ours.with_ranges(chosen, part)?),
            (Data::Set(ours), Data::Set(part)) => Data::Set(ours.with_ranges(chosen, part)?),
            (Data::SortedSet(ours), Data::SortedSet(part)) => {
                Data::SortedSet(ours.with_ranges(chosen, part)?)
            }
            (Data::Map(ours), Data::Map(part)) => Data::Map(ours.with_ranges(chosen, part)?),
            _ => return None,
        }))
    }
}
