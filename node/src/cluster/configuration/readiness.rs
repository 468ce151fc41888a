//! Decides when a node is ready for clients, which also tells an orchestrator that it may stop the next node.
//!
//! A node with a member's name takes that member's place. It is ready once it has caught up, or is
//! [filled](super::filling) while failures prevent that. A node with a new name adds to the majority that the cluster
//! needs, while the node that it replaces stays a member for some time after its death. A new name therefore waits
//! until the cluster can lose a node again: every member is connected and has caught up.

use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{ClusterConfig, names_of};
use crate::cluster::placement::{Configuration, Share};

/// The longest that a new name waits while no other node that it reaches can be ready.
const CUT_OFF_WAIT_MAX: Duration = Duration::from_secs(60);

/// The state of a new name's wait for its first readiness.
#[derive(Debug, Default)]
pub(super) struct NewNameWait {
    is_over: bool,
    /// Whether the name was added in the latest change before this start, so that its earlier incarnation may still
    /// have been waiting.
    is_resumed: bool,
    /// Whether the wait timed out, and some member has been unreachable ever since.
    has_timed_out: bool,
    /// Since when failures have kept this node waiting.
    stalled_since: Option<Instant>,
    /// Since when it has also been the oldest of the connected nodes.
    cut_off_since: Option<Instant>,
}

impl ClusterConfig {
    /// Updates the readiness. `is_oldest` says whether this node started before all connected peers.
    pub(crate) fn note_readiness(&mut self, is_oldest: bool, now: Instant) {
        let is_filled = self.filled.is_some();
        let is_complete = self.unreachable().next().is_none();
        self.new_name.has_timed_out &= !is_complete;
        let has_moved = self.is_settled() && self.suspension().is_none();
        self.new_name.is_over |= self.is_established && is_complete && has_moved;
        let is_stalled = !is_complete || self.is_blocked_by_failure();
        // A restart adds nothing to the majority, so it does not wait for members that cannot be removed.
        self.new_name.is_over |= self.new_name.is_resumed && self.is_blocked_by_failure();
        let times_out = !self.new_name.is_over
            && self.has_waited_enough(is_stalled, is_oldest, now)
            && (self.is_established || is_filled && self.reaches_any_member());
        if times_out {
            tracing::warn!(
                nodes = ?self.unreachable_members(),
                "this node is ready although members are unreachable: stopping another node may lose data"
            );
            self.new_name.is_over = true;
            self.new_name.has_timed_out = true;
        }
        let is_excused = times_out || self.new_name.is_over && self.is_blocked_by_failure();
        self.is_ready_early |= !self.is_established && is_filled && is_excused;
    }

    /// Returns whether this node or a connected one has a member's name. Otherwise nobody answers for any slot.
    fn reaches_any_member(&self) -> bool {
        let has_place = |node: &Share| self.members().iter().any(|member| member.node == node.node);
        self.live_peers().chain([&self.me]).any(has_place)
    }

    /// Runs the timers of a new name, and returns whether it stops waiting for the unreachable members.
    fn has_waited_enough(&mut self, is_stalled: bool, is_oldest: bool, now: Instant) -> bool {
        let lasts = |since: &mut Option<Instant>, holds: bool, limit: Option<Duration>| {
            *since = holds.then(|| since.unwrap_or(now));
            since.zip(limit).is_some_and(|(since, limit)| now.saturating_duration_since(since) >= limit)
        };
        // An older peer is ready, or will be by this rule. Without one, this node may be the last that can serve. It
        // may also be behind a partition, so it first gives the other side the time to remove the members that it lacks.
        let cut_off_wait = self.settings.rebalance_after.saturating_mul(2).min(CUT_OFF_WAIT_MAX);
        let is_last = lasts(&mut self.new_name.cut_off_since, is_stalled && is_oldest, Some(cut_off_wait));
        let is_overdue = lasts(&mut self.new_name.stalled_since, is_stalled, self.settings.accept_loss_after);
        let is_gone = |member: &Share| member.incarnation == self.me.incarnation || self.is_dead(member);
        // Without a place, this node has no data, and must wait until the members' successors admit it.
        let has_place = self.is_established || self.must_catch_up();
        is_last || is_overdue || is_stalled && has_place && self.members().iter().all(is_gone)
    }

    /// Ends the wait if the latest configuration shows that this node is a founder or has a member's name.
    pub(super) fn note_own_name(&mut self) {
        let Some(known) = self.configuration().filter(|_| !self.new_name.is_resumed) else { return };
        let is_earlier =
            |member: &Share| member.node == self.me.node && member.incarnation != self.me.incarnation;
        let has_place = match known.former() {
            Some(former) => former.members.iter().any(is_earlier),
            None => known.incarnation_of(&self.me.node).is_some(),
        };
        let is_listed = known.members().iter().any(is_earlier);
        self.new_name.is_over |= has_place;
        self.new_name.is_resumed = is_listed;
    }

    /// Returns whether this node is ready for clients without having caught up, because catching up might
    /// never finish.
    pub(crate) fn is_ready_early(&self) -> bool {
        self.is_ready_early
    }

    /// Returns whether this node has neither caught up for the first time nor become ready without that.
    pub(crate) fn is_joining(&self) -> bool {
        !self.is_established() && !self.is_ready_early()
    }

    /// Returns whether this node has a new name, and still waits until the cluster can lose a node.
    pub(crate) fn awaits_members(&self) -> bool {
        !self.new_name.is_over
    }

    /// Returns the connected nodes that had caught up before the latest change of the members.
    pub(crate) fn predecessors(&self) -> Vec<u64> {
        let peers = self.live_peers().map(|peer| peer.incarnation);
        peers.filter(|peer| self.progress_of(*peer).was_complete).collect()
    }

    /// Returns whether one of these incarnations is connected, and neither stops nor leaves.
    pub(crate) fn does_any_stay(&self, incarnations: &[u64]) -> bool {
        self.live_peers().any(|peer| incarnations.contains(&peer.incarnation) && !self.is_going(peer))
    }

    /// Returns whether this node has yet to catch up in a member's place. A newcomer on trial has no place.
    pub(crate) fn must_catch_up(&self) -> bool {
        let has_place =
            self.configuration().is_none_or(|known| known.incarnation_of(&self.me.node).is_some());
        has_place && !self.has_caught_up()
    }

    /// Returns whether this node has a new name, and became ready without members that are still unreachable.
    pub(crate) fn is_ready_by_timeout(&self) -> bool {
        self.new_name.has_timed_out
    }

    /// Returns the names of the members that are not connected or known to be dead, and of such nodes that suspended
    /// slots wait for.
    pub(crate) fn unreachable_members(&self) -> Vec<NodeId> {
        names_of(self.unreachable())
    }

    /// A member that was just killed does not count as down for some seconds, but no new node connects to it.
    fn unreachable(&self) -> impl Iterator<Item = &Share> {
        let present = self.present();
        let needed = self.members().iter().chain(self.undrained());
        needed.filter(move |one| !present.contains(&one.incarnation) || self.is_dead(one))
    }

    pub(super) fn members(&self) -> &[Share] {
        self.configuration().map_or_default(Configuration::members)
    }
}
