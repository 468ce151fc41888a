//! Passes on the removals in slots that this node gives up.
//!
//! If this node has removed tombstones without the majority, and the majority has moved its slots meanwhile, no sync
//! session covers those slots any more. The node therefore keeps their keys and merged writes until it has compared
//! them with an owner's keys. The data that it finds to be removed gets a new tombstone, which replicates.

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{Remover, State};
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::Transfer;
use crate::replica::progress::evidence::DirectAccess;

/// Maximum number of slots in one comparison. Their owner's keys take memory here until it ends.
const COMPARED_LIMIT: usize = 1024;

/// The slots that wait for their comparison.
pub(super) struct FormerSlots {
    slots: SlotSet,
    /// Delays removal until the comparison begins, because the kept keys receive no writes.
    hold: Option<Transfer>,
}

impl State {
    /// Returns the slots in which merged writes stay valid.
    pub(super) fn covered_slots(&self) -> SlotSet {
        self.former.iter().fold(self.coverage.holds.clone(), |holds, former| &holds | &former.slots)
    }
}

impl Remover<'_> {
    /// Handles slots that this node is about to give up. A store that evicts its tombstones records debts instead.
    pub(in crate::replica::state) fn keep_former_slots(&self, given_up: &SlotSet) {
        let may_lack_removals = {
            let watermarks = self.replica.progress().watermarks();
            watermarks.forced() > watermarks.agreed()
        };
        if may_lack_removals && !given_up.is_empty() && !self.replica.store.evicts_tombstones() {
            let former = &mut self.removals.state.lock().former;
            let slots = former.iter().fold(given_up.clone(), |slots, former| &slots | &former.slots);
            self.replica.store.slots.set_former(&slots);
            let hold = self.replica.progress().begin_transfer(Instant::now());
            *former = Some(FormerSlots { slots, hold: Some(hold) });
        }
    }

    /// If there are former slots, returns a guard to hold while they are compared.
    pub(crate) fn hold_for_former_slots(&self) -> Option<Transfer> {
        let hold = self.removals.state.lock().former.as_mut()?.hold.take();
        Some(hold.unwrap_or_else(|| self.replica.progress().begin_transfer(Instant::now())))
    }

    /// Returns a connected owner, and some former slots for which it has every acknowledged write.
    pub(crate) fn next_former_slots(&self) -> Option<(NodeId, SlotSet)> {
        // The sessions that have filled a slot again have also compared it.
        self.release_former_slots(SlotSet::clone);
        let former = self.removals.state.lock().former.as_ref()?.slots.clone();
        let cluster = self.replica.cluster.lock();
        let mut owner = None;
        let is_its = |slot: &u16| {
            let (sources, counting) = cluster.sources(*slot);
            // A former owner may drop the slot at any moment.
            let is_owner = |source: &&NodeId| cluster.owners_among(*slot, std::slice::from_ref(source)) > 0;
            sources[..counting]
                .iter()
                .filter(is_owner)
                .any(|source| owner.get_or_insert_with(|| source.clone()) == source)
        };
        let slots = former.iter().filter(is_its).take(COMPARED_LIMIT).collect();
        Some((owner?, slots))
    }

    /// Releases the keys of the former slots that `select` returns. Its argument is the slots that this node serves.
    pub(crate) fn release_former_slots(&self, select: impl FnOnce(&SlotSet) -> SlotSet) {
        let slot_state = self.replica.slot_state.lock();
        let released = {
            let state = &mut *self.removals.state.lock();
            let Some(former) = &mut state.former else { return };
            let released = &former.slots & &select(&slot_state.serves);
            let left = &former.slots & &!&released;
            former.slots.clone_from(&left);
            state.former.take_if(|_| left.is_empty());
            // A released key must not count as removed, so its merged writes go first.
            self.replica.progress().merged().retain(&state.covered_slots());
            self.replica.store.slots.set_former(&left);
            released
        };
        self.replica.counters.former_slots_compared.add(released.len() as u64);
        self.replica.departing.lock().note_shown(&(&released & &!&slot_state.holds));
    }
}
