//! The slots that a node holds and serves, under the latest and the previous configuration.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ClusterConfig;
use crate::base::lite::is_lite;
use crate::cluster::placement::{Lineage, Owners, RingEpoch, Share};
use crate::cluster::slot_set::SlotSet;

/// The slots of one node at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlotState {
    /// The slots for which the node accepts writes: those it owns, and those it owned before if it has not
    /// released its former slots.
    pub(crate) holds: SlotSet,
    /// The held slots for which the node has every acknowledged write, and which it may therefore serve
    /// alone.
    pub(crate) serves: SlotSet,
}

impl SlotState {
    /// Returns the state of a node that holds every slot, because replication is full or no cluster is known.
    pub(crate) fn everything() -> Self {
        Self { holds: SlotSet::all(), serves: SlotSet::all() }
    }
}

/// The inputs from which two nodes compute the slots that both hold. They must agree on these before
/// comparing data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Common {
    /// The latest configuration. `None` if every node holds everything.
    pub(crate) by: Option<(Lineage, RingEpoch)>,
    /// Whether the node that started the session has released its former slots under that configuration.
    pub(crate) asker_has_released: bool,
    /// Whether the responding node has released its former slots under that configuration.
    pub(crate) answerer_has_released: bool,
}

impl Common {
    /// Returns whether a sync session proves that each node has seen the other's writes. It does not while
    /// slots move: a former owner that was unreachable has missed writes to its slots, and the writers need
    /// not hold those writes themselves.
    pub(crate) fn proves(&self) -> bool {
        self.by.is_none() || self.asker_has_released && self.answerer_has_released
    }
}

/// The destinations of writes.
#[derive(Debug, Clone)]
pub(crate) struct Routes {
    pub(crate) owners: Arc<Owners>,
    /// For each former member, whether it is connected and has not released its former slots.
    pub(crate) former: Vec<bool>,
}

impl ClusterConfig {
    /// Returns the slots that this node holds and serves.
    pub(crate) fn slot_state(&self) -> SlotState {
        if self.is_lite() {
            return SlotState { holds: SlotSet::none(), serves: SlotSet::none() };
        }
        let Some(owners) = self.partial() else { return SlotState::everything() };
        let me = self.me.incarnation;
        let epoch = Some(owners.placed());
        let stands = self.stands(me);
        let mine = owners.slots_of(self.place_of(me));
        let former = owners.former_slots_of(me);
        let holds = if stands.released < epoch { &mine | &former } else { mine };
        let serves = match stands.caught_up {
            caught_up if caught_up >= epoch => holds.clone(),
            caught_up if caught_up.is_some() && caught_up >= owners.former_epoch() => &holds & &former,
            _ => SlotSet::none(),
        };
        let serves = self.filled.iter().fold(serves, |serves, filled| &serves | &(filled & &holds));
        SlotState { holds, serves }
    }

    /// Returns the slots for which this node has every acknowledged write. It may also serve suspended slots
    /// and slots that were only filled.
    pub(crate) fn complete_slots(&self) -> SlotSet {
        let serves = self.slots_complete_at(|node| *node == self.me);
        self.suspension().iter().fold(serves, |serves, suspension| &serves & &!&suspension.slots)
    }

    /// Returns the member whose slots an incarnation holds. A restarted node holds the slots of its previous
    /// incarnation even before it is admitted.
    pub(crate) fn place_of(&self, incarnation: u64) -> u64 {
        let Some(known) = self.configuration().filter(|known| !known.names(incarnation)) else {
            return incarnation;
        };
        let mut nodes = self.peers.values().map(|peer| &peer.share).chain([&self.me]);
        let node = nodes.find(|node| node.incarnation == incarnation);
        node.and_then(|node| known.incarnation_of(&node.node)).unwrap_or(incarnation)
    }

    /// Returns this node's view of the inputs from which `asker` and `answerer` compute their common slots.
    pub(crate) fn common(&self, asker: u64, answerer: u64) -> Common {
        let may_share = !is_lite(asker) && !is_lite(answerer);
        let Some(owners) = self.partial().filter(|_| may_share) else { return Common::default() };
        let lineage = owners.configuration().lineage();
        let epoch = owners.configuration().epoch();
        let released = |incarnation| self.stands(incarnation).released >= Some(owners.placed());
        Common {
            by: Some((lineage, epoch)),
            asker_has_released: released(asker),
            answerer_has_released: released(answerer),
        }
    }

    /// Returns the slots that both incarnations hold.
    pub(crate) fn slots_in_common(&self, common: &Common, asker: u64, answerer: u64) -> SlotSet {
        if is_lite(asker) || is_lite(answerer) {
            return SlotSet::none();
        }
        let Some(owners) = self.partial() else { return SlotSet::all() };
        let owned = |incarnation| owners.slots_of(self.place_of(incarnation));
        let held = |incarnation, released| {
            if released {
                owned(incarnation)
            } else {
                &owned(incarnation) | &owners.former_slots_of(incarnation)
            }
        };
        &held(asker, common.asker_has_released) & &held(answerer, common.answerer_has_released)
    }

    /// Returns the destinations of writes, or `None` if writes go to all nodes.
    pub(crate) fn routes(&self) -> Option<Routes> {
        let owners = self.partial()?;
        let epoch = Some(owners.placed());
        let takes_writes =
            |member: &Share| self.stands(member.incarnation).released < epoch && self.is_connected(member);
        let former = owners.former_members().iter().map(takes_writes).collect();
        Some(Routes { owners: owners.clone(), former })
    }

    /// Returns one representative slot for each combination of owners, former owners and suspension.
    pub(crate) fn representative_slots(&self) -> Vec<u16> {
        let Some(owners) = &self.owners else { return vec![0] };
        owners.examples().collect()
    }

    /// Returns how many of these nodes own a slot.
    pub(crate) fn owners_among(&self, slot: u16, nodes: &[NodeId]) -> usize {
        let Some(owners) = &self.owners else { return 0 };
        owners.of_slot(slot).filter(|owner| nodes.contains(&owner.node)).count()
    }

    /// Returns the minimum of [`owners_among`](Self::owners_among) over `slots`, or `None` if there are none. It
    /// compares bitmaps, because `WAIT` asks after each acknowledgement about all slots that its client has written.
    pub(crate) fn fewest_owners_among(&self, slots: &SlotSet, nodes: &[NodeId]) -> Option<usize> {
        let Some(owners) = &self.owners else { return slots.lowest_count_in(&[]) };
        let members = owners.configuration().members().iter().filter(|member| nodes.contains(&member.node));
        let sets = Vec::from_iter(members.map(|member| owners.slots_of(member.incarnation)));
        slots.lowest_count_in(&sets)
    }

    /// Returns whether each node holds only the slots that it owns, rather than all slots.
    pub(crate) fn is_partial(&self) -> bool {
        self.partial().is_some()
    }

    /// Returns whether a slot is assigned only to other nodes. This node may have to drop it as soon as they
    /// have caught up.
    pub(crate) fn is_owned_by_others(&self, slot: u16) -> bool {
        self.is_partial() && !self.owns(self.place_of(self.me.incarnation), slot)
    }

    /// Whether an incarnation owns a slot by the latest configuration.
    pub(crate) fn owns(&self, incarnation: u64, slot: u16) -> bool {
        let Some(owners) = &self.owners else { return false };
        owners.of_slot(slot).any(|owner| owner.incarnation == incarnation)
    }

    /// Whether an incarnation holds a slot, as far as this node knows: it owns it, or did before and has not released it.
    pub(crate) fn is_held_by(&self, slot: u16, incarnation: u64) -> bool {
        self.owns(incarnation, slot) || self.still_holds(slot, incarnation)
    }

    /// Returns whether an incarnation owned a slot under the previous configuration and has not released it.
    fn still_holds(&self, slot: u16, incarnation: u64) -> bool {
        let Some(owners) = &self.owners else { return false };
        owners.former_of_slot(slot).any(|member| member.incarnation == incarnation)
            && self.stands(incarnation).released < Some(owners.placed())
    }

    /// Returns whether some holder of a slot is neither connected nor known to be down. Such a node may have
    /// writes that all others lack.
    pub(crate) fn has_unknown_holder(&self, slot: u16) -> bool {
        let Some(owners) = &self.owners else { return false };
        let epoch = Some(owners.placed());
        let former =
            owners.former_of_slot(slot).filter(|member| self.stands(member.incarnation).released < epoch);
        owners.of_slot(slot).chain(former).any(|owner| {
            let is_here = owner.incarnation == self.me.incarnation || self.is_met(&owner.node);
            !is_here && !self.is_dead(owner) && !self.is_down(owner)
        })
    }

    /// Returns the connected nodes to query for a slot that this node does not serve, in order of preference:
    /// owners that count towards quorums, former owners, and then owners that do not count yet. Also returns
    /// the number of nodes in the first two groups.
    pub(crate) fn sources(&self, slot: u16) -> (Vec<NodeId>, usize) {
        let Some(owners) = self.owners.as_ref().filter(|owners| owners.is_partial() || self.is_lite()) else {
            return (Vec::new(), 0);
        };
        let (ready, others): (Vec<&Share>, Vec<&Share>) = owners
            .of_slot(slot)
            .filter(|member| self.is_connected(member))
            .partition(|member| self.counts(member, slot));
        let former = owners
            .former_of_slot(slot)
            .filter(|member| self.is_connected(member) && self.still_serves(owners, member));
        let mut sources: Vec<NodeId> = Vec::new();
        let add = |sources: &mut Vec<NodeId>, member: &Share| {
            if !sources.contains(&member.node) {
                sources.push(member.node.clone());
            }
        };
        ready.into_iter().chain(former).for_each(|member| add(&mut sources, member));
        let counting = sources.len();
        others.into_iter().for_each(|member| add(&mut sources, member));
        (sources, counting)
    }

    /// Returns the reachable incarnations that may grant permission to load a key of a slot, in order of
    /// priority: its owners, then all other members. This node counts as reachable, and is the only entry if
    /// it knows of no cluster.
    pub(crate) fn grant_order(&self, slot: u16) -> Vec<u64> {
        let Some(owners) = &self.owners else { return vec![self.me.incarnation] };
        let first = owners.in_order(slot);
        let members = owners.configuration().members();
        let others = (0..members.len()).map(|member| member as u8).filter(|member| !first.contains(member));
        let order = first.iter().copied().chain(others).map(|member| &members[usize::from(member)]);
        let is_here = |member: &&Share| {
            member.incarnation == self.me.incarnation || self.is_connected(member) && !self.is_down(member)
        };
        order.filter(is_here).map(|member| member.incarnation).collect()
    }

    /// Returns whether a member is considered down, and no incarnation of its name is connected.
    pub(super) fn is_down(&self, member: &Share) -> bool {
        self.away.contains_key(&member.incarnation) && !self.is_met(&member.node)
    }

    /// Whether a node is not connected, and has been down for this long.
    pub(super) fn is_down_for(&self, member: &Share, now: Instant, time: Duration) -> bool {
        self.away.get(&member.incarnation).is_some_and(|since| now.saturating_duration_since(*since) >= time)
            && !self.is_connected(member)
    }

    /// Returns whether this very incarnation of a node is connected.
    fn is_connected(&self, member: &Share) -> bool {
        let peer = self.peers.get(&member.node);
        peer.is_some_and(|peer| peer.connected && peer.share.incarnation == member.incarnation)
    }

    /// Returns whether a former member had caught up, and has not released its former slots.
    pub(super) fn still_serves(&self, owners: &Owners, member: &Share) -> bool {
        let stands = self.stands(member.incarnation);
        stands.caught_up >= owners.former_epoch() && stands.released < Some(owners.placed())
    }

    /// Returns the slot owners, or `None` if every node holds everything.
    fn partial(&self) -> Option<&Arc<Owners>> {
        self.owners.as_ref().filter(|owners| owners.is_partial())
    }
}
