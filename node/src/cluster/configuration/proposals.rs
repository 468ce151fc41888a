//! Decides which configuration changes a member proposes, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{ATTEMPT_TIMEOUT, ClusterConfig, Peer};
use crate::cluster::placement::{Configuration, MEMBERS_LIMIT, Share};

/// The delay between proposers. The first connected member proposes immediately, and each further one this
/// much later if the change is still pending.
const PROPOSER_DELAY: Duration = Duration::from_millis(1500);
/// Changes that become due within this time share one configuration, so that slots move once.
const GATHERING: Duration = Duration::from_secs(4);

/// The addition, removal or replacement of one member.
pub(super) struct Change {
    node: NodeId,
    to: Option<Share>,
}

impl ClusterConfig {
    /// Returns the configuration that this node should propose now, if any.
    pub(super) fn due_proposal(&mut self, now: Instant, now_ms: u64) -> Option<Configuration> {
        // Finish an undecided proposal, because the members that accepted it grant no leases until it is
        // decided.
        let wish = self.wish(now, now_ms).or_else(|| self.undecided().cloned());
        let since = match (&self.wished, &wish) {
            (Some((wished, since)), Some(wish)) if wished == wish => *since,
            // The original proposer is probably still running its attempt.
            (_, Some(wish)) if self.undecided() == Some(wish) => now + ATTEMPT_TIMEOUT,
            _ => now,
        };
        self.wished = wish.clone().map(|wish| (wish, since));
        let wish = wish?;
        (now >= since + PROPOSER_DELAY * self.turn()).then_some(wish)
    }

    /// The successor that this node has accepted, if a majority may have agreed on it.
    pub(super) fn undecided(&self) -> Option<&Configuration> {
        let base = self.configuration()?;
        self.acceptor.accepted().filter(|next| !next.recovers(base))
    }

    /// Returns the number of connected members that come before this node. If this node is not a member, any
    /// connected incarnation of a member's name counts.
    fn turn(&self) -> u32 {
        let Some(base) = self.configuration() else { return 0 };
        let is_member = base.names(self.me.incarnation);
        let present = self.present();
        let is_here = |member: &&Share| {
            if is_member { present.contains(&member.incarnation) } else { self.is_met(&member.node) }
        };
        let before = base.members().iter().take_while(|member| member.node != self.me.node);
        before.filter(is_here).count() as u32
    }

    fn wish(&self, now: Instant, now_ms: u64) -> Option<Configuration> {
        let base = self.configuration()?;
        if !base.names(self.me.incarnation) {
            return self.succession(base);
        }
        let present = self.present();
        if !base.is_majority(&present) {
            return self.recovery(base, &present, now);
        }
        if !self.is_settled() {
            // Slots are still moving, and another change could drop the former owners that have yet to hand
            // them over.
            return self.amendment(base, now);
        }
        let changes = self.due_changes(now, now_ms);
        if self.is_suspension_over() {
            return changed(base, &changes).map(Configuration::without_suspension);
        }
        if let Some(loss) = self.loss(base, now) {
            return Some(loss);
        }
        if changes.is_empty() { self.full_replication(base) } else { changed(base, &changes) }
    }

    /// Returns the changes that are due, the most urgent first.
    pub(super) fn due_changes(&self, now: Instant, now_ms: u64) -> Vec<Change> {
        let Some(base) = self.configuration() else { return Vec::new() };
        let members = base.members();
        let mut changes = Vec::<Change>::new();
        let mut add = |node: &NodeId, to| {
            if changes.iter().all(|change| change.node != *node) {
                changes.push(Change { node: node.clone(), to });
            }
        };
        let dead = members.iter().filter(|member| self.ended.contains(member.incarnation));
        for successor in dead.clone().filter_map(|member| self.newcomer(&member.node)) {
            add(&successor.node, Some(successor.clone()));
        }
        for member in dead.clone().filter(|member| !self.ended.is_expected_back(member.incarnation)) {
            add(&member.node, None);
        }
        let removal_due =
            |member: &Share| self.away.get(&member.incarnation)?.checked_add(self.settings.rebalance_after);
        let departs = |member: &&Share| {
            if member.incarnation == self.me.incarnation {
                self.departs
            } else {
                self.peers.get(&member.node).is_some_and(|peer| peer.departs && peer.connected)
            }
        };
        if let Some(departing) = members.iter().find(departs) {
            let mut present = self.present();
            present.remove(&departing.incarnation);
            let staying = members.iter().filter(|member| present.contains(&member.incarnation)).count();
            // An absent member is normally kept for a while. Remove it before the departing one if the
            // remaining members would otherwise lack a majority.
            let is_silent = |member: &&Share| removal_due(member).is_some_and(|due| now >= due);
            match dead.chain(members.iter().filter(is_silent)).next() {
                _ if 2 * staying >= members.len() => add(&departing.node, None),
                Some(away) => add(&away.node, None),
                None => {}
            }
        }
        let is_new = |node: &&NodeId| base.incarnation_of(node).is_none();
        let newcomers = self.peers.keys().filter(is_new).filter_map(|node| self.newcomer(node));
        let newcomers = newcomers
            .filter_map(|newcomer| Some((*self.admission_due.get(&newcomer.incarnation)?, newcomer)));
        for newcomer in gathered(newcomers.collect(), now).take(MEMBERS_LIMIT - members.len()) {
            add(&newcomer.node, Some(newcomer.clone()));
        }
        let unkept =
            members.iter().filter(|member| self.maintenance.until_ms(&member.node, now_ms).is_none());
        for member in
            gathered(unkept.filter_map(|member| Some((removal_due(member)?, member))).collect(), now)
        {
            add(&member.node, None);
        }
        changes
    }

    /// Returns the configuration with which the survivors continue without a majority. This requires that all
    /// other members are known to be dead, and that their later incarnations, which might know a later
    /// configuration, are connected and know none.
    fn recovery(&self, base: &Configuration, present: &BTreeSet<u64>, now: Instant) -> Option<Configuration> {
        let (survivors, dead): (Vec<&Share>, Vec<&Share>) =
            base.members().iter().partition(|member| present.contains(&member.incarnation));
        if !dead.iter().all(|member| self.is_dead_with_successors(member)) {
            return None;
        }
        let successors = dead.iter().filter_map(|member| self.newcomer(&member.node));
        let patience = self.settings.rebalance_after;
        let is_awaited =
            |member: &&Share| self.is_expected_back(member) && !self.is_down_for(member, now, patience);
        let members = survivors.into_iter().chain(successors).cloned().collect();
        base.succeeded_by(members).ok().filter(|_| !dead.iter().any(is_awaited))
    }

    /// Returns whether a member is known to be dead, and has no unreachable later incarnation that may know a
    /// later configuration.
    pub(super) fn is_dead_with_successors(&self, member: &Share) -> bool {
        let knows_nothing_later =
            |successor: &Peer| successor.connected || self.ended.contains(successor.share.incarnation);
        self.is_dead(member) && self.peers.get(&member.node).is_none_or(knows_nothing_later)
    }

    /// Returns a configuration of the members' connected new incarnations, if all members are known to be
    /// dead and no unreachable new incarnation may know a later configuration.
    fn succession(&self, base: &Configuration) -> Option<Configuration> {
        base.incarnation_of(&self.me.node)?;
        let mut successors = vec![self.me.clone()];
        for member in base.members().iter().filter(|member| member.node != self.me.node) {
            if !self.ended.contains(member.incarnation) {
                return None;
            }
            match self.peers.get(&member.node) {
                Some(peer) if self.ended.contains(peer.share.incarnation) => {}
                Some(peer) if peer.connected => successors.push(peer.share.clone()),
                Some(_) => return None,
                None => {}
            }
        }
        base.succeeded_by(successors).ok()
    }

    /// Whether a member has stopped in order to restart, and has not done so yet.
    pub(super) fn is_expected_back(&self, member: &Share) -> bool {
        self.ended.is_expected_back(member.incarnation)
            && member.node != self.me.node
            && self.newcomer(&member.node).is_none()
    }

    /// Returns the incarnation of this node that could be admitted: connected, not departing and not known to
    /// be dead.
    fn newcomer(&self, node: &NodeId) -> Option<&Share> {
        let peer = self.peers.get(node).filter(|peer| peer.connected && !peer.departs)?;
        Some(&peer.share).filter(|share| !self.ended.contains(share.incarnation))
    }

    /// Returns the connected incarnations, including this one.
    pub(super) fn present(&self) -> BTreeSet<u64> {
        let connected = self.peers.values().filter(|peer| peer.connected);
        connected.map(|peer: &Peer| peer.share.incarnation).chain([self.me.incarnation]).collect()
    }
}

fn changed(base: &Configuration, changes: &[Change]) -> Option<Configuration> {
    let others =
        base.members().iter().filter(|member| changes.iter().all(|change| change.node != member.node));
    base.followed_by(others.chain(changes.iter().flat_map(|change| &change.to)).cloned().collect()).ok()
}

/// Returns the nodes whose change is due, or none if another change becomes due within `GATHERING` of the
/// first.
fn gathered(due: Vec<(Instant, &Share)>, now: Instant) -> impl Iterator<Item = &Share> {
    let first = due.iter().map(|(due, _)| *due).min().unwrap_or(now);
    let waits = due.iter().any(|(due, _)| now < *due && *due <= first + GATHERING);
    due.into_iter().filter(move |(due, _)| !waits && *due <= now).map(|(_, node)| node)
}
