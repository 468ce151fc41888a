//! One round of removal: who is awaited, how far they are, and what may go.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::floor::Reached;
use super::{Remover, State};
use crate::base::consistency::Consistency;
use crate::base::fault_points::Limit;
use crate::base::lite::is_lite;
use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::evidence::DirectAccess;
use crate::replica::progress::later;
use crate::replica::store::{Collected, CollectionRule, Pressure};

/// Maximum number of records examined per call. Removing them takes several milliseconds.
const COLLECT_LIMIT: usize = 5_000;
/// Interval at which the records that were kept for absent members are examined again.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long kept records may hold the store above its limit before they are removed all the same.
const OVERFULL_LIMIT: Duration = Duration::from_secs(10);
/// How long this node goes on repairing owners after a peer has said that it waits for them.
const PEER_WAIT: Duration = Duration::from_secs(2);
/// A member is named in the status if it holds the floor this far back.
const SLOW_MS: u64 = 5_000;
/// Under pressure, a member is repaired if it lacks another writer's writes for this long.
const PRESSED_LAG_MS: u64 = 1_000;

/// The connected members at the start of a round, each with the number of the last invalidation that it has acknowledged.
type Members = [(ActorId, u64)];

/// The decisions of a round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProgressRound {
    rule: CollectionRule,
    known_at: Hlc,
    /// Whether this node needs the writers' reports.
    pub(crate) is_waiting: bool,
    /// Whether this node or a peer waits for owners that need a repair.
    pub(crate) needs_repairs: bool,
    pub(crate) pressure: Pressure,
    /// The time through which the awaited members have this node's dead records.
    pub(crate) floor: Hlc,
}

/// How urgently this node needs the room of what it keeps for the other members.
#[derive(Clone, Copy)]
struct Urgency {
    tombstones: Pressure,
    invalidations_lack_room: bool,
}

/// How far the members have each other's writes.
#[derive(Clone, Copy)]
struct Reach {
    /// The watermark of all members.
    agreed: Hlc,
    /// The time that the awaited members have reported.
    floor: Hlc,
    /// Whether some members are not awaited.
    lacks_members: bool,
}

impl Urgency {
    fn tombstones_lack_room(self) -> bool {
        self.tombstones >= Pressure::High
    }

    fn overall(self) -> Pressure {
        if self.invalidations_lack_room { self.tombstones.max(Pressure::High) } else { self.tombstones }
    }
}

impl State {
    /// Returns the time before which records may go. If they lack room, they do not wait for copies in flight.
    fn removable_until(&self, floor: Hlc, lacks_room: bool) -> Hlc {
        if lacks_room { self.removable.max(floor) } else { self.removable }
    }
}

impl Remover<'_> {
    /// Starts a round, and retires the invalidations that may go. The confirmations must be up to date.
    pub(crate) fn begin_round(
        &self,
        members: &Members,
        tombstones_limit: usize,
        now: Instant,
    ) -> ProgressRound {
        let state = &mut *self.removals.state.lock();
        let (owners, accept_loss_after) = self.track_absences(state, members);
        let agreed = self.cover(state, &owners, now);
        let clock = self.replica.clock.send_time();
        let urgency = self.assess_urgency(state, tombstones_limit, now);

        let has_waited = state.absences.have_lasted(accept_loss_after, clock);
        let lacks_members = (has_waited || state.is_pressed) && state.absences.absent().next().is_some();
        let mut awaited = owners.clone();
        if lacks_members {
            self.leave_behind(state, clock);
            awaited.retain(|owner| !state.absences.is_absent(*owner));
        }

        let have_copies_changed = self.track_copied(state, &awaited);
        let (floor, settled) = self.floor_of(state, &awaited, clock);
        let ripe = if owners.is_empty() {
            Reached { floor, known_at: Hlc::ZERO }
        } else {
            let latest = Reached { floor, known_at: later(clock, self.replica.clock.max_skew()) };
            state.floor.advance(latest, settled, now, self.replica.clock.max_skew())
        };
        let drained = if awaited.is_empty() {
            floor
        } else {
            // The clock has passed those in all the acknowledgements and reports behind the floor.
            state.drained_floor.advance(Reached { floor, known_at: self.replica.clock.send_time() })
        };
        debug_assert!(ripe.floor <= floor, "a floor that falls takes the ripe one with it");
        state.complete = if lacks_members { agreed } else { agreed.max(ripe.floor) };
        state.removable = if has_waited { state.complete.max(ripe.floor) } else { state.complete };

        state.members = Some(owners);
        let reach = Reach { agreed, floor, lacks_members };
        self.retire_invalidations(state, members, reach, urgency.invalidations_lack_room, clock);
        let forces = state.overfull.is_some_and(|since| now - since >= OVERFULL_LIMIT);
        self.review_kept_records(state, forces, have_copies_changed, now);

        let is_waiting = has_waited || self.needs_reports(state, members);
        state.waiting_since = is_waiting.then(|| state.waiting_since.unwrap_or(clock));
        if let Some(since) = state.waiting_since {
            let lag_ms = if urgency.tombstones_lack_room() { PRESSED_LAG_MS } else { SLOW_MS };
            self.repair_around_broken_links(&awaited, since, lag_ms, clock);
        }

        let until = state.removable_until(drained, urgency.tombstones_lack_room());
        ProgressRound {
            rule: CollectionRule { complete: state.complete, until, lacks_members, forces },
            known_at: ripe.known_at,
            is_waiting,
            needs_repairs: is_waiting || state.peer_waited.is_some_and(|at| now - at < PEER_WAIT),
            pressure: urgency.overall(),
            floor,
        }
    }

    /// Records whether this node or a peer needs the room of its dead records.
    fn assess_urgency(&self, state: &mut State, tombstones_limit: usize, now: Instant) -> Urgency {
        let urgency = Urgency {
            tombstones: self.replica.store.collector().pressure(tombstones_limit),
            invalidations_lack_room: self.replica.store.invalidations().is_full(),
        };
        state.is_pressed = urgency.overall() >= Pressure::High;
        state.overfull = (urgency.tombstones == Pressure::Overfull).then(|| state.overfull.unwrap_or(now));
        if state.peer_pressed.take_if(|at| now - *at >= PEER_WAIT).is_some() {
            self.removals.is_peer_pressed.store(false, Relaxed);
        }
        urgency
    }

    fn retire_invalidations(
        &self,
        state: &State,
        members: &Members,
        reach: Reach,
        lacks_room: bool,
        clock: Hlc,
    ) {
        let invalidations = self.replica.store.invalidations();
        invalidations.retire(reach.agreed, u64::MAX, false, clock);

        // An invalidation that is not acknowledged may be missing on a member, unless all have agreed.
        let acknowledged = members.iter().map(|(_, number)| *number).min().unwrap_or(u64::MAX);
        let until = state.removable_until(reach.floor, lacks_room);
        invalidations.retire(until, acknowledged, reach.lacks_members, clock);
        invalidations.forget_floors(state.removable, clock);
    }

    /// Lets the store examine again the records that it has kept, if their reason may have ended.
    fn review_kept_records(&self, state: &mut State, forces: bool, have_copies_changed: bool, now: Instant) {
        let is_due = state.reviewed.is_none_or(|at| now - at >= REVIEW_INTERVAL);
        if is_due {
            state.reviewed = Some(now);
            self.replica.store.review_replaced();
        }
        // Without room, the records that foreign copies no longer hold back cannot wait for the next review.
        if forces || is_due || state.overfull.is_some_and(|since| since == now || have_copies_changed) {
            self.replica.store.collector().review_kept(Hlc::MAX);
        } else if state.copied.is_none() {
            self.replica.store.collector().review_kept(state.complete);
        }
    }

    /// Returns whether anything on this node waits for the writers' reports.
    fn needs_reports(&self, state: &State, members: &Members) -> bool {
        let has_returned = members.iter().any(|(member, _)| state.absences.is_left_behind(*member));
        self.replica.store.tombstones() > 0
            || self.replica.store.invalidations().has_any()
            || has_returned
            || state.is_sweeping
    }

    /// Updates the absent members. Returns all other members that may hold data, and how long to await absent ones.
    fn track_absences(&self, state: &mut State, members: &Members) -> (Vec<ActorId>, Option<Duration>) {
        let is_connected = |owner: &ActorId| members.iter().any(|(member, _)| member == owner);
        let (configured, accept_loss_after) = {
            let cluster = self.replica.cluster.lock();
            // A rollback restores the keys that this node lacks, so a minority must keep its tombstones.
            let is_reached = |voter| voter == self.replica.incarnation || is_connected(&ActorId::new(voter));
            let may_roll_back =
                self.replica.clock.origins.is_enabled() && !cluster.voters().is_majority(is_reached);
            (cluster.other_members(), cluster.accept_loss_after().filter(|_| !may_roll_back))
        };

        let alive =
            configured.iter().filter(|(_, is_dead)| !is_dead).map(|(member, _)| ActorId::new(*member));
        let (owners, absent) = {
            let watermarks = self.replica.progress().watermarks();
            let owners = watermarks.owners_with(alive);
            let absent =
                owners.iter().filter(|owner| !is_connected(owner) || !watermarks.is_owner_reachable(**owner));
            let absent = Vec::from_iter(absent.map(|owner| (*owner, watermarks.reported_at(*owner))));
            (owners, absent)
        };

        let clock = self.replica.clock.send_time();
        let is_owner = |actor: &ActorId| owners.contains(actor);
        let were_left_behind = state.absences.left_behind();
        if absent.iter().any(|(member, _)| !state.absences.is_absent(*member)) {
            self.replica.progress().merged().begin_absence(absent.iter().map(|(member, _)| *member));
        } else if absent.is_empty() && were_left_behind.is_empty() {
            self.replica.progress().merged().end_absences();
        }

        state.absences.track(&absent, is_owner, clock);
        state.absences.readmit(clock, |member| {
            let confirmations = &self.replica.progress().owners().confirmations;
            (!confirmations.needs_repair(member)).then(|| confirmations.own_until(member))
        });

        self.forget_former_owners(state, &owners);
        let ended =
            configured.iter().map(|(member, _)| ActorId::new(*member)).filter(|member| !is_owner(member));
        self.set_unawaited(state, ended.collect());

        if !were_left_behind.is_empty() && state.absences.left_behind().is_empty() {
            self.replica.store.invalidations().take_owed();
        }
        (owners, accept_loss_after)
    }

    /// Drops the state about other nodes that are not among `owners`.
    fn forget_former_owners(&self, state: &mut State, owners: &[ActorId]) {
        let me = ActorId::new(self.replica.incarnation);
        let is_owner = |actor: &ActorId| owners.contains(actor);
        state.reports.retain(|writer, _| is_owner(writer));
        state.logged.retain(|writer, _| is_owner(writer));
        state.overflows.retain(|owner, _| is_owner(owner));
        state.coverage.retain(|writer| *writer == me || is_owner(writer));
        self.removals.apart.lock().retain(|node, _| *node == me || is_owner(node));
    }

    /// Makes the store keep the dead records of the slots that awaited members report as copied. Returns whether these
    /// slots have changed.
    fn track_copied(&self, state: &mut State, awaited: &[ActorId]) -> bool {
        let reported = awaited.iter().filter_map(|member| state.reports.get(member)?.copied.clone());
        let copied = reported.reduce(|all, slots| &all | &slots);
        let has_changed = copied != state.copied;
        if has_changed {
            self.replica.store.slots.set_copied(copied.as_ref().unwrap_or(&SlotSet::none()));
            state.copied = copied;
        }
        has_changed
    }

    /// Sets the members without which records are removed: these, and those that are left behind.
    fn set_unawaited(&self, state: &mut State, mut members: Vec<ActorId>) {
        members.extend(state.absences.left_behind());
        members.sort_unstable();
        members.dedup();
        state.unawaited.clone_from(&members);
        self.note_apart(ActorId::new(self.replica.incarnation), members);
    }

    fn leave_behind(&self, state: &mut State, clock: Hlc) {
        state.absences.leave_behind();
        self.set_unawaited(state, state.unawaited.clone());
        for member in state.absences.absent() {
            // Its queue will lack the keys whose tombstones are removed.
            self.replica.fanout.give_up_on(member.get());
            self.replica.progress().owners().confirmations.request_repair(member, clock);
        }
    }

    /// Requests a repair with the members that keep up with this node but not with another writer, because the link
    /// between those two may be broken for good. Lag counts only from `since`, because idle writers were not asked before.
    fn repair_around_broken_links(&self, awaited: &[ActorId], since: Hlc, lag_ms: u64, clock: Hlc) {
        let confirmations = &mut self.replica.progress().owners().confirmations;
        for member in awaited.iter().copied() {
            let all = confirmations.delivered_until(member).max(since);
            let own = confirmations.own_until(member);
            if !confirmations.needs_repair(member) && all.millis().saturating_add(lag_ms) < own.millis() {
                confirmations.request_repair(member, clock);
            }
        }
    }

    /// Counts this node's own writes as merged, and those that all members agree on. Returns the agreed time.
    fn cover(&self, state: &mut State, owners: &[ActorId], now: Instant) -> Hlc {
        let me = ActorId::new(self.replica.incarnation);
        let settled = self.settle_mark(state);
        let mut stored = SlotRuns::default();
        let agreed = self.advance_watermarks(now);
        let clock = self.replica.clock.send_time();
        stored.start(&SlotSet::all(), 0);
        state.coverage.note_minted(me, self.replica.clock.minted());
        let mut layers = state.coverage.delivered(me, &stored, settled.seq);
        {
            let watermarks = self.replica.progress().watermarks();
            // A member that is known only from the configuration has taken part in no agreement.
            if watermarks.owners_with([]).len() == owners.len() {
                let had_ended = |writer| watermarks.had_ended(writer, agreed);
                layers.push(state.coverage.agreed(agreed, clock, had_ended));
            }
        }
        layers.into_iter().for_each(|layer| self.replica.progress().merged().add(layer, clock));
        agreed
    }

    /// Returns the time through which the awaited members have all that this node has, and this node has all writes
    /// of those that own slots. Also returns the time before which none of them has a running transfer.
    fn floor_of(&self, state: &mut State, awaited: &[ActorId], clock: Hlc) -> (Hlc, Hlc) {
        let own = state.marks.settled().at;
        let confirmations = &self.replica.progress().owners().confirmations;
        let of_member = |member: &ActorId| {
            let knows = |report: &&super::WriterReport| {
                state.unawaited.iter().all(|left| report.knows.contains(left))
            };
            let Some(report) = state.reports.get(member).filter(knows) else { return (Hlc::ZERO, Hlc::ZERO) };
            // After a broken link, a worker withholds its confirmations for writes that only owners can still send.
            let received =
                if is_lite(member.get()) { Hlc::MAX } else { confirmations.received_until(*member) };
            let floor = confirmations.delivered_until(*member).min(received);
            (floor.min(report.delivered.at).min(report.released), report.settled.at)
        };
        let all = Vec::from_iter(awaited.iter().map(of_member));
        let (floor, settled) = all.iter().fold((own, own), |low, one| (low.0.min(one.0), low.1.min(one.1)));
        let is_slow = |until: Hlc| until == floor && until.millis() + SLOW_MS < clock.millis();
        let slow =
            awaited.iter().zip(&all).filter(|(_, (until, _))| is_slow(*until)).map(|(member, _)| *member);
        state.slowest = slow.chain(is_slow(own).then_some(ActorId::new(self.replica.incarnation))).collect();
        (floor, settled)
    }

    /// Returns whether to send a peer the progress of all owners, because local tombstones or spent shares may be waiting
    /// for it, or the regular report is due.
    pub(crate) fn should_send_progress(&self, to: ActorId, now: Instant) -> bool {
        let is_sweeping = self.removals.state.lock().is_sweeping;
        let is_waiting = is_sweeping || self.replica.store.tombstones() > 0;
        is_waiting || self.replica.progress().watermarks().is_due(to, now)
    }

    fn advance_watermarks(&self, now: Instant) -> Hlc {
        let clock = self.replica.clock.send_time();
        let mut watermarks = self.replica.progress().watermarks();
        // Checked here because both sides of a session collect before they report what they have seen.
        if self.replica.store.has_evicted_keys() {
            watermarks.stop_sharing_progress();
        }
        watermarks.advance(now, clock)
    }

    /// Removes some of the records that a round lets go. Call it again while the result is not complete.
    pub(crate) fn continue_round(&self, round: &ProgressRound) -> Collected {
        let enough =
            if round.pressure == Pressure::Overfull { Consistency::One } else { Consistency::Quorum };
        let collected = self.collect_by(round.rule, round.known_at, enough);
        if collected.forced > 0 {
            self.replica.progress().watermarks().record_forced_collection(round.rule.until);
        }
        collected
    }

    /// Removes the records that all members have agreed on.
    pub(crate) fn collect(&self, now: Instant) {
        let agreed = self.advance_watermarks(now);
        let rule = CollectionRule { complete: agreed, until: agreed, lacks_members: false, forces: false };
        self.collect_by(rule, Hlc::ZERO, Consistency::Quorum);
    }

    /// A dead foreign copy that an absent owner lacks goes only if `enough` owners have it.
    fn collect_by(&self, rule: CollectionRule, known_at: Hlc, enough: Consistency) -> Collected {
        debug_assert!(rule.complete <= rule.until, "records that every member has may always go");
        self.replica.progress().watermarks().collecting(rule.until);
        let limit = self.replica.store.fault_points().limit(Limit::CollectedTombstones, COLLECT_LIMIT);
        let refuse_older = || _ = self.removals.stale_before_ms.fetch_max(known_at.millis(), Relaxed);
        let may_release = |key: &[u8]| self.replica.foreign_copies().is_delivered(key, enough);
        let now = || self.replica.clock.send_time();
        let collected = self.replica.store.collector().collect(rule, limit, now, &refuse_older, &may_release);
        self.replica.counters.collected.add(collected.collected);
        self.replica.counters.collected_forced.add(collected.forced);
        collected
    }

    /// Returns the time up to which every member has this node's dead records, and the members that delay removal.
    pub(crate) fn removal_status(&self) -> (Hlc, Vec<NodeId>) {
        let state = self.removals.state.lock();
        let is_waiting = self.replica.store.tombstones() > 0 || self.replica.store.invalidations().has_any();
        let watermarks = self.replica.progress().watermarks();
        let mut delaying = Vec::from_iter(state.absences.absent());
        if delaying.is_empty() && is_waiting {
            delaying.clone_from(&state.slowest);
        }
        (state.complete.max(watermarks.agreed()), watermarks.names_of(&delaying))
    }
}

#[cfg(test)]
impl Remover<'_> {
    pub(crate) fn stop_awaiting(&self, member: ActorId) {
        self.set_unawaited(&mut self.removals.state.lock(), vec![member]);
    }

    /// Removes all dead records as if the other members had been left behind. Returns their number.
    pub(crate) fn remove_dead_without_members(&self) -> u64 {
        self.cover(&mut self.removals.state.lock(), &[], Instant::now());
        let rule = CollectionRule { complete: Hlc::ZERO, until: Hlc::MAX, lacks_members: true, forces: true };
        self.collect_by(rule, Hlc::ZERO, Consistency::One).forced
    }
}
