//! Names a version of a share without its sums.

use serde::{Deserialize, Serialize};

use super::Counter;
use crate::{Dot, Stamp};

/// The increments of one share that a state has seen, and how many of them it has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ShareVersion {
    /// The stamp of the first increment.
    pub(crate) start: Stamp,
    /// The sequence number of the latest increment.
    last: u64,
    /// The sequence number of the latest increment that is removed, or 0.
    cleared: u64,
}

impl ShareVersion {
    pub(crate) fn first(&self) -> Dot {
        Dot { actor: self.start.actor, seq: self.start.seq }
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.last >= other.last && self.cleared >= other.cleared
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.last = self.last.max(other.last);
        self.cleared = self.cleared.max(other.cleared);
    }
}

impl Counter {
    pub(crate) fn share_versions(&self) -> impl Iterator<Item = ShareVersion> {
        self.shares.iter().map(|share| ShareVersion {
            start: share.start(),
            last: share.last,
            cleared: share.cleared.as_ref().map_or(0, |cleared| cleared.last),
        })
    }
}
