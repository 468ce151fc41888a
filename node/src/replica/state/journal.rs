//! The state derived from the [journal]: which keys wait to be written to their source, and which cached
//! values may be older than those writes.

use std::sync::Arc;

use rumour_crdt::{Entry, Stamp};
use tokio::time::Instant;

use super::Replica;
use crate::base::database::database_of;
use crate::replica::source::{AttachedSource, WriteMode, journal};

impl Replica {
    pub(crate) fn journal(&self) -> Journal<'_> {
        Journal { replica: self }
    }
}

/// Finds the sources of a replica's keys, and follows their journal.
pub(crate) struct Journal<'a> {
    replica: &'a Replica,
}

impl<'a> Journal<'a> {
    /// Returns the source of a key. Only database 0 has sources.
    #[inline]
    pub(crate) fn source_of(&self, key: &[u8]) -> Option<&'a Arc<AttachedSource>> {
        self.replica.attached.iter().find(|source| {
            key.starts_with(source.prefix.as_bytes())
                && database_of(key) == 0
                && *self.replica.namespaces.now().of(key) == source.namespace
        })
    }

    pub(crate) fn is_source_of(&self, source: &Arc<AttachedSource>, key: &[u8]) -> bool {
        self.source_of(key).is_some_and(|its| Arc::ptr_eq(its, source))
    }

    /// Returns the source of a key, if writes are sent to that source.
    #[inline]
    pub(crate) fn written_source_of(&self, key: &[u8]) -> Option<&'a Arc<AttachedSource>> {
        self.source_of(key).filter(|source| source.settings.mode != WriteMode::Never)
    }

    /// Returns the journal entry for a key.
    pub(crate) fn journal_of(&self, key: &[u8]) -> Option<Entry> {
        self.replica.store.peek(&journal::key_for(key), self.replica.clock.due_ms(), Entry::clone)
    }

    /// Returns whether a load that began at `stamp` may have missed a write.
    pub(crate) fn is_void(&self, key: &[u8], stamp: Stamp) -> bool {
        self.written_source_of(key)
            .and_then(|_| self.journal_of(key))
            .is_some_and(|entry| journal::voids(&entry, stamp))
    }

    /// Warns if a write from a peer or a snapshot waits for a source that this node does not write to.
    pub(crate) fn check_writable(&self, key: &[u8], entry: &Entry) {
        if journal::unwritten(entry).is_some() && self.written_source_of(key).is_none() {
            let stranded = &self.replica.counters.stranded_writes;
            stranded.add(1);
            // Log only when the count has doubled.
            if stranded.get().is_power_of_two() {
                tracing::warn!(
                    key = %key.escape_ascii(),
                    so_far = stranded.get(),
                    "a write is queued for a source that this node does not write to: configure that source \
                     with write = \"behind\" on all nodes"
                );
            }
        }
    }

    /// Updates the dirty set and invalidates an outdated cached value after a key or its journal entry has
    /// changed. Each owner reaches the same result independently, in whichever order the two changes arrive.
    #[inline]
    pub(crate) fn on_journal_change(&self, key: &[u8]) {
        let Some(source) = self.written_source_of(key) else { return };
        let entry = {
            let mut dirty = source.dirty.lock();
            let entry = self.journal_of(key);
            match entry.as_ref().and_then(journal::unwritten) {
                Some(value) => dirty.insert(key, value.map_or(0, |value| value.len()), Instant::now()),
                None => dirty.remove(key),
            }
            entry
        };
        let store = &self.replica.store;
        if let Some(entry) = entry
            && !store.slots.is_foreign(key)
        {
            store.invalidate_if(key, self.replica.clock.due_ms(), |cached| journal::voids(&entry, cached));
        }
    }
}
