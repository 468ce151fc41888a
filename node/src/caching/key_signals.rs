//! Expiries that may have to be broadcast. They are noticed under a shard's lock, so they are only queued here.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use rumour_crdt::Expiry;
use tokio::sync::Notify;

/// What has happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Expired(Expiry),
    FieldsExpired,
}

/// The queue of one node. Its lock may be taken under any other.
#[derive(Debug, Default)]
pub(crate) struct KeySignals {
    is_notifying: AtomicBool,
    queue: Mutex<Vec<(Bytes, Signal)>>,
    /// Wakes the task that broadcasts.
    pub(crate) arrived: Notify,
}

impl KeySignals {
    /// Returns whether keyspace notifications are on.
    #[inline]
    pub(crate) fn is_notifying(&self) -> bool {
        self.is_notifying.load(Relaxed)
    }

    pub(crate) fn set_notifying(&self, is_notifying: bool) {
        self.is_notifying.store(is_notifying, Relaxed);
    }

    pub(crate) fn push(&self, key: &[u8], signal: Signal) {
        if self.is_notifying() {
            self.queue.lock().push((Bytes::copy_from_slice(key), signal));
            self.arrived.notify_one();
        }
    }

    pub(crate) fn take(&self) -> Vec<(Bytes, Signal)> {
        std::mem::take(&mut self.queue.lock())
    }
}
