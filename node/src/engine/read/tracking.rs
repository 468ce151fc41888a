//! What the Redis port needs in order to track the keys that its clients cache.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::engine::Engine;
use crate::replica::tracking::{Inbox, ListenerGuard};

/// Identifies what a read of a key shows. Nodes with equal versions give the same replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShownVersion {
    /// The version of the entry, or zero for a key without a value.
    entry: u64,
    /// The number of live fields of a hash, whose expiry does not change the entry's version.
    fields: usize,
}

impl Engine {
    /// Returns the number of change notices received from peers.
    pub(crate) fn notices(&self) -> u64 {
        self.inner.tracked.notices()
    }

    /// Notifies a listener of the next change to `key`. Returns `false` if this node might miss that change.
    /// For a foreign key, `fetched_after` is the count of [notices](Self::notices) before the key was
    /// fetched, or `None` if it was not fetched.
    pub(crate) fn track(&self, key: &[u8], fetched_after: Option<u64>, listening: &ListenerGuard) -> bool {
        listening.track(key);
        self.inner.store.serves(key)
            || fetched_after.is_some_and(|notices| !self.inner.tracked.has_notice_after(key, notices))
    }

    /// Reports the next change of `key` to a peer that polls for changes.
    pub(crate) fn track_for_peer(&self, incarnation: u64, key: &[u8]) {
        self.inner.subscriptions.lock().track(incarnation, std::iter::once(key));
    }

    /// Returns the number of keys whose next change some client or peer awaits.
    pub(crate) fn count_tracked_keys(&self) -> usize {
        self.inner.tracked.count()
    }

    /// Attributes later writes through this handle to `listening`.
    pub(crate) fn write_as(&mut self, listening: Option<&ListenerGuard>) {
        self.listener = listening.map(|listening| listening.id);
    }

    /// Notifies `inbox` of every change at this node that is not made through this handle.
    pub(crate) fn listen_to_others(&mut self, inbox: Arc<Inbox>) -> ListenerGuard {
        let listening = self.inner.tracked.listen_to_others(inbox);
        self.write_as(Some(&listening));
        listening
    }

    /// Returns the local version of a key. This does not count as a lookup or an access.
    pub(crate) fn shown_version(&self, key: &[u8]) -> ShownVersion {
        let now_ms = self.now_ms();
        let shown = self.inner.store.peek(key, now_ms, |entry| {
            let fields = entry.map().map_or(0, |fields| fields.count(now_ms));
            entry.kind(now_ms).map(|_| ShownVersion { entry: entry.version(), fields })
        });
        shown.flatten().unwrap_or_default()
    }
}
