//! What an invalidation covers, and the tags on which a value depends.

use bytes::Bytes;
use rumour_crdt::{Stamp, Tags};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::database::database_of;
use crate::glob;

/// What an invalidation is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Scope {
    /// Values with this tag, which stands here by its [hash](hash_of).
    Tag(u64),
    /// Keys that begin like this.
    Prefix(Bytes),
    /// Keys that match this glob.
    Pattern(Bytes),
}

impl Scope {
    /// Returns the bytes with which every key begins that a prefix or a pattern covers.
    pub(crate) fn literal_prefix(&self) -> &[u8] {
        match self {
            Self::Tag(_) => &[],
            Self::Prefix(prefix) => prefix,
            Self::Pattern(pattern) => glob::literal_prefix(pattern),
        }
    }

    /// Whether a prefix or a pattern covers the key.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Tag(_) => false,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Pattern(pattern) => pattern_covers(pattern, key),
        }
    }
}

pub(super) fn pattern_covers(pattern: &[u8], key: &[u8]) -> bool {
    database_of(pattern) == database_of(key) && glob::matches(pattern, key, false)
}

/// What is hidden, and the stamp below which it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invalidation {
    pub(crate) scope: Scope,
    pub(crate) stamp: Stamp,
    /// What was written before this may not even stand in while it is loaded anew.
    pub(crate) hard: Stamp,
}

impl Invalidation {
    pub(crate) fn new(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: stamp }
    }

    /// One that leaves an older value to those who wait for a newer one.
    pub(crate) fn soft(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: Stamp::ZERO }
    }
}

/// What a value hangs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    pub(crate) tags: Tags,
    /// When the first of the keys ends that it was made from, Unix milliseconds.
    pub(crate) ends_by_ms: Option<u64>,
}

impl Basis {
    /// The same for a value that stands in for so long at most.
    pub(crate) fn stale_for(self, stale_ms: Option<u64>) -> Self {
        Self { tags: self.tags.stale_for(stale_ms), ..self }
    }

    /// When a value ends that by itself would end at this time.
    pub(crate) fn end(&self, at_ms: Option<u64>) -> Option<u64> {
        at_ms.into_iter().chain(self.ends_by_ms).min()
    }
}

/// The hash by which a tag is known.
pub(crate) fn hash_of(tag: &[u8]) -> u64 {
    xxh3_64(tag)
}

/// The hash of the tag that a key has by itself, for values that are made from it.
pub(crate) fn tag_of_key(key: &[u8]) -> u64 {
    /// Keeps those tags apart from the ones that people give.
    const SEED: u64 = 1;
    xxh3_64_with_seed(key, SEED)
}
