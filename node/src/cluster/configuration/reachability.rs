//! Decides whether a quorum is still possible, so that an operation does not wait for members that are down.
//!
//! These checks only end a wait early. Whether an operation succeeds is decided by its [tally](super::tally).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::blocker::DOWN_REPORT_DELAY;
use super::{ClusterConfig, ConfigProgress};
use crate::base::consistency::{Consistency, Tally};
use crate::cluster::placement::Share;

/// How long a node may take to connect to a member that it knows only from the configuration.
const CONNECTING_LIMIT: Duration = Duration::from_secs(5);
/// How long a regained majority waits before it acts on absences that became overdue meanwhile.
const RECONNECTING_LIMIT: Duration = Duration::from_secs(5);

impl ClusterConfig {
    /// Returns whether enough owners of a slot may answer a read to satisfy `level`. Always `false` for a suspended
    /// slot, and while the lease cannot be renewed.
    pub(crate) fn may_answer(&self, level: Consistency, slot: u16, steady_ms: u64) -> bool {
        self.may_answer_without(&[], level, slot, steady_ms)
    }

    /// Returns the tally of a slot whose read would have to wait for some of the `silent` incarnations.
    pub(crate) fn shortfall_without(
        &self,
        silent: &[u64],
        level: Consistency,
        slot: u16,
        steady_ms: u64,
    ) -> Option<Tally> {
        if !self.may_answer(level, slot, steady_ms) || self.may_answer_without(silent, level, slot, steady_ms)
        {
            return None;
        }
        let owners = self.owners.as_ref()?.of_slot(slot);
        let count = owners.len();
        let answered = owners.filter(|owner| self.responds(owner, silent)).count();
        Some(Tally { answered, needed: level.needed(count), owners: count })
    }

    fn responds(&self, member: &Share, silent: &[u64]) -> bool {
        !self.is_known_down(member) && !silent.contains(&member.incarnation)
    }

    fn may_answer_without(&self, silent: &[u64], level: Consistency, slot: u16, steady_ms: u64) -> bool {
        // Be optimistic, because the configuration may arrive at any moment.
        let Some(owners) = &self.owners else { return true };
        if owners.configuration().is_suspended(slot) || self.has_lost_lease(steady_ms) {
            return false;
        }
        let is_up = |member: &Share| self.responds(member, silent);
        // The configuration names the former owners long after the move, when their answers no longer count.
        let is_left = |member: &Share| {
            is_up(member) && self.stands(member.incarnation).released < Some(owners.placed())
        };
        suffice(level, owners.configuration().members(), owners.now(slot), is_up)
            || level != Consistency::All
                && suffice(Consistency::Quorum, owners.former_members(), owners.before(slot), is_left)
    }

    /// Returns whether enough owners of a slot may acknowledge a write to satisfy `level`. `by` holds the
    /// incarnations that have done so.
    pub(crate) fn may_acknowledge(
        &self,
        level: Consistency,
        slot: u16,
        by: &BTreeMap<u64, ConfigProgress>,
    ) -> bool {
        let Some(owners) = &self.owners else { return true };
        // A member that has ended may be removed at any moment, and the write then needs fewer owners.
        let may_count = |member: &Share| {
            by.contains_key(&member.incarnation) || !self.is_known_down(member) || self.is_dead(member)
        };
        suffice(level, owners.configuration().members(), owners.now(slot), may_count)
    }

    /// Returns whether every node that holds slots is connected or known to be dead.
    pub(crate) fn are_absent_members_dead(&self) -> bool {
        let Some(owners) = &self.owners else { return false };
        let still_holds = |node: &&Share| self.stands(node.incarnation).released < Some(owners.placed());
        let mut holders = self.members().iter().chain(owners.former_members().iter().filter(still_holds));
        holders.all(|node| *node == self.me || self.is_met(&node.node) || self.is_dead(node))
    }

    /// Returns the members that are down but not known to be dead.
    ///
    /// A member gets the whole time to connect only if the latest change added it, or while this node is joining. Any
    /// other gets a shorter time, because this node must know of an outage before it becomes ready. That time still
    /// covers nodes that start together, which repeat a lost dial after about 1 s.
    pub(crate) fn unexplained_absences(&self) -> Vec<u64> {
        let former = self.owners.as_ref().map_or_default(|owners| owners.former_members());
        let is_late = |member: &Share| {
            self.connecting.get(&member.incarnation).is_some_and(|waited| *waited >= DOWN_REPORT_DELAY)
        };
        let is_out = |member: &Share| {
            self.is_known_down(member)
                || self.is_down(member) && former.contains(member) && is_late(member) && !self.is_joining()
        };
        let unreachable = self.members().iter().filter(|member| is_out(member) && !self.is_dead(member));
        unreachable.map(|member| member.incarnation).collect()
    }

    /// Returns whether any member may be down. This check is cheap.
    pub(crate) fn has_silent_members(&self) -> bool {
        !self.away.is_empty()
    }

    /// Returns whether a member is down, and not merely new to this node.
    pub(super) fn is_known_down(&self, member: &Share) -> bool {
        self.is_down(member) && (!self.connecting.contains_key(&member.incarnation) || self.is_dead(member))
    }

    /// Postpones overdue removals and suspensions when a majority returns. The links of a healed partition come back
    /// one by one, and the first would otherwise make a majority that gives up on the nodes behind the others.
    pub(super) fn note_majority(&mut self, now: Instant) {
        let has_majority = self.away.is_empty() || self.connected_majority().is_some();
        if !has_majority {
            self.majority_since = None;
        } else if self.majority_since.is_none() {
            self.majority_since = Some(now);
            let counted = self.settings.rebalance_after.saturating_sub(RECONNECTING_LIMIT);
            let Some(earliest) = now.checked_sub(counted) else { return };
            self.away.values_mut().for_each(|since| *since = earliest.max(*since));
        }
    }

    /// Records which of the silent members are new to this node.
    pub(super) fn note_connecting(&mut self, now: Instant) {
        let was_met = |member: u64| self.peers.values().any(|peer| peer.share.incarnation == member);
        let waits = self.away.iter().map(|(member, since)| (*member, now.saturating_duration_since(*since)));
        self.connecting =
            waits.filter(|(member, waited)| *waited < CONNECTING_LIMIT && !was_met(*member)).collect();
    }
}

/// Returns whether the `owners` that satisfy `counts` are enough for `level`. They are indices into `members`.
fn suffice(level: Consistency, members: &[Share], owners: &[u8], counts: impl Fn(&Share) -> bool) -> bool {
    owners.iter().filter(|owner| counts(&members[usize::from(**owner)])).count() >= level.needed(owners.len())
}
