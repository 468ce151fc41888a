//! What nodes ask and report in order to remove tombstones.

use rumour_crdt::{ActorId, Hlc};
use serde::{Deserialize, Serialize};

use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::confirmations::Confirmed;
use crate::replica::progress::marks::Mark;

/// Asks a writer how far it has delivered its writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryRequest {
    pub(crate) clock: Hlc,
    /// The members without which the sender removes tombstones. Their copies must not be combined with the sender's
    /// in a quorum read.
    pub(crate) left_behind: Vec<ActorId>,
    /// Whether the sender has records to remove, so that the receiver should repair the owners that lack its writes.
    pub(crate) is_waiting: bool,
    /// Whether those records need their room, so that the receiver should drop the foreign copies that a majority of
    /// their owners has.
    pub(crate) is_pressed: bool,
    /// Whether the sender has no room left for the records that it keeps, so that one owner must be enough.
    pub(crate) is_overfull: bool,
    /// The version of the runs that the sender has, or 0.
    pub(crate) runs_version: u64,
}

/// A writer's answer to a [`DeliveryRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryReport {
    pub(crate) clock: Hlc,
    /// The sequence number of the writer's latest stamp.
    pub(crate) minted: u64,
    /// Every write up to this mark is stored and queued.
    pub(crate) settled: Mark,
    /// The asker has acknowledged everything that was queued for it up to this mark.
    pub(crate) delivered: Mark,
    /// The writer has dropped the foreign copies that it last wrote before this time. A copy receives no deletes, so
    /// it must not outlive its key's tombstone.
    pub(crate) released: Hlc,
    /// The slots to which `released` does not apply, because too few owners have the writer's live copies in them.
    pub(crate) copied: Option<SlotSet>,
    /// For which slots, and since when, every write was queued for the asker. `None` if the asker has this version.
    pub(crate) runs: Option<(u64, SlotRuns)>,
    pub(crate) confirmed: Confirmed,
    /// When the writer last saw an owner's queue overflow while some of its writes were to slots of others. Only
    /// those slots' other owners can deliver such writes, whatever `confirmed` says.
    pub(crate) overflows: Vec<(ActorId, Hlc)>,
}
