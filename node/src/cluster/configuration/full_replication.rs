//! Switches a running cluster to `replicas = all`, once all members ask for it.
//!
//! The switch moves no data, because it waits until every member owns every key. A configuration has one number
//! of replicas for its members and its former members, so it could not describe any other change of that number.

use rumour_transport::NodeId;

use super::{ClusterConfig, names_of};
use crate::cluster::placement::{Configuration, Replicas, Share};

/// The reason why the cluster keeps a number of replicas, although this node asks for all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FullReplicationObstacle {
    /// The cluster has more members than replicas.
    TooManyMembers,
    /// These members are not known to ask for it. If there are none, the members are changing.
    Members(Vec<NodeId>),
}

impl ClusterConfig {
    /// Returns whether this node's settings ask for `replicas = all`.
    pub(crate) fn asks_for_all(&self) -> bool {
        self.settings.replicas == Replicas::All
    }

    /// Returns the members whose setting this node needs to know, and has not learned yet.
    pub(crate) fn members_to_ask(&self) -> Vec<u64> {
        let others = self.members().iter().map(|member| member.incarnation);
        let is_unknown =
            |member: &u64| *member != self.me.incarnation && !self.ask_for_all.contains_key(member);
        others.filter(|member| self.asks_for_all() && self.is_partial() && is_unknown(member)).collect()
    }

    /// Records whether a member asks for `replicas = all`.
    pub(crate) fn note_asks_for_all(&mut self, incarnation: u64, asks: bool) {
        self.ask_for_all.insert(incarnation, asks);
        let known = self.acceptor.agreed();
        self.ask_for_all.retain(|member, _| known.is_some_and(|known| known.names(*member)));
    }

    /// Returns `None` unless this node asks for `replicas = all` and its cluster has another value.
    pub(crate) fn full_replication_obstacle(&self) -> Option<FullReplicationObstacle> {
        let known = self.configuration().filter(|_| self.asks_for_all() && self.is_partial())?;
        let may_object = |member: &&Share| {
            member.node != self.me.node && self.ask_for_all.get(&member.incarnation) != Some(&true)
        };
        Some(if known.is_owned_by_all() {
            FullReplicationObstacle::Members(names_of(known.members().iter().filter(may_object)))
        } else {
            FullReplicationObstacle::TooManyMembers
        })
    }

    /// Returns the successor with `replicas = all`, if it is due. Call it only once the members are settled.
    pub(super) fn full_replication(&self, base: &Configuration) -> Option<Configuration> {
        let is_agreed = self.full_replication_obstacle()? == FullReplicationObstacle::Members(Vec::new());
        // A node that awaits its admission holds no data, and would serve every slot at once.
        let are_only_members = self.present().iter().all(|node| base.names(*node));
        let is_calm =
            are_only_members && self.unreachable_members().is_empty() && base.suspension().is_none();
        (is_agreed && is_calm).then(|| base.fully_replicated())
    }
}
