//! Transfers a large collection to a replica that already has most of it.

use serde::{Deserialize, Serialize};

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
            contents.range_fingerprints(count.min(RANGES_LIMIT))
        })
    }

    /// Returns what a replica with these [fingerprints](Self::range_fingerprints) lacks of this entry. Returns
    /// `None` if the whole entry should be sent: if it is small, most ranges differ, or the number of
    /// fingerprints is invalid.
    pub fn excerpt(&self, theirs: &[u64]) -> Option<Excerpt> {
        let contents = self.large_contents().filter(|_| (1..=RANGES_LIMIT).contains(&theirs.len()))?;
        let ours = contents.range_fingerprints(theirs.len());
        let differing: Vec<bool> = ours.iter().zip(theirs).map(|(ours, theirs)| ours != theirs).collect();
        if differing.iter().filter(|differs| **differs).count() > differing.len() / 2 {
            return None;
        }
        let entry = self.with_contents(contents.in_ranges(&differing)?);
        Some(Excerpt { entry, differing, fingerprint: contents.fingerprint() })
    }

    /// Rebuilds the entry from which the excerpt was taken. Returns `None` if the excerpt does not answer the
    /// fingerprints of this state, so keep a clone of the state from which they were computed.
    pub fn completed(&self, excerpt: &Excerpt) -> Option<Self> {
        let contents = self.large_contents()?.with_ranges(&excerpt.differing, excerpt.entry.contents()?)?;
        (contents.fingerprint() == excerpt.fingerprint).then(|| excerpt.entry.with_contents(contents))
    }

    fn large_contents(&self) -> Option<&Contents> {
        self.contents().filter(|contents| !contents.is_delta() && contents.data().len() > WHOLE_LIMIT)
    }
}
