//! Keeps every key on every member: if all members ask for `replicas = all`, or if clients depend on it.
//!
//! A *spanning command* is an atomic request whose keys have different hash tags. It needs one primary for all keys, so
//! a cluster that has run one raises its number of replicas as it grows. The number never falls, because nodes of
//! 0.6.0 could not decode that configuration, and it would last until the members change again.
//!
//! The switch to `all` takes up to two configurations. The first raises the number of replicas to that of the members,
//! and moves the slots. The second moves no data.

use rumour_transport::NodeId;

use super::{ClusterConfig, names_of};
use crate::cluster::placement::{Configuration, Lineage, Replicas, Share};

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

    /// Records a spanning command of this node's clients. It counts only while every member owns every key.
    #[cfg(any(test, feature = "redis"))]
    pub(crate) fn note_spanning_command(&mut self) {
        if let Some(known) = self.configuration().filter(|known| known.is_owned_by_all()) {
            self.spanned = Some(known.lineage());
        }
    }

    /// Records that another node knows of a spanning command in this cluster.
    pub(crate) fn note_spanned(&mut self, cluster: Lineage) {
        if self.configuration().is_some_and(|known| known.lineage() == cluster) {
            self.spanned = Some(cluster);
        }
    }

    /// Returns this node's cluster, if that has run a spanning command and does not replicate fully anyway.
    pub(crate) fn spanned(&self) -> Option<Lineage> {
        let cluster = self.configuration()?.lineage();
        (self.is_partial() && self.spanned == Some(cluster)).then_some(cluster)
    }

    /// Returns whether spanning commands make the cluster keep more copies than this node's setting asks for.
    pub(crate) fn has_raised_replicas(&self) -> bool {
        let members = self.members().len();
        self.spanned().is_some()
            && self.configuration().is_some_and(Configuration::is_owned_by_all)
            && self.settings.replicas.among(members) < members
    }

    /// Returns the members that are not known to ask for `replicas = all`, if this node does and its cluster has another
    /// value.
    pub(crate) fn members_without_full_replication(&self) -> Option<Vec<NodeId>> {
        let known = self.configuration().filter(|_| self.asks_for_all() && self.is_partial())?;
        let may_object = |member: &&Share| {
            member.node != self.me.node && self.ask_for_all.get(&member.incarnation) != Some(&true)
        };
        Some(names_of(known.members().iter().filter(may_object)))
    }

    fn do_all_ask_for_all(&self) -> bool {
        self.members_without_full_replication().is_some_and(|others| others.is_empty())
    }

    /// Returns whether the cluster gives every key to every member as soon as it can.
    pub(crate) fn needs_all_keys(&self) -> bool {
        self.do_all_ask_for_all() || self.spanned().is_some()
    }

    /// Returns the successor with the same members and more replicas, if it is due. Call it only once the members are
    /// settled.
    pub(super) fn full_replication(&self, base: &Configuration) -> Option<Configuration> {
        if !self.needs_all_keys() || !self.unreachable_members().is_empty() || base.suspension().is_some() {
            return None;
        }
        if base.is_owned_by_all() {
            // A node that awaits its admission holds no data, and would serve every slot at once.
            let are_only_members = self.present().iter().all(|node| base.names(*node));
            return (self.do_all_ask_for_all() && are_only_members).then(|| base.fully_replicated());
        }
        let next = base.followed_by(base.members().to_vec()).ok().filter(|_| !self.has_old_peers)?;
        Some(next.owned_by_all())
    }

    /// Returns a successor with other members. They all own every key if spanning commands need that.
    pub(super) fn keeping_all_keys(&self, next: Configuration) -> Configuration {
        if self.spanned().is_some() && !self.has_old_peers { next.owned_by_all() } else { next }
    }
}
