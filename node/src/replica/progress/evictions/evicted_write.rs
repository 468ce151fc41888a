//! The writes to one key that a node has evicted, and whether a copy of the key has them.

use rumour_crdt::{Entry, Hlc, Stamp, WriteSet};
use serde::{Deserialize, Serialize};

/// The writes to a key that were evicted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EvictedWrite {
    /// The time of the latest write. A copy of a later epoch has replaced it.
    pub(crate) time: Hlc,
    /// All writes in the evicted entries.
    pub(crate) writes: WriteSet,
}

impl EvictedWrite {
    /// Returns the writes in a state or a delta.
    pub(crate) fn of(entry: &Entry) -> Self {
        Self { time: entry.newest().time, writes: entry.write_set() }
    }

    /// Returns writes of which only the latest time is known.
    pub(crate) fn until(time: Hlc) -> Self {
        Self { time, writes: WriteSet::UNKNOWN }
    }

    /// Returns whether a copy of this epoch and version may lack a write. If so, its state [may still show](Self::is_within)
    /// that it has them all.
    pub(crate) fn may_be_missing_from(&self, epoch: Hlc, version: u64) -> bool {
        epoch <= self.time && version != self.writes.version()
    }

    /// Returns whether a whole state provably contains or replaces the writes.
    pub(crate) fn is_within(&self, state: &Entry) -> bool {
        state.stamp().time > self.time || state.write_test()(&self.writes)
    }

    /// Returns whether these writes provably replace all of a copy whose latest write is `newest`.
    pub(crate) fn has_replaced(&self, newest: Stamp) -> bool {
        self.writes.epoch().is_some_and(|epoch| epoch > newest)
    }

    /// Returns whether every copy that has these writes also has those of `other`.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.time >= other.time && (self.replaces(other) || self.writes.includes(&other.writes))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        if other.replaces(self) {
            self.writes.clone_from(&other.writes);
        } else if !self.replaces(other) {
            self.writes.join(&other.writes);
        }
        self.time = self.time.max(other.time);
    }

    /// Returns whether the writes of a counter or collection are listed, which takes memory.
    pub(crate) fn is_listed(&self) -> bool {
        self.writes.heap_bytes() > 0
    }

    /// Returns the writes in the form that only a copy of the same version, or of a later epoch, is known to have.
    pub(crate) fn by_version(&self) -> Self {
        Self { time: self.time, writes: WriteSet::of_version(self.writes.version()) }
    }

    fn replaces(&self, other: &Self) -> bool {
        self.writes.epoch().is_some_and(|epoch| epoch.time > other.time)
    }
}
