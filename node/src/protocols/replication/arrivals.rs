//! The state that a node's receiving channels share: unfinished large batches, and the keys that they bring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::ActorId;
use tokio::sync::Mutex;

use super::messages::Ack;
use super::reassembly::{Incoming, Reassembler};
use crate::base::lock_order;
use crate::replica::Replica;
use crate::replica::outbox::{BatchId, PeerQueue};

/// The size from which sync compares a key before it sends it.
pub(crate) const LARGE_ENTRY_BYTES: usize = 32 * 1024;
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
pub(super) struct Locks<K, T>(lock_order::Mutex<BTreeMap<K, Weak<Mutex<T>>>>);

impl<K, T> Default for Locks<K, T> {
    fn default() -> Self {
        Self(lock_order::Mutex::default())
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

/// Declines a new peer's requests for large keys, and returns the other `wanted` keys. The peer's fill copies each
/// from one near owner. The peer keeps a string's patches meanwhile, and sync adds a collection's new elements.
pub(super) fn leave_to_fill(
    replica: &Replica,
    queue: &PeerQueue,
    link: u64,
    ack: &Ack,
    wanted: &BTreeSet<Bytes>,
) -> BTreeSet<Bytes> {
    let store = &replica.store;
    let mut wanted = wanted.clone();
    // Sync delivers neither evicted nor foreign keys.
    if ack.progress.caught_up.is_none() && !store.has_evicted_keys() {
        let is_copied = |key: &[u8]| {
            !store.slots.is_foreign(key) && store.message_bytes_at(store.position(key)) >= LARGE_ENTRY_BYTES
        };
        wanted.retain(|key| !(is_copied(key) && queue.outbox.lock().omit_wanted(link, key)));
    }
    wanted
}
