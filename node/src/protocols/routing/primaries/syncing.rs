//! Decides when a node must sync: before it offers slots after an absence, and before it takes slots over from a
//! primary that could not hand them over.

use std::collections::BTreeSet;
use std::time::Duration;

use rumour_transport::NodeId;

use super::{Primaries, without};
use crate::cluster::configuration::Voters;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::routing::election::HANDOVER_LIMIT;

/// How long a node that has to sync leaves slots without any candidate.
const SYNC_PATIENCE_MS: u64 = 3_000;
/// How long a node tries to reach a member after a pause.
pub(super) const ISOLATION_MS: u64 = 5_000;
/// How long after a pause a node expects the members to connect again. Those of its own zone do so first.
const RECONNECTION_MS: u64 = 1_500;
/// How long a successor waits for the members that it could do without.
pub(super) const CATCH_UP_PATIENCE_MS: u64 = 5_000;
/// Like `CATCH_UP_PATIENCE_MS`, in a cache that evicts. Its sessions are slow, and may miss any key anyway.
const CATCH_UP_PATIENCE_EVICTING_MS: u64 = 1_000;
/// The longest time from the start of a claim to the end of its catch-up's patience. Commands wait only 10 s after the
/// loss of a member, and the second claim can take 3 s.
pub(super) const CATCH_UP_LIMIT_MS: u64 = 6_500;

/// A sync session that is due. Only a session that starts after this was issued counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DueSession {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    round: u64,
}

/// The sessions between a successor's first claim and its second.
pub(super) struct CatchUp {
    pub(super) slots: SlotSet,
    deadline_ms: u64,
    /// The sessions of this and later rounds count.
    round: u64,
    /// The voters at the start. A member that catches up later may have been synced too early.
    voters: Voters,
    unsynced: BTreeSet<NodeId>,
    synced: BTreeSet<u64>,
}

impl Primaries {
    pub(crate) fn due_sessions(&self) -> Vec<DueSession> {
        let may_offer = !self.eligible.is_empty() || self.was_paused && self.is_serving;
        let due = self.members.iter().filter(|(node, member)| {
            member.needs_sync && may_offer || self.catch_ups.iter().any(|it| it.unsynced.contains(*node))
        });
        let round = self.sync_round;
        due.map(|(node, member)| DueSession { node: node.clone(), incarnation: member.connection.0, round })
            .collect()
    }

    /// Returns whether the due sessions can wait, because other nodes offer all slots meanwhile. After a pause,
    /// that is assumed until the members have reconnected and announced their offers.
    pub(crate) fn may_defer_sync(&self) -> bool {
        let Some(since_ms) = self.syncs_since_ms else { return false };
        let expects_members = !self.absent.is_empty() && self.now_ms - since_ms < RECONNECTION_MS;
        // Commands that an older candidate cannot execute wait for this node.
        let are_capable = self.other_offers().all(|(node, _)| self.capability_of(node) >= self.capability);
        // Without a pause, a silent member could use up the time after which this node offers slots unsynced.
        let may_be_covered = self.was_paused && (expects_members || !self.knows_all()) || self.is_covered();
        self.catch_ups.is_empty() && are_capable && may_be_covered
    }

    /// Returns whether the due sessions need only fetch the members' writes.
    pub(crate) fn may_only_fetch(&self) -> bool {
        !self.needs_majority
    }

    /// Returns whether this node is catching up with a member that has returned, and has to sync too.
    pub(crate) fn will_sync(&self, node: &NodeId) -> bool {
        !self.catch_ups.is_empty() && self.candidacy_of(node).is_some_and(|theirs| theirs.is_preparing)
    }

    fn is_covered(&self) -> bool {
        self.other_offers().map(|(_, it)| it).fold(self.eligible.clone(), without).is_empty()
    }

    /// Records that a session has succeeded.
    pub(crate) fn handle_synced(&mut self, session: &DueSession) {
        let member = self.members.get_mut(&session.node).filter(|it| it.connection.0 == session.incarnation);
        let Some(member) = member else { return };
        if session.round == self.sync_round {
            member.needs_sync = false;
            self.was_paused = false;
        }
        for catch_up in self.catch_ups.iter_mut().filter(|catch_up| catch_up.round <= session.round) {
            catch_up.unsynced.remove(&session.node);
            catch_up.synced.insert(session.incarnation);
        }
        self.decide(false);
    }

    pub(super) fn withdraw_to_sync(&mut self) {
        self.syncs_since_ms.get_or_insert(self.now_ms);
        self.members.values_mut().for_each(|member| member.needs_sync = !member.is_lite());
    }

    /// The members may have closed their connections and gone on, although the connections still look open.
    pub(super) fn handle_pause(&mut self) {
        self.was_paused = true;
        self.syncs_since_ms = None;
        self.sync_round += 1;
        self.withdraw_to_sync();
    }

    /// Lets this node offer slots again once it has synced, or has waited long enough.
    pub(super) fn update_withdrawal(&mut self) {
        let Some(waited_ms) = self.syncs_since_ms.map(|since_ms| self.now_ms - since_ms) else { return };
        let is_over = if self.was_paused {
            self.members.values().all(super::Member::is_lite)
                && (waited_ms >= ISOLATION_MS || self.voters.members.len() <= 1)
        } else {
            !self.members.values().any(|member| member.needs_sync && !self.is_late(member.connection.0))
                || waited_ms >= SYNC_PATIENCE_MS && !self.is_covered()
        };
        if is_over {
            self.was_paused = false;
            self.syncs_since_ms = None;
            self.members.values_mut().for_each(|member| member.needs_sync = false);
        }
    }

    /// Records that members may have writes of these slots that this node lacks.
    pub(super) fn fall_behind(&mut self, slots: &SlotSet) {
        if self.is_needed {
            self.behind = &self.behind | &without(slots.clone(), &self.leads);
            self.catch_ups.retain(|catch_up| (&catch_up.slots & slots).is_empty());
        }
    }

    /// Returns whether the answer to a claim waits for this node's log, whose oldest write has the age `lag`. After a
    /// failure, a log that is far behind is reported as [undrained](Self::note_drain) at once. The exception is a log
    /// that may contain writes which this node executed as a primary. One backlog delays only one claim, unless the
    /// claimant cannot do without it.
    pub(crate) fn awaits_log(&self, claimant: &NodeId, lag: Duration) -> bool {
        let age = |at_ms: u64| Duration::from_millis(self.now_ms - at_ms);
        let missed_ms = self.members.get(claimant).and_then(|member| member.missed_drain_ms);
        if !self.needs_majority && missed_ms.is_some_and(|at_ms| lag > age(at_ms) + HANDOVER_LIMIT) {
            return false;
        }
        // The lag is sampled, so the oldest write may be a little older.
        let is_in_log = |at_ms: u64| age(at_ms) <= lag + HANDOVER_LIMIT;
        !self.is_failing_over() || lag <= HANDOVER_LIMIT || self.gave_up_ms.is_some_and(is_in_log)
    }

    /// Records that a claim has waited for this node's log for as long as it may.
    pub(crate) fn handle_missed_drain(&mut self, claimant: &NodeId) {
        if let Some(member) = self.members.get_mut(claimant) {
            member.missed_drain_ms = Some(self.now_ms);
        }
    }

    /// Requires a catch-up for the slots that a claim has `won` if a member could not deliver its writes. The member
    /// reports an overflow until it has synced itself, so a slot that was idle since a catch-up needs no further one.
    pub(super) fn note_drain(&mut self, won: &SlotSet) {
        if std::mem::take(&mut self.is_undrained) {
            self.fall_behind(&without(won.clone(), &self.idle_since_catch_up));
        }
    }

    /// Records that a node may execute commands in these slots, whose writes no earlier catch-up covers.
    pub(super) fn note_led(&mut self, slots: &SlotSet) {
        self.idle_since_catch_up = &self.idle_since_catch_up & &!slots;
    }

    /// Starts to catch up with slots that no member keeps, so that no further writes of them can appear.
    pub(super) fn begin_catch_up(&mut self, slots: SlotSet) {
        let is_possible = !self.needs_majority || self.voters.have_all_writes(|voter| self.reaches(voter));
        if slots.is_empty() || !is_possible {
            return;
        }
        let has_data = |node: &&NodeId| {
            !self.members[*node].is_lite() && self.candidacy_of(node).is_none_or(|it| it.is_serving)
        };
        let unsynced = self.members.keys().filter(has_data).cloned().collect();
        let voters = self.voters.clone();
        let synced = BTreeSet::from([self.incarnation]);
        self.idle_since_catch_up = &self.idle_since_catch_up | &slots;

        let patience_ms = if self.evicts { CATCH_UP_PATIENCE_EVICTING_MS } else { CATCH_UP_PATIENCE_MS };
        // Only one session runs with each member, so those of earlier catch-ups come first.
        let start_ms = self.catch_ups.iter().map(|earlier| earlier.deadline_ms).fold(self.now_ms, u64::max);
        // Even after a very slow claim, the sessions get some time.
        let latest_ms =
            (self.round_began_ms + CATCH_UP_LIMIT_MS).max(self.now_ms + CATCH_UP_PATIENCE_EVICTING_MS);
        let deadline_ms = (start_ms + patience_ms).min(latest_ms);
        self.sync_round += 1;
        let round = self.sync_round;
        self.catch_ups.push(CatchUp { slots, deadline_ms, round, voters, unsynced, synced });
    }

    pub(super) fn update_catch_ups(&mut self) {
        self.catch_ups.retain(|catch_up| !(&catch_up.slots & &self.first).is_empty());
        for catch_up in std::mem::take(&mut self.catch_ups) {
            self.end_or_keep(catch_up);
        }
    }

    fn end_or_keep(&mut self, mut catch_up: CatchUp) {
        let needs_late =
            !catch_up.voters.have_all_writes(|voter| self.reaches(voter) && !self.is_late(voter));
        catch_up.unsynced.retain(|node| {
            self.members.get(node).is_some_and(|member| needs_late || !self.is_late(member.connection.0))
        });
        let is_finished = catch_up.unsynced.is_empty();
        let is_overdue = self.now_ms >= catch_up.deadline_ms;
        let suffices =
            !self.needs_majority || catch_up.voters.have_all_writes(|voter| catch_up.synced.contains(&voter));
        // If the sessions have finished and do not suffice, the next claim starts again.
        if suffices && (is_finished || is_overdue) {
            self.behind = &self.behind & &!&(&catch_up.slots & &self.first);
        } else if !is_finished {
            self.catch_ups.push(catch_up);
        }
    }
}
