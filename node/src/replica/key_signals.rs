//! Expiries that may have to be broadcast. They are noticed under a shard's lock, so they are only queued here.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use rumour_crdt::Expiry;
use tokio::sync::Notify;

use crate::base::lock_order::Mutex;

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
    queue: Mutex<Queue>,
    /// Wakes the task that broadcasts.
    pub(crate) arrived: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    ready: Vec<(Bytes, Signal)>,
    /// A thread has at most one, and so does a key, because its writer locks its slot.
    deferrals: Vec<Deferral>,
}

/// The expiries of what a running command has written, which must follow that command's events.
#[derive(Debug)]
struct Deferral {
    key: Bytes,
    /// The expiry times that cannot belong to the key's earlier value.
    ends_ms: Range<u64>,
    signals: Vec<Signal>,
}

impl Deferral {
    fn covers(&self, key: &[u8], signal: Signal) -> bool {
        let is_new = match signal {
            Signal::Expired(expiry) => expiry.at_ms.is_some_and(|at_ms| self.ends_ms.contains(&at_ms)),
            Signal::FieldsExpired => true,
        };
        is_new && self.key == key
    }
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
        if !self.is_notifying() {
            return;
        }
        let mut queue = self.queue.lock();
        if let Some(deferral) = queue.deferrals.iter_mut().find(|it| it.covers(key, signal)) {
            deferral.signals.push(signal);
            return;
        }
        queue.ready.push((Bytes::copy_from_slice(key), signal));
        drop(queue);
        self.arrived.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<(Bytes, Signal)> {
        std::mem::take(&mut self.queue.lock().ready)
    }

    /// Holds back the expiries of a key's fields, and of its value within `ends_ms`, until [`resume`](Self::resume).
    pub(crate) fn defer(&self, key: &[u8], ends_ms: Range<u64>) {
        let deferral = Deferral { key: Bytes::copy_from_slice(key), ends_ms, signals: Vec::new() };
        self.queue.lock().deferrals.push(deferral);
    }

    pub(crate) fn has_deferred(&self, key: &[u8]) -> bool {
        self.queue.lock().deferrals.iter().any(|it| it.key == key && !it.signals.is_empty())
    }

    pub(crate) fn resume(&self, key: &[u8]) {
        let mut queue = self.queue.lock();
        let Some(at) = queue.deferrals.iter().position(|it| it.key == key) else { return };
        let Deferral { key, signals, .. } = queue.deferrals.swap_remove(at);
        if !signals.is_empty() {
            queue.ready.extend(signals.into_iter().map(|signal| (key.clone(), signal)));
            drop(queue);
            self.arrived.notify_one();
        }
    }
}
