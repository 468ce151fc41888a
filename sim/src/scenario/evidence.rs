//! Situations that several scenarios are meant to provoke.

use super::Evidence;

pub(super) const WRITE: Evidence =
    Evidence { what: "an acknowledged write", met: |report| report.figures.acked_writes > 0 };
pub(super) const WRITES_ON_BOTH_SIDES: Evidence = Evidence {
    what: "acknowledged writes on both sides of a partition",
    met: |report| report.figures.acked_writes_by_side.iter().all(|writes| *writes > 0),
};
pub(super) const READ: Evidence = Evidence { what: "a read", met: |report| report.figures.reads > 0 };
pub(super) const CONTRIBUTION: Evidence =
    Evidence { what: "a contribution", met: |report| report.figures.contributions > 0 };
pub(super) const CONFLICT: Evidence =
    Evidence { what: "a conflict", met: |report| report.figures.conflicts > 0 };
pub(super) const REFUSED_FOR_CLOCK: Evidence = Evidence {
    what: "a write refused because of the clock",
    met: |report| report.figures.refused_for_clock > 0,
};
pub(super) const QUORUM_WRITE: Evidence =
    Evidence { what: "a quorum write", met: |report| report.figures.quorum.acknowledged > 0 };
pub(super) const QUORUM_READ: Evidence =
    Evidence { what: "a quorum read", met: |report| report.figures.quorum.reads > 0 };
pub(super) const NO_QUORUM: Evidence =
    Evidence { what: "an operation without a quorum", met: |report| report.figures.quorum.refused > 0 };
pub(super) const LOST_ENTRY: Evidence =
    Evidence { what: "an entry lost from memory", met: |report| report.figures.lost_from_memory > 0 };
pub(super) const COMPLETE_HANDOVER: Evidence = Evidence {
    what: "a node that handed over all its data",
    met: |report| report.figures.lost_from_memory == 0,
};
pub(super) const MOVED_SLOTS: Evidence =
    Evidence { what: "slots that moved", met: |report| report.figures.configurations > 2 };
pub(super) const RELEASED_SLOT: Evidence =
    Evidence { what: "a slot that moved to other nodes", met: |report| report.figures.removed.released > 0 };
pub(super) const EVICTION: Evidence =
    Evidence { what: "an eviction", met: |report| report.figures.evicted > 0 };
pub(super) const COLLECTED_TOMBSTONE: Evidence =
    Evidence { what: "a collected tombstone", met: |report| report.figures.removed.collected > 0 };
pub(super) const FORCED_TOMBSTONE: Evidence = Evidence {
    what: "a tombstone removed without an absent member",
    met: |report| report.figures.removed.forced > 0,
};
pub(super) const RECEIVED_PART: Evidence =
    Evidence { what: "a received part of an entry", met: |report| report.figures.parts_received > 0 };
pub(super) const CUT_DATAGRAM: Evidence =
    Evidence { what: "a datagram dropped by a partition", met: |report| report.traffic.cut > 0 };
pub(super) const LOST_DATAGRAM: Evidence =
    Evidence { what: "a randomly dropped datagram", met: |report| report.traffic.lost > 0 };
