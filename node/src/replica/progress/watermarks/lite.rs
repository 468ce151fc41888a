//! The part of [lite nodes](crate::base::lite) in the watermarks.
//!
//! They have no row, so they can come and go without changing the set of owners that must agree. A connected one holds
//! this node's watermark back until its writes are delivered. A disconnected one never delivers them.

use rumour_crdt::{ActorId, Hlc};

use super::Watermarks;

impl Watermarks {
    /// Sets the connected lite nodes. `clock` is the local time.
    pub(crate) fn track_lite(&mut self, connected: &[ActorId], clock: Hlc) {
        for gone in Vec::from_iter(self.lite.keys().copied().filter(|actor| !connected.contains(actor))) {
            self.retire(gone, clock);
        }
        for actor in connected {
            if self.ended.remove(actor).is_some() {
                self.held.remove(actor);
            }
            self.lite.entry(*actor).or_insert(clock);
            self.alone = false;
        }
    }

    /// Drops the owners that are neither members nor reachable. A lite node publishes no rows, so no peer reports to it
    /// which of them have ended.
    pub(crate) fn drop_former_members(&mut self, is_member: impl Fn(ActorId) -> bool) {
        let is_former = |actor: &ActorId| !is_member(*actor) && !self.is_owner_reachable(*actor);
        for actor in Vec::from_iter(self.owners.keys().copied().filter(is_former)) {
            self.owners.remove(&actor);
            self.asked.remove(&actor);
        }
    }

    /// Returns the time before which no connected lite node has writes left to deliver.
    pub(super) fn lite_watermark(&self) -> Hlc {
        let held = |actor: &ActorId| self.held.get(actor).copied().unwrap_or_default();
        self.lite.iter().map(|(actor, connected)| held(actor).max(*connected)).min().unwrap_or(Hlc::MAX)
    }
}
