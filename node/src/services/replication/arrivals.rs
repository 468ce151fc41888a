//! The state that a node's receiving channels share: unfinished large batches, and the keys that they bring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::ActorId;
use tokio::sync::Mutex;

use super::messages::Ack;
use super::reassembly::{Incoming, Reassembler};
use crate::replica::outbox::BatchId;

/// How long both sides keep an interrupted batch. The sender delays the removal of tombstones meanwhile.
pub(super) const RESUME_WITHIN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Arrivals {
    /// Each peer's latest resumable batch, locked by the channel that receives it.
    pub(super) batches: Locks<ActorId, Arrival>,
    /// The large keys, each locked by the channel that receives it.
    pub(super) keys: Locks<Bytes, ()>,
}

/// The progress of one frame, from its first part to its answer.
#[derive(Default)]
pub(super) struct Arrival {
    /// `None` unless the frame can be resumed.
    pub(super) id: Option<BatchId>,
    pub(super) parts: usize,
    pub(super) joiner: Reassembler,
    pub(super) decoded: Option<Incoming>,
    pub(super) answer: Option<Answer>,
}

/// A frame's acknowledgement unless it was rejected, and the keys that must be sent whole.
pub(super) type Answer = (Option<Ack>, BTreeSet<Bytes>);

/// Locked values, each of which exists only while a task refers to it.
pub(super) struct Locks<K, T>(parking_lot::Mutex<BTreeMap<K, Weak<Mutex<T>>>>);

impl<K, T> Default for Locks<K, T> {
    fn default() -> Self {
        Self(parking_lot::Mutex::default())
    }
}

impl<K: Ord, T: Default> Locks<K, T> {
    pub(super) fn of(&self, key: K) -> Arc<Mutex<T>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }
}
