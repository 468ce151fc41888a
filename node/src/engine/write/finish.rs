//! The steps that follow each write of this node's clients: notification, replication and eviction.

use std::sync::Arc;

use rumour_crdt::WriteRecord;

use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::replica::ChangeCause;
use crate::replica::outbox::{AckTracker, OutboundChange, Priority};
use crate::replica::store::Changing;

/// The effect of a write on its key.
pub(in crate::engine) enum WriteEffect<'a> {
    /// The change is not encoded yet. `None` means that nothing has changed.
    Change(Option<OutboundChange>),
    /// Like `Change`, but it matters only to the other owners.
    Silent(Option<OutboundChange>),
    /// The key was changed in place.
    Record { slot: u16, record: WriteRecord<'a> },
    /// Like `Record`, but it matters only to the other owners.
    SilentRecord { slot: u16, record: WriteRecord<'a> },
    /// The key is foreign, and only the owners' logs will have its value.
    Unstored { slot: u16, record: WriteRecord<'a>, routing: u64 },
}

impl Engine {
    /// Notifies what depends on the key, logs the write for the other owners, and evicts if the store has grown.
    /// `changing` must have been held since before the write got its stamp, and no shard may be locked.
    // Most callers pass one variant, so inlining removes the other arms.
    #[inline(always)]
    pub(in crate::engine) fn finish_write(
        &self,
        key: &[u8],
        written: WriteEffect<'_>,
        changing: Changing<'_>,
    ) {
        let notify = || self.inner.on_change(key, ChangeCause::Write { listener: self.listener });
        match written {
            WriteEffect::Change(None) => {
                self.inner.store.access_hints().hint_unchanged(key);
                self.replicate(key, None);
            }
            WriteEffect::Silent(change) => self.replicate(key, change),
            WriteEffect::Change(change) => {
                notify();
                self.replicate(key, change);
            }
            WriteEffect::Record { slot, record } => {
                notify();
                self.replicate_record(key, slot, record);
            }
            WriteEffect::SilentRecord { slot, record } => self.replicate_record(key, slot, record),
            WriteEffect::Unstored { slot, record, routing } => {
                // A client that is notified can find the value only in the logs.
                self.inner.log_unstored(key, slot, record, routing);
                notify();
                self.remember(|| slot);
            }
        }
        // Eviction spares the keys of a shard in which a change is not logged yet.
        drop(changing);
        self.inner.store.keep_within_limit();
    }

    /// Queues a change for the other owners without recording it as a client-visible write.
    pub(in crate::engine) fn replicate(&self, key: &[u8], change: Option<OutboundChange>) {
        let tracker = self.tracker_for(key);
        if change.is_some() {
            self.note_cascade(key, tracker);
        }
        // A write that changes nothing here may still be missing on other owners. They must hold the state
        // before the write counts as done.
        let is_doubted = || tracker.is_some_and(|tracker| tracker.take_diverged(key));
        if let Some(change) = change.or_else(|| is_doubted().then_some(OutboundChange::Whole)) {
            self.inner.log_change(
                key,
                &change,
                priority_of(tracker, self.inner.store.slots.is_foreign(key)),
                tracker,
            );
            self.remember(|| slot_of(key));
        }
    }

    /// Like [`replicate`](Self::replicate), for the record of a write to a key in `slot`.
    fn replicate_record(&self, key: &[u8], slot: u16, record: WriteRecord<'_>) {
        let tracker = self.tracker_for(key);
        self.note_cascade(key, tracker);
        let priority = priority_of(tracker, self.inner.store.slots.is_foreign_slot(slot));
        self.inner.log_record(key, slot, record, priority, tracker);
        self.remember(|| slot);
    }

    #[inline(always)]
    fn note_cascade(&self, key: &[u8], tracker: Option<&Arc<AckTracker>>) {
        if let Some(tracker) = tracker.filter(|_| self.inner.namespaces.now().cascades_key(key)) {
            tracker.cascade(slot_of(key));
        }
    }
}

fn priority_of(tracker: Option<&Arc<AckTracker>>, is_foreign: bool) -> Priority {
    match tracker {
        Some(_) => Priority::Awaited,
        // An owner that receives the change may evict it before a temporarily unreachable owner can request it.
        None if is_foreign => Priority::Foreign,
        None => Priority::Normal,
    }
}
