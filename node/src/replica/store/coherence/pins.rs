//! Pins the keys that running requests use. They are not evicted, and entries that arrive for them are kept
//! until a recall has evaluated them.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use hashbrown::HashTable;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Hlc};

use super::unproven::Unproven;
use crate::base::lock_order::Mutex;
use crate::replica::store::Store;

/// The capacity that the table keeps after a request with many keys.
const KEPT_CAPACITY: usize = 2048;

/// Maximum number of removed versions that a pin remembers. The pin of a hot key may never end.
const REMOVED_LIMIT: usize = 8;

/// The pinned keys of a store, by their hashes.
#[derive(Default)]
pub(in crate::replica::store) struct Pins {
    pins: Mutex<HashTable<Pin>>,
    /// The number of pinned keys, which can be read without the lock.
    len: AtomicUsize,
}

#[derive(Default)]
pub(in crate::replica::store) struct Pin {
    hash: u64,
    users: usize,
    /// Boxed, because most pins never have one.
    pub(in crate::replica::store) unproven: Option<Box<Unproven>>,
    /// The local time at which the owners were asked and none had the key. A write may then recreate the key
    /// from empty.
    pub(in crate::replica::store) absent_since: Option<Hlc>,
    /// The versions of the latest entries that were evicted or purged despite the pin, and have not arrived again.
    pub(in crate::replica::store) removed: Vec<u64>,
    /// The version of the foreign copy when an owner acknowledged it, and the pin kept it from being released.
    pub(in crate::replica::store) acknowledged: Option<u64>,
    /// The version of the foreign copy when it last consisted only of its owners' replies to reads.
    pub(in crate::replica::store) fetched: Option<u64>,
}

/// A key whose last pin has ended, with the versions at which its foreign copy may be released.
pub(crate) struct EndedPin {
    /// The key's index among those that were unpinned.
    pub(crate) index: usize,
    pub(crate) acknowledged: Option<u64>,
    pub(crate) fetched: Option<u64>,
}

/// Keeps keys pinned until it is dropped.
pub(crate) struct Pinned<'a> {
    store: &'a Store,
    hashes: Vec<u64>,
}

impl Pins {
    /// Calls `visit` if the key is pinned.
    #[inline]
    pub(in crate::replica::store) fn with<R>(
        &self,
        hash: u64,
        visit: impl FnOnce(&mut Pin) -> R,
    ) -> Option<R> {
        if self.len.load(Relaxed) == 0 {
            return None;
        }
        self.pins.lock().find_mut(hash, |pin| pin.hash == hash).map(visit)
    }

    pub(in crate::replica::store) fn contains(&self, hash: u64) -> bool {
        self.with(hash, |_| ()).is_some()
    }

    fn add(&self, hashes: impl Iterator<Item = u64>) {
        let mut pins = self.pins.lock();
        for hash in hashes {
            let pin = pins.entry(hash, |pin| pin.hash == hash, |pin| pin.hash);
            pin.or_insert_with(|| Pin { hash, ..Pin::default() }).get_mut().users += 1;
        }
        self.len.store(pins.len(), Relaxed);
    }

    fn remove(&self, hashes: impl Iterator<Item = u64>) -> Vec<EndedPin> {
        let mut pins = self.pins.lock();
        let mut ended = Vec::new();
        for (index, hash) in hashes.enumerate() {
            if let Ok(mut pin) = pins.find_entry(hash, |pin| pin.hash == hash) {
                pin.get_mut().users -= 1;
                if pin.get().users == 0 {
                    let Pin { acknowledged, fetched, .. } = pin.remove().0;
                    ended.extend(acknowledged.or(fetched).map(|_| EndedPin { index, acknowledged, fetched }));
                }
            }
        }
        if pins.is_empty() {
            pins.shrink_to(KEPT_CAPACITY, |pin| pin.hash);
        }
        self.len.store(pins.len(), Relaxed);
        ended
    }
}

impl Pin {
    /// Records the versions of a foreign copy before and after a reply to a read was merged into it.
    pub(in crate::replica::store) fn note_fetched(&mut self, before: Option<u64>, after: Option<u64>) {
        if before.is_none() || before == self.fetched {
            self.fetched = after;
        }
    }

    pub(in crate::replica::store) fn note_removed(&mut self, version: u64) {
        if self.removed.len() == REMOVED_LIMIT {
            self.removed.remove(0);
        }
        self.removed.push(version);
    }

    pub(in crate::replica::store) fn keep(&mut self, incoming: Entry, now_ms: u64) {
        self.removed.retain(|version| incoming.is_delta() || *version != incoming.version());
        let before = self.unproven.take().map(|before| *before);
        self.unproven = Some(Box::new(Unproven::with(before, incoming, now_ms)));
    }
}

impl<'a> Pinned<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        Self { store, hashes: Vec::new() }
    }

    pub(crate) fn add(&mut self, positions: &[Position]) {
        self.store.pins.add(positions.iter().map(|at| at.hash));
        self.hashes.extend(positions.iter().map(|at| at.hash));
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        self.store.pins.remove(self.hashes.drain(..));
        self.store.keep_within_limit();
    }
}

impl Store {
    /// Pins keys until they are [unpinned](Self::unpin) the same number of times.
    pub(crate) fn pin<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        self.pins.add(keys.into_iter().map(|key| self.digest_key.key_hash(key)));
    }

    /// Returns the keys whose [release](Self::release) the pin may have prevented.
    pub(crate) fn unpin<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<EndedPin> {
        self.pins.remove(keys.into_iter().map(|key| self.digest_key.key_hash(key)))
    }

    /// Keeps a key from eviction until its next change, which must follow at once. Cheaper than a pin. Returns whether the key is held.
    pub(crate) fn reserve(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        let mut shard = self.shard(slot);
        let is_held = shard.slot(slot % crate::replica::store::SLOTS_PER_SHARD).find(hash, key).is_some();
        if is_held {
            let reserved = &mut shard.reserved;
            // A command that failed before its change has left its reservation behind.
            let place = reserved.iter().position(Option::is_none).unwrap_or(hash as usize % reserved.len());
            reserved[place] = Some(hash);
        }
        is_held
    }

    pub(crate) fn has_pins(&self) -> bool {
        self.pins.len.load(Relaxed) > 0
    }

    pub(crate) fn is_pinned(&self, key: &[u8]) -> bool {
        self.pins.contains(self.digest_key.key_hash(key))
    }
}
