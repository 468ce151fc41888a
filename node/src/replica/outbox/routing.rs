//! Selects the queues for a write when each node holds only some slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_transport::NodeId;

use super::fanout::PeerQueue;
use crate::cluster::configuration::Routes;
use crate::cluster::placement::Share;
use crate::cluster::slot_set::SlotSet;

/// The queues of all owners, indexed by member number because every write does a lookup.
pub(super) struct Routing {
    me: NodeId,
    routes: Routes,
    /// The queue of each member of the latest configuration, if it has one.
    now: Vec<Option<Arc<PeerQueue>>>,
    /// The queue of each member of the previous configuration that still accepts writes.
    former: Vec<Option<Arc<PeerQueue>>>,
    /// For each member of the previous configuration, its index in the latest configuration, if any.
    now_is: Vec<Option<usize>>,
}

impl Routing {
    pub(super) fn new(me: NodeId, routes: Routes) -> Self {
        let members = routes.owners.configuration().members();
        let now_is = |former: &Share| members.iter().position(|member| member.node == former.node);
        let now_is = routes.owners.former_members().iter().map(now_is).collect();
        Self { me, now: Vec::new(), former: Vec::new(), now_is, routes }
    }

    /// Rebuilds the index from the current set of queues.
    pub(super) fn connect(&mut self, queues: &BTreeMap<NodeId, Arc<PeerQueue>>) {
        let queue = |member: &Share| queues.get(&member.node).filter(|_| member.node != self.me).cloned();
        self.now = self.routes.owners.configuration().members().iter().map(queue).collect();
        let former = self.routes.owners.former_members().iter().zip(&self.routes.former);
        self.former = former.clone().map(|(member, takes)| queue(member).filter(|_| *takes)).collect();
        // An unreachable former owner misses the writes to its former slots.
        for queue in former.filter(|(_, takes)| !**takes).filter_map(|(member, _)| queue(member)) {
            let mut outbox = queue.outbox.lock();
            if outbox.linked().is_none() {
                outbox.mark_writes_missed();
            }
        }
    }

    pub(super) fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Returns the names that this move has added to the members, if the routing `before` was for the previous one.
    pub(super) fn added_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a NodeId> {
        let owners = &self.routes.owners;
        let earlier = before.routes.owners.configuration();
        let follows = owners.configuration().lineage() == earlier.lineage()
            && owners.former_epoch() == Some(earlier.placed())
            && earlier.incarnation_of(&self.me).is_some();
        let members = if follows { owners.configuration().members() } else { &[] };
        members.iter().map(|member| &member.node).filter(|node| earlier.incarnation_of(node).is_none())
    }

    /// Returns the number of owners of `slot`, which may include this node.
    pub(super) fn copies(&self, slot: u16) -> usize {
        self.routes.owners.now(slot).len()
    }

    /// Returns the number of other members that cannot acknowledge foreign copies.
    pub(super) fn unreached(&self) -> usize {
        let members = self.routes.owners.configuration().members().iter().zip(&self.now);
        let others = members.filter(|(member, _)| member.node != self.me);
        others
            .filter(|(_, queue)| queue.as_ref().is_none_or(|queue| !queue.outbox.lock().takes_copies()))
            .count()
    }

    /// Returns the members whose queues have no link.
    pub(super) fn unlinked(&self) -> impl Iterator<Item = &Share> {
        let members = self.routes.owners.configuration().members().iter().zip(&self.now);
        members
            .filter(|(_, queue)| queue.as_ref().is_some_and(|queue| queue.outbox.lock().linked().is_none()))
            .map(|(member, _)| member)
    }

    /// Returns the slots that the member of this name owns.
    pub(super) fn slots_of(&self, node: &NodeId) -> SlotSet {
        let member = self.routes.owners.configuration().incarnation_of(node);
        member.map_or_else(SlotSet::none, |member| self.routes.owners.slots_of(member))
    }

    /// Returns whether this node is the only member.
    pub(super) fn is_alone(&self) -> bool {
        matches!(self.routes.owners.configuration().members(), [only] if only.node == self.me)
    }

    /// Returns the queues of all peers that hold any slot. A queue may appear twice.
    pub(super) fn queues(&self) -> impl Iterator<Item = &Arc<PeerQueue>> {
        self.now.iter().chain(&self.former).flatten()
    }

    /// Returns the queue of each peer that holds `slot`, once, with whether the peer is an owner in the
    /// latest configuration.
    pub(super) fn of(&self, slot: u16) -> impl Iterator<Item = (&Arc<PeerQueue>, bool)> {
        let now = self.routes.owners.now(slot);
        let is_owner = |former: &usize| {
            self.now_is[*former].is_some_and(|member| now.iter().any(|owner| usize::from(*owner) == member))
        };
        let former = self.routes.owners.before(slot).iter().map(|owner| usize::from(*owner));
        let former = former.filter(move |former| !is_owner(former));
        let now = now.iter().filter_map(|owner| self.now[usize::from(*owner)].as_ref());
        let former = former.filter_map(|former| self.former[former].as_ref());
        now.map(|queue| (queue, true)).chain(former.map(|queue| (queue, false)))
    }
}
