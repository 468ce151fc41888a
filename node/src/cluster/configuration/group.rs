//! The members' part in the lock group: amendments of its record, and the facts that its decisions need.

use std::collections::{BTreeMap, BTreeSet};

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ClusterConfig;
use crate::cluster::placement::{Configuration, GroupRecord, Quiet, RingEpoch, Share};

/// A node's settings for locks and strong keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct LockSettings {
    pub(crate) declared: Declared,
    /// How many nodes can exist, if the operator has stated it.
    pub(crate) max_nodes: Option<usize>,
    /// Whether this is the first node with a key that was generated in this process, so that no earlier cluster has used it.
    pub(crate) is_key_new: bool,
}

/// The settings that a node declares to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Declared {
    pub(crate) lease_limit_ms: u64,
    /// The prefix of each strong namespace, with its lease limit in milliseconds.
    pub(crate) strong: BTreeMap<String, u64>,
}

/// What a node knows about the nodes that can take part in the group.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupView {
    pub(crate) me: u64,
    pub(crate) members: Vec<Share>,
    /// The connected incarnations, including this one.
    pub(crate) present: BTreeSet<u64>,
    /// The members and recorded voters that are known to be dead.
    pub(crate) dead: BTreeSet<u64>,
    /// The members that have asked to be removed.
    pub(crate) departing: BTreeSet<u64>,
    /// Whether this node is a member and reaches a majority, so that it can amend the record.
    pub(crate) can_amend: bool,
    /// The number of recoveries of the cluster configuration.
    pub(crate) recoveries: u64,
}

/// No group can be founded, because at most half of the nodes that can exist are members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TooFewMembers {
    pub(crate) members: usize,
    pub(crate) max_nodes: usize,
}

/// The change of the record that this node proposes, and its evidence for founding a group.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    /// A successor of the latest configuration.
    wish: Option<Configuration>,
    quiet: Quiet,
    /// The time up to which `quiet` has been counted.
    counted_until: Option<Instant>,
}

impl GroupView {
    pub(crate) fn is_member(&self, incarnation: u64) -> bool {
        self.members.iter().any(|member| member.incarnation == incarnation)
    }

    /// Returns the members that are connected and not known to be dead.
    pub(crate) fn live_members(&self) -> impl Iterator<Item = &Share> {
        let is_live = |id| self.present.contains(&id) && !self.dead.contains(&id);
        self.members.iter().filter(move |member| is_live(member.incarnation))
    }
}

impl ClusterConfig {
    pub(crate) fn group(&self) -> Option<&GroupRecord> {
        self.configuration()?.group()
    }

    pub(crate) fn lock_settings(&self) -> &LockSettings {
        &self.settings.locks
    }

    pub(crate) fn group_view(&self) -> GroupView {
        let me = self.me.incarnation;
        let present = self.present();
        let Some(known) = self.configuration() else {
            return GroupView { me, present, ..GroupView::default() };
        };
        let dead = self.known_nodes().filter(|node| self.is_dead(node)).map(|node| node.incarnation);
        let departing = known.members().iter().filter(|member| self.is_departing(member));
        GroupView {
            me,
            members: known.members().to_vec(),
            dead: dead.collect(),
            departing: departing.map(|member| member.incarnation).collect(),
            can_amend: !self.closed && known.names(me) && known.is_majority(&present),
            recoveries: known.epoch().generation,
            present,
        }
    }

    /// Returns the evidence with which a group can be founded now.
    pub(crate) fn may_found_group(&self) -> Result<Quiet, TooFewMembers> {
        let members = self.configuration().map_or(0, |known| known.members().len());
        match self.settings.locks.max_nodes {
            Some(max_nodes) if 2 * members <= max_nodes => Err(TooFewMembers { members, max_nodes }),
            _ => Ok(self.group.quiet),
        }
    }

    /// Proposes to replace the record `from` by `to`, unless the record is no longer `from`. The proposal is
    /// dropped with the next configuration, so the caller repeats it until the record changes. Returns whether
    /// the proposal is new.
    pub(crate) fn amend_group(&mut self, from: Option<&GroupRecord>, to: Option<GroupRecord>) -> bool {
        let Some(known) = self.configuration().filter(|known| known.group() == from) else { return false };
        if self.group.wish.is_some() {
            return false;
        }
        self.group.wish = match to {
            Some(record) => Some(known.with_group(record)),
            None => self.is_settled().then(|| known.ending_group()),
        };
        self.group.wish.is_some()
    }

    /// Returns the amendment to propose now, if any.
    pub(super) fn group_proposal(&mut self) -> Option<Configuration> {
        let known = self.configuration()?;
        if self.group.wish.is_some() && !(self.is_member() && known.is_majority(&self.present())) {
            self.group.wish = None;
        }
        self.group.wish.clone()
    }

    /// Returns the longest lease that this node or a peer allows, in milliseconds.
    pub(crate) fn longest_lease_ms(&self) -> u64 {
        let theirs =
            self.peers.values().chain(self.lite_peers.values()).map(|peer| peer.declared.lease_limit_ms);
        theirs.fold(self.settings.locks.declared.lease_limit_ms, u64::max)
    }

    /// Returns each strong prefix that a member declares differently from this node, with one such member.
    pub(crate) fn disputed_prefixes(&self) -> BTreeMap<String, NodeId> {
        let ours = &self.settings.locks.declared.strong;
        let mut disputed = BTreeMap::new();
        for peer in self.peers.values().filter(|peer| peer.declared.strong != *ours) {
            let is_member = self.configuration().is_some_and(|known| known.names(peer.share.incarnation));
            if is_member && !self.is_dead(&peer.share) {
                let theirs = &peer.declared.strong;
                let differing = ours
                    .keys()
                    .chain(theirs.keys())
                    .filter(|prefix| ours.get(*prefix) != theirs.get(*prefix));
                disputed.extend(differing.map(|prefix| (prefix.clone(), peer.share.node.clone())));
            }
        }
        disputed
    }

    pub(super) fn quiet(&self) -> Quiet {
        self.group.quiet
    }

    pub(super) fn count_quiet_time(&mut self, now: Instant) {
        let passed = self.group.counted_until.replace(now).map(|until| now.saturating_duration_since(until));
        if self.group().is_none() {
            let passed_ms = u64::try_from(passed.unwrap_or_default().as_millis()).unwrap_or(0);
            self.group.quiet.ms = self.group.quiet.ms.saturating_add(passed_ms);
        }
    }

    /// Adopts the evidence of a peer that has the same configuration.
    pub(super) fn merge_quiet(&mut self, theirs: Quiet) {
        self.group.quiet.has_no_guards |= theirs.has_no_guards;
        if theirs.ms > self.group.quiet.ms {
            // The peer has already counted the time since the last tick.
            self.group.quiet.ms = theirs.ms;
            self.group.counted_until = None;
        }
    }

    /// Updates the evidence for a new configuration. `before` is the previous one if it is the direct
    /// predecessor. Otherwise a group may have existed in between.
    pub(super) fn follow_group(&mut self, before: Option<&Configuration>) {
        let Some(known) = self.configuration() else { return };
        let quiet = match before {
            _ if known.group().is_some() => Quiet::default(),
            Some(before) if before.group().is_some() => Quiet::default(),
            // The members that died may have founded a group.
            Some(before) if known.recovers(before) => Quiet { ms: 0, ..self.group.quiet },
            Some(_) => self.group.quiet,
            None if known.epoch() == RingEpoch::FIRST => {
                let is_first =
                    self.settings.locks.is_key_new && known.lineage().founder == self.me.incarnation;
                Quiet { ms: if is_first { u64::MAX } else { 0 }, has_no_guards: true }
            }
            None => Quiet::default(),
        };
        self.group = GroupState { wish: None, quiet, counted_until: None };
    }
}
