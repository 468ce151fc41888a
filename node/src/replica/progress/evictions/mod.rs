//! The writes that this node has evicted before every owner had confirmed them.
//!
//! Such a write is first [recent]. If no confirmation comes, it becomes a [debt](debts). In both states it gives
//! rise to a [doubt] about the copies of the owners that may lack it.

pub(super) mod debts;
pub(super) mod doubt;
pub(super) mod evicted_write;
mod key_filter;
pub(super) mod recent;
mod version_6;
mod write_table;

use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc};

use super::Progress;
use super::evidence::OwnerKnowledge;
use crate::cluster::slot_set::SlotSet;
use debts::{Debt, Handover};
use doubt::{Doubt, OwnerCopy};
use evicted_write::EvictedWrite;
use recent::{RecentEvictions, Review};

/// Which owners may lack a write that this node has evicted?
impl Progress {
    /// Returns the doubts about the other owners' copies of a key, given the `recent` evictions of its shard.
    pub(crate) fn doubts(&self, recent: &RecentEvictions, slot: usize, hash: u64) -> Vec<Doubt> {
        let OwnerKnowledge { confirmations, debts } = &*self.owners.lock();
        let mut doubts = recent.doubts(slot, hash, confirmations);
        doubts.extend(debts.doubt(slot as u16, hash, confirmations));
        doubts
    }

    /// Returns the doubt that debts cast on a key.
    pub(crate) fn doubt_from_debts(&self, slot: usize, hash: u64) -> Option<Doubt> {
        let OwnerKnowledge { confirmations, debts } = &*self.owners.lock();
        debts.doubt(slot as u16, hash, confirmations)
    }

    /// Returns whether confirmations have failed before, and every copy is on an owner that awaits a purge or a repair.
    pub(crate) fn needs_sync_to_resolve(&self, doubt: &Doubt, copies: &[OwnerCopy]) -> bool {
        let OwnerKnowledge { confirmations, debts } = &*self.owners.lock();
        let awaits_sync = |copy: &OwnerCopy| {
            (doubt.lacking.contains(&copy.owner) || copy.read == Hlc::ZERO)
                && (debts.owes(copy.owner) || confirmations.needs_repair(copy.owner))
        };
        // A joining node needs a repair with every owner, but does not wait for it to send its debts.
        debts.has_any() && !confirmations.is_joining() && copies.iter().all(awaits_sync)
    }

    /// Returns the owners that hold a slot and may lack a write to it.
    pub(crate) fn owners_lacking(&self, slot: u16, writer: ActorId, time: Hlc) -> Vec<ActorId> {
        self.owners.lock().confirmations.lacking(slot, writer, time).collect()
    }

    /// Returns whether a node that may still have a copy of a slot's keys is disconnected.
    pub(crate) fn has_absent_holder(&self, slot: u16) -> bool {
        self.owners.lock().confirmations.has_absent_holder(slot)
    }

    pub(crate) fn owes_purge(&self, owner: ActorId) -> bool {
        self.owners.lock().debts.owes(owner)
    }

    /// Returns the number of owners that are still owed a purge.
    pub(crate) fn creditors(&self) -> usize {
        let OwnerKnowledge { confirmations, debts } = &*self.owners.lock();
        debts.creditors(confirmations)
    }

    /// Returns whether this node is joining, and doubts an owner's copies until it has sent that owner its debts.
    pub(crate) fn must_send_debts(&self, owner: ActorId) -> bool {
        let confirmations = &self.owners.lock().confirmations;
        confirmations.is_joining() && confirmations.awaits_debts(owner)
    }

    pub(crate) fn has_applied_writes(&self, handover: &Handover) -> bool {
        self.owners.lock().debts.has_applied_writes(handover)
    }

    /// Returns the part of a debt that this node has applied before, to the epochs up to `until`.
    pub(crate) fn applied_part(&self, handover: &Handover, until: Hlc) -> Option<Arc<Debt>> {
        let OwnerKnowledge { confirmations, debts } = &*self.owners.lock();
        debts.applied_part(handover, until, confirmations)
    }
}

/// The life of a debt. `clock` is the local time.
impl Progress {
    /// Settles a shard's confirmed evictions, and turns overdue ones into debts. See [`Review`] for the arguments.
    /// Returns the number of additions to debts.
    pub(crate) fn review_evictions(
        &self,
        recent: &mut RecentEvictions,
        clock: Hlc,
        due: Option<(ActorId, Hlc)>,
        writers: &mut Vec<(ActorId, Hlc, bool)>,
    ) -> u64 {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        let clock = clock.max(confirmations.updated());
        let before = debts.additions();
        recent.review(&mut Review { confirmations, debts, clock, due, writers });
        debts.additions() - before
    }

    /// Notes a removed write for the owners that may lack it. They are owed its purge only if eviction begins.
    pub(crate) fn defer_debts(&self, slot: u16, hash: u64, writer: ActorId, write: &EvictedWrite) {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        for owner in confirmations.lacking(slot, writer, write.time) {
            debts.defer(owner, slot, hash, writer, write);
        }
    }

    pub(crate) fn has_deferred_debts(&self) -> bool {
        self.owners.lock().debts.has_deferred()
    }

    /// Makes the deferred debts due, so that their creditors are sent them. Returns the slots and the latest write of each.
    pub(crate) fn adopt_deferred_debts(&self, clock: Hlc) -> Vec<(SlotSet, Hlc)> {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        debts.adopt_deferred(clock.max(confirmations.updated()))
    }

    /// Handles a connected owner. If both nodes had run for a while before this one knew the owner, as behind a
    /// partition, the owner has missed the writes that this node has evicted meanwhile.
    pub(crate) fn handle_connected(&self, owner: ActorId, both_ran_since_ms: u64, clock: Hlc) {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        if confirmations.poll_met_late(owner, both_ran_since_ms) {
            debts.extend_own_debts_to(owner, clock);
        }
    }

    /// Drops the debts whose writes were confirmed after all.
    pub(crate) fn review_debts(&self, clock: Hlc) {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        debts.review(confirmations, clock.max(confirmations.updated()));
    }

    /// Returns the debts to send to a peer.
    pub(crate) fn poll_handovers(&self, peer: ActorId, is_repair: bool) -> Vec<Handover> {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        debts.handovers(peer, is_repair, confirmations)
    }

    pub(crate) fn handle_debt_paid(&self, creditor: ActorId, debt: &Arc<Debt>, clock: Hlc) {
        self.owners.lock().debts.note_paid(creditor, debt, clock);
    }

    /// Records that an owner has applied the debts that this node had at `began`.
    pub(crate) fn handle_debts_sent(&self, owner: ActorId, began: Hlc, clock: Hlc) {
        self.owners.lock().confirmations.note_checked(owner, began, clock);
    }

    /// Takes over a peer's debt. Returns the slots to purge, and the latest epoch that may be stale in them.
    pub(crate) fn take_over_debt(&self, handover: &Handover, clock: Hlc) -> Option<(SlotSet, Hlc)> {
        let OwnerKnowledge { confirmations, debts } = &mut *self.owners.lock();
        if !debts.knows(handover) {
            confirmations.note_new_debt(clock);
        }
        debts.take_over(handover, clock)
    }

    pub(crate) fn handle_debt_received(&self, handover: &Handover, fingerprint: u128) {
        self.owners.lock().debts.note_received(handover, fingerprint);
    }

    /// Returns whether a peer must send the debt that it offers. See [`Debts::needs`](debts::Debts::needs).
    pub(crate) fn needs_debt(&self, creditor: ActorId, fingerprint: u128, exposed: Option<Hlc>) -> bool {
        self.owners.lock().debts.needs(creditor, fingerprint, exposed)
    }

    /// Returns the slots that this node has been filling at or after `time`.
    pub(crate) fn filled_since(&self, time: Hlc) -> SlotSet {
        self.owners.lock().debts.filled_since(time)
    }

    pub(crate) fn handle_debt_applied(&self, handover: &Handover, until: Hlc, clock: Hlc) {
        self.owners.lock().debts.note_applied(handover, until, clock);
    }
}
