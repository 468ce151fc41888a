//! Reports on the group: its status, its locks, changes of its voters, and whether readiness has to wait for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::LockService;
use super::recover::LEADERLESS_LIMIT;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::lock_group::attendance::{Attendance, Change};
use crate::cluster::lock_group::command::{Answer, Query};
use crate::cluster::lock_group::{LockError, LockList, LockStatus, State, with_margin};
use crate::cluster::placement::{Doubt, GroupRecord, Share, VOTERS_LIMIT};

/// How long a listing waits for the leader. The command line waits five seconds for the admin port.
const LIST_LIMIT: Duration = SILENCE_LIMIT;
/// How long readiness waits for a promotion at most, in case the leader cannot reach this node.
const PROMOTION_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub(super) enum Promotion {
    AwaitedSince(Instant),
    /// The node has been ready. It stays so while other voters are replaced.
    Over,
}

impl LockService {
    /// Returns `None` if there is no group, and the members agree about the strong prefixes.
    pub(crate) fn status(&self) -> Option<LockStatus> {
        let status = LockStatus {
            usage: self.client.lock().usage,
            disputed: self.peers.replica.strong.disputed(),
            ..LockStatus::default()
        };
        let Some(record) = self.record() else {
            return Some(status).filter(|status| !status.disputed.is_empty());
        };
        let view = self.view();
        let voter = self.voter(record.id).filter(|_| record.includes(self.me()));
        let names = |nodes: &[Share]| Vec::from_iter(nodes.iter().map(|node| node.node.clone()));
        let is_silent = |node: &&Share| {
            !view.present.contains(&node.incarnation) && !view.dead.contains(&node.incarnation)
        };
        let leader = voter.as_ref().map_or_else(
            || self.known_leader().filter(|it| !it.is_relay).map(|it| it.node),
            |voter| voter.leader(),
        );
        let leader =
            record.all_voters().find(|node| Some(node.incarnation) == leader && self.progress.is_recent());
        let quarantine_ms = with_margin(self.peers.replica.cluster.lock().longest_lease_ms());
        let has_all_nodes = self.has_all_nodes();
        let strong = &self.peers.replica.strong;
        let state = voter.and_then(|voter| {
            voter.machine(|machine, now_ms| {
                let state = machine.state()?;
                let quiet_ms = state.quiet_ms(now_ms);
                let may_lack_guards = state.may_lack_guards(has_all_nodes);
                Some(LockStatus {
                    quarantine_ms: if may_lack_guards { quarantine_ms.saturating_sub(quiet_ms) } else { 0 },
                    quarantined: strong.in_quarantine(quiet_ms),
                    table: Some(state.table(strong)),
                    ..status.clone()
                })
            })
        });
        Some(LockStatus {
            generation: record.generation,
            incomplete_recoveries: record.losses,
            voters: names(&record.voters),
            next_voters: record.next.as_deref().map(names),
            unreachable: record.all_voters().filter(is_silent).map(|node| node.node.clone()).collect(),
            leader: leader.map(|leader| leader.node.clone()),
            leaderless_ms: if self.progress.is_recent() { 0 } else { self.progress.age().as_millis() as u64 },
            ..state.unwrap_or(status)
        })
    }

    /// Logs the voters that have gone or returned.
    pub(super) fn log_attendance(&self, record: &GroupRecord, attendance: &mut Attendance) {
        if self.retiring.lock().contains(&self.me()) {
            return;
        }
        for change in attendance.update(record, &self.view()) {
            match change {
                Change::Unreachable(voter) => {
                    tracing::warn!(%voter, "a voter of the lock group is unreachable");
                }
                Change::Retired(voter) => tracing::info!(%voter, "a voter of the lock group has retired"),
                Change::Returned(voter) => tracing::info!(%voter, "a voter of the lock group has returned"),
            }
        }
    }

    /// Lists the locks of the cluster, without founding a group.
    pub(crate) async fn list(self: &Arc<Self>) -> Result<LockList, LockError> {
        if self.record().is_none() {
            return Ok(LockList::default());
        }
        let Answer::Locks(list) = self.read(Query::Locks, Instant::now() + LIST_LIMIT).await? else {
            return Err(LockError::NoQuorum);
        };
        Ok(list)
    }

    /// Returns the series of the group, and the number of its incomplete recoveries.
    pub(crate) fn era(&self) -> Option<(u64, u64)> {
        self.record().map(|record| (record.series, record.losses))
    }

    /// Returns the generation and the index of the last applied entry, and the latest token after it.
    pub(crate) fn last_applied(&self) -> Option<((u64, u64), u64)> {
        let voter = self.voter(self.record()?.id)?;
        voter.last_applied().map(|(index, token)| ((voter.group, index), token))
    }

    /// Returns whether a member that is otherwise ready should first become a voter. Without this wait, a
    /// rolling restart could stop the next voter while the group still lacks this one.
    pub(crate) fn awaits_promotion(&self) -> bool {
        let promotion = *self.promotion.lock().get_or_insert_with(|| Promotion::AwaitedSince(Instant::now()));
        let Promotion::AwaitedSince(since) = promotion else { return false };
        // A group that cannot commit may need the next node of a rolling restart in order to recover.
        let awaits = self.record().is_some_and(|record| !self.is_placed(&record))
            && self.progress.age() < LEADERLESS_LIMIT
            && since.elapsed() < PROMOTION_LIMIT;
        if !awaits {
            *self.promotion.lock() = Some(Promotion::Over);
        }
        awaits
    }

    /// Returns whether the group is at full strength as far as this node is concerned.
    fn is_placed(&self, record: &GroupRecord) -> bool {
        let view = self.view();
        let mut voters = record.voters.iter().map(|voter| voter.incarnation);
        let is_done = if record.includes(view.me) {
            self.voter(record.id).is_some_and(|voter| {
                voter.machine(|machine, _| machine.state().is_some_and(State::has_compared_timers))
            })
        } else {
            record.voters.len() == VOTERS_LIMIT
                && voters.all(|voter| view.is_member(voter) && !view.dead.contains(&voter))
        };
        is_done && record.next.is_none() && record.doubt == Doubt::None
    }
}
