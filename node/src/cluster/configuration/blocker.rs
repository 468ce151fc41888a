//! Reports to operators why the members cannot agree on the next configuration.

use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ClusterConfig, Notice, names_of};
use crate::cluster::placement::Share;

/// The minimum downtime before a member is reported. A newly discovered member counts as down until it
/// connects, so a shorter absence means nothing.
pub(super) const DOWN_REPORT_DELAY: Duration = Duration::from_secs(2);
/// How long a change must wait for moving slots before that is reported as blocking.
const MOVE_REPORT_DELAY: Duration = Duration::from_secs(30);

/// Why nodes can be neither added nor removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BlockReason {
    /// Half of the members or more are down or stopped.
    NoMajority,
    /// Slots cannot finish moving without nodes that are down. The cluster suspends those slots after `rebalance_after`.
    OwnersDown,
    /// Connected nodes are slow to copy or hand over slots.
    SlotsMoving,
}

/// The cause that blocks membership changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The reason.
    pub reason: BlockReason,
    /// The nodes that the cluster waits for.
    pub nodes: Vec<NodeId>,
    /// When this node first saw the membership blocked, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// Slots that refuse quorum operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SuspensionStatus {
    /// The number of suspended slots.
    pub slots: u64,
    /// The nodes that may hold the only copies of acknowledged writes, and have not handed them over.
    pub missing: Vec<NodeId>,
    /// When this node learned of the latest addition to the suspension, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When the cluster gives up on the missing nodes. `None` if it waits for them or for an operator.
    pub accept_loss_at_ms: Option<u64>,
}

/// Whether the cluster can change its members and serve quorums, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MembershipStatus {
    /// The cause that blocks membership changes, if any.
    pub blocked: Option<Blocker>,
    /// The suspended slots, if there are any.
    pub suspended: Option<SuspensionStatus>,
    /// Slots that may have lost acknowledged writes, summed over all reports since this node started.
    pub slots_lost: u64,
    /// Connected nodes that are not members yet.
    pub awaiting_admission: Vec<NodeId>,
    /// The members that are in maintenance, whether they are running or not.
    pub in_maintenance: Vec<NodeId>,
}

impl BlockReason {
    /// Returns the name used in JSON and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoMajority => "no_majority",
            Self::OwnersDown => "owners_down",
            Self::SlotsMoving => "slots_moving",
        }
    }
}

impl ClusterConfig {
    pub(crate) fn membership_status(&self, now_ms: u64) -> MembershipStatus {
        let suspended = self.suspension().map(|suspension| SuspensionStatus {
            slots: suspension.slots.len() as u64,
            missing: names_of(self.undrained()),
            since_ms: self.suspended_since_ms.unwrap_or(now_ms),
            accept_loss_at_ms: self.loss_due().map(|(_, due_ms)| due_ms),
        });
        let connected =
            self.peers.values().filter(|peer| peer.connected && !peer.departs).map(|peer| &peer.share);
        let is_outside = |node: &&Share| {
            self.configuration().is_some_and(|known| !known.names(node.incarnation)) && !self.is_dead(node)
        };
        let is_kept = |member: &&Share| self.maintenance.until_ms(&member.node, now_ms).is_some();
        MembershipStatus {
            in_maintenance: names_of(self.members().iter().filter(is_kept)),
            blocked: self.blocker.clone(),
            suspended,
            slots_lost: self.slots_lost,
            awaiting_admission: names_of(
                connected
                    .chain([&self.me].into_iter().filter(|_| !self.departs && !self.is_lite()))
                    .filter(is_outside),
            ),
        }
    }

    /// Whether nodes that are down keep the membership from changing.
    pub(crate) fn is_blocked_by_failure(&self) -> bool {
        self.blocker.as_ref().is_some_and(|blocker| blocker.reason != BlockReason::SlotsMoving)
    }

    pub(super) fn note_blocker(&mut self, now: Instant, now_ms: u64) {
        let is_waiting = !self.is_settled() && !self.due_changes(now, now_ms).is_empty();
        self.change_waits_since = is_waiting.then(|| self.change_waits_since.unwrap_or(now));
        let since_ms = self.blocker.as_ref().map_or(now_ms, |blocker| blocker.since_ms);
        let blocker = self.find_blocker(now).map(|(reason, nodes)| Blocker { reason, nodes, since_ms });
        if blocker != self.blocker {
            self.notices.push(blocker.clone().map_or(Notice::Unblocked, Notice::Blocked));
            self.blocker = blocker;
        }
    }

    fn find_blocker(&self, now: Instant) -> Option<(BlockReason, Vec<NodeId>)> {
        let members = self.configuration()?.members();
        let is_down = |member: &Share| self.is_down_for(member, now, DOWN_REPORT_DELAY);
        let out = members.iter().filter(|member| self.is_dead(member) || is_down(member));
        if 2 * out.clone().count() >= members.len() {
            // Report only the members that prevent the survivors from recovering. A node that is not a member
            // may know of a death that the survivors have missed, so it reports every node that is away.
            let may_be_awaited = |member: &Share| {
                !self.is_member() && member.node != self.me.node && !self.is_met(&member.node)
            };
            let awaited = out.filter(|member| {
                is_down(member)
                    && (!self.is_dead_with_successors(member)
                        || self.is_expected_back(member)
                        || may_be_awaited(member))
            });
            return Some((BlockReason::NoMajority, names_of(awaited))).filter(|(_, nodes)| !nodes.is_empty());
        }
        if self.is_settled() {
            return None;
        }
        if let Some(stuck) = self.stuck(now, DOWN_REPORT_DELAY) {
            return Some((BlockReason::OwnersDown, names_of(&stuck.on)));
        }
        self.change_waits_since.filter(|since| now >= *since + MOVE_REPORT_DELAY)?;
        let state = self.latest_move(|_| false)?;
        let mut slow = Vec::new();
        let behind = members.iter().zip(&state.now).filter(|(_, one)| one.is_present && !one.has_caught_up);
        slow.extend(behind.map(|(member, _)| member));
        if slow.is_empty() {
            let former = state.owners.former_members().iter().zip(&state.before);
            slow.extend(
                former.filter(|(_, one)| !one.is_dead && !one.has_released).map(|(member, _)| member),
            );
        }
        Some((BlockReason::SlotsMoving, names_of(slow)))
    }
}
