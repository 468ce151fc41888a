//! Which writes each other owner is known to have.
//!
//! Every writer reports the time through which each peer has acknowledged all its writes. A write is
//! *confirmed* for an owner if that time covers it: the owner has merged it, or has purged its older copies.
//! This module does not depend on the store, the network or a clock.
//!
//! Acknowledgements say nothing about a node that has just gained a slot, because earlier writes were never sent to
//! it. Until it has caught up, it is assumed to lack every write that any other owner lacks.

mod capacity;
mod gains;
mod owner;
mod repairs;
mod settled;

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use crate::base::lite::is_lite;
use crate::base::timeouts::Timeouts;
use crate::cluster::configuration::OwnerProgress;
pub(crate) use capacity::{Capacity, MayLack};
use owner::{Owner, just_before};
pub(crate) use owner::{OwnerSlots, OwnerView};
use settled::SettledTime;

/// Placeholder for the unknown writers of a state that another node has merged and forwarded.
pub(crate) const ANY_WRITER: ActorId = Stamp::ZERO.actor;
/// Takes the place of an owner in a writer's last report. Its time follows all writes of that writer.
const END_OF_WRITES: ActorId = ANY_WRITER;
/// Maximum number of writers that are remembered, and of owners in one report.
const WRITERS_LIMIT: usize = 2048;

/// For each owner, the time through which it has all writes of one writer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmed(pub(crate) BTreeMap<ActorId, Hlc>);

/// One node's knowledge of what the other owners have.
#[derive(Debug)]
pub(crate) struct Confirmations {
    me: ActorId,
    /// The time in which a connected owner begins to track this node, by either clock.
    pub(crate) notice_delay: Duration,
    /// All owners have every write up to this time.
    floor: Hlc,
    settled: SettledTime,
    /// The local time of the latest report. An owner read the data in any later message after its reported
    /// acknowledgements.
    updated: Hlc,
    /// The time at which this node last adopted a peer's floor. An earlier message may lack writes below the
    /// floor.
    floor_adopted: Hlc,
    /// The local time at which the owners or their slots last changed.
    assigned: Hlc,
    /// The latest local time at which a member was unreachable without a graceful stop.
    outage_at: Hlc,
    /// Whether this node is still joining. It cannot tell when the other owners gained their slots, and has not
    /// connected to all of them yet.
    is_joining: bool,
    /// Whether this node has gained a slot in which it had foreign copies.
    has_adopted: bool,
    writers: BTreeMap<ActorId, Confirmed>,
    owners: BTreeMap<ActorId, Owner>,
    /// The local time at which each writer's latest batch was merged.
    received: BTreeMap<ActorId, Hlc>,
}

impl Confirmed {
    /// Makes this the last report of a writer that has written nothing after `end`.
    pub(crate) fn ended_at(mut self, end: Hlc) -> Self {
        self.0.insert(END_OF_WRITES, end);
        self
    }

    fn is_last(&self) -> bool {
        self.0.contains_key(&END_OF_WRITES)
    }

    /// Returns the time through which all owners have the writes. Workers alone prove nothing, because they keep no keys.
    fn lowest(&self) -> Option<Hlc> {
        let mut owners = self.0.keys().filter(|owner| **owner != END_OF_WRITES).peekable();
        if owners.peek().is_some() && owners.all(|owner| is_lite(owner.get())) {
            return None;
        }
        self.0.values().copied().min()
    }
}

impl Confirmations {
    pub(crate) fn new(me: ActorId) -> Self {
        Self {
            me,
            notice_delay: Timeouts::default().notice_delay,
            floor: Default::default(),
            settled: Default::default(),
            updated: Default::default(),
            floor_adopted: Default::default(),
            assigned: Default::default(),
            outage_at: Default::default(),
            is_joining: false,
            has_adopted: false,
            writers: Default::default(),
            owners: Default::default(),
            received: Default::default(),
        }
    }

    /// Follows the time through which all owners have this node's entries. Call it before [`track`](Self::track).
    pub(crate) fn sample_settled(&mut self, clock: Hlc) {
        if !self.settled.is_sample_due(clock) {
            return;
        }
        let mut confirmed_until = self.confirmed_by_all_until(self.me);
        for (writer, received) in &self.received {
            let until = self.confirmed_by_all_until(*writer);
            if until < self.end_of_writes(*writer).unwrap_or(*received) {
                confirmed_until = confirmed_until.min(until);
            }
        }
        if self.is_joining || self.owners.is_empty() {
            self.settled.handle_start(clock);
        }
        self.settled.handle_sample(confirmed_until, clock, self.notice_delay);
    }

    /// Replaces the list of the other owners.
    pub(crate) fn track(&mut self, owners: &[OwnerView], clock: Hlc) {
        self.owners.retain(|actor, _| owners.iter().any(|owner| owner.actor == *actor));
        let own = self.writers.entry(self.me).or_default();
        // If all previous owners have a write, a new one cannot copy an older value from any of them.
        let inherited = own.lowest().unwrap_or(Hlc::ZERO);
        own.0.retain(|actor, _| self.owners.contains_key(actor));
        let settled = self.settled.get().max(self.floor);
        for view in owners {
            own.0.entry(view.actor).or_insert(inherited);
            let owner = self.owners.entry(view.actor).or_insert_with(|| Owner::new(clock, settled));
            owner.is_connected = view.is_connected;
            owner.first_connected = owner.first_connected.or(view.is_connected.then_some(clock));
        }
    }

    pub(crate) fn set_progress(&mut self, owner: ActorId, progress: OwnerProgress) {
        self.owners.get_mut(&owner).into_iter().for_each(|owner| owner.progress = progress);
    }

    /// Ends an update of the owners, their slots and their progress.
    pub(crate) fn finish_tracking(&mut self, is_joining: bool) {
        self.is_joining = is_joining;
        self.date_move();
        for owner in self.owners.values_mut() {
            let informed = owner.progress.informed_at;
            owner.follows_since =
                if informed == Hlc::ZERO { Hlc::MAX } else { owner.follows_since.min(informed) };
        }
        if !is_joining {
            let informed = self.informed_at(ANY_WRITER);
            for owner in self.owners.values_mut().filter(|owner| owner.progress.caught_up_at < Hlc::MAX) {
                owner.routed_after = owner.routed_after.min(informed);
            }
        }
    }

    /// Returns the local time at which the owners or their slots last changed.
    pub(crate) fn assigned_at(&self) -> Hlc {
        self.assigned
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.is_joining
    }

    /// Merges a writer's report, which may have been relayed. `clock` must be past the clock of the message
    /// that carried it.
    pub(crate) fn report(&mut self, writer: ActorId, confirmed: &Confirmed, clock: Hlc) {
        if self.writers.len() >= WRITERS_LIMIT && !self.writers.contains_key(&writer) {
            return;
        }
        let known = self.writers.entry(writer).or_default();
        known.0.retain(|owner, _| {
            *owner == END_OF_WRITES || confirmed.0.contains_key(owner) || self.owners.contains_key(owner)
        });
        for (owner, until) in confirmed.0.iter().take(WRITERS_LIMIT) {
            let known = known.0.entry(*owner).or_default();
            *known = (*known).max(*until);
        }
        self.updated = self.updated.max(clock);
    }

    /// Returns this node's own report.
    pub(crate) fn own_report(&self) -> Confirmed {
        self.writers.get(&self.me).cloned().unwrap_or_default()
    }

    /// Returns the last reports of the writers that are disconnected.
    pub(crate) fn reports_of_absent(&self) -> Vec<(ActorId, Confirmed)> {
        let is_absent = |writer: ActorId| writer != self.me && !self.is_connected(writer);
        let absent = self.writers.iter().filter(|(writer, _)| is_absent(**writer));
        absent.map(|(writer, confirmed)| (*writer, confirmed.clone())).collect()
    }

    /// Records that a batch from this writer was merged.
    pub(crate) fn note_received(&mut self, writer: ActorId, clock: Hlc) {
        self.received.insert(writer, clock);
    }

    /// Returns the time from which a writer sends its writes to the current owners. Its reports say nothing about
    /// earlier writes to slots that have moved since.
    fn informed_at(&self, writer: ActorId) -> Hlc {
        let writers = self.owners.iter().filter(|(actor, _)| writer == ANY_WRITER || writer == **actor);
        writers.map(|(_, owner)| owner.progress.informed_at).fold(self.assigned, Hlc::max)
    }

    /// Returns the time through which this node is known to have all writes of a writer.
    pub(crate) fn received_until(&self, writer: ActorId) -> Hlc {
        self.until(writer, self.me)
    }

    /// Handles a new write that its writer has replicated to this node. If it was routed by an earlier configuration,
    /// new owners were not sent it, and may have copied its slot before it arrived.
    pub(crate) fn note_replicated(&mut self, writer: ActorId, time: Hlc, clock: Hlc) {
        self.settled.handle_late_write(just_before(time));
        if time <= self.informed_at(writer) {
            // A writer that was no member may have missed any number of moves.
            let follows_since = self.owners.get(&writer).map_or(Hlc::MAX, |writer| writer.follows_since);
            let floor = self.floor;
            let gainers = self
                .owners
                .values_mut()
                .filter(|owner| owner.gained > floor && time <= owner.routed_after.max(follows_since));
            gainers.for_each(|owner| owner.note_unrouted(time, clock));
        }
    }

    /// Handles foreign copies in slots that this node has just gained. They are no longer offered to the other
    /// owners, and no earlier repair has compared them. `oldest` is the time of their oldest write.
    pub(crate) fn note_adopted(&mut self, oldest: Hlc, clock: Hlc) {
        self.assigned = clock;
        self.has_adopted = true;
        self.owners.values_mut().for_each(|owner| owner.note_unrouted(oldest, clock));
    }

    /// Records that all owners have every write up to `floor`.
    pub(crate) fn raise_floor(&mut self, floor: Hlc) {
        if floor > self.floor {
            self.floor = floor;
            self.received.retain(|_, received| *received > floor);
            let is_news = |confirmed: &Confirmed| confirmed.0.values().any(|until| *until > floor);
            self.writers.retain(|writer, confirmed| {
                // Without its last report, a stopped member would look like a crashed one.
                let is_stopped_member = confirmed.is_last() && self.owners.contains_key(writer);
                *writer == self.me || is_news(confirmed) || is_stopped_member
            });
        }
    }

    pub(crate) fn floor(&self) -> Hlc {
        self.floor
    }

    pub(crate) fn floor_adopted(&self) -> Hlc {
        self.floor_adopted
    }

    /// Records that a peer reported a floor when its clock read `clock`. Call this before the floor is
    /// raised.
    pub(crate) fn note_floor_of_peer(&mut self, floor: Hlc, clock: Hlc) {
        if floor > self.floor {
            self.floor_adopted = self.floor_adopted.max(clock);
        }
    }

    pub(crate) fn updated(&self) -> Hlc {
        self.updated
    }

    /// The time through which an owner has all writes of a writer.
    pub(crate) fn until(&self, writer: ActorId, owner: ActorId) -> Hlc {
        // A lite peer is sent no writes, so it lacks none.
        if writer == owner || is_lite(owner.get()) && owner != self.me {
            return Hlc::MAX;
        }
        if writer == ANY_WRITER {
            return self.merged_until(owner);
        }
        let reported = self.writers.get(&writer).and_then(|confirmed| {
            // A writer that did not know the owner yet reports nothing for it.
            let inherited = || Some(confirmed.lowest()?.min(self.owners.get(&owner)?.met));
            confirmed.0.get(&owner).copied().or_else(inherited)
        });
        reported.unwrap_or_default().max(self.floor)
    }

    /// Returns the time through which an owner has the writes of every writer. For disconnected writers, a
    /// completed repair counts as confirmation. A repair that is due for another reason does not take that back, or
    /// each would cause debts, and their purges the next repair.
    fn merged_until(&self, owner: ActorId) -> Hlc {
        let relayed = self.owners.get(&owner).map_or(Hlc::MAX, |owner| owner.before_relayed);
        let repaired = self.has_all_unless(owner, |known| known.missed).min(relayed);
        let until = |writer: &ActorId| {
            let end = self.end_of_writes(*writer);
            match self.until(*writer, owner) {
                until if end.is_some_and(|end| until >= end) => Hlc::MAX,
                until if *writer == self.me || self.is_connected(*writer) => until,
                until => until.max(repaired),
            }
        };
        let writers = self.owners.keys().chain(self.writers.keys()).filter(|writer| **writer != ANY_WRITER);
        writers.map(until).min().unwrap_or_default()
    }

    /// The time through which an owner has everything that this node has merged.
    pub(crate) fn has_all_until(&self, owner: ActorId) -> Hlc {
        self.has_all_unless(owner, |known| known.repair_wanted)
    }

    /// Like [`has_all_until`](Self::has_all_until). The time stops at the latest repair if another was `wanted` since.
    fn has_all_unless(&self, owner: ActorId, wanted: fn(&Owner) -> Hlc) -> Hlc {
        let Some(known) = self.owners.get(&owner) else { return self.floor };
        let repaired = known.repaired.max(self.floor);
        if wanted(known) >= known.repaired {
            return repaired;
        }
        let pending = self.received.iter().filter(|(_, received)| **received >= repaired);
        let pending = pending.filter_map(|(writer, received)| {
            Some(self.until(*writer, owner)).filter(|until| until < received)
        });
        pending.fold(self.until(self.me, owner), Hlc::min).max(repaired)
    }

    /// Returns the time through which an owner has every write that has reached this node, by whatever way.
    pub(crate) fn delivered_until(&self, owner: ActorId) -> Hlc {
        let Some(known) = self.owners.get(&owner) else { return self.floor };
        let repaired = if self.needs_repair(owner) { known.repaired } else { Hlc::MAX };
        self.merged_until(owner).max(known.repaired.min(known.before_relayed)).min(repaired).max(self.floor)
    }

    /// Returns the time through which an owner has acknowledged all that this node has queued for it.
    pub(crate) fn own_until(&self, owner: ActorId) -> Hlc {
        self.until(self.me, owner)
    }

    /// Returns the local time at which a writer's latest batch was merged, unless all owners have its writes.
    pub(crate) fn received_at(&self, writer: ActorId) -> Hlc {
        self.received.get(&writer).copied().unwrap_or_default()
    }

    /// Returns the owners of a slot that may lack a write and can be purged. A new owner is included if any
    /// owner lacks the write, because it may have copied the key from that owner. It is also included if the
    /// writer did not know it, until a repair from this node has reached it.
    pub(crate) fn lacking(&self, slot: u16, writer: ActorId, time: Hlc) -> impl Iterator<Item = ActorId> {
        self.lacking_among(self.holders(slot), slot, writer, time)
    }

    /// Returns whether a majority of a slot's owners is connected, and only stopped holders may lack a write.
    pub(crate) fn is_with_running_holders(&self, slot: u16, writer: ActorId, time: Hlc) -> bool {
        let running = self.holders(slot).filter(|(actor, _)| !self.has_last_report(**actor));
        let owners = self.holders(slot).filter(|(actor, _)| self.owns(**actor, slot)).count();
        let connected =
            running.clone().filter(|(actor, owner)| owner.is_connected && self.owns(**actor, slot));
        2 * connected.count() > owners && self.lacking_among(running, slot, writer, time).next().is_none()
    }

    /// Returns whether a node that holds a slot is disconnected, although it has not stopped.
    pub(crate) fn has_absent_holder(&self, slot: u16) -> bool {
        self.holders(slot).any(|(actor, owner)| !owner.is_connected && !self.has_last_report(*actor))
    }

    fn holders(&self, slot: u16) -> impl Iterator<Item = (&ActorId, &Owner)> + Clone {
        self.owners.iter().filter(move |(_, owner)| owner.holds(slot))
    }

    fn lacking_among<'a>(
        &'a self,
        holders: impl Iterator<Item = (&'a ActorId, &'a Owner)> + Clone,
        slot: u16,
        writer: ActorId,
        time: Hlc,
    ) -> impl Iterator<Item = ActorId> {
        let is_behind = move |actor: &ActorId| self.until(writer, *actor) < time;
        let is_any_behind = holders.clone().any(|(actor, _)| is_behind(actor));
        let is_unrouted = time > self.floor && time <= self.informed_at(writer);
        holders
            .filter(move |(actor, owner)| {
                is_any_behind && (is_behind(actor) || owner.was_gaining(slot, time))
                    || is_unrouted
                        && owner.may_have_missed(slot, time)
                        && !self.was_known(owner, slot, writer)
            })
            .map(|(actor, _)| *actor)
    }

    /// Whether a writer has sent an owner its writes to a slot, although the owner is new to this joining node. It has
    /// if the owner had the slot in the previous configuration, and the writer had caught up with that.
    fn was_known(&self, owner: &Owner, slot: u16, writer: ActorId) -> bool {
        let was_member =
            |writer: &ActorId| self.owners.get(writer).is_some_and(|writer| writer.progress.was_complete);
        let mut writers = self.received.keys().filter(|known| writer == ANY_WRITER || writer == **known);
        self.is_joining && !self.has_adopted && owner.has_kept(slot) && writers.all(was_member)
    }

    /// Whether an owner has merged a write, or copied it when it gained the slot.
    pub(crate) fn has_received(&self, owner: ActorId, writer: ActorId, time: Hlc) -> bool {
        let copied_until = self.owners.get(&owner).map_or(Hlc::MAX, Owner::complete_until);
        time <= self.until(writer, owner) && (writer == owner || time <= copied_until.max(self.floor))
    }

    /// Whether an owner may have copied a stale value after a write of this time, so that confirming the write does not help.
    pub(crate) fn may_have_copied(&self, owner: ActorId, time: Hlc) -> bool {
        let is_doubtful = |owner: &Owner| time < owner.progress.caught_up_at || owner.unrouted.is_some();
        self.owners.get(&owner).is_some_and(is_doubtful)
    }

    /// The time through which every owner has all writes of a writer.
    pub(crate) fn confirmed_by_all_until(&self, writer: ActorId) -> Hlc {
        let until =
            |(actor, owner): (&ActorId, &Owner)| self.until(writer, *actor).min(owner.complete_until());
        self.owners.iter().map(until).min().unwrap_or(Hlc::MAX)
    }

    /// Returns whether a writer's report would add information about a connected owner, or about evictions
    /// that wait for the `awaited` writers.
    pub(crate) fn awaits_report(&self, writer: ActorId, awaited: &[ActorId]) -> bool {
        if awaited.contains(&writer) || awaited.contains(&ANY_WRITER) {
            return true;
        }
        let Some(received) = self.received.get(&writer) else { return false };
        let mut owners = self.owners.iter().filter(|(_, owner)| owner.is_connected);
        owners.any(|(owner, _)| self.until(writer, *owner) < *received)
    }

    /// Whether writes to a slot are sent to this owner, so that confirmations say something about its copies.
    pub(crate) fn owns(&self, owner: ActorId, slot: u16) -> bool {
        let slots = self.owners.get(&owner).and_then(|owner| owner.slots.as_ref());
        slots.is_none_or(|slots| slots.owned.contains(slot))
    }

    /// Whether confirmations say anything about a copy that a node has read from a slot at this time.
    pub(crate) fn covers(&self, owner: ActorId, slot: u16, read: Hlc) -> bool {
        self.owners.get(&owner).is_some_and(|owner| owner.holds(slot) && !owner.was_gaining(slot, read))
    }

    pub(crate) fn is_connected(&self, owner: ActorId) -> bool {
        self.owners.get(&owner).is_some_and(|owner| owner.is_connected)
    }

    /// Returns a time after all writes of a writer that has stopped.
    fn end_of_writes(&self, writer: ActorId) -> Option<Hlc> {
        self.writers.get(&writer)?.0.get(&END_OF_WRITES).copied()
    }

    pub(crate) fn has_last_report(&self, writer: ActorId) -> bool {
        self.writers.get(&writer).is_some_and(Confirmed::is_last)
    }

    /// Returns whether a writer still delivers its writes to the owners itself, or has stopped after its last report.
    pub(crate) fn answers_for_writes(&self, writer: ActorId) -> bool {
        let answers = |writer: &ActorId| {
            *writer == self.me || self.is_connected(*writer) || self.has_last_report(*writer)
        };
        if writer == ANY_WRITER { self.owners.keys().all(answers) } else { answers(&writer) }
    }

    /// Returns whether a connected owner has not caught up with the configuration, as when it joins or leaves.
    pub(crate) fn is_any_moving(&self) -> bool {
        self.owners.values().any(|owner| owner.is_connected && owner.progress.caught_up_at == Hlc::MAX)
    }

    pub(crate) fn is_owner(&self, owner: ActorId) -> bool {
        self.owners.contains_key(&owner)
    }

    /// Returns the local time at which this node first knew an owner, or zero if it does not know it.
    pub(crate) fn met_at(&self, owner: ActorId) -> Hlc {
        self.owners.get(&owner).map_or(Hlc::ZERO, |owner| owner.met)
    }
}

#[cfg(test)]
mod tests;
