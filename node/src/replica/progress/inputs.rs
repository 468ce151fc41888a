//! The events that change what this node knows about progress. `clock` is always the local time.

use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{Capacity, Confirmed, OwnerTable, Progress, Transfer};
use crate::base::lite::is_lite;
use crate::cluster::slot_set::SlotSet;

/// Members and slots.
impl Progress {
    /// Counts a reachable member as an owner, in place of the incarnation that it `replaces`.
    pub(crate) fn handle_reachable(
        &self,
        node: &NodeId,
        actor: Option<ActorId>,
        replaces: Option<ActorId>,
        clock: Hlc,
    ) {
        let mut watermarks = self.watermarks.lock();
        if let Some(actor) = actor.filter(|actor| !is_lite(actor.get())) {
            watermarks.met(node, actor, clock);
        }
        if let Some(replaced) = replaces {
            watermarks.retire(replaced, clock);
        }
    }

    /// Sets the connected lite nodes. They count as owners without slots, until they disconnect.
    pub(crate) fn track_lite(&self, connected: &[ActorId], clock: Hlc) {
        self.watermarks.lock().track_lite(connected, clock);
    }

    /// An unreachable member still counts as an owner of its data.
    pub(crate) fn handle_unreachable(&self, node: &NodeId) {
        self.watermarks.lock().away(node);
    }

    pub(crate) fn handle_left(&self, member: ActorId, clock: Hlc) {
        self.watermarks.lock().retire(member, clock);
    }

    /// Stops waiting for a member that an operator has forgotten, unless it is reachable.
    pub(crate) fn handle_forgotten(&self, member: ActorId, clock: Hlc) {
        self.watermarks.lock().forget(member, clock);
    }

    /// Requests a repair with a peer, and with the owners that may lack its last writes.
    pub(crate) fn handle_lost_link(&self, peer: ActorId, clock: Hlc) {
        self.owners.lock().confirmations.note_lost_link(peer, clock);
    }

    /// If nodes hold different slots, a peer's progress with a third node says nothing about this one.
    pub(crate) fn set_partial_ownership(&self, is_partial: bool) {
        self.watermarks.lock().set_pairwise(is_partial);
    }

    /// This node has seen none of the other owners' data for slots that it has just gained.
    pub(crate) fn handle_gained_slots(&self) {
        self.watermarks.lock().reset_progress();
    }

    /// Handles foreign copies in slots that this node has gained. `oldest` is the time of their oldest write.
    pub(crate) fn handle_adopted_copies(&self, oldest: Hlc, clock: Hlc) {
        self.owners.lock().confirmations.note_adopted(oldest, clock);
    }

    /// Like [`forget_merged`](Self::forget_merged), for every slot.
    pub(crate) fn forget_all_merged(&self) {
        self.merged.retain(&SlotSet::none());
    }

    /// Stops taking the absent keys of a slot for removed.
    pub(crate) fn forget_merged(&self, slot: u16) {
        self.merged.retain(&!&SlotSet::from_iter([slot]));
    }
}

/// Logs and reports.
impl Progress {
    /// Records a merged frame. `oldest` is the time of its oldest new write, or [`Hlc::MAX`] if it had none.
    pub(crate) fn handle_frame(&self, writer: ActorId, oldest: Hlc, clock: Hlc) {
        let confirmations = &mut self.owners.lock().confirmations;
        confirmations.note_received(writer, clock);
        if oldest < Hlc::MAX {
            confirmations.note_replicated(writer, oldest, clock);
        }
    }

    /// Merges a writer's report. `clock` must be past the clock of the message that carried it.
    pub(crate) fn handle_report(&self, writer: ActorId, confirmed: &Confirmed, clock: Hlc) {
        self.owners.lock().confirmations.report(writer, confirmed, clock);
    }

    /// Keeps tombstones while entries that were read or stamped at `began` may still be delivered.
    pub(crate) fn begin_transfer(&self, began: Instant) -> Transfer {
        Transfer::begin(&self.watermarks, began)
    }

    /// Holds back the agreed time while invalidated values are swept.
    pub(crate) fn begin_sweep(&self, began: Instant) -> Transfer {
        Transfer::begin_sweep(&self.watermarks, began)
    }
}

/// Sync sessions and repairs.
impl Progress {
    /// Advances this node's watermark, and returns the table of all watermarks for a peer.
    pub(crate) fn publish_table(&self, to: ActorId, now: Instant, clock: Hlc) -> OwnerTable {
        self.watermarks.lock().publish_table(to, now, clock)
    }

    /// Merges a peer's table. Returns the owners in it that have ended, to be reported back.
    pub(crate) fn merge_table(&self, table: &OwnerTable, clock: Hlc) -> Vec<ActorId> {
        self.watermarks.lock().merge_table(table, clock)
    }

    /// Records that a session has pulled all data that `owner` had at its time `until`, and had not evicted.
    pub(crate) fn handle_pulled(&self, owner: ActorId, until: Hlc) {
        self.watermarks.lock().asked(owner, until);
    }

    /// Records that this node has seen all data that `owner` had at its time `until`, and adopts its
    /// [`seen_times`](Self::seen_times).
    pub(crate) fn handle_synced(&self, owner: ActorId, until: Hlc, seen: &[(ActorId, Hlc)]) {
        self.watermarks.lock().completed(owner, until, seen);
    }

    /// Requests a repair with the owners that may lack a write that only sync has brought here.
    pub(crate) fn handle_relayed(&self, from: ActorId, slot: u16, write: Stamp, clock: Hlc) {
        self.owners.lock().confirmations.note_relayed(from, slot, write, clock);
    }

    /// Records that a repair has delivered to an owner all that this node had at `began`.
    pub(crate) fn handle_repaired(&self, owner: ActorId, began: Hlc) {
        self.owners.lock().confirmations.note_repaired(owner, began);
    }

    /// Requests a repair with the owners that have gained slots since `time`.
    pub(crate) fn request_repairs_if_gained(&self, time: Hlc, clock: Hlc) {
        self.owners.lock().confirmations.request_repairs_if_gained(time, clock);
    }

    pub(crate) fn set_capacity(&self, owner: ActorId, capacity: Capacity) {
        self.owners.lock().confirmations.set_capacity(owner, capacity);
    }

    /// Records that a peer reported a floor at its time `reported`. Call this before the floor is raised.
    pub(crate) fn handle_floor_of_peer(&self, floor: Hlc, reported: Hlc) {
        self.owners.lock().confirmations.note_floor_of_peer(floor, reported);
    }

    /// Records that all owners have every write up to `floor`.
    pub(crate) fn raise_floor(&self, floor: Hlc) {
        let mut owners = self.owners.lock();
        owners.confirmations.raise_floor(floor);
        owners.debts.forget_deferred(floor);
    }
}
