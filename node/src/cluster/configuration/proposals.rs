//! Decides which configuration changes a member proposes, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{ATTEMPT_TIMEOUT, ClusterConfig, Peer};
use crate::base::timeouts::{REPLY_TIMEOUT, STALL_TIMEOUT};
use crate::cluster::placement::{Configuration, MEMBERS_LIMIT, Share};

/// The delay between proposers. The first connected member proposes immediately, and each further one this
/// much later if the change is still pending.
const PROPOSER_DELAY: Duration = Duration::from_millis(1500);
/// The number of those delays for which new nodes wait before they succeed the members with fewer than expected.
const FEW_SUCCESSORS_TURNS: u32 = 7;
/// Changes that become due within this time share one configuration, so that slots move once.
const GATHERING: Duration = Duration::from_secs(4);
/// How long departures wait for other stopping members to ask for their removal too. A later request needs a second
/// move of slots, which may outlast the time for the handover.
const UNDECIDED_STOP_TIMEOUT: Duration = REPLY_TIMEOUT;
/// How long departures wait for a member that stays to become a voter of the lock group.
const NEW_VOTER_TIMEOUT: Duration = STALL_TIMEOUT;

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
        let wish = wish.filter(|_| self.stops.stage.proposes())?;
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
        if base.incarnation_of(&self.me.node).is_none() {
            // Even the first waits, so that the nodes that start with it can connect.
            let are_few = self.new_names(base).count() + 1 < self.expected_founders();
            let first = if are_few { FEW_SUCCESSORS_TURNS } else { 1 };
            return first + self.new_names(base).filter(|other| other.node < self.me.node).count() as u32;
        }
        let is_member = base.names(self.me.incarnation);
        let present = self.present();
        let is_here = |member: &&Share| {
            if is_member {
                present.contains(&member.incarnation) && self.stop_stage_of(member).proposes()
            } else {
                self.is_met(&member.node)
            }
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
        if self.awaits_further_departures(now) {
            return None;
        }
        let changes = self.due_changes(now, now_ms);
        if self.is_suspension_over() {
            return self.changed(base, &changes).map(Configuration::without_suspension);
        }
        if let Some(loss) = self.loss(base, now) {
            return Some(loss);
        }
        if changes.is_empty() { self.full_replication(base) } else { self.changed(base, &changes) }
    }

    fn changed(&self, base: &Configuration, changes: &[Change]) -> Option<Configuration> {
        let others =
            base.members().iter().filter(|member| changes.iter().all(|change| change.node != member.node));
        let members = others.chain(changes.iter().flat_map(|change| &change.to)).cloned().collect();
        Some(self.keeping_all_keys(base.followed_by(members).ok()?))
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
        for change in self.departure_changes(base, now) {
            add(&change.node, change.to);
        }
        let newcomers = self
            .new_names(base)
            .filter_map(|newcomer| Some((*self.admission_due.get(&newcomer.incarnation)?, newcomer)));
        for newcomer in gathered(newcomers.collect(), now).take(MEMBERS_LIMIT - members.len()) {
            add(&newcomer.node, Some(newcomer.clone()));
        }
        let unkept =
            members.iter().filter(|member| self.maintenance.until_ms(&member.node, now_ms).is_none());
        for member in
            gathered(unkept.filter_map(|member| Some((self.removal_due(member)?, member))).collect(), now)
        {
            add(&member.node, None);
        }
        changes
    }

    pub(super) fn note_departures(&mut self, now: Instant) {
        let is_asked = self.members().iter().any(|member| self.is_departing(member));
        self.departures_since = is_asked.then(|| self.departures_since.unwrap_or(now));
    }

    /// Returns whether further members may be about to ask for their removal. All changes wait then, because any of
    /// them would start a move that delays the departures.
    fn awaits_further_departures(&self, now: Instant) -> bool {
        let is_recent = self.departures_since.is_some_and(|since| now < since + UNDECIDED_STOP_TIMEOUT);
        is_recent && self.has_undecided_stop()
    }

    /// Returns the changes that remove all departing members at once, and leave the others with their quorums.
    fn departure_changes(&self, base: &Configuration, now: Instant) -> Vec<Change> {
        let Some(since) = self.departures_since else { return Vec::new() };
        let members = base.members();
        let stays = |member: &Share| {
            self.newcomer(&member.node).is_some() || *member == self.me && !self.is_going(member)
        };
        let staying = members.iter().filter(|member| stays(member)).count();
        let is_short = staying < base.owners_per_slot() || 2 * staying <= members.len();
        let admitted = self.new_names(base).filter(|_| is_short).take(MEMBERS_LIMIT - members.len());
        let mut changes =
            Vec::from_iter(admitted.map(|new| Change { node: new.node.clone(), to: Some(new.clone()) }));
        let running = staying + changes.len();

        // Only a member can change the voters of the lock group, so one that stays must vote first.
        let keeps_voter = base.group().is_none_or(|group| {
            let votes = |member: &&Share| group.sets().all(|set| set.contains(&member.incarnation));
            members.iter().filter(votes).any(|voter| stays(voter) && !self.is_dead(voter))
        });
        if !keeps_voter && now < since + NEW_VOTER_TIMEOUT {
            return changes;
        }

        let (mut removed, mut absent): (Vec<_>, Vec<_>) =
            members.iter().filter(|member| !stays(member)).partition(|member| self.is_departing(member));
        // An absent member normally keeps its place for a while, but not if a slot could then lack a majority.
        if 2 * absent.len() >= base.replicas().among(running + absent.len()) {
            removed.extend(absent.extract_if(.., |member| {
                self.is_dead(member)
                    || self.is_going(member)
                    || self.removal_due(member).is_some_and(|due| now >= due)
            }));
        }
        // Without a majority, not even the restarts of the departing members could be admitted.
        if running <= absent.len() {
            removed.extend(absent.extract_if(.., |member| self.is_known_down(member)));
        }
        if running <= absent.len() {
            return Vec::new();
        }
        changes.extend(removed.iter().map(|member| Change { node: member.node.clone(), to: None }));
        changes
    }

    /// Returns when an unreachable member loses its place.
    fn removal_due(&self, member: &Share) -> Option<Instant> {
        self.away.get(&member.incarnation)?.checked_add(self.settings.rebalance_after)
    }

    /// Returns the [newcomers](Self::newcomer) that have no member's name.
    fn new_names(&self, base: &Configuration) -> impl Iterator<Item = &Share> {
        self.peers
            .keys()
            .filter(|node| base.incarnation_of(node).is_none())
            .filter_map(|node| self.newcomer(node))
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
    /// dead and no unreachable new incarnation may know a later configuration. If no member has restarted, the nodes
    /// with new names succeed them.
    fn succession(&self, base: &Configuration) -> Option<Configuration> {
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
        if base.incarnation_of(&self.me.node).is_none() {
            if successors.len() > 1 || self.is_stopping() {
                return None;
            }
            successors.extend(self.new_names(base).cloned());
        }
        base.succeeded_by(successors).ok()
    }

    /// Whether a member has stopped in order to restart, and has not done so yet.
    pub(super) fn is_expected_back(&self, member: &Share) -> bool {
        self.ended.is_expected_back(member.incarnation)
            && member.node != self.me.node
            && self.newcomer(&member.node).is_none()
    }

    /// Returns the incarnation of this node that could be admitted: connected, not stopping and not known to
    /// be dead.
    pub(super) fn newcomer(&self, node: &NodeId) -> Option<&Share> {
        let peer = self.peers.get(node).filter(|peer| peer.connected && !self.is_going(&peer.share))?;
        Some(&peer.share).filter(|share| !self.ended.contains(share.incarnation))
    }

    /// Returns the connected incarnations, including this one.
    pub(super) fn present(&self) -> BTreeSet<u64> {
        let connected = self.peers.values().filter(|peer| peer.connected);
        connected.map(|peer: &Peer| peer.share.incarnation).chain([self.me.incarnation]).collect()
    }
}

/// Returns the nodes whose change is due, or none if another change becomes due within `GATHERING` of the
/// first.
fn gathered(due: Vec<(Instant, &Share)>, now: Instant) -> impl Iterator<Item = &Share> {
    let first = due.iter().map(|(due, _)| *due).min().unwrap_or(now);
    let waits = due.iter().any(|(due, _)| now < *due && *due <= first + GATHERING);
    due.into_iter().filter(move |(due, _)| !waits && *due <= now).map(|(_, node)| node)
}
