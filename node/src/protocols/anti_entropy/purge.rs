//! Applies a debt to this node's copies. A counter or collection that lacks a write may have others that no peer has, so
//! it first gets the chance to merge the other owners' copies.

use std::time::Duration;

use rumour_crdt::reconcile::Position;
use tokio::time::Instant;

use super::SyncService;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::base::worker;
use crate::cluster::slot_set::SlotSet;
use crate::replica::store::{Pinned, PurgeScope, Purged};

/// Number of copies that are read from disk and from the other owners together.
const COPIES_PER_BATCH: usize = 256;
/// How long one purge may read copies. The debtor waits three times as long for its reply.
const READING_LIMIT: Duration = Duration::from_secs(20);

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

        let reading_ends = Instant::now() + READING_LIMIT;
        for batch in undecided.chunks(COPIES_PER_BATCH) {
            let _pinned =
                if Instant::now() < reading_ends { self.complete_copies(batch, scope).await } else { None };
            batch.iter().for_each(|at| store.purge_key(*at, scope, &mut purged));
            worker::yield_between_steps().await;
        }
        purged
    }

    /// Loads the copies that are on disk, and merges the other owners' copies into those that lack a write.
    async fn complete_copies(&self, batch: &[Position], scope: &PurgeScope<'_>) -> Option<Pinned<'_>> {
        let pinned = self.replica.load_positions(batch).await;
        let lacking =
            Vec::from_iter(batch.iter().filter_map(|at| self.replica.store.outdated_key(*at, scope)));
        if !lacking.is_empty() {
            self.reads.merge_copies(&lacking, Instant::now() + REPLY_TIMEOUT).await;
        }
        pinned
    }
}
