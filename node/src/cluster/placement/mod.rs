//! Assigns slots to nodes. Placement is a pure function of the configuration, so it is identical on every
//! node.
//!
//! Each slot ranks the members by weighted rendezvous hashing (Thaler and Ravishankar 1998; with weights:
//! Schindelhauer and Schomaker 2005, the logarithmic method). Every member draws an exponentially distributed
//! number for the slot, with its weight as the rate. The lowest draws rank first, but zones that have no copy
//! of the slot yet take precedence. Each member's draws are a permutation of the same 16384 quantiles, which
//! has less variance than independent draws.
//!
//! With fifty members, chance still overloads some of them by 5 %. The rate of a member that is more than 2.8
//! % off its fair share is therefore adjusted until the member is within that tolerance. The other rates stay
//! unchanged, so that a join moves little more than the new member's share.
//!
//! All arithmetic uses IEEE doubles in a fixed order, and the logarithm is `libm`'s, so tables do not depend
//! on the machine.

mod configuration;
mod fair;
mod group;
mod lookup;
mod memo;
mod rendezvous;
mod replicas;
mod suspension;
#[cfg(test)]
pub(crate) mod testing;

use std::collections::BTreeSet;

use rumour_transport::NodeId;

use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
pub(crate) use configuration::ZONE_BYTES_LIMIT;
pub use configuration::{
    Configuration, Former, InvalidConfiguration, Lineage, MEMBERS_LIMIT, RingEpoch, Share,
};
pub(crate) use group::{
    Doubt, GroupRecord, HeritageId, LogPosition, Origin, Quiet, VOTERS_LIMIT, incarnations,
};
pub(crate) use lookup::{OwnedRange, Owners};
use rendezvous::{Field, Spread};
pub use replicas::{Replicas, UnknownReplicas};
pub(crate) use suspension::Suspension;

/// The owners of every slot under one configuration.
///
/// ```
/// use std::num::NonZeroU16;
/// use rumour::placement::{Configuration, Lineage, Replicas, RingEpoch, Share, Table};
///
/// let one = NonZeroU16::MIN;
/// let member = |incarnation| Share {
///     node: format!("cache-{incarnation}").parse().unwrap(),
///     incarnation,
///     weight: one,
///     zone: String::new(),
/// };
/// let members = (1..=4).map(member).collect();
/// let two = Replicas::Count(NonZeroU16::new(2).unwrap());
/// let lineage = Lineage { founded_ms: 1_700_000_000_000, founder: 1, alone: true };
/// let table = Table::new(&Configuration::new(lineage, RingEpoch::FIRST, two, members)?);
/// assert_eq!(table.owners(rumour::placement::slot_of(b"user:1")).count(), 2);
/// # Ok::<(), rumour::placement::InvalidConfiguration>(())
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    nodes: Vec<NodeId>,
    assignment: Assignment,
    spread: Spread,
}

/// The part of a [`Table`] that a running node keeps. The draws behind it are several times larger.
#[derive(Debug, Clone, PartialEq)]
struct Assignment {
    /// The owners of each slot in rank order, as `per_slot` indices into the members per slot.
    owners: Vec<u8>,
    per_slot: usize,
    /// The slots that each node owns.
    of_node: Vec<SlotSet>,
}

impl Assignment {
    /// Returns the owners of a slot as indices into the member list.
    fn owner_indices(&self, slot: u16) -> &[u8] {
        let first = usize::from(slot) * self.per_slot;
        &self.owners[first..first + self.per_slot]
    }
}

impl Table {
    /// Computes the table. This takes about 100 ms for fifty members and grows linearly, so do not call it on
    /// a latency-sensitive thread.
    #[must_use]
    pub fn new(configuration: &Configuration) -> Self {
        Self::among(configuration.members(), configuration.owners_per_slot())
    }

    /// Computes the table for `per_slot` owners per slot, which must not exceed the number of members.
    fn among(members: &[Share], per_slot: usize) -> Self {
        let zones: BTreeSet<&str> = members.iter().map(|member| &*member.zone).collect();
        let zone_of = |member: &Share| zones.iter().position(|zone| *zone == member.zone).unwrap_or_default();
        let field = Field {
            weights: members.iter().map(|member| f64::from(member.weight.get())).collect(),
            zones: members.iter().map(zone_of).collect(),
        };
        let nodes: Vec<NodeId> = members.iter().map(|member| member.node.clone()).collect();
        let spread = Spread::even(field, &nodes, per_slot);
        let mut owners = Vec::with_capacity(SLOTS * per_slot);
        let mut of_node = vec![SlotSet::none(); nodes.len()];
        let mut draw = spread.draw(per_slot);
        for slot in 0..SLOTS {
            let chosen = draw.choose(slot);
            chosen.iter().for_each(|owner| of_node[usize::from(*owner)].insert(slot as u16));
            owners.extend(chosen);
        }
        Self { nodes, assignment: Assignment { owners, per_slot, of_node }, spread }
    }

    /// Returns the owners of a slot in rank order.
    ///
    /// # Panics
    /// If there is no such slot.
    pub fn owners(&self, slot: u16) -> impl ExactSizeIterator<Item = &NodeId> {
        self.assignment.owner_indices(slot).iter().map(|owner| &self.nodes[usize::from(*owner)])
    }

    /// Returns all members in rank order for a slot: first its owners, then the members that would replace
    /// them.
    ///
    /// # Panics
    /// If there is no such slot.
    pub fn ranking(&self, slot: u16) -> impl Iterator<Item = &NodeId> {
        assert!(usize::from(slot) < SLOTS, "there is no slot {slot}");
        let ranked = self.spread.draw(self.nodes.len()).choose(usize::from(slot)).to_vec();
        ranked.into_iter().map(|member| &self.nodes[usize::from(member)])
    }

    /// Returns whether a node owns a slot.
    ///
    /// # Panics
    /// If there is no such slot.
    #[must_use]
    pub fn owns(&self, node: &NodeId, slot: u16) -> bool {
        self.owners(slot).any(|owner| owner == node)
    }

    /// Returns the slots that a node owns, in ascending order.
    pub fn slots_of(&self, node: &NodeId) -> impl Iterator<Item = u16> {
        let member = self.nodes.iter().position(|member| member == node);
        member.into_iter().flat_map(|member| self.assignment.of_node[member].iter())
    }
}

#[cfg(test)]
mod tests;
