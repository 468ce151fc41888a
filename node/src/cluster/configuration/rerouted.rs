//! Decides which new owners can stand for a quorum write that has gone only to the former owners of its slots.

use std::collections::{BTreeMap, BTreeSet};

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

use super::{ClusterConfig, ConfigProgress};
use crate::base::consistency::Consistency;
use crate::cluster::placement::{Configuration, RingEpoch};
use crate::cluster::slot_set::SlotSet;

/// Changes that a majority of the former owners holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReroutedWrite {
    /// The configuration that has moved the slots.
    placed: RingEpoch,
    slots: SlotSet,
    pub(crate) holders: BTreeSet<u64>,
    pub(crate) new_owners: BTreeSet<u64>,
}

impl ClusterConfig {
    /// Returns the changes that have not reached `level`, once the former owners hold them all. `acknowledged` has the
    /// changed slots with the peers that hold their changes.
    pub(crate) fn find_rerouted(
        &self,
        level: Consistency,
        acknowledged: &[(u16, BTreeMap<u64, ConfigProgress>)],
    ) -> Option<ReroutedWrite> {
        let owners = self.owners.as_ref()?;
        let placed = owners.placed();
        let mut write = ReroutedWrite {
            placed,
            slots: SlotSet::none(),
            holders: BTreeSet::new(),
            new_owners: BTreeSet::new(),
        };
        for (slot, by) in
            acknowledged.iter().filter(|(slot, by)| !self.tally_copies(level, *slot, by).is_reached())
        {
            let has_write = |node: &u64| *node == self.me.incarnation || by.contains_key(node);
            let former = owners.former_of_slot(*slot).map(|owner| owner.incarnation);
            let holders = former.clone().filter(|node| has_write(node) && self.is_held_by(*slot, *node));
            if holders.clone().count() < Consistency::Quorum.needed(former.len()).max(1) {
                return None;
            }
            write.slots.insert(*slot);
            write.holders.extend(holders);
            let members = self.members().iter().map(|member| member.incarnation);
            write.new_owners.extend(members.filter(|node| !has_write(node) && self.has_gained(*node, *slot)));
        }
        (!write.new_owners.is_empty()).then_some(write)
    }

    /// Returns whether an owner that has agreed to include `write` receives its changes in a slot in that way.
    pub(crate) fn copies_write(&self, write: &ReroutedWrite, owner: u64, slot: u16) -> bool {
        self.placed() == Some(write.placed) && write.slots.contains(slot) && self.has_gained(owner, slot)
    }

    /// Makes this node catch up only with data that is read after `clock`. Returns `false` if it is too late for that.
    pub(crate) fn postpone_catch_up(&mut self, write: &ReroutedWrite, clock: Hlc) -> bool {
        let is_in_time = self.placed() <= Some(write.placed)
            && self.progress.caught_up < Some(write.placed)
            && self.filled.as_ref().is_none_or(|filled| (filled & &write.slots).is_empty());
        if is_in_time {
            self.progress.read_after = self.progress.read_after.max(clock);
        }
        is_in_time
    }

    /// Returns whether the sessions with the holders of a write have covered its slots so far. A majority of each
    /// slot's former owners had the write, so one of them keeps it unless as many lose the slot.
    pub(crate) fn is_still_held(&self, write: &ReroutedWrite) -> bool {
        let Some(owners) = self.owners.as_ref().filter(|owners| owners.placed() == write.placed) else {
            return false;
        };
        let stays_with_a_holder = |slot: u16| {
            let former = owners.former_of_slot(slot).map(|owner| owner.incarnation);
            let majority = Consistency::Quorum.needed(former.len());
            former.filter(|node| write.holders.contains(node) && !self.owns(*node, slot)).count() < majority
        };
        write.slots.iter().all(stays_with_a_holder)
            || write.holders.iter().all(|holder| self.stands(*holder).released < Some(write.placed))
    }

    fn placed(&self) -> Option<RingEpoch> {
        self.configuration().map(Configuration::placed)
    }

    fn has_gained(&self, node: u64, slot: u16) -> bool {
        let Some(owners) = &self.owners else { return false };
        self.owns(node, slot) && !owners.former_of_slot(slot).any(|owner| owner.incarnation == node)
    }
}
