//! The notices with which nodes announce their stops.
//!
//! A node records its own stop before it notifies its peers, and each reply is the peer's own notice. Of two nodes that
//! stop together, at least one therefore knows of the other before it [decides](super::stopping) how to go.

use std::collections::{BTreeMap, BTreeSet};

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ended::End;
use super::{ClusterConfig, names_of};
use crate::cluster::placement::{Configuration, RingEpoch, Share};

/// How far a stop or a leave has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StopStage {
    #[default]
    Running,
    /// The node still serves and votes, but nobody may count on it for later.
    Announced,
    /// The node no longer waits for the nodes that stay. It may have had the only copies of some slots.
    Exiting { abandons_slots: bool },
    /// The node knows of none that stays, and proposes no successor of this configuration.
    Sealed(Option<RingEpoch>),
    /// All connected nodes stop, and this one has answered its last write.
    Closed,
    /// The node needs its peers for no further snapshot.
    Saved,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StopNotice {
    /// Increases with each change of the stage, because notices can overtake each other.
    number: u64,
    pub(crate) stage: StopStage,
    /// The members that have said goodbye or were forgotten. The receiver may have started since.
    departed: BTreeMap<u64, End>,
    /// The sender's configuration, and whether it takes part in a vote on the next one.
    epoch: Option<RingEpoch>,
    is_voting: bool,
}

/// The stops of this node and its peers.
#[derive(Debug, Default)]
pub(super) struct Stops {
    pub(super) stage: StopStage,
    number: u64,
    /// The number and the stage in the latest notice of each incarnation.
    peers: BTreeMap<u64, (u64, StopStage)>,
    /// The number of the latest notice that each incarnation has answered.
    pub(super) answered: BTreeMap<u64, u64>,
    /// The incarnations whose proposals take this node's stop into account.
    pub(super) confirmed: BTreeSet<u64>,
    /// Since when some node has neither confirmed the stop nor been found to be down.
    pub(super) unconfirmed_since: Option<Instant>,
}

impl StopStage {
    /// Returns whether the node takes part in the stop of the whole cluster, and can no longer hand over.
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Self::Closed | Self::Saved)
    }

    /// Returns whether the node has announced its stop, but still answers writes.
    pub(crate) fn is_unclosed(self) -> bool {
        matches!(self, Self::Announced | Self::Sealed(_))
    }

    pub(super) fn proposes(self) -> bool {
        matches!(self, Self::Running | Self::Announced)
    }
}

impl ClusterConfig {
    pub(crate) fn set_stop_stage(&mut self, stage: StopStage) {
        if std::mem::replace(&mut self.stops.stage, stage) != stage {
            self.stops.number += 1;
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stops.stage != StopStage::Running
    }

    pub(crate) fn stop_notice(&self) -> StopNotice {
        let end_of = |node: &Share| match self.ended.get(node.incarnation) {
            None => self.stop_stage_of(node).is_final().then_some(End::Stopped),
            // The receiver would not know of a later incarnation, which may have a later configuration.
            Some(end) => (end != End::Replaced && self.is_dead_with_successors(node)).then_some(end),
        };
        StopNotice {
            number: self.stops.number,
            stage: self.stops.stage,
            departed: self
                .members()
                .iter()
                .filter_map(|node| Some((node.incarnation, end_of(node)?)))
                .collect(),
            epoch: self.configuration().map(Configuration::epoch),
            is_voting: self.attempt.is_some() || self.undecided().is_some() && self.stops.stage.proposes(),
        }
    }

    pub(crate) fn handle_stop_notice(&mut self, from: u64, notice: &StopNotice) {
        let known = self.stops.peers.entry(from).or_default();
        if known.0 < notice.number {
            *known = (notice.number, notice.stage);
        }
        let met: BTreeSet<u64> = self.peers.values().map(|peer| peer.share.incarnation).collect();
        self.stops.peers.retain(|peer, _| met.contains(peer));

        let present = self.present();
        for (member, end) in notice.departed.iter().filter(|(member, _)| !present.contains(member)) {
            self.left(*member, *end != End::Stopped);
        }
    }

    /// Handles the reply to the notice `sent`.
    pub(crate) fn handle_stop_reply(&mut self, from: u64, sent: &StopNotice, reply: &StopNotice) {
        self.handle_stop_notice(from, reply);
        self.stops.answered.insert(from, sent.number);
        // A vote that began before the notice could still give this node other slots.
        let epoch = self.configuration().map(Configuration::epoch);
        if !reply.is_voting && (epoch.is_none() || reply.epoch <= epoch) {
            self.stops.confirmed.insert(from);
        }
    }

    /// Returns the incarnations to which this node must send its notice.
    pub(crate) fn unnotified_peers(&self) -> Vec<u64> {
        if self.is_lite() {
            return Vec::new();
        }
        let stops = &self.stops;
        let is_due = |peer: &u64| {
            stops.answered.get(peer) != Some(&stops.number)
                || stops.stage == StopStage::Announced && !stops.confirmed.contains(peer)
        };
        self.live_peers().map(|peer| peer.incarnation).filter(is_due).collect()
    }

    /// Returns the stages of the connected peers that stop.
    pub(crate) fn peer_stop_stages(&self) -> impl Iterator<Item = StopStage> {
        self.live_peers().map(|peer| self.stop_stage_of(peer)).filter(|stage| *stage != StopStage::Running)
    }

    /// Returns the names of the peers that have stopped or will hand over nothing more.
    pub(crate) fn exiting_peers(&self) -> Vec<NodeId> {
        names_of(self.peers.values().map(|peer| &peer.share).filter(|peer| self.is_exiting(peer)))
    }

    /// Returns a stopping member that may still answer writes, even if it is unreachable.
    pub(crate) fn unclosed_member(&self) -> Option<NodeId> {
        let mut living = self.members().iter().filter(|member| !self.is_dead(member));
        living.find(|member| self.stop_stage_of(member).is_unclosed()).map(|member| member.node.clone())
    }

    pub(super) fn is_exiting(&self, node: &Share) -> bool {
        self.is_dead(node) || matches!(self.stop_stage_of(node), StopStage::Exiting { .. })
    }

    pub(super) fn stop_stage_of(&self, node: &Share) -> StopStage {
        if node.incarnation == self.me.incarnation {
            return self.stops.stage;
        }
        self.stops.peers.get(&node.incarnation).map_or(StopStage::Running, |(_, stage)| *stage)
    }

    /// Returns whether a connected node has asked to be removed.
    pub(super) fn is_departing(&self, node: &Share) -> bool {
        let peer = self.peers.get(&node.node).filter(|peer| peer.share.incarnation == node.incarnation);
        node.incarnation == self.me.incarnation && self.departs
            || peer.is_some_and(|peer| peer.departs && peer.connected)
    }

    /// Returns whether a connected member has announced its stop, but has neither asked to be removed nor begun to exit.
    pub(super) fn has_undecided_stop(&self) -> bool {
        let mut members = self.live_peers().chain([&self.me]).filter(|node| self.members().contains(node));
        members.any(|member| self.stop_stage_of(member) == StopStage::Announced && !self.is_departing(member))
    }

    /// Returns whether a node stops or leaves.
    pub(super) fn is_going(&self, node: &Share) -> bool {
        self.stop_stage_of(node) != StopStage::Running || self.is_departing(node)
    }

    /// Returns the connected peers that have not said goodbye.
    pub(super) fn live_peers(&self) -> impl Iterator<Item = &Share> {
        let connected = self.peers.values().filter(|peer| peer.connected).map(|peer| &peer.share);
        connected.filter(|peer| !self.ended.contains(peer.incarnation))
    }
}
