//! Creates the first configuration of a cluster.
//!
//! A node without seeds founds a cluster by itself. Nodes that start together with the same seeds found one
//! once the expected number of them is connected: the first by name asks the others for their votes, and each
//! votes for only one founder. This cannot create two clusters if more than half of all nodes are expected
//! and none restarts in the meantime. If two are created anyway, the younger joins the older.

use std::collections::BTreeSet;

use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, ConfigOutcome};
use crate::cluster::placement::{Configuration, InvalidConfiguration, Lineage, RingEpoch, Share};

/// How the cluster is founded, from this node's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Founding {
    /// This node founds the cluster immediately, because it has no seeds.
    Alone,
    /// This many nodes, including this one, found the cluster together.
    Together(usize),
    /// This node waits for other nodes to found the cluster.
    Others,
}

/// A request for a vote to found the cluster, sent to nodes that know no configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// The candidate's incarnation.
    pub(crate) founder: u64,
    /// The number of candidacies that it has started.
    pub(crate) round: u64,
}

/// The candidacy state that a potential co-founder announces in its cluster state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Campaign {
    /// The number of candidacies that the node has started.
    pub(crate) round: u64,
    /// Whether the node is currently a candidate.
    pub(crate) stands: bool,
}

/// The founding vote that this node has cast, and the votes that it has received.
#[derive(Debug, Default)]
pub(super) struct Votes {
    given: Option<Candidacy>,
    round: u64,
    received: BTreeSet<u64>,
}

impl Votes {
    /// Discards a dead incarnation's vote, and frees this node's vote if it went to that incarnation.
    pub(super) fn release(&mut self, incarnation: u64) {
        self.received.remove(&incarnation);
        self.given = self.given.filter(|given| given.founder != incarnation);
    }

    /// Handles a node's candidacy state. Frees this node's vote if it went to a candidacy that the node has
    /// abandoned.
    pub(super) fn handle_campaign(&mut self, node: u64, Campaign { round, stands }: Campaign) {
        let is_over = |given: &Candidacy| given.round < round || (given.round == round && !stands);
        self.given = self.given.filter(|given| given.founder != node || !is_over(given));
    }

    fn stands(&self, me: u64) -> bool {
        self.given.is_some_and(|given| given.founder == me)
    }
}

impl ClusterConfig {
    /// Returns how many nodes are meant to found a cluster together.
    pub(crate) fn expected_founders(&self) -> usize {
        if let Founding::Together(expected) = self.settings.founding { expected } else { 1 }
    }

    pub(super) fn found_alone(&mut self, now_ms: u64) -> ConfigOutcome {
        match self.settings.founding {
            Founding::Alone => self.found(vec![self.me.clone()], now_ms),
            Founding::Together(_) | Founding::Others => ConfigOutcome::Nothing,
        }
    }

    /// Returns the candidacy state for this node's cluster state, or `None` if it does not found a cluster
    /// together with others.
    pub(super) fn campaign(&self) -> Option<Campaign> {
        let stands = self.candidacy.stands(self.me.incarnation);
        let may_found = matches!(self.settings.founding, Founding::Together(_)) && !self.closed;
        may_found.then_some(Campaign { round: self.candidacy.round, stands })
    }

    /// Returns this node's candidacy and the peers to ask for votes, if it should stand now. Call it
    /// periodically, because a peer that refused may consent later.
    pub(crate) fn electors(&mut self) -> Option<(Candidacy, Vec<Share>)> {
        let Founding::Together(expected) = self.settings.founding else { return None };
        let stands = self.candidacy.stands(self.me.incarnation);
        let is_free = stands || self.candidacy.given.is_none();
        if self.closed || !is_free || self.configuration().is_some() {
            return None;
        }
        let electors = self.peers.values().filter(|peer| peer.connected && peer.may_elect);
        let others: Vec<Share> = electors.map(|peer| peer.share.clone()).collect();
        let is_first = others.iter().all(|other| self.me.node < other.node);
        if !is_first || others.len() + 1 < expected {
            return None;
        }
        if !stands {
            self.candidacy.round += 1;
            self.candidacy.received.clear();
        }
        let candidacy = Candidacy { founder: self.me.incarnation, round: self.candidacy.round };
        self.candidacy.given = Some(candidacy);
        Some((candidacy, others))
    }

    /// Returns whether this node votes for a peer as founder. The vote is binding until that incarnation
    /// abandons its candidacy or is known to be dead.
    pub(crate) fn consent(&mut self, from: &NodeId, candidacy: Candidacy) -> bool {
        let me = self.me.incarnation;
        let known = self.peers.get(from).is_some_and(|peer| peer.share.incarnation == candidacy.founder);
        let may_found = matches!(self.settings.founding, Founding::Together(_));
        if self.closed || !known || self.configuration().is_some() || !may_found {
            return false;
        }
        let is_free = match self.candidacy.given {
            None => true,
            // This node has not founded a cluster yet, so it yields to a candidate whose name sorts first.
            Some(given) if given.founder == me => *from < self.me.node,
            Some(given) => given.founder == candidacy.founder && given.round <= candidacy.round,
        };
        if is_free {
            self.candidacy.given = Some(candidacy);
        }
        is_free
    }

    /// Handles a peer's vote on this node's candidacy, and founds the cluster once there are enough votes.
    pub(crate) fn consented(
        &mut self,
        candidacy: Candidacy,
        by: u64,
        yes: bool,
        now_ms: u64,
    ) -> ConfigOutcome {
        let Founding::Together(expected) = self.settings.founding else { return ConfigOutcome::Nothing };
        let is_present = self.candidacy.given == Some(candidacy);
        if self.closed || !yes || !is_present || self.configuration().is_some() || self.ended.contains(by) {
            return ConfigOutcome::Nothing;
        }
        self.candidacy.received.insert(by);
        let voters = self.peers.values().map(|peer| &peer.share);
        let mut members: Vec<Share> =
            voters.filter(|voter| self.candidacy.received.contains(&voter.incarnation)).cloned().collect();
        if members.len() + 1 < expected {
            return ConfigOutcome::Nothing;
        }
        members.push(self.me.clone());
        self.found(members, now_ms)
    }

    fn found(&mut self, members: Vec<Share>, now_ms: u64) -> ConfigOutcome {
        let alone = self.settings.founding == Founding::Alone;
        let lineage = Lineage { founded_ms: now_ms, founder: self.me.incarnation, alone };
        match Configuration::new(lineage, RingEpoch::FIRST, self.settings.replicas, members) {
            Ok(first) => self.found_with_config(&first, now_ms),
            Err(error) => {
                tracing::error!(%error, "the cluster cannot be founded");
                ConfigOutcome::Nothing
            }
        }
    }

    /// Returns the first configuration of a cluster of these incarnations, omitting any that this node has
    /// not met.
    pub(crate) fn plan_founding<'a>(
        &self,
        members: impl Iterator<Item = (&'a NodeId, u64)>,
        now_ms: u64,
    ) -> Result<Configuration, InvalidConfiguration> {
        let shares = members.filter_map(|(node, incarnation)| {
            self.share(node).filter(|share| share.incarnation == incarnation)
        });
        let lineage = Lineage { founded_ms: now_ms, founder: self.me.incarnation, alone: false };
        Configuration::new(lineage, RingEpoch::FIRST, self.settings.replicas, shares.cloned().collect())
    }

    /// Founds the cluster with `first` as its first configuration.
    pub(crate) fn found_with_config(&mut self, first: &Configuration, now_ms: u64) -> ConfigOutcome {
        let outcome = self.learn(first, now_ms);
        // A lone node has no peer to catch up from and is already serving clients, so catch up immediately.
        self.catch_up(|_| Hlc::default());
        outcome
    }
}
