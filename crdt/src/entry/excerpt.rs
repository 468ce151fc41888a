//! Transfers a large collection to a replica that already has most of it, as wire version 4 does.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Entry;
use crate::Contents;

/// A collection with at most this many elements is cheaper to send whole.
const WHOLE_LIMIT: usize = 128;
const ELEMENTS_PER_RANGE: usize = 16;
const RANGES_LIMIT: usize = 1024;

/// An entry without the elements that its receiver already has.
///
/// The receiver sends its [`Entry::range_fingerprints`], the sender answers with an [`Entry::excerpt`], and the
/// receiver rebuilds the sender's entry with [`Entry::completed`]. A delta would not do, because the sender does
/// not know the names of the elements that it has removed. Each step takes time linear in the number of elements.
///
/// A [`Reconstruction`](crate::Reconstruction) sends less, because it finds single elements.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Excerpt {
    /// The sender's entry, with only the elements in the differing ranges.
    entry: Entry,
    differing: Vec<bool>,
    /// The fingerprint of the sender's complete contents.
    fingerprint: u64,
}

impl Excerpt {
    /// Returns the incomplete entry, for checking its size and stamps. Merging it would remove the elements
    /// that it omits.
    pub fn entry(&self) -> &Entry {
        &self.entry
    }
}

impl Entry {
    /// Divides the hashes of element names into at most 1,024 equal ranges, and returns a fingerprint of the
    /// elements in each. The result is empty unless the entry is the full state of a large collection.
    pub fn range_fingerprints(&self) -> Vec<u64> {
        self.large_contents().map_or_else(Vec::new, |contents| {
            let count = (contents.data().len() / ELEMENTS_PER_RANGE).next_power_of_two();
            sum_ranges(contents, count.min(RANGES_LIMIT))
        })
    }

    /// Returns what a replica with these [fingerprints](Self::range_fingerprints) lacks of this entry. Returns
    /// `None` if the whole entry should be sent: if it is small, most ranges differ, or the number of
    /// fingerprints is invalid.
    pub fn excerpt(&self, theirs: &[u64]) -> Option<Excerpt> {
        let contents = self.large_contents().filter(|_| (1..=RANGES_LIMIT).contains(&theirs.len()))?;
        let ours = sum_ranges(contents, theirs.len());
        let differing: Vec<bool> = ours.iter().zip(theirs).map(|(ours, theirs)| ours != theirs).collect();
        if differing.iter().filter(|differs| **differs).count() > differing.len() / 2 {
            return None;
        }
        let entry = self.with_contents(contents.selected(|element| is_in(&differing, element.name))?);
        Some(Excerpt { entry, differing, fingerprint: contents.fingerprint() })
    }

    /// Rebuilds the entry from which the excerpt was taken. Returns `None` if the excerpt does not answer the
    /// fingerprints of this state, so keep a clone of the state from which they were computed.
    pub fn completed(&self, excerpt: &Excerpt) -> Option<Self> {
        let contents = self
            .large_contents()?
            .replacing(|element| is_in(&excerpt.differing, element.name), excerpt.entry.contents()?)?;
        (contents.fingerprint() == excerpt.fingerprint).then(|| excerpt.entry.with_contents(contents))
    }

    fn large_contents(&self) -> Option<&Contents> {
        self.contents().filter(|contents| !contents.is_delta() && contents.data().len() > WHOLE_LIMIT)
    }
}

/// Returns which of `count` ranges holds the hash of a name.
fn range_of(name: &[u8], count: usize) -> usize {
    ((u128::from(xxh3_64(name)) * count as u128) >> 64) as usize
}

fn is_in(chosen: &[bool], name: &[u8]) -> bool {
    chosen.get(range_of(name, chosen.len())) == Some(&true)
}

/// Returns the fingerprints of `count` ranges, of which there must be at least one.
fn sum_ranges(contents: &Contents, count: usize) -> Vec<u64> {
    let mut sums = vec![0_u64; count];
    contents.summarize(|element| {
        let sum = &mut sums[range_of(element.name, count)];
        *sum = sum.wrapping_add(element.fingerprint);
    });
    sums
}
