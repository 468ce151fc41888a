//! Lets reads of tagged values skip the table and its lock while a few other tags wait for the sweeper.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use rumour_crdt::Tags;

const WORDS: usize = 64;

/// A set of tags with false positives: one bit for each tag. Change it only under the table's write lock.
pub(super) struct TagFilter([AtomicU64; WORDS]);

impl Default for TagFilter {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl TagFilter {
    pub(super) fn insert(&self, tag: u64) {
        let (word, bit) = self.place(tag);
        word.fetch_or(bit, SeqCst);
    }

    pub(super) fn clear(&self) {
        self.0.iter().filter(|word| word.load(SeqCst) != 0).for_each(|word| word.store(0, SeqCst));
    }

    /// Returns whether the set may contain one of a value's tags, or the tag of one of its parent keys.
    pub(super) fn may_contain_any(&self, tags: &Tags) -> bool {
        let all = tags.hashes().iter().copied().chain(tags.parents().iter().map(|parent| parent.tag));
        all.map(|tag| self.place(tag)).any(|(word, bit)| word.load(SeqCst) & bit != 0)
    }

    fn place(&self, tag: u64) -> (&AtomicU64, u64) {
        (&self.0[(tag / 64) as usize % WORDS], 1 << (tag % 64))
    }
}
