//! Which owners need a repair, or the debts that a repair would send them.

use rumour_crdt::{ActorId, Hlc, Stamp};

use super::Confirmations;
use super::owner::{Owner, just_before};
use crate::cluster::slot_set::SlotSet;

/// Nodes that can reach each other meet within this time of their start.
const MEETING_MS: u64 = 2_000;

impl Confirmations {
    /// Whether a node counted this one among the owners when its clock read `time`. A node behind a partition may not
    /// know the configuration, so only a connection proves that.
    pub(crate) fn was_tracked_by(&self, node: ActorId, time: Hlc) -> bool {
        let connected = self.owners.get(&node).and_then(|owner| owner.first_connected);
        let delay_ms = self.notice_delay.as_millis() as u64;
        node == self.me || connected.is_some_and(|since| since.millis() + delay_ms < time.millis())
    }

    /// Records that a member is unreachable without a graceful stop.
    pub(crate) fn note_outage(&mut self, clock: Hlc) {
        self.outage_at = clock;
    }

    /// Returns once whether an outage has hidden an owner for so long after `both_ran_since_ms` that the owner may have
    /// ended its fill. Such an owner applies the debts to other nodes only to the copies of that fill.
    pub(crate) fn poll_met_late(&mut self, owner: ActorId, both_ran_since_ms: u64) -> bool {
        self.owners.get_mut(&owner).is_some_and(|owner| {
            !std::mem::replace(&mut owner.are_earlier_debts_decided, true)
                && both_ran_since_ms.saturating_add(MEETING_MS) < owner.met.min(self.outage_at).millis()
        })
    }

    /// Returns once whether a member was admitted during an outage, without a connection to this node. Its debts cannot
    /// wait for one, because the other owners would apply theirs first, and then fetch its stale copies.
    pub(crate) fn poll_admitted_unseen(&mut self, member: ActorId) -> bool {
        let Some(owner) = self.owners.get_mut(&member) else { return false };
        let is_met_in_outage = owner.met.millis() <= self.outage_at.millis().saturating_add(MEETING_MS);
        is_met_in_outage
            && !owner.is_connected
            && !std::mem::replace(&mut owner.are_earlier_debts_decided, true)
    }

    /// Dates the owners that a starting node met while its clock was still zero. They would otherwise inherit no
    /// confirmations, and never count as having gained slots.
    pub(crate) fn date_first_owners(&mut self, clock: Hlc) {
        for owner in self.owners.values_mut().filter(|owner| owner.met.millis() == 0) {
            owner.met = clock;
            owner.gained = clock;
            owner.copied_until = owner.copied_until.max(self.settled.get());
            owner.note_missed(clock);
            owner.note_suspected(&SlotSet::all(), clock);
        }
    }

    /// Whether an owner has gained slots since `time`, and so may have copied values that were stale then.
    pub(crate) fn has_gained_since(&self, owner: ActorId, time: Hlc) -> bool {
        self.owners.get(&owner).is_some_and(|owner| owner.gained >= time)
    }

    /// Whether an owner may have copied from a creditor before its purge, and no repair has covered that. A creditor
    /// that was lost may not have passed its debts on.
    pub(crate) fn needs_paid_debts(&self, owner: ActorId) -> bool {
        self.owners.get(&owner).is_some_and(|owner| owner.suspected.max(owner.missed) >= owner.repaired)
    }

    /// Returns the owners that are suspected of having copied values of a slot that were stale at `time`. Each comes
    /// with the time by which it had applied this node's debts, if it has.
    pub(crate) fn suspects_since(
        &self,
        slot: u16,
        time: Hlc,
    ) -> impl Iterator<Item = (ActorId, Option<Hlc>)> {
        let is_suspect = move |owner: &Owner| {
            owner.gained >= time && owner.is_suspected() && owner.suspected_slots.contains(slot)
        };
        let suspects = self.owners.iter().filter(move |(_, owner)| is_suspect(owner));
        suspects.map(|(actor, owner)| (*actor, owner.checked))
    }

    /// Whether this node doubts an owner's copies until it has sent that owner its debts.
    pub(crate) fn awaits_debts(&self, owner: ActorId) -> bool {
        self.owners.get(&owner).is_some_and(|owner| owner.is_suspected() && owner.checked.is_none())
    }

    /// Records that this node has taken over a debt that is new to it. Even its sender may not have applied it yet.
    pub(crate) fn note_new_debt(&mut self, clock: Hlc) {
        self.owners.values_mut().for_each(|owner| owner.note_debts_due(clock));
    }

    /// Records that an owner has applied the debts that this node had at `began`. `clock` must be past the clock of
    /// its replies.
    pub(crate) fn note_checked(&mut self, owner: ActorId, began: Hlc, clock: Hlc) {
        if let Some(owner) = self.owners.get_mut(&owner).filter(|owner| began > owner.debts_due) {
            owner.checked = Some(clock);
        }
    }

    /// Requests a repair with the owners that have gained slots since `time`.
    pub(crate) fn request_repairs_if_gained(&mut self, time: Hlc, clock: Hlc) {
        let gainers = self.owners.values_mut().filter(|owner| owner.gained >= time);
        gainers.for_each(|owner| owner.note_suspected(&owner.gained_since(time), clock));
    }

    /// Handles a lost connection. Requests a repair with that peer, and with the owners that may lack its
    /// last writes.
    pub(crate) fn note_lost_link(&mut self, peer: ActorId, clock: Hlc) {
        let received = self.received_at(peer);
        let is_affected = |owner: &ActorId| *owner == peer || self.until(peer, *owner) < received;
        for owner in Vec::from_iter(self.owners.keys().copied().filter(is_affected)) {
            self.owners.entry(owner).and_modify(|owner| owner.note_missed(clock));
        }
    }

    pub(crate) fn request_repair(&mut self, owner: ActorId, clock: Hlc) {
        self.owners.get_mut(&owner).into_iter().for_each(|owner| owner.note_missed(clock));
    }

    /// Requests a repair with every owner.
    pub(crate) fn request_repairs(&mut self, clock: Hlc) {
        self.owners.values_mut().for_each(|owner| owner.repair_wanted = clock);
    }

    /// Handles a write that arrived by sync and not by replication. Requests a repair with the owners that
    /// may lack it too.
    pub(crate) fn note_relayed(&mut self, from: ActorId, slot: u16, write: Stamp, clock: Hlc) {
        if !self.is_joining && self.was_missed(write) {
            // A new owner may have copied the key from this node before the write arrived.
            let before = just_before(write.time).max(self.floor);
            self.settled.handle_late_write(before);
            for gainer in self.owners.values_mut().filter(|owner| owner.copied_until < Hlc::MAX) {
                gainer.copied_until = gainer.copied_until.min(before);
            }
        }
        for actor in Vec::from_iter(self.lacking(slot, write.writer(), write.time)) {
            if let Some(owner) = self.owners.get_mut(&actor).filter(|_| actor != from) {
                owner.note_relayed(write.time, clock);
            }
        }
    }

    /// Whether this node may have lacked a write as an owner, and has not merely evicted it or gained its slot.
    fn was_missed(&self, write: Stamp) -> bool {
        let report = self.writers.get(&write.writer());
        let confirmed = report.and_then(|report| report.0.get(&self.me).copied().or_else(|| report.lowest()));
        write.writer() != self.me && confirmed < Some(write.time)
    }

    pub(crate) fn needs_repair(&self, owner: ActorId) -> bool {
        self.owners.get(&owner).is_none_or(|owner| owner.repair_wanted >= owner.repaired)
    }

    /// Records that a repair that began at this local time has delivered all entries and owed purges to an
    /// owner.
    pub(crate) fn note_repaired(&mut self, owner: ActorId, began: Hlc) {
        self.owners.get_mut(&owner).into_iter().for_each(|owner| owner.note_repaired(began));
    }
}
