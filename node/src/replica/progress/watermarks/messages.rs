//! What nodes report to each other about watermarks and collected tombstones.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

/// The tombstone watermarks of all owners, as far as the sender knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerTable {
    /// The owners, the sender first.
    pub(crate) rows: Vec<OwnerRow>,
    /// For each incarnation, the time by its clock up to which the sender has seen all of its data.
    pub(crate) held: Vec<(ActorId, Hlc)>,
    /// Owners that the receiver listed but whose incarnations have ended.
    pub(crate) ended: Vec<ActorId>,
}

impl OwnerTable {
    /// Removes the rows and times that the sender of `received` already knows.
    pub(crate) fn leave_out(&mut self, received: &Self) {
        let rows: BTreeMap<ActorId, Hlc> = received.rows.iter().map(|row| (row.actor, row.at)).collect();
        self.rows.retain(|row| rows.get(&row.actor).is_none_or(|at| *at < row.at));
        let held: BTreeMap<ActorId, Hlc> = received.held.iter().copied().collect();
        self.held.retain(|(actor, until)| held.get(actor).is_none_or(|known| known < until));
    }
}

/// One owner's report of its watermark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerRow {
    pub(crate) node: NodeId,
    pub(crate) actor: ActorId,
    /// The owner's clock at the time of the report; the later row wins. Zero if the owner has not reported
    /// yet.
    pub(crate) at: Hlc,
    /// The time up to which this owner has seen all data of every owner, each by its own clock.
    pub(crate) watermark: Hlc,
    /// A fingerprint of the set of owners that this owner knew.
    pub(crate) owners: u64,
}

/// A deleted key whose tombstone was removed, and the version that the deletion covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CollectedKey {
    pub(crate) key: Bytes,
    pub(crate) version: u64,
    pub(crate) newest: Stamp,
    /// Whether the tombstone was forced out, in which case some owners may not have seen it.
    pub(crate) forced: bool,
}
