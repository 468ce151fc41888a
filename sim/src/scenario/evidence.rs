//! Situations that several scenarios are meant to provoke.

use super::Evidence;

pub(crate) const WRITE: Evidence =
    Evidence::new("an acknowledged write", |report| report.figures.acked_writes > 0);
pub(crate) const WRITES_ON_BOTH_SIDES: Evidence =
    Evidence::new("acknowledged writes on both sides of a partition", |report| {
        report.figures.acked_writes_by_side.iter().all(|writes| *writes > 0)
    });
pub(crate) const READ: Evidence = Evidence::new("a read", |report| report.figures.reads > 0);
pub(crate) const CONTRIBUTION: Evidence =
    Evidence::new("a contribution", |report| report.figures.contributions > 0);
pub(crate) const CONFLICT: Evidence = Evidence::new("a conflict", |report| report.figures.conflicts > 0);
pub(crate) const REFUSED_FOR_CLOCK: Evidence =
    Evidence::new("a write refused because of the clock", |report| report.figures.refused_for_clock > 0);
pub(crate) const QUORUM_WRITE: Evidence =
    Evidence::new("a quorum write", |report| report.figures.quorum.acknowledged > 0);
pub(crate) const QUORUM_READ: Evidence =
    Evidence::new("a quorum read", |report| report.figures.quorum.reads > 0);
pub(crate) const NO_QUORUM: Evidence =
    Evidence::new("an operation without a quorum", |report| report.figures.quorum.refused > 0);
pub(crate) const LOST_ENTRY: Evidence =
    Evidence::new("an entry lost from memory", |report| report.figures.lost_from_memory > 0);
pub(crate) const COMPLETE_HANDOVER: Evidence =
    Evidence::new("a node that handed over all its data", |report| report.figures.lost_from_memory == 0);
pub(crate) const MOVED_SLOTS: Evidence =
    Evidence::new("slots that moved", |report| report.figures.configurations > 2);
pub(crate) const RELEASED_SLOT: Evidence =
    Evidence::new("a slot that moved to other nodes", |report| report.figures.removed.released > 0);
pub(crate) const EVICTION: Evidence = Evidence::new("an eviction", |report| report.figures.evicted > 0);
pub(crate) const COLLECTED_TOMBSTONE: Evidence =
    Evidence::new("a collected tombstone", |report| report.figures.removed.collected > 0);
pub(crate) const FORCED_TOMBSTONE: Evidence =
    Evidence::new("a tombstone removed without an absent member", |report| report.figures.removed.forced > 0);
pub(crate) const RECEIVED_PART: Evidence =
    Evidence::new("a received part of an entry", |report| report.figures.parts_received > 0);
pub(crate) const CUT_DATAGRAM: Evidence =
    Evidence::new("a datagram dropped by a partition", |report| report.traffic.cut > 0);
pub(crate) const LOST_DATAGRAM: Evidence =
    Evidence::new("a randomly dropped datagram", |report| report.traffic.lost > 0);
