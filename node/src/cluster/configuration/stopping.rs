//! Decides how a node that has [announced its stop](super::stop_notices) may go.
//!
//! It exits at once if the nodes that stay keep a majority of the members and of each of its slots. Otherwise it asks
//! to be removed, and hands its slots over. If no node stays, it *seals*: it admits no newcomer any more. Once all have
//! sealed the same configuration, none can be handing over to a newcomer, and the cluster stops as a whole.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::suspension::Move;
use super::{ClusterConfig, StopStage};
use crate::base::consistency::Consistency;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::placement::{Configuration, Share};
use crate::cluster::slot_set::SlotSet;

/// How long a stop waits for a node's answer, before it counts that node as down.
const ANSWER_TIMEOUT: Duration = SILENCE_LIMIT;

/// What a stopping node does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopStep {
    /// It is not known yet which nodes stay.
    AwaitAnswers,
    /// Enough nodes stay, but they still need this one in order to catch up.
    AwaitCatchUp,
    /// The node asks to be removed, and waits until the new owners have its slots.
    HandOver,
    Exit,
    /// No node stays, but some have not found that out yet.
    AwaitSeals,
    /// Some node may yet take over: a member that has not answered, or a newcomer that an unsealed member admits.
    AwaitSuccessor,
    /// All connected nodes stop.
    StopAll,
}

impl ClusterConfig {
    /// Returns the next step. With `leaves`, the node hands over its slots even if the others could do without that.
    pub(crate) fn stop_step(&mut self, leaves: bool, now: Instant, now_ms: u64) -> StopStep {
        if self.awaits_answers(now) {
            return StopStep::AwaitAnswers;
        }
        let staying = self.staying();
        let has_live_member = self.live_peers().any(|peer| self.members().contains(peer));
        if !self.has_slots() && (has_live_member || !staying.is_empty()) {
            return StopStep::Exit;
        }
        let has_running_member =
            self.live_peers().any(|peer| self.members().contains(peer) && !self.is_going(peer));
        if !has_running_member && self.peer_stop_stages().any(StopStage::is_final) {
            return StopStep::StopAll;
        }
        if !self.can_hand_over_to(&staying) {
            // A leave has the time to wait for unreachable members.
            let awaits_return = leaves && self.is_partial() && !self.do_all_members_stop();
            return if has_running_member || awaits_return {
                StopStep::AwaitSuccessor
            } else {
                self.seal(&staying)
            };
        }

        self.set_stop_stage(StopStage::Announced);
        let step = self.step_beside(&staying, now_ms);
        if leaves && self.is_partial() {
            StopStep::HandOver
        } else if self.is_handover_blocked(&staying) && self.sole_slots().is_empty() {
            StopStep::Exit
        } else if self.departs {
            StopStep::HandOver
        } else {
            step
        }
    }

    /// Returns whether a node that starts now cannot expect to receive the data through this one.
    pub(crate) fn turns_newcomers_away(&self) -> bool {
        self.is_stopping() && !(self.stops.stage.proposes() && self.is_member())
    }

    /// Returns whether some connected node keeps running, and may take over from this one.
    pub(crate) fn may_be_succeeded(&self) -> bool {
        !matches!(self.stops.stage, StopStage::Sealed(_)) && !self.staying().is_empty()
    }

    /// Returns whether every member has stopped or is stopping. An unreachable member may be running.
    pub(crate) fn do_all_members_stop(&self) -> bool {
        self.members().iter().all(|member| self.is_going(member) || self.is_dead_with_successors(member))
    }

    /// Returns whether all members stop, and neither they nor their restarts can pass the data on any more.
    pub(crate) fn is_cluster_ending(&self) -> bool {
        let has_place = |peer: &&Share| self.members().iter().any(|member| member.node == peer.node);
        let living = self.members().iter().filter(|member| !self.is_dead(member));
        let mut holders = living.chain(self.live_peers().filter(has_place));
        self.configuration().is_some()
            && self.do_all_members_stop()
            && !holders.any(|node| self.stop_stage_of(node).proposes())
    }

    /// Returns the slots of which this node has a complete copy, and no node that keeps running is known to have one.
    pub(crate) fn sole_slots(&self) -> SlotSet {
        let mine = self.slots_complete_at(|node| node.incarnation == self.me.incarnation);
        &mine & &!&self.slots_complete_at(|node| !self.is_dead(node) && !self.is_going(node))
    }

    /// Returns whether all complete copies of some slot are on nodes that exit.
    pub(crate) fn has_abandoned_slots(&self) -> bool {
        !self.slots_complete_at(|node| !self.is_exiting(node)).is_all()
    }

    /// Returns the slots for which one of the selected nodes has every acknowledged write.
    pub(super) fn slots_complete_at(&self, is_selected: impl Fn(&Share) -> bool) -> SlotSet {
        let Some(state) = self.latest_move(|_| false) else { return SlotSet::none() };
        state.owners.select(|slot| {
            state.complete_owners(slot, &is_selected) + state.complete_former_owners(slot, &is_selected) > 0
        })
    }

    fn awaits_answers(&mut self, now: Instant) -> bool {
        let may_run = |member: &&Share| {
            member.incarnation != self.me.incarnation && !self.is_dead(member) && !self.is_known_down(member)
        };
        let is_confirmed = |node: &Share| self.stops.confirmed.contains(&node.incarnation);
        let is_open = self.stops.stage == StopStage::Announced
            && (self.attempt.is_some()
                || !self.members().iter().filter(may_run).chain(self.live_peers()).all(is_confirmed));
        let since = &mut self.stops.unconfirmed_since;
        *since = is_open.then(|| since.unwrap_or(now));
        since.is_some_and(|since| now < since + ANSWER_TIMEOUT)
    }

    /// Returns the connected nodes that know of this node's stop, and do not stop themselves.
    fn staying(&self) -> BTreeSet<u64> {
        let running = self.live_peers().filter(|peer| !self.is_going(peer)).map(|peer| peer.incarnation);
        running.filter(|peer| self.stops.answered.contains_key(peer)).collect()
    }

    /// Returns whether this node is a member, or a former member that has not released its former slots.
    fn has_slots(&self) -> bool {
        let has_released = self.progress.released >= self.configuration().map(Configuration::placed);
        self.is_member() || !has_released && self.current_and_former_members().any(|node| *node == self.me)
    }

    /// Returns whether one of the staying nodes is a member, or this node still lets it become one.
    fn can_hand_over_to(&self, staying: &BTreeSet<u64>) -> bool {
        let may_admit = |node: &Share| self.members().contains(node) && self.stop_stage_of(node).proposes();
        self.members().iter().any(|member| staying.contains(&member.incarnation))
            || !staying.is_empty()
                && self.stops.stage.proposes()
                && self.live_peers().chain([&self.me]).any(may_admit)
    }

    fn seal(&mut self, newcomers: &BTreeSet<u64>) -> StopStep {
        let sealed = StopStage::Sealed(self.configuration().map(Configuration::epoch));
        self.set_stop_stage(sealed);
        if self.peer_stop_stages().all(|stage| stage == sealed) {
            StopStep::StopAll
        } else if newcomers.is_empty() {
            StopStep::AwaitSeals
        } else {
            StopStep::AwaitSuccessor
        }
    }

    /// Returns the step that leaves the staying nodes with their quorums.
    fn step_beside(&self, staying: &BTreeSet<u64>, now_ms: u64) -> StopStep {
        let Some(state) = self.latest_move(|_| false) else { return StopStep::Exit };
        let members = self.members();
        let stays = |node: &Share| staying.contains(&node.incarnation);
        // An operator who announces maintenance wants no slots to move, also with one of two copies down.
        let is_sole_maintenance = self.maintenance.until_ms(&self.me.node, now_ms).is_some()
            && members.iter().all(|member| stays(member) || *member == self.me);
        let needed = |of: usize| if is_sole_maintenance { 1 } else { Consistency::Quorum.needed(of) };

        let mine = state.owners.slots_of(self.me.incarnation);
        let keeps_quorums = |counts: &dyn Fn(&Share) -> bool| {
            let has_quorum = |slot: u16| {
                let owners = state.owners_of(slot);
                owners.clone().filter(|(at, _)| counts(&members[*at])).count() >= needed(owners.len())
            };
            members.iter().filter(|member| counts(member)).count() >= needed(members.len())
                && state.owners.examples().filter(|slot| mine.contains(*slot)).all(has_quorum)
        };
        if !self.is_member() || !keeps_quorums(&|member| self.newcomer(&member.node).is_some_and(stays)) {
            return StopStep::HandOver;
        }

        let held = &mine | &state.owners.former_slots_of(self.me.incarnation);
        let is_supplied = |slot: u16| {
            let former = state.former_owners_of(slot).len();
            state.owners_of(slot).all(|(at, owner)| owner.has_caught_up || !stays(&members[at]))
                && state.complete_owners(slot, stays) > 0
                || state.complete_former_owners(slot, stays) >= needed(former).max(1)
        };
        let are_supplied = state.owners.examples().filter(|slot| held.contains(*slot)).all(is_supplied);
        if are_supplied && keeps_quorums(&stays) { StopStep::Exit } else { StopStep::AwaitCatchUp }
    }

    /// Returns whether unreachable members keep the staying nodes from taking over.
    fn is_handover_blocked(&self, staying: &BTreeSet<u64>) -> bool {
        let members = self.members().iter().filter(|member| !self.is_dead(member));
        let voters = members.filter(|member| staying.contains(&member.incarnation) || self.is_going(member));
        self.is_blocked_by_failure() || self.is_member() && 2 * voters.count() <= self.members().len()
    }
}

impl Move<'_> {
    fn complete_owners(&self, slot: u16, counts: impl Fn(&Share) -> bool) -> usize {
        let members = self.owners.configuration().members();
        self.owners_of(slot).filter(|(at, owner)| owner.has_caught_up && counts(&members[*at])).count()
    }

    fn complete_former_owners(&self, slot: u16, counts: impl Fn(&Share) -> bool) -> usize {
        let complete = self.former_owners_of(slot).filter(|(_, one)| one.was_complete && !one.has_released);
        complete.filter(|(at, _)| counts(&self.owners.former_members()[*at])).count()
    }
}
