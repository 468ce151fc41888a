//! Reads of keys that other nodes own, served from near copies. A near copy is put into the store as if it
//! had just been fetched, so all commands work on it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Replica;
use crate::base::database::{JOURNAL, database_of};
use crate::base::lock_order::{Mutex, MutexGuard, rank};
use crate::replica::store::Delivery;
use crate::replica::tracking::near_copies::NearCopies;
use crate::replica::tracking::{Inbox, ListenerGuard, TrackedKeys};

/// The near copies, and the change notices that invalidate them.
pub(crate) struct Near {
    copies: Mutex<NearCopies, rank::NearCopies>,
    inbox: Arc<Inbox>,
    listening: ListenerGuard,
}

impl Near {
    pub(crate) fn new(bytes_limit: usize, tracked: &Arc<TrackedKeys>) -> Self {
        let inbox = Arc::<Inbox>::default();
        let listening = tracked.listen(inbox.clone(), false, None, Vec::new());
        Self { copies: Mutex::new(NearCopies::new(bytes_limit)), inbox, listening }
    }

    /// Applies the pending notices, and returns the remaining copies.
    pub(crate) fn copies(&self) -> MutexGuard<'_, NearCopies> {
        let mut copies = self.copies.lock();
        self.inbox.take().into_iter().for_each(|changed| copies.drop_changed(changed));
        copies.take_dropped().for_each(|key| self.listening.untrack(&key));
        copies
    }
}

impl Replica {
    /// Puts the near copy of a pinned key into the store, if there is one. Returns the version that its owner
    /// has.
    pub(crate) fn read_near(&self, key: &Bytes) -> Option<u64> {
        let entry = self
            .near
            .as_ref()
            .filter(|_| self.store.slots.is_foreign(key))?
            .copies()
            .get(key, Instant::now())?;
        let version = entry.version();
        self.apply_observed(key, entry, self.clock.due_ms(), Delivery::AsHeld);
        self.counters.near_hits.add(1);
        Some(version)
    }

    /// Considers keeping a near copy of the `version` that an owner returned. `notices` is the notice count
    /// at the time of the request.
    pub(crate) fn keep_near(&self, key: &Bytes, version: u64, notices: u64) {
        // Changes to the journal produce no notices.
        let Some(near) =
            self.near.as_ref().filter(|_| self.store.slots.is_foreign(key) && database_of(key) != JOURNAL)
        else {
            return;
        };
        let mut copies = near.copies();
        if !copies.fetched(key) {
            return;
        }
        // Track the key first: later changes then produce a notice, and earlier changes are detected below.
        near.listening.track(key);
        self.store.peek(key, self.clock.due_ms(), |entry| {
            if entry.version() == version
                && entry.is_visible()
                && !self.tracked.has_notice_after(key, notices)
            {
                // The key may share its memory with the other keys of its request.
                copies.insert(&Bytes::copy_from_slice(key), entry, Instant::now());
            }
        });
        if !copies.contains(key) {
            near.listening.untrack(key);
        }
    }
}
