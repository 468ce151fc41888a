//! Comparing and exchanging the elements of a collection by equal ranges of the hashes of their names.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use super::{Field, Fields, Payload, positions};

/// Returns which of `count` ranges holds a hash.
fn range_of(hash: u64, count: usize) -> usize {
    ((u128::from(hash) * count as u128) >> 64) as usize
}

impl<P: Payload> Fields<P> {
    /// Adds the fingerprint of each element to the sum of its range. `sums` must not be empty.
    pub(crate) fn sum_ranges(&self, sums: &mut [u64]) {
        let in_table = self.fields.members().map(|member| {
            let hash = xxh3_64(&member.name());
            (hash, member.field().fingerprint(hash))
        });
        let plain = self.plain().map(|element| (xxh3_64(element.name), positions::fingerprint(element)));
        for (hash, fingerprint) in in_table.chain(plain) {
            let sum = &mut sums[range_of(hash, sums.len())];
            *sum = sum.wrapping_add(fingerprint);
        }
    }

    /// Returns a copy with all seen dots, but only the elements in the chosen ranges.
    pub(crate) fn in_ranges(&self, chosen: &[bool]) -> Self {
        let mut part = Self { has_positions: self.has_positions, ..Self::default() };
        part.fill_ranges(chosen, self);
        part
    }

    /// Returns a copy that has the seen dots of `other`, and its elements in the chosen ranges. Returns `None`
    /// if `other` has not seen one of the remaining puts.
    pub(crate) fn with_ranges(&self, chosen: &[bool], other: &Self) -> Option<Self> {
        let mut whole = self.clone();
        self.names_in(chosen).for_each(|name| whole.edit(name, |field| *field = Field::default()));
        whole.fill_ranges(chosen, other);
        let is_seen = |field: &Field<P>| field.puts.iter().all(|put| other.seen.contains(put.stamp.dot()));
        let is_consistent = whole.fields.members().all(|member| is_seen(&member.field()))
            && whole.plain().all(|element| other.seen.contains(element.stamp.dot()));
        is_consistent.then_some(whole)
    }

    /// Takes the seen dots of `other`, and its elements in the chosen ranges, which must be empty here.
    fn fill_ranges(&mut self, chosen: &[bool], other: &Self) {
        self.seen.clone_from(&other.seen);
        for name in other.names_in(chosen) {
            self.insert_decoded(name, other.listed(name).map(Cow::into_owned).unwrap_or_default());
        }
    }

    fn names_in(&self, chosen: &[bool]) -> impl Iterator<Item = &[u8]> {
        let in_table = self.fields.members().map(|member| member.name().as_bytes());
        let names = in_table.chain(self.plain().map(|element| element.name));
        names.filter(|name| chosen.get(range_of(xxh3_64(name), chosen.len())) == Some(&true))
    }
}
