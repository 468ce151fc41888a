//! The messages in which nodes exchange their cluster state, and how they are handled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::ended::End;
use super::founding::Campaign;
use super::lease::Lease;
use super::{ClusterConfig, ConfigOutcome, ConfigProgress, Declared, Peer, StopStage};
use crate::base::lite::is_lite;
use crate::cluster::placement::{Configuration, Lineage, Quiet, RingEpoch, Share};

/// The cluster state that two nodes exchange when they connect and whenever it changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterState {
    /// The sender.
    pub(crate) share: Share,
    /// The latest configuration that the sender knows.
    pub(crate) configuration: Option<Configuration>,
    /// Whether a node with the receiver's name has been a member of the sender's cluster.
    pub(crate) knows_you: bool,
    /// Whether an operator made the sender's cluster forget the receiver's incarnation.
    pub(crate) forgot_you: bool,
    /// The sender's candidacy state, if it can take part in founding a cluster.
    pub(crate) campaign: Option<Campaign>,
    /// The latest configuration that the sender has caught up with.
    pub(crate) caught_up: Option<RingEpoch>,
    /// The latest configuration under which the sender has released its former slots.
    pub(crate) released: Option<RingEpoch>,
    /// Whether the sender has asked to be removed.
    pub(crate) departs: bool,
    /// Former members that are known to be dead. They are included because not every node has met them or
    /// seen them stop.
    pub(crate) ended: BTreeSet<u64>,
    /// The sender's clock when it created this cluster state.
    pub(crate) clock: Hlc,
    /// The `accept_loss_after` of the sender and of the members for which the sender knows it.
    pub(crate) announced: BTreeMap<u64, Option<Duration>>,
    /// Whether the sender has drained the suspended slots of its configuration.
    pub(crate) has_drained: bool,
    pub(crate) declared: Declared,
    /// The evidence that no lease is left, under the sender's configuration.
    pub(crate) quiet: Quiet,
}

/// What a node does when it meets a node of another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encounter {
    /// It abandons its own cluster for the peer's.
    Join,
    /// It expects the peer to join its cluster.
    Wait,
    /// The two clusters stay apart.
    Reject,
}

impl ClusterConfig {
    /// Returns the cluster state to send to a peer's incarnation. The caller must set `clock`.
    pub(crate) fn cluster_state(&self, to: &NodeId, incarnation: u64) -> ClusterState {
        let nodes = self.known_nodes().chain([&self.me]).map(|node| node.incarnation);
        let announced = nodes.filter_map(|node| Some((node, *self.announced.get(&node)?))).collect();
        // A node that learned of the cluster but not of its end would wait for the members forever.
        let is_too_late =
            self.stops.stage == StopStage::Saved && !self.stops.answered.contains_key(&incarnation);
        ClusterState {
            share: self.me.clone(),
            configuration: self.configuration().filter(|_| !is_too_late).cloned(),
            knows_you: self.history.knows(to),
            forgot_you: self.ended.is_forgotten(incarnation),
            campaign: self.campaign(),
            caught_up: self.progress.caught_up,
            released: self.progress.released,
            departs: self.departs,
            ended: self.dead_former_members(),
            clock: Hlc::ZERO,
            announced,
            has_drained: self.drained.contains(&self.me.incarnation),
            declared: self.settings.locks.declared.clone(),
            quiet: self.quiet(),
        }
    }

    /// Handles the cluster state of a connected peer. `now_ms` is the wall clock time.
    pub(crate) fn met(&mut self, cluster_state: ClusterState, now_ms: u64) -> ConfigOutcome {
        let ClusterState { share, configuration, knows_you, forgot_you, campaign, clock, .. } = cluster_state;
        let ClusterState {
            caught_up, released, departs, ended, announced, has_drained, declared, quiet, ..
        } = cluster_state;
        if is_lite(share.incarnation) {
            self.meet_lite(share, configuration.as_ref(), declared);
            return ConfigOutcome::Nothing;
        }
        if forgot_you && self.is_outdated_by(configuration.as_ref()) {
            return ConfigOutcome::Forgotten;
        }
        let outcome = match &configuration {
            Some(configuration) => self.handle_peer_config(configuration, &share, knows_you, now_ms),
            None => ConfigOutcome::Nothing,
        };
        // All other incarnations of the peer's name are dead.
        let named = self.known_nodes().filter(|member| member.node == share.node);
        let mut over: BTreeSet<u64> = named.map(|member| member.incarnation).collect();
        over.extend(self.peers.get(&share.node).map(|peer| peer.share.incarnation));
        over.remove(&share.incarnation);
        if outcome != ConfigOutcome::Foreign {
            let present = self.present();
            let absent = self.known_nodes().map(|member| member.incarnation);
            over.extend(absent.filter(|member| ended.contains(member) && !present.contains(member)));
        }
        over.into_iter().for_each(|other| self.end(other, End::Replaced));
        if outcome == ConfigOutcome::Foreign {
            // If the peer was a member here, it has joined another cluster and no longer votes in this one.
            self.end(share.incarnation, End::Replaced);
            self.peers.remove(&share.node);
            return outcome;
        }
        self.ended.lives(share.incarnation);
        if let Some(campaign) = campaign {
            self.candidacy.handle_campaign(share.incarnation, campaign);
        }
        let known = configuration.as_ref().map(|known| (known.lineage(), known.epoch()));
        self.reported(share.incarnation, ConfigProgress { known, caught_up, released }, clock);
        let may_elect = configuration.is_none() && campaign.is_some();
        if configuration.is_some() && configuration.as_ref() == self.configuration() {
            self.merge_quiet(quiet);
        }
        if let Some(theirs) = configuration.filter(|_| has_drained) {
            self.note_drained(share.incarnation, theirs.epoch());
        }
        self.peers.insert(share.node.clone(), Peer { share, connected: true, may_elect, departs, declared });
        self.note_announced(announced);
        outcome
    }

    fn note_announced(&mut self, announced: BTreeMap<u64, Option<Duration>>) {
        let nodes = self.known_nodes().chain(self.peers.values().map(|peer| &peer.share)).chain([&self.me]);
        let nodes: BTreeSet<u64> = nodes.map(|node| node.incarnation).collect();
        self.announced.extend(announced);
        self.announced.retain(|node, _| nodes.contains(node));
    }

    /// Returns the former members and missing nodes that are known to be dead.
    fn dead_former_members(&self) -> BTreeSet<u64> {
        let Some(known) = self.configuration() else { return BTreeSet::new() };
        let former = self.known_nodes().map(|member| member.incarnation);
        former.filter(|member| !known.names(*member) && self.ended.contains(*member)).collect()
    }

    /// Returns whether a peer's configuration supersedes the local one. If two sides have forgotten each
    /// other, this lets one of them continue.
    fn is_outdated_by(&self, theirs: Option<&Configuration>) -> bool {
        match (self.configuration(), theirs) {
            (Some(ours), Some(theirs)) => theirs.is_later_than(ours) || theirs.lineage() < ours.lineage(),
            (None, _) => true,
            (Some(_), None) => false,
        }
    }

    pub(super) fn handle_peer_config(
        &mut self,
        configuration: &Configuration,
        from: &Share,
        knows_me: bool,
        now_ms: u64,
    ) -> ConfigOutcome {
        let theirs = configuration.lineage();
        let known = self.configuration().map(Configuration::lineage);
        let Some(ours) = known.filter(|ours| *ours != theirs) else {
            return self.learn(configuration, now_ms);
        };
        let encounter = if self.is_lite() {
            self.encounter_as_lite(ours, configuration, from)
        } else {
            self.encounter(ours, theirs, from, knows_me)
        };
        match encounter {
            Encounter::Join => self.join_other_cluster(configuration, from, now_ms),
            Encounter::Wait => ConfigOutcome::Nothing,
            Encounter::Reject => ConfigOutcome::Foreign,
        }
    }

    fn encounter(&self, ours: Lineage, theirs: Lineage, from: &Share, knows_me: bool) -> Encounter {
        let goes_over = !ours.alone || knows_me || from.incarnation == ours.founder;
        let they_go_over = !theirs.alone || self.history.knows(&from.node);
        if theirs < ours && goes_over {
            Encounter::Join
        } else if ours < theirs && they_go_over {
            Encounter::Wait
        } else {
            Encounter::Reject
        }
    }

    fn join_other_cluster(&mut self, theirs: &Configuration, from: &Share, now_ms: u64) -> ConfigOutcome {
        tracing::warn!(
            peer = %from.node,
            "joining a peer's older cluster, and abandoning the one that was founded separately"
        );
        self.acceptor.convert(theirs);
        self.history.clear_names();
        self.ended.forget_replaced();
        self.progress.clear();
        self.lease = Lease::default();
        self.adopted(now_ms)
    }
}
