//! The scope of an invalidation, and the tags on which a value depends.

use bytes::Bytes;
use rumour_crdt::{Stamp, Tags};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::database::database_of;
use crate::base::glob;

/// The values that an invalidation applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Scope {
    /// Values with this tag, identified by its [hash](hash_of).
    Tag(u64),
    /// Keys that start with this prefix.
    Prefix(Bytes),
    /// Keys that match this glob.
    Pattern(Bytes),
}

impl Scope {
    /// Returns the literal prefix shared by all keys that a prefix or pattern scope covers.
    pub(crate) fn literal_prefix(&self) -> &[u8] {
        match self {
            Self::Tag(_) => &[],
            Self::Prefix(prefix) => prefix,
            Self::Pattern(pattern) => glob::literal_prefix(pattern),
        }
    }

    /// Returns whether this is a prefix or pattern that covers `key`.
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

/// An invalidation, which hides the values in `scope` that were written before `stamp`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invalidation {
    pub(crate) scope: Scope,
    pub(crate) stamp: Stamp,
    /// Values written before this stamp may not even be served as stale values during a reload.
    pub(crate) hard: Stamp,
}

impl Invalidation {
    pub(crate) fn new(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: stamp }
    }

    /// Creates a soft invalidation, which still lets callers that wait for a reload use the old value.
    pub(crate) fn soft(scope: Scope, stamp: Stamp) -> Self {
        Self { scope, stamp, hard: Stamp::ZERO }
    }
}

/// The dependencies of a value: its tags and parent keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    pub(crate) tags: Tags,
    /// The earliest expiry time of the parent keys, in Unix milliseconds.
    pub(crate) ends_by_ms: Option<u64>,
}

impl Basis {
    /// Limits the time for which the value may be served stale to `stale_ms`.
    pub(crate) fn stale_for(self, stale_ms: Option<u64>) -> Self {
        Self { tags: self.tags.stale_for(stale_ms), ..self }
    }

    /// Returns the value's effective expiry: the earlier of its own expiry `at_ms` and that of its parents.
    pub(crate) fn end(&self, at_ms: Option<u64>) -> Option<u64> {
        at_ms.into_iter().chain(self.ends_by_ms).min()
    }
}

/// Returns the hash that identifies a tag.
pub(crate) fn hash_of(tag: &[u8]) -> u64 {
    xxh3_64(tag)
}

/// Returns the hash of a key's implicit tag, which the values derived from the key carry.
pub(crate) fn tag_of_key(key: &[u8]) -> u64 {
    /// A seed that separates implicit tags from user-defined ones.
    const SEED: u64 = 1;
    xxh3_64_with_seed(key, SEED)
}
