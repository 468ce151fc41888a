//! Lets a set or sorted set keep its version for clients while its members are only put again.
//!
//! Such a put has a new stamp, and so changes the stored version, but it must abort no `WATCH` and cause no event.

use std::collections::VecDeque;

use super::Store;

/// Maximum number of followed keys in a shard. A key beyond it can seem to have changed, which is safe.
const KEYS_LIMIT: usize = 16;

/// The keys of one shard whose versions clients have asked for last.
#[derive(Debug, Default)]
pub(in crate::replica::store) struct ShownVersions(VecDeque<FollowedKey>);

#[derive(Debug)]
struct FollowedKey {
    hash: u64,
    stored: u64,
    /// An earlier version with the same members.
    shown: u64,
}

impl ShownVersions {
    fn follow(&mut self, hash: u64, stored: u64) -> u64 {
        let known = self.0.iter().position(|key| key.hash == hash).and_then(|at| self.0.remove(at));
        let shown = known.filter(|key| key.stored == stored).map_or(stored, |key| key.shown);
        self.0.truncate(KEYS_LIMIT - 1);
        self.0.push_front(FollowedKey { hash, stored, shown });
        shown
    }

    /// Records that two versions of a key have the same members.
    pub(in crate::replica::store) fn note_repeat(&mut self, before: u64, after: u64) {
        if let Some(key) = self.0.iter_mut().find(|key| key.stored == before) {
            key.stored = after;
        }
    }
}

impl Store {
    /// Returns the version for clients of a set or sorted set whose state has the version `stored`.
    pub(crate) fn shown_version(&self, key: &[u8], stored: u64) -> u64 {
        let (slot, hash) = self.place_of(key);
        self.shard(slot).shown_versions.follow(hash, stored)
    }

    /// See [`ShownVersions::note_repeat`].
    pub(crate) fn note_repeat(&self, key: &[u8], before: u64, after: u64) {
        let (slot, _) = self.place_of(key);
        self.shard(slot).shown_versions.note_repeat(before, after);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_stays_through_repeats_until_the_key_changes_or_is_forgotten() {
        let mut versions = ShownVersions::default();
        assert_eq!(versions.follow(1, 10), 10);
        versions.note_repeat(10, 11);
        versions.note_repeat(11, 12);
        assert_eq!(versions.follow(1, 12), 10);

        versions.note_repeat(13, 14);
        assert_eq!(versions.follow(1, 14), 14);

        versions.note_repeat(14, 15);
        (2..=KEYS_LIMIT as u64 + 1).for_each(|other| _ = versions.follow(other, 100 + other));
        assert_eq!(versions.follow(1, 15), 15);
    }
}
