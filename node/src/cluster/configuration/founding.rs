//! Creates the first configuration of a cluster.
//!
//! A node without other seeds founds a cluster by itself. Nodes that start together with the same seeds found one
//! once a majority of the seeds, or the expected number of nodes, is connected: the first by name asks the others for their votes, and each
//! votes for only one founder. This cannot create two clusters if more than half of all nodes are expected
//! and none restarts in the meantime. If two are created anyway, the younger joins the older.

use std::collections::BTreeSet;

use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, ConfigOutcome};
use crate::cluster::placement::{Configuration, InvalidConfiguration, Lineage, RingEpoch, Share};

/// How the cluster is founded, from this node's point of view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Founding {
    /// This node founds the cluster immediately, because it has no other seeds.
    Alone,
    /// This many nodes, including this one, found the cluster together.
    Together(usize),
    /// Like `Together`, but only this node and the `seeds` that have answered count.
    AmongSeeds { needed: usize, seeds: BTreeSet<NodeId> },
    /// This node waits for other nodes to found the cluster.
    Others,
}

/// What a node has found out about one of its seeds, as it is written in the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SeedRole {
    /// A numeric or loopback address of this node.
    OwnAddress,
    /// A name that leads only to this node. It may lead to others later.
    OwnName,
    Answered(NodeId),
    Silent,
    /// A name with several addresses. Each node may be given another subset of them.
    Several,
}

impl Founding {
    /// Decides how a node founds a cluster, once its seeds have not led to one.
    pub(crate) fn choose(expected: Option<usize>, roles: &[SeedRole]) -> Self {
        let is_own = |role: &SeedRole| matches!(role, SeedRole::OwnAddress | SeedRole::OwnName);
        let answered =
            |role: &SeedRole| if let SeedRole::Answered(node) = role { Some(node.clone()) } else { None };
        match expected {
            None | Some(1) if roles.iter().all(|role| *role == SeedRole::OwnAddress) => Self::Alone,
            Some(nodes) => Self::Together(nodes),
            None if roles.len() >= 2 && roles.iter().any(is_own) && !roles.contains(&SeedRole::Several) => {
                Self::AmongSeeds {
                    needed: roles.len() / 2 + 1,
                    seeds: roles.iter().filter_map(answered).collect(),
                }
            }
            None => Self::Others,
        }
    }

    /// Returns the way for the `present` nodes, after an operator has given up on all others.
    pub(crate) fn among_present(self, present: usize) -> Self {
        if self == Self::Alone { self } else { Self::Together(self.needed().unwrap_or(1).min(present)) }
    }

    /// Returns the number of votes that a founder needs, including its own, or `None` if this node does not vote.
    fn needed(&self) -> Option<usize> {
        match self {
            Self::Together(needed) | Self::AmongSeeds { needed, .. } => Some(*needed),
            Self::Alone | Self::Others => None,
        }
    }

    /// Returns whether this node may found a cluster together with `node`.
    fn admits(&self, node: &NodeId) -> bool {
        match self {
            Self::Together(_) => true,
            Self::AmongSeeds { seeds, .. } => seeds.contains(node),
            Self::Alone | Self::Others => false,
        }
    }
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
        self.settings.founding.needed().unwrap_or(1)
    }

    /// Sets how this node founds a cluster. Returns whether its peers must be sent its cluster state again.
    pub(crate) fn set_founding(&mut self, founding: Founding) -> bool {
        let campaign = self.campaign();
        self.settings.founding = founding;
        campaign != self.campaign()
    }

    pub(super) fn found_alone(&mut self, now_ms: u64) -> ConfigOutcome {
        let founding = &self.settings.founding;
        if *founding == Founding::Alone
            || founding.needed() == Some(1) && self.connected_electors().is_empty()
        {
            self.found(vec![self.me.clone()], now_ms)
        } else {
            ConfigOutcome::Nothing
        }
    }

    fn connected_electors(&self) -> Vec<Share> {
        let electors = self.peers.values().filter(|peer| peer.connected && peer.may_elect);
        let admitted = electors.filter(|peer| self.settings.founding.admits(&peer.share.node));
        admitted.map(|peer| peer.share.clone()).collect()
    }

    /// Returns the candidacy state for this node's cluster state, or `None` if it does not found a cluster
    /// together with others.
    pub(super) fn campaign(&self) -> Option<Campaign> {
        let stands = self.candidacy.stands(self.me.incarnation);
        let may_found = self.settings.founding.needed().is_some() && !self.closed;
        may_found.then_some(Campaign { round: self.candidacy.round, stands })
    }

    /// Returns this node's candidacy and the peers to ask for votes, if it should stand now. Call it
    /// periodically, because a peer that refused may consent later.
    pub(crate) fn electors(&mut self) -> Option<(Candidacy, Vec<Share>)> {
        let expected = self.settings.founding.needed()?;
        let stands = self.candidacy.stands(self.me.incarnation);
        let is_free = stands || self.candidacy.given.is_none();
        if self.closed || !is_free || self.configuration().is_some() {
            return None;
        }
        let others = self.connected_electors();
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
        let may_found = self.settings.founding.admits(from);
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
        let Some(expected) = self.settings.founding.needed() else { return ConfigOutcome::Nothing };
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
        // A lone node has no peer to catch up from.
        self.catch_up(|_| Hlc::default());
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::SeedRole::{Answered, OwnAddress, OwnName, Several, Silent};
    use super::*;
    use crate::cluster::placement::testing::name;

    #[test]
    fn seeds_decide_who_founds() {
        let other = || Answered(name(2));
        let among = |needed| Founding::AmongSeeds { needed, seeds: [name(2)].into() };
        for (expected, roles, founding) in [
            (None, vec![], Founding::Alone),
            (None, vec![OwnAddress, OwnAddress], Founding::Alone),
            (None, vec![OwnName], Founding::Others),
            (None, vec![Several], Founding::Others),
            (None, vec![OwnAddress, other(), Several], Founding::Others),
            (None, vec![other(), Silent], Founding::Others),
            (None, vec![OwnName, other()], among(2)),
            (None, vec![OwnAddress, other(), Silent], among(2)),
            (None, vec![OwnAddress, other(), other(), Silent], among(3)),
            (Some(1), vec![OwnName], Founding::Together(1)),
            (Some(2), vec![], Founding::Together(2)),
            (Some(2), vec![Several], Founding::Together(2)),
        ] {
            assert_eq!(Founding::choose(expected, &roles), founding, "{expected:?}, {roles:?}");
        }
        assert!(among(2).admits(&name(2)) && !among(2).admits(&name(3)));
    }
}
