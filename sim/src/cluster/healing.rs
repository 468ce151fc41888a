//! Liveness checks: the cluster must recover by itself once no new faults occur, even if dead nodes and a
//! partition remain.

use std::collections::BTreeSet;
use std::time::Duration;

use rumour::error::NotReady;
use rumour::placement::{Configuration, SLOTS};
use rumour::{CacheError, Consistency};
use tokio::time::Instant;

use super::{Cluster, node_name};

/// Maximum time for healing, in addition to three times `rebalance_after`.
const HEALING_BOUND: Duration = Duration::from_secs(60);

impl Cluster {
    /// Checks each group of connected nodes. A group with a majority of the latest configuration must become
    /// the whole membership, restore every copy and serve quorums in every slot. The nodes of any other group
    /// must be ready, report what blocks them, and stop serving quorums.
    pub(crate) async fn check_healing(&self) {
        let (began, tuning) = (Instant::now(), self.tuning());
        let side = |side| {
            Vec::from_iter(self.running().into_iter().filter(|node| self.side(*node).unwrap_or(0) == side))
        };
        // A node whose seeds are all unreachable cannot join.
        let joined = |nodes: &[usize]| {
            Vec::from_iter(nodes.iter().copied().filter(|node| self.configuration_at(*node).is_some()))
        };
        let sides = [side(0), side(1)];
        let majority = || sides.iter().map(|side| joined(side)).find(|group| self.is_majority(group));
        let minority = || {
            Vec::from_iter(
                joined(&sides.concat())
                    .into_iter()
                    .filter(|node| majority().is_none_or(|group| !group.contains(node))),
            )
        };

        let bound = 3 * tuning.rebalance_after + HEALING_BOUND;
        self.expect_within("a connected majority becomes the whole membership", bound, || {
            self.unsettled(&majority()?)
        })
        .await;
        let left = bound.saturating_sub(began.elapsed());
        self.expect_within(
            "without a majority, nodes fetch their data and report what blocks them",
            left,
            || minority().into_iter().find_map(|node| self.unready(node)),
        )
        .await;
        let Some(group) = majority() else { return };
        self.rest_clients(true);
        self.expect_within(
            "a connected majority restores every copy",
            bound + 3 * tuning.sync_interval,
            || self.unlike_owners_among(&majority()?),
        )
        .await;
        self.rest_clients(false);

        let has_timeout = self.accept_loss_after().is_some();
        if !has_timeout && self.waits_for_outsider(&group) {
            return;
        }
        let was_suspended = self.suspension_among(&group).is_some();
        // A node that has just died may still be admitted, and its removal then suspends the slots.
        let bound = tuning.rebalance_after + self.accept_loss_after().unwrap_or_default() + HEALING_BOUND;
        self.expect_within("quorums succeed again in every slot", bound, || {
            self.suspension_among(&group).or_else(|| self.unsettled(&majority()?))
        })
        .await;
        if was_suspended && began.elapsed() > self.accept_loss_after().unwrap_or(Duration::MAX) {
            self.check_fenced(&minority()).await;
        }
    }

    /// Checks that these nodes complete no quorum read.
    pub(crate) async fn check_fenced(&self, nodes: &[usize]) {
        for cache in nodes.iter().filter_map(|node| self.cache(*node)) {
            let cache = cache.with(Consistency::Quorum);
            let reads = (0..32).map(|key| cache.get(format!("fenced-{key}")));
            if futures_util::future::join_all(reads).await.iter().any(Result::is_ok) {
                let detail = format!("{} completed a quorum read", cache.engine().node());
                self.violation("unreachable owners stop serving quorums before a loss is accepted", detail);
            }
        }
    }

    /// Checks that no node has reported a loss. Call it only if no node has lost its memory, and no timeout can have passed.
    pub(crate) fn check_nothing_lost(&self) {
        if self.ledger().lock().is_any_slot_lost() {
            self.violation("partitions alone lose nothing", "a loss was reported".to_owned());
        }
    }

    pub(crate) async fn expect_within(
        &self,
        rule: &'static str,
        bound: Duration,
        amiss: impl Fn() -> Option<String>,
    ) {
        if self.wait_until(bound, || amiss().is_none()).await.is_none()
            && let Some(amiss) = amiss()
        {
            self.violation(rule, format!("not within {} s: {amiss}", bound.as_secs()));
        }
    }

    pub(crate) fn configuration_at(&self, node: usize) -> Option<Configuration> {
        self.engine(node)?.configuration()
    }

    fn incarnations(&self, nodes: &[usize]) -> BTreeSet<u64> {
        let own = |node: &usize| {
            let engine = self.engine(*node)?;
            engine
                .members()
                .iter()
                .find(|member| member.node == *engine.node())
                .map(|member| member.incarnation)
        };
        nodes.iter().filter_map(own).collect()
    }

    /// Whether these nodes are a majority of the latest configuration that any running node knows.
    fn is_majority(&self, group: &[usize]) -> bool {
        let known = self.running().into_iter().filter_map(|node| self.configuration_at(node));
        let latest = known.max_by_key(|known| (std::cmp::Reverse(known.lineage()), known.epoch()));
        latest.is_some_and(|latest| latest.is_majority(&self.incarnations(group)))
    }

    /// Describes the first node that shows that the group is not exactly the membership, has not caught up,
    /// or is still moving slots.
    fn unsettled(&self, group: &[usize]) -> Option<String> {
        let (incarnations, first) = (self.incarnations(group), self.configuration_at(group[0]));
        group.iter().filter_map(|node| self.engine(*node)).find_map(|engine| {
            let known = engine.configuration()?;
            let members: BTreeSet<u64> = known.members().iter().map(|member| member.incarnation).collect();
            let is_agreed =
                members == incarnations && Some(&known) == first.as_ref() && engine.check_caught_up().is_ok();
            (!is_agreed || engine.status().slots.moving).then(|| {
                let status = engine.status();
                format!(
                    "{} of {group:?}: {:?}, {:?}, {:?}",
                    status.node, status.configuration, status.slots, status.membership
                )
            })
        })
    }

    fn unready(&self, node: usize) -> Option<String> {
        let engine = self.engine(node)?;
        let (ready, status) = (engine.check_ready(), engine.status());
        let needs_majority = status.routing.as_ref().is_some_and(|routing| routing.needs_majority);
        // This node could not be ready then, even if it stopped waiting for the missing members.
        let lacks_majority = needs_majority && engine.check_majority().is_err();
        let has_joined = |ready: &Result<(), NotReady>| {
            // A node that reaches no owner of some keys has joined, but is not ready.
            matches!(ready, Ok(()) | Err(NotReady::NotServing(CacheError::Unanswered)))
                || lacks_majority && matches!(ready, Err(NotReady::NoMajority))
        };
        // A new name waits for the missing members as long as another node on its side has joined, and also
        // if nobody on its side owns a slot.
        let has_joined_peer = self
            .running_beside(node)
            .any(|other| self.engine(other).is_some_and(|engine| has_joined(&engine.check_ready())));
        let is_covered = matches!(ready, Err(NotReady::MembersDown { .. }))
            && (has_joined_peer || !self.running_beside(node).any(|other| self.lists(node, other)));
        // A majority of an outdated configuration may be connected, and still be unable to choose a primary.
        let lacks_primary = needs_majority && matches!(ready, Err(NotReady::NoPrimary { .. }));
        let is_well = (has_joined(&ready) || lacks_primary || is_covered)
            && status.slots.served == status.slots.held
            && status.membership.blocked.is_some();
        (!is_well).then(|| {
            format!(
                "{}: {ready:?}, {:?}, {:?}, {:?}",
                node_name(node),
                status.configuration,
                status.slots,
                status.membership
            )
        })
    }

    /// Returns the running nodes on a node's side of the partition, including that node.
    fn running_beside(&self, node: usize) -> impl Iterator<Item = usize> {
        self.running().into_iter().filter(move |other| self.side(*other) == self.side(node))
    }

    fn suspension_among(&self, group: &[usize]) -> Option<String> {
        group.iter().find_map(|node| {
            let known = self.configuration_at(*node)?;
            (0..SLOTS as u16).find(|slot| known.is_suspended(*slot))?;
            Some(format!("{}: {:?}", node_name(*node), self.engine(*node)?.status().membership))
        })
    }

    /// Whether suspended slots wait for a node that is not in the group.
    fn waits_for_outsider(&self, group: &[usize]) -> bool {
        let suspended = self.engine(group[0]).and_then(|engine| engine.status().membership.suspended);
        let missing = suspended.map_or_default(|suspended| suspended.missing);
        missing.iter().any(|name| group.iter().all(|node| node_name(*node) != name.as_str()))
    }
}
