//! Follows the configuration: which slots this node holds, and where its writes go.

use bytes::Bytes;
use rumour_crdt::{ActorId, Merged};
use tokio::time::Instant;

use super::Replica;
use crate::base::lite::is_lite;
use crate::cluster::placement::Configuration;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::replica::report::conflicts::overwriter;
use crate::replica::report::status::SlotsStatus;
use crate::replica::tracking::Cause;

impl Replica {
    /// Applies a change in which nodes hold which slots. `is_handed_over` says whether the owners were already
    /// offered the slots that this node gives up.
    pub(crate) fn apply_configuration(&self, is_handed_over: bool) {
        // Held throughout, so that an older state never replaces a newer one.
        let mut slot_state = self.slot_state.lock();
        let (new, routes, undrained) = {
            let cluster = self.cluster.lock();
            (cluster.slot_state(), cluster.routes(), cluster.pending_drain().map(|(_, slots)| slots.clone()))
        };
        {
            let mut departing = self.departing.lock();
            departing.undrained = undrained;
            departing.is_rerouting = true;
        }
        self.progress().set_partial_ownership(routes.is_some());
        if self.fanout.route(&self.node, routes) {
            self.departing.lock().rerouted_at = Some(Instant::now());
            self.foreign_copies().note_undelivered();
            self.store_unstored();
            // These keys were not queued for their new owners, whose queues would look as if they had delivered them.
            self.foreign_copies().resend_waiting_copies();
        }
        self.remover().expect_new_members();
        self.departing.lock().is_rerouting = false;
        let lineage = self.cluster.lock().configuration().map(Configuration::lineage);
        if new == *slot_state {
            self.remover().follow_slots(lineage, &new.holds);
            return;
        }
        let gained = &new.holds & &!&slot_state.holds;
        if !gained.is_empty() {
            let has_outage = self.has_outage();
            self.store.gain_slots(&gained, self.clock.send_time());
            {
                let mut filling = self.filling.lock();
                filling.gain(&gained);
                let clock = self.clock.send_time();
                self.store.move_protection().follow_move(!has_outage, &filling.gained, clock);
            }
            self.progress().handle_gained_slots();
        }
        let given_up = &slot_state.holds & &!&new.holds;
        self.remover().keep_former_slots(&given_up);
        // The store may discard a write to a slot that it no longer holds, so such writes must first stop counting.
        self.remover().follow_slots(lineage, &(&slot_state.holds & &new.holds));
        self.store.slots.hold(&new.holds, &new.serves);
        self.remover().follow_slots(lineage, &new.holds);
        // This node receives no more changes for the slots that it has given up.
        self.tracked.all_changed(self.reason(Cause::Unknown));
        self.loading.stale.retain(|key| self.store.slots.serves(key));
        if !is_handed_over && !given_up.is_empty() {
            // No owner was offered these keys. If this node has only just learned its configuration, they are
            // queued only for the peers that it had connected to.
            let (foreign_copies, _) = self.store.foreign_copies(0, usize::MAX);
            let written = foreign_copies.into_iter().filter(|key| given_up.contains(slot_of(key)));
            self.departing.lock().unsent.extend(written);
        }
        if is_handed_over && !given_up.is_empty() {
            let missed = self.missed_by_owners(&given_up);
            let mut departing = self.departing.lock();
            departing.unsent.extend(missed);
            departing.note_shown(&given_up);
        }
        *slot_state = new;
    }

    /// Returns the keys in slots that this node gives up whose writes may have been left to sync.
    ///
    /// This node's next repair with an owner no longer covers these slots, but confirms all its writes. If
    /// keys are evicted, the other owners would then take the missing keys for evicted ones, and never send them.
    fn missed_by_owners(&self, given_up: &SlotSet) -> Vec<Bytes> {
        let mut missed = Vec::new();
        for slot in given_up.iter().filter(|_| self.store.has_evicted_keys()) {
            let Some(after) = self.fanout.missed_after(slot) else { continue };
            let is_later = |key: &Bytes| {
                self.store.newest_at(self.store.position(key)).iter().any(|stamp| stamp.time > after)
            };
            missed.extend(self.store.record_keys(slot).into_iter().filter(is_later));
        }
        missed
    }

    /// Returns whether an apparent merge conflict is a plain overwrite. A node that sets a key that it does
    /// not own does not read the key first.
    pub(crate) fn is_overwrite(&self, key: &[u8], merged: &Merged) -> bool {
        overwriter(merged, self.clock.now_ms()).is_some_and(|writer| self.sets_blindly(key, writer))
    }

    /// Returns whether `writer` does not hold a key, so that its plain sets have seen no earlier write.
    fn sets_blindly(&self, key: &[u8], writer: ActorId) -> bool {
        let cluster = self.cluster.lock();
        is_lite(writer.get()) || cluster.is_partial() && !cluster.is_held_by(slot_of(key), writer.get())
    }

    pub(crate) fn slots_status(&self) -> SlotsStatus {
        let slot_state = self.slot_state.lock().clone();
        let (owned, is_partial) = {
            let cluster = self.cluster.lock();
            (cluster.owners().map(|owners| owners.slots_of(self.incarnation)), cluster.is_partial())
        };
        let is_settled = owned.as_ref() == Some(&slot_state.holds) && slot_state.serves == slot_state.holds;
        SlotsStatus {
            owned: owned.map_or(0, |owned| owned.len() as u64),
            held: slot_state.holds.len() as u64,
            served: slot_state.serves.len() as u64,
            moving: is_partial && !is_settled,
            strays: self.count_foreign_copies() as u64,
            near_copies: self.near.as_ref().map_or(0, |near| near.copies().len() as u64),
            near_hits: self.counters.near_hits.get(),
            fetched: self.counters.fetched.get(),
        }
    }
}
