//! Tags, which allow groups of values to be invalidated together.

use serde::{Deserialize, Serialize};

use super::{Entry, Marks};
use crate::Stamp;

/// Maximum number of tags per entry, and separately of parents.
pub const TAGS_LIMIT: usize = 16;

/// The tags and parent keys that can invalidate a value, and how long the value may be served stale.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tags {
    pub(super) hashes: Vec<u64>,
    pub(super) parents: Vec<Parent>,
    pub(super) stale_ms: Option<u64>,
}

/// A key that a value was derived from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Parent {
    /// The hash of the tag that represents the parent key.
    pub tag: u64,
    /// The parent's latest write that was known when the value was derived.
    pub seen: Stamp,
}

static NONE: Tags = Tags { hashes: Vec::new(), parents: Vec::new(), stale_ms: None };

impl Tags {
    /// Creates tags from tag hashes and parents. Returns `None` if there are more than [`TAGS_LIMIT`] of
    /// either.
    #[must_use]
    pub fn new(mut hashes: Vec<u64>, mut parents: Vec<Parent>) -> Option<Self> {
        hashes.sort_unstable();
        hashes.dedup();
        parents.sort_unstable();
        // If a parent is listed twice, the earlier write is kept.
        parents.dedup_by_key(|parent| parent.tag);
        (hashes.len().max(parents.len()) <= TAGS_LIMIT).then_some(Self { hashes, parents, stale_ms: None })
    }

    /// Sets the maximum time in milliseconds that the value may be served stale. With `None` the value has no
    /// limit of its own.
    #[must_use]
    pub fn stale_for(self, stale_ms: Option<u64>) -> Self {
        Self { stale_ms, ..self }
    }

    /// Returns the maximum time in milliseconds that the value may be served stale, if it has its own limit.
    #[must_use]
    pub fn stale_ms(&self) -> Option<u64> {
        self.stale_ms
    }

    /// Returns the empty set of tags.
    #[must_use]
    pub fn none() -> &'static Self {
        &NONE
    }

    /// Returns whether there are no tags, no parents and no staleness limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty() && self.parents.is_empty() && self.stale_ms.is_none()
    }

    /// Returns the tag hashes, sorted.
    #[must_use]
    pub fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// Returns the parents, sorted by tag.
    #[must_use]
    pub fn parents(&self) -> &[Parent] {
        &self.parents
    }

    /// Returns whether a tag or parent invalidates a value written at `stamp`. `invalidated` maps a tag to
    /// the stamp of its latest invalidation.
    pub fn hide(&self, stamp: Stamp, invalidated: impl Fn(u64) -> Stamp) -> bool {
        self.hashes.iter().any(|tag| stamp < invalidated(*tag))
            || self.parents.iter().any(|parent| parent.seen < invalidated(parent.tag))
    }

    /// Like `hide`, for when tags cannot be distinguished and `invalidated` may return the stamp of another
    /// tag. A value written after that stamp stays valid.
    pub fn may_hide(&self, stamp: Stamp, invalidated: impl Fn(u64) -> Stamp) -> bool {
        self.hashes.iter().any(|tag| stamp < invalidated(*tag))
            || self.parents.iter().any(|parent| stamp.max(parent.seen) < invalidated(parent.tag))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val::<[u64]>(&self.hashes) + size_of_val::<[Parent]>(&self.parents)
    }
}

impl Entry {
    /// Attaches tags to the value. They remain until the value is replaced.
    #[must_use]
    pub fn tagged(self, tags: Tags) -> Self {
        let marks = self.marks.map_or_default(|marks| *marks);
        Self { marks: Marks { tags, ..marks }.boxed(), ..self }
    }

    /// Returns whether the entry is a plain register, without contributions, tags or compression.
    pub fn is_plain(&self) -> bool {
        self.contents.is_none() && self.has_only_header_marks()
    }

    /// Returns the entry's tags.
    pub fn tags(&self) -> &Tags {
        self.marks.as_ref().map_or(Tags::none(), |marks| &marks.tags)
    }

    /// Returns the dead state that replaces this entry when one of its tags is invalidated. It is ordered after
    /// this value and before any write that overwrote the value on any node, and removes the contributions in this
    /// entry. Every node computes the same state.
    #[must_use]
    pub fn invalidated(&self) -> Self {
        let mut dead = self.without_value();
        dead.clear(None);
        dead.settle();
        dead
    }
}
