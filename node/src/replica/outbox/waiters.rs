//! The trackers that wait for a peer to acknowledge the current state of keys.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use hashbrown::HashTable;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::ack_tracker::AckTracker;
use super::change::Change;

/// Waiters, indexed by the key whose acknowledgement they wait for.
#[derive(Default)]
pub(super) struct Waiters(HashTable<(Bytes, SmallVec<[Waiter; 1]>)>);

struct Waiter {
    /// The first batch that can carry the awaited change, or `None` while the key is still queued.
    from: Option<u64>,
    /// The slot under which the tracker counts the change.
    slot: u16,
    /// A weak reference, because the caller may stop waiting.
    tracker: Weak<AckTracker>,
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a caller still waits for the acknowledgement of `key`.
    pub(super) fn is_awaited(&self, key: &[u8]) -> bool {
        let found = self.0.find(xxh3_64(key), |(other, _)| other == key);
        found.is_some_and(|(_, waiters)| waiters.iter().any(|waiter| waiter.tracker.strong_count() > 0))
    }

    /// Adds a waiter for `key`, which is in flight in batch `from`, or still queued if `from` is `None`.
    pub(super) fn add(&mut self, key: &[u8], from: Option<u64>, slot: u16, tracker: &Arc<AckTracker>) {
        let waiters = self.of(key);
        // Drop abandoned waiters, because a peer may stay disconnected for a long time.
        waiters.retain(|waiter| waiter.tracker.strong_count() > 0);
        waiters.push(Waiter { from, slot, tracker: Arc::downgrade(tracker) });
    }

    fn of(&mut self, key: &[u8]) -> &mut SmallVec<[Waiter; 1]> {
        let entry = self.0.entry(xxh3_64(key), |(other, _)| other == key, |(other, _)| xxh3_64(other));
        &mut entry.or_insert_with(|| (Bytes::copy_from_slice(key), SmallVec::new())).into_mut().1
    }

    /// Records that `keys` are sent in `batch`.
    pub(super) fn board(&mut self, keys: &[(Bytes, Change)], batch: u64) {
        self.each(keys, |from| _ = from.get_or_insert(batch));
    }

    /// Records that `keys` were removed from `batch` again. The batch may still carry an older state of them.
    pub(super) fn alight(&mut self, keys: &[(Bytes, Change)], batch: u64) {
        self.each(keys, |from| *from = from.filter(|from| *from != batch));
    }

    /// Records that no batch sent so far delivers `keys`.
    pub(super) fn rewind(&mut self, keys: &[(Bytes, Change)]) {
        self.each(keys, |from| *from = None);
    }

    fn each(&mut self, keys: &[(Bytes, Change)], set: impl Fn(&mut Option<u64>)) {
        if self.is_empty() {
            return;
        }
        for (key, _) in keys {
            if let Some((_, waiters)) = self.0.find_mut(xxh3_64(key), |(other, _)| other == key) {
                waiters.iter_mut().for_each(|waiter| set(&mut waiter.from));
            }
        }
    }

    /// Removes the waiters for `key` whose change `batch` has delivered, and passes their slots and trackers to
    /// `delivered`.
    pub(super) fn take(&mut self, key: &Bytes, batch: u64, mut delivered: impl FnMut(u16, Weak<AckTracker>)) {
        let Ok(mut found) = self.0.find_entry(xxh3_64(key), |(other, _)| other == key) else { return };
        let (_, waiters) = found.get_mut();
        waiters.retain(|waiter| {
            let is_delivered = waiter.from.is_some_and(|from| from <= batch);
            if is_delivered {
                delivered(waiter.slot, std::mem::take(&mut waiter.tracker));
            }
            !is_delivered
        });
        if waiters.is_empty() {
            found.remove();
        }
    }

    /// Moves the waiters for the whole outbox to `last`, the last key in the queue.
    pub(super) fn await_last(&mut self, last: &Bytes) {
        let mut everything = Vec::new();
        self.0.retain(|(_, waiters)| {
            for waiter in std::mem::take(waiters) {
                match waiter.slot {
                    AckTracker::EVERYTHING => everything.push(Waiter { from: None, ..waiter }),
                    _ => waiters.push(waiter),
                }
            }
            !waiters.is_empty()
        });
        if !everything.is_empty() {
            self.of(last).extend(everything);
        }
    }
}
