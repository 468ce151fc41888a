//! Decides which peers a node may exchange data with, and which reigns it enters. This is plain state.

use std::cmp::Ordering;

use rumour_crdt::{Dot, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use crate::cluster::placement::Lineage;
use crate::replica::clock::has_routed_mark;
use crate::replica::store::WriteOrigins;

/// The number of primaries whose routed writes are recognised. Those of earlier ones count as unrouted.
const PRIMARIES_LIMIT: usize = 64;

/// Leases never overlap, and members advance their clocks past one before they grant the next. A later reign
/// therefore has a greater ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ReignId {
    pub(super) began: Hlc,
    pub(super) primary: u64,
}

/// The period of one lease. Snapshots store it, so its encoding is fixed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reign {
    pub(super) id: ReignId,
    lineage: Lineage,
    /// The number of recoveries from a lost majority.
    generation: u64,
    /// The first of the reigns that have inherited each other's data.
    first: ReignId,
    /// The primaries of those reigns, the latest first.
    primaries: Vec<u64>,
}

/// The cluster in which a reign begins.
#[derive(Debug, Clone, Copy)]
pub(super) struct Electorate {
    pub(super) lineage: Lineage,
    pub(super) generation: u64,
}

/// A node's part in the reigns, as it reports it to a peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReignStatus {
    pub(super) reign: Option<Reign>,
    /// Whether the node has all slots, so that others can roll back to its state.
    pub(super) has_data: bool,
}

/// The next step with a peer that has connected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admit,
    /// The peer's data has another history, so both are kept. The primary must begin a reign that includes it.
    AdmitStranger,
    /// This node is still joining, and takes the peer's reign.
    Adopt(Reign),
    RollBack(Reign),
    /// The peer's later reign may lack the snapshot that this node has loaded, so this node becomes a stranger.
    Leave,
    Wait,
}

/// How far a node has the state of its reign.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Holding {
    /// It is a source for others once it has all slots.
    #[default]
    Replicated,
    /// A rollback has replaced only some of its keys.
    Mixed,
    /// It is loading a snapshot of the reign.
    Loading,
    /// It has loaded that snapshot, and is a source even before it is a member.
    Loaded,
}

#[derive(Default)]
pub(super) struct ReignState {
    pub(super) reign: Option<Reign>,
    /// The reign that is being prepared. No peer is admitted meanwhile.
    pub(super) sealed_for: Option<Reign>,
    has_had_data: bool,
    holding: Holding,
    /// The reign that this node has left because it may lack answered writes. It can still have unanswered ones.
    left: Option<Reign>,
}

impl Reign {
    /// Returns whether this reign has inherited the answered writes of an earlier one.
    pub(crate) fn succeeds(&self, other: &Self) -> bool {
        self.is_related_to(other) && self.id > other.id
    }

    fn is_related_to(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.first == other.first
    }
}

impl ReignState {
    pub(super) fn status(&self, has_data: bool) -> ReignStatus {
        // Such a node adopts no reign, so the primary must take it for a stranger even while it gains slots.
        let is_stranger = self.reign.is_none() && self.has_had_data;
        let is_source = match self.holding {
            Holding::Replicated => has_data,
            Holding::Mixed | Holding::Loading => false,
            Holding::Loaded => true,
        };
        ReignStatus { reign: self.reign.clone(), has_data: is_source || is_stranger }
    }

    /// `has_source` says whether this node is connected to an admitted peer that has data.
    pub(super) fn judge(&self, theirs: ReignStatus, has_source: bool) -> Admission {
        if self.sealed_for.is_some() {
            return Admission::Wait;
        }
        let Some(their_reign) = theirs.reign else {
            return if theirs.has_data { Admission::AdmitStranger } else { Admission::Admit };
        };
        if self.left.as_ref().is_some_and(|left| their_reign.succeeds(left)) {
            return if theirs.has_data { Admission::RollBack(their_reign) } else { Admission::Wait };
        }
        let has_snapshot = matches!(self.holding, Holding::Loading | Holding::Loaded);
        let needs_source = !self.has_had_data && !has_source && theirs.has_data;
        let related = self.reign.as_ref().filter(|own| own.is_related_to(&their_reign));
        match related.map(|own| own.id.cmp(&their_reign.id)) {
            Some(Ordering::Equal) => Admission::Admit,
            Some(Ordering::Less) if has_snapshot => Admission::Leave,
            Some(Ordering::Less) if theirs.has_data => Admission::RollBack(their_reign),
            _ if needs_source || self.reign.is_none() && !self.has_had_data => Admission::Adopt(their_reign),
            Some(_) => Admission::Wait,
            None => Admission::AdmitStranger,
        }
    }

    /// Records that this node serves all slots. Returns whether it has left its reign, because it has lost its sources
    /// while it joined. It may then lack answered writes, which nobody must roll back.
    pub(super) fn handle_data(&mut self, has_source: bool) -> bool {
        let is_first_time = !std::mem::replace(&mut self.has_had_data, true);
        let leaves = is_first_time && !has_source && self.reign.is_some();
        if leaves {
            self.left = self.reign.take();
        }
        leaves
    }

    /// Records that a rollback has begun to replace keys, before it has them all.
    pub(super) fn handle_partial_rollback(&mut self) {
        self.holding = Holding::Mixed;
    }

    /// Records that this node has the state of `reign`.
    pub(super) fn handle_rollback(&mut self, reign: Reign) {
        self.reign = Some(reign);
        self.holding = Holding::Replicated;
        self.left = None;
    }

    /// Records that this node is about to load a snapshot of a reign. If that changes its reign, it must disconnect its
    /// peers and undo the writes of the returned primaries.
    pub(super) fn handle_snapshot(&mut self, reign: Option<Reign>) -> Option<PastPrimaries> {
        let Some(reign) = reign else {
            self.become_stranger();
            return None;
        };
        let primaries = self.primaries_until(&reign);
        let is_same = self.reign.as_ref() == Some(&reign);
        self.reign = Some(reign);
        self.has_had_data = true;
        self.holding = Holding::Loading;
        (!is_same).then_some(primaries)
    }

    pub(super) fn handle_loaded(&mut self) {
        if self.holding == Holding::Loading {
            self.holding = Holding::Loaded;
        }
    }

    /// Records that this node gets data which its reign lacks. It neither adopts a reign nor rolls back until a
    /// primary has included it.
    pub(super) fn become_stranger(&mut self) {
        self.reign = None;
        self.has_had_data = true;
        self.holding = Holding::Replicated;
    }

    /// Returns the reign that this node's data stems from. It stays the same until a rollback is complete.
    pub(super) fn reign_of_data(&self) -> Option<&Reign> {
        self.reign.as_ref().or(self.left.as_ref())
    }

    /// Returns the latest reign that other nodes may have entered, as far as this one knows.
    pub(super) fn latest(&self) -> Option<&Reign> {
        self.sealed_for.as_ref().or(self.reign.as_ref())
    }

    /// Returns the reign that this node begins under a new lease.
    pub(super) fn propose(&self, me: u64, electorate: Electorate, now: Hlc) -> Reign {
        let Electorate { lineage, generation } = electorate;
        // A recovery needs no majority, so the nodes on each side of it may have answered writes that the others lack.
        let is_inherited = |former: &Reign| former.lineage == lineage && former.generation == generation;
        let former = self.latest().filter(|former| is_inherited(former));
        let earliest = self.latest().map_or(0, |latest| latest.id.began.bits().saturating_add(1));
        let id = ReignId { began: now.max(Hlc::from_bits(earliest)), primary: me };
        let mut primaries = former.map_or_default(|former| former.primaries.clone());
        primaries.retain(|primary| *primary != me);
        primaries.insert(0, me);
        primaries.truncate(PRIMARIES_LIMIT);
        Reign { id, lineage, generation, first: former.map_or(id, |former| former.first), primaries }
    }

    /// Starts to prepare a reign, unless a later one is known. Returns whether it has.
    pub(super) fn seal(&mut self, reign: &Reign) -> bool {
        let is_outdated =
            self.latest().is_some_and(|known| known.lineage == reign.lineage && known.id > reign.id);
        if !is_outdated {
            self.sealed_for = Some(reign.clone());
        }
        !is_outdated
    }

    pub(super) fn is_sealed_for(&self, id: ReignId) -> bool {
        self.sealed_for.as_ref().is_some_and(|reign| reign.id == id)
    }

    /// Enters the reign that is being prepared, if it has this ID. Returns whether it has.
    pub(super) fn enter(&mut self, id: ReignId) -> bool {
        let is_prepared = self.is_sealed_for(id);
        if is_prepared {
            self.reign = self.sealed_for.take();
            self.holding = Holding::Replicated;
            self.left = None;
        }
        is_prepared
    }

    /// Returns the primaries whose writes a rollback to `target` may take back.
    pub(super) fn primaries_until(&self, target: &Reign) -> PastPrimaries {
        let reigns = self.reign.iter().chain(&self.left).chain([target]);
        PastPrimaries(reigns.flat_map(|reign| &reign.primaries).copied().collect())
    }
}

pub(super) struct PastPrimaries(Vec<u64>);

impl WriteOrigins for PastPrimaries {
    fn is_routed(&self, write: Stamp) -> bool {
        has_routed_mark(write) && self.0.contains(&write.writer().get())
    }

    fn may_be_routed(&self, dot: Dot) -> bool {
        self.0.contains(&dot.actor.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reign_that_a_release_stored_still_opens() {
        let file = include_bytes!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/files/snapshots/v1-reigns/000001-73746f7056b7d9d4/a-4294967295.part"
        ));
        let reign: Reign = crate::replica::snapshot::envelope::open(file, None).unwrap();
        assert_eq!((reign.generation, reign.primaries), (0, vec![reign.lineage.founder]));
    }
}
