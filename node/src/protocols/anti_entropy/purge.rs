//! Applies a debt to this node's copies. A counter or collection that lacks a write may have others that no peer has, so
//! it first gets the chance to merge the other owners' copies.

use std::time::Duration;

use rumour_crdt::reconcile::Position;
use tokio::time::{Instant, sleep};

use super::SyncService;
use crate::base::worker;
use crate::cluster::slot_set::SlotSet;
use crate::replica::store::{PurgeScope, Purged};

/// Number of copies that are read from disk and from the other owners together.
const COPIES_PER_BATCH: usize = 256;
/// How long one purge may read copies. The debtor waits three times as long for its reply.
const READING_LIMIT: Duration = Duration::from_secs(20);
/// How long one purge waits for a disconnected owner that may have the writes. After a partition, the links return one
/// by one.
const RECONNECTION_LIMIT: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

impl SyncService {
    /// Drops the copies in these slots that lack a write for which a debt stands.
    pub(super) async fn purge(&self, slots: &SlotSet, scope: &PurgeScope<'_>) -> Purged {
        let store = &self.replica.store;
        let mut purged = Purged::default();
        let mut undecided = Vec::new();
        for slots in Vec::from_iter(slots.iter()).chunks(self.slots_per_step()) {
            slots.iter().for_each(|slot| undecided.extend(store.purge_slot(*slot, scope, &mut purged)));
            worker::yield_between_steps().await;
        }

        let began = Instant::now();
        let mut rest = &undecided[..];
        while !rest.is_empty() && began.elapsed() < READING_LIMIT {
            let mut batch = Vec::from(&rest[..rest.len().min(COPIES_PER_BATCH)]);
            let _pinned = self.replica.load_for_peer(&mut batch, |at| *at).await;
            self.complete_copies(&batch, scope, began + RECONNECTION_LIMIT).await;
            batch.iter().for_each(|at| store.purge_key(*at, scope, &mut purged));
            rest = &rest[batch.len()..];
            worker::yield_between_steps().await;
        }
        for batch in rest.chunks(COPIES_PER_BATCH) {
            batch.iter().for_each(|at| store.purge_key(*at, scope, &mut purged));
            worker::yield_between_steps().await;
        }
        purged
    }

    /// Merges the other owners' copies into those that lack a write. Waits for absent owners until `patient_until`.
    async fn complete_copies(&self, batch: &[Position], scope: &PurgeScope<'_>, patient_until: Instant) {
        let lacking = || batch.iter().filter_map(|at| self.replica.store.outdated_key(*at, scope));
        let is_done = || lacking().next().is_none();
        let may_reconnect = || {
            let is_any_absent = batch.iter().any(|at| self.replica.progress().has_absent_holder(at.slot));
            is_any_absent && Instant::now() < patient_until
        };
        let has_missed_owner = may_reconnect();
        self.reads.merge_copies(&Vec::from_iter(lacking()), is_done).await;
        if has_missed_owner && !is_done() {
            while may_reconnect() {
                sleep(RECHECK_INTERVAL).await;
            }
            self.reads.merge_copies(&Vec::from_iter(lacking()), is_done).await;
        }
    }
}
