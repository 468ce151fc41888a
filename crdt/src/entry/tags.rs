//! Tags by which values are invalidated together.

use serde::{Deserialize, Serialize};

use super::{Entry, Marks};
use crate::Stamp;

/// How many tags an entry has at most, and how many parents.
pub const TAGS_LIMIT: usize = 16;

/// By what a value is invalidated besides its key, and for how long it may be served stale.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tags {
    pub(super) hashes: Vec<u64>,
    pub(super) parents: Vec<Parent>,
    pub(super) stale_ms: Option<u64>,
}

/// A key that a value was made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Parent {
    /// The hash of the tag that stands for it.
    pub tag: u64,
    /// Its latest write of which the value knows.
    pub seen: Stamp,
}

static NONE: Tags = Tags { hashes: Vec::new(), parents: Vec::new(), stale_ms: None };

impl Tags {
    /// Tags, given by their hashes, and parents. `None` if there are more than [`TAGS_LIMIT`] of either.
    #[must_use]
    pub fn new(mut hashes: Vec<u64>, mut parents: Vec<Parent>) -> Option<Self> {
        hashes.sort_unstable();
        hashes.dedup();
        parents.sort_unstable();
        // Of one that is named twice the earlier write counts.
        parents.dedup_by_key(|parent| parent.tag);
        (hashes.len().max(parents.len()) <= TAGS_LIMIT).then_some(Self { hashes, parents, stale_ms: None })
    }

    /// The same for a value that may be served stale for so many milliseconds at most. `None`: it has no limit of its own.
    #[must_use]
    pub fn stale_for(self, stale_ms: Option<u64>) -> Self {
        Self { stale_ms, ..self }
    }

    /// That limit.
    #[must_use]
    pub fn stale_ms(&self) -> Option<u64> {
        self.stale_ms
    }

    /// None.
    #[must_use]
    pub fn none() -> &'static Self {
        &NONE
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty() && self.parents.is_empty() && self.stale_ms.is_none()
    }

    /// The hashes of the tags, in order.
    #[must_use]
    pub fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// The parents, in the order of their tags.
    #[must_use]
    pub fn parents(&self) -> &[Parent] {
        &self.parents
    }

    /// Whether any of them hides a value with this stamp, where `invalidated` gives the stamp below which a tag does.
    pub fn hide(&self, stamp: Stamp, invalidated: impl Fn(u64) -> Stamp) -> bool {
        self.hashes.iter().any(|tag| stamp < invalidated(*tag))
            || self.parents.iter().any(|parent| parent.seen < invalidated(parent.tag))
    }

    /// The same where tags are not told apart, so that `invalidated` may be about another one: what was written later stays.
    pub fn may_hide(&self, stamp: Stamp, invalidated: impl Fn(u64) -> Stamp) -> bool {
        self.hashes.iter().any(|tag| stamp < invalidated(*tag))
            || self.parents.iter().any(|parent| stamp.max(parent.seen) < invalidated(parent.tag))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val::<[u64]>(&self.hashes) + size_of_val::<[Parent]>(&self.parents)
    }
}

impl Entry {
    /// The same value with tags: it has them until it is replaced.
    #[must_use]
    pub fn tagged(self, tags: Tags) -> Self {
        Self { marks: Marks::of(tags, self.is_compressed()), ..self }
    }

    /// Whether it is a register and nothing else: it has neither contributions nor tags, and is not compressed.
    pub fn is_plain(&self) -> bool {
        self.contents.is_none() && self.marks.is_none()
    }

    /// Its tags.
    pub fn tags(&self) -> &Tags {
        self.marks.as_ref().map_or(Tags::none(), |marks| &marks.tags)
    }

    /// What it becomes once one of its tags is invalidated: a tombstone that lies above this value and below whatever was written over it, here or anywhere.
    /// It is the same at every node.
    #[must_use]
    pub fn invalidated(&self) -> Self {
        let mut tombstone = Self::tombstone(self.stamp.just_above(), None);
        // That the value is lost is what was asked for.
        let _ = tombstone.merge(self);
        tombstone
    }
}
