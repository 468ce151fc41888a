//! What a member would change about the configuration, and when it is its turn to propose it.

use std::collections::BTreeSet;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{ClusterConfig, Peer};
use crate::cluster::placement::{Configuration, MEMBERS_LIMIT, Replicas, Share};

/// The first of the members that are there proposes at once, each further one so much later if nothing has come of it.
const TURN: Duration = Duration::from_millis(1500);

impl ClusterConfig {
    /// What this node proposes now, if anything.
    pub(super) fn due_wish(&mut self, now: Instant, now_ms: u64) -> Option<Configuration> {
        let wish = self.wish(now, now_ms);
        let since = match (&self.wished, &wish) {
            (Some((wished, since)), Some(wish)) if wished == wish => *since,
            _ => now,
        };
        self.wished = wish.clone().map(|wish| (wish, since));
        let wish = wish?;
        (now >= since + TURN * self.turn()).then_some(wish)
    }

    /// How many of the members that are there come before this one. Where all of them are dead those count that bear their names.
    fn turn(&self) -> u32 {
        let Some(base) = self.configuration() else { return 0 };
        let (is_member, present) = (base.names(self.me.incarnation), self.present());
        let is_here = |member: &&Share| match is_member {
            true => present.contains(&member.incarnation),
            false => self.is_met(&member.node),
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
            return self.recovery(base, &present);
        }
        let members = base.members();
        let changed = |change: &Share, to: Option<Share>| {
            let others = members.iter().filter(|member| member.node != change.node).cloned();
            base.followed_by(others.chain(to).collect()).ok()
        };
        let is_settled = self.is_settled(base);
        if !is_settled && base.replicas() != Replicas::All {
            // Who is to give a slot to its new owners may be no owner after the next change.
            return None;
        }
        let dead = |member: &&Share| self.ended.contains(member.incarnation);
        let replaced =
            members.iter().filter(dead).find_map(|member| Some((member, self.newcomer(&member.node)?)));
        if let Some((member, by)) = replaced {
            return changed(member, Some(by));
        }
        let is_gone = |member: &&Share| dead(member) && !self.ended.is_expected_back(member.incarnation);
        if let Some(member) = members.iter().find(is_gone) {
            return changed(member, None);
        }
        // What changes before most have caught up with the last change is caught up with only by all together.
        if !is_settled {
            return None;
        }
        let departs = |member: &&Share| match member.incarnation == self.me.incarnation {
            true => self.departs,
            false => self.peers.get(&member.node).is_some_and(|peer| peer.departs && peer.connected),
        };
        let silent = |member: &&Share| {
            let since = self.away.get(&member.incarnation);
            since.is_some_and(|since| now.saturating_duration_since(*since) >= self.settings.rebalance_after)
        };
        if let Some(member) = members.iter().find(departs) {
            let remaining = changed(member, None);
            let is_enough = remaining.as_ref().is_some_and(|next| next.is_majority(&present));
            // Who is away keeps its place for a while, unless those who remain need a majority without it.
            let away = members.iter().find(|member| dead(member) || silent(member));
            return match away.filter(|_| !is_enough) {
                Some(away) => changed(away, None),
                None => remaining,
            };
        }
        let named = |node: &NodeId| members.iter().any(|member| member.node == *node);
        let has_lasted = |newcomer: &Share| {
            let since = self.on_trial.get(&newcomer.incarnation);
            since.is_some_and(|since| now.saturating_duration_since(*since) >= self.settings.trial)
        };
        let newcomers = self.peers.keys().filter(|node| !named(node)).filter_map(|node| self.newcomer(node));
        let newcomer = newcomers.into_iter().find(has_lasted);
        if let Some(newcomer) = newcomer.filter(|_| members.len() < MEMBERS_LIMIT) {
            return changed(&newcomer, Some(newcomer.clone()));
        }
        let is_kept = |member: &Share| self.maintenance.until_ms(&member.node, now_ms).is_some();
        members.iter().filter(silent).find(|member| !is_kept(member)).and_then(|member| changed(member, None))
    }

    /// Survivors go on alone only when all others are dead for certain, and those that bear their names now, who might know
    /// more, are here and know nothing later.
    fn recovery(&self, base: &Configuration, present: &BTreeSet<u64>) -> Option<Configuration> {
        let knows_nothing_later =
            |successor: &Peer| successor.connected || self.ended.contains(successor.share.incarnation);
        let is_certain = |member: &Share| {
            present.contains(&member.incarnation)
                || (self.ended.contains(member.incarnation)
                    && self.peers.get(&member.node).is_none_or(knows_nothing_later))
        };
        base.members().iter().all(is_certain).then(|| base.survived_by(present).ok()).flatten()
    }

    /// Where all members are dead for certain, those of their names go on that are here; nobody else of them may know more.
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

    /// A node of this name that is here and no member.
    fn newcomer(&self, node: &NodeId) -> Option<Share> {
        let peer = self.peers.get(node).filter(|peer| peer.connected && !peer.departs)?;
        let is_over = self.ended.contains(peer.share.incarnation);
        (!is_over).then(|| peer.share.clone())
    }

    /// The incarnations that are here, this one included.
    pub(super) fn present(&self) -> BTreeSet<u64> {
        let connected = self.peers.values().filter(|peer| peer.connected);
        connected.map(|peer: &Peer| peer.share.incarnation).chain([self.me.incarnation]).collect()
    }
}
