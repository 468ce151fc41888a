//! Notices whether keys have changed by anything other than the writes of peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;

use super::{Cause, Listener, ListenerGuard, Reason, Recipient, TrackedKeys};
use crate::base::database::name_of;

/// Watches keys until it is dropped.
pub(crate) struct InterferenceWatch {
    watched: Arc<WatchedKeys>,
    _listener: ListenerGuard,
}

#[derive(Debug)]
struct WatchedKeys {
    keys: BTreeSet<Bytes>,
    is_disturbed: AtomicBool,
}

impl InterferenceWatch {
    pub(crate) fn new<'k>(tracked: &Arc<TrackedKeys>, keys: impl Iterator<Item = &'k [u8]>) -> Self {
        let keys: BTreeSet<Bytes> = keys.map(Bytes::copy_from_slice).collect();
        let prefixes = keys.iter().map(|key| Bytes::copy_from_slice(name_of(key))).collect();
        let watched = Arc::new(WatchedKeys { keys, is_disturbed: AtomicBool::new(false) });
        // Like a peer, it listens only to the changes at this node.
        let listener =
            Listener { inbox: watched.clone(), skips_own: false, prefixes, database: None, is_peer: true };
        Self { watched, _listener: tracked.add(listener) }
    }

    /// Returns whether this node has written a key, or one may have been deleted, evicted or invalidated, or expired.
    pub(crate) fn is_disturbed(&self) -> bool {
        self.watched.is_disturbed.load(SeqCst)
    }
}

impl Recipient for WatchedKeys {
    fn push(&self, key: Bytes, reason: Reason) {
        if reason.cause != Cause::Written && self.keys.contains(&key) {
            self.is_disturbed.store(true, SeqCst);
        }
    }

    fn push_everything(&self, _: Reason) {
        self.is_disturbed.store(true, SeqCst);
    }

    fn note_local_write(&self, key: &[u8]) {
        if self.keys.contains(key) {
            self.is_disturbed.store(true, SeqCst);
        }
    }
}
