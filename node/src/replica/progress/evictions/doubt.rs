//! Decides whether a peer's copy of a key contains every write to that key that some node has evicted.

use rumour_crdt::{ActorId, Entry, Hlc};
use serde::{Deserialize, Serialize};

use super::evicted_write::EvictedWrite;

/// An evicted write that a copy of its key may lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Doubt {
    pub(crate) write: EvictedWrite,
    /// The owners for which the write is not confirmed.
    pub(crate) lacking: Vec<ActorId>,
    /// The other owners had the write when their clocks passed this time.
    pub(crate) settled: Hlc,
    /// Whether only a delta was lost, which contains nothing older than its own write.
    pub(crate) is_delta: bool,
}

/// An owner's copy of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnerCopy {
    pub(crate) owner: ActorId,
    /// The owner's clock before it read the copy.
    pub(crate) read: Hlc,
    pub(crate) version: u64,
}

/// The owners' answers about one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecallAnswers {
    pub(crate) copies: Vec<OwnerCopy>,
    /// The doubts reported by the owners that lack the key.
    pub(crate) doubts: Vec<Doubt>,
    pub(crate) answered: Vec<ActorId>,
    /// Deltas after this time are concurrent with the request, and the result need not contain them.
    pub(crate) until: Hlc,
}

/// The conclusion drawn from the [`RecallAnswers`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecallVerdict {
    /// The store holds a copy that contains all evicted writes.
    Held,
    /// No owner that answered holds the key.
    Absent,
    /// No owner that answered holds the key, but a stale copy may be on an owner that did not answer, or in
    /// flight.
    StaleElsewhere,
    /// No write is known to be missing from the copies, but their owners cannot vouch for them yet. A write must not
    /// start the key from empty.
    Unproven,
    /// The copies lack an evicted write, or await a purge. Writes and confirmations in flight can change that.
    Stale,
    /// Like `Stale`, but only a sync session can change that, which takes seconds and usually purges the copies.
    Overdue,
}

impl RecallVerdict {
    /// Returns whether there are copies that may be stale.
    pub(crate) fn is_stale(self) -> bool {
        matches!(self, Self::Unproven | Self::Stale | Self::Overdue)
    }
}

impl Doubt {
    pub(crate) fn new(write: EvictedWrite, lacking: Vec<ActorId>, settled: Hlc) -> Self {
        Self { write, lacking, settled, is_delta: false }
    }

    /// Returns whether this doubt, if it is unresolved, is a reason to give up these copies: it names a write that they
    /// lack, or a purge will drop them.
    pub(crate) fn condemns(&self, copies: &[OwnerCopy]) -> bool {
        self.write.writes.epoch().is_some() || copies.iter().all(|copy| self.lacking.contains(&copy.owner))
    }

    /// Drops the doubts whose writes a whole state provably has. That can take time linear in its size, so first drop
    /// those that are [resolved](Self::is_resolved) without it.
    pub(crate) fn resolve_by_state(doubts: &mut Vec<Self>, state: &Entry) {
        let has_writes = state.write_test();
        doubts.retain(|doubt| !has_writes(&doubt.write.writes));
    }

    /// Whether the epoch of the merge of these copies, their versions or their owners' confirmations show that it
    /// contains or replaces the write.
    pub(crate) fn is_resolved(&self, epoch: Hlc, copies: &[OwnerCopy]) -> bool {
        copies.iter().any(|copy| {
            !self.write.may_be_missing_from(epoch, copy.version)
                || !self.lacking.contains(&copy.owner) && copy.read > self.settled
        })
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::WriteSet;

    use super::*;

    #[test]
    fn copy_resolves_a_doubt_by_its_epoch_its_version_or_a_confirmation() {
        let (at, [lacking, other]) = (Hlc::from_bits, [1, 2].map(ActorId::new));
        let doubt =
            Doubt::new(EvictedWrite { time: at(10), writes: WriteSet::of_version(7) }, vec![lacking], at(20));
        for (epoch, owner, read, version, is_resolved) in [
            (10, lacking, 21, 1, false),
            (11, lacking, 0, 1, true),
            (10, lacking, 0, 7, true),
            (10, other, 20, 1, false),
            (10, other, 21, 1, true),
        ] {
            let copy = OwnerCopy { owner, read: at(read), version };
            assert_eq!(doubt.is_resolved(at(epoch), &[copy]), is_resolved, "{copy:?} of epoch {epoch}");
        }
    }
}
