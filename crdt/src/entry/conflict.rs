//! The outcome of a merge, including the writes that were lost.

use bytes::Bytes;

use super::{Body, Entry};
use crate::{FieldName, Kind, Lost, Stamp};

/// Maximum number of conflicts described per merge. Further conflicts are only counted.
const CONFLICTS_DESCRIBED: usize = 16;

/// The outcome of a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "a conflict is to be counted and published"]
pub struct Merged {
    /// Whether the entry changed at all, even if only in its version vector. Use [`Entry::version`] to find
    /// out whether the digest needs updating.
    pub changed: bool,
    /// Whether the merged state was superseded by a later write of the whole key, or met later contributions
    /// to another epoch.
    pub overtaken: bool,
    /// Whether the change only put members of a set or sorted set again, so that no reader can see it.
    pub is_repeat: bool,
    /// The number of writes that lost to a concurrent write.
    pub conflicts: usize,
    /// Details of the first conflicts, at most 16.
    pub described: Vec<Conflict>,
}

/// A pair of concurrent writes, one of which lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The element that both writes changed; `None` if they wrote the whole key.
    pub element: Option<FieldName>,
    /// The write that lost.
    pub losing: Side,
    /// The write that won.
    pub winning: Side,
}

/// One side of a conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// The stamp of the write, or of the latest contribution.
    pub stamp: Stamp,
    /// The data that was written, in its current state.
    pub written: Written,
}

/// The data of one side of a conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    /// A value.
    Value(Bytes),
    /// A delete.
    Deleted,
    /// A value that has expired since.
    Expired,
    /// Contributions to a key: their type and the number of elements.
    Elements(Kind, usize),
}

impl Merged {
    pub(super) fn report(&mut self, conflict: impl FnOnce() -> Conflict) {
        self.conflicts += 1;
        if self.described.len() < CONFLICTS_DESCRIBED {
            self.described.push(conflict());
        }
    }
}

impl From<Lost> for Conflict {
    fn from(lost: Lost) -> Self {
        match lost {
            Lost::Element(met) => Self {
                element: Some(met.name),
                losing: Side { stamp: met.losing, written: Written::Value(met.losing_value) },
                winning: Side { stamp: met.winning, written: Written::Value(met.winning_value) },
            },
            Lost::Type { losing, losing_stamp, winning, winning_stamp } => {
                let side = |kind, stamp| Side { stamp, written: Written::Elements(kind, 0) };
                Self {
                    element: None,
                    losing: side(losing, losing_stamp),
                    winning: side(winning, winning_stamp),
                }
            }
        }
    }
}

impl Entry {
    /// Describes this entry as one side of a whole-key conflict.
    pub(super) fn side(&self) -> Side {
        let contributed = self.contents.as_ref().filter(|contents| !contents.is_empty());
        let written = match (&self.body, contributed) {
            (Body::Expired, _) => Written::Expired,
            (Body::Value(_), _) => self.text().map_or(Written::Deleted, Written::Value),
            (Body::Tombstone, Some(contents)) => Written::Elements(contents.kind(), contents.data().len()),
            (Body::Tombstone, None) => Written::Deleted,
        };
        let contributed = contributed.map(|contents| contents.latest());
        Side { stamp: contributed.unwrap_or(self.stamp).max(self.stamp), written }
    }
}
