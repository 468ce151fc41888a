//! The near cache: copies of foreign keys that this node reads repeatedly. Pure state.
//!
//! Like a client's cached copies, they are invalidated by the owners' change [notices](crate::replica::tracking).
//! They are used only while every peer responds to polls.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Entry;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::replica::tracking::Changed;

/// Copies, both here and in clients, are not used once a peer has not answered any poll sent within this
/// time.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(3);
const IDLE_LIMIT: Duration = Duration::from_secs(60);
const COPY_BYTES_LIMIT: usize = 64 * 1024;
/// Approximate memory overhead of one copy, in these tables and in the table of tracked keys.
const OVERHEAD_BYTES: usize = 400;
/// The number of key hashes remembered to detect a second fetch.
const FETCHED_LIMIT: usize = 16_384;

#[derive(Debug)]
pub(crate) struct NearCopies {
    copies: BTreeMap<Bytes, NearCopy>,
    by_use: BTreeMap<u64, Bytes>,
    uses: u64,
    bytes: usize,
    bytes_limit: usize,
    fetched: Box<[u64]>,
    /// Keys whose copies were dropped and that may still be tracked.
    dropped: Vec<Bytes>,
    /// For each incarnation, when the latest poll that it answered was sent. `None` if it does not report its
    /// changes.
    reported_at: BTreeMap<u64, Option<Instant>>,
}

#[derive(Debug)]
struct NearCopy {
    entry: Entry,
    /// The copy's key in `by_use`.
    number: u64,
    used: Instant,
}

impl NearCopies {
    pub(crate) fn new(bytes_limit: usize) -> Self {
        Self {
            copies: Default::default(),
            by_use: Default::default(),
            uses: 0,
            bytes: 0,
            bytes_limit,
            fetched: vec![0; FETCHED_LIMIT].into(),
            dropped: Default::default(),
            reported_at: Default::default(),
        }
    }

    pub(crate) fn get(&mut self, key: &Bytes, now: Instant) -> Option<Entry> {
        let are_reporting = self
            .reported_at
            .values()
            .all(|reported_at| reported_at.is_some_and(|reported_at| now < reported_at + SILENCE_LIMIT));
        let copy = self.copies.get_mut(key).filter(|_| are_reporting)?;
        self.uses += 1;
        let key = self.by_use.remove(&copy.number)?;
        self.by_use.insert(self.uses, key);
        copy.number = self.uses;
        copy.used = now;
        Some(copy.entry.clone())
    }

    /// Records a fetch. Returns whether the key was also fetched recently and is therefore worth caching.
    pub(crate) fn fetched(&mut self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        std::mem::replace(&mut self.fetched[hash as usize % FETCHED_LIMIT], hash) == hash
    }

    pub(crate) fn insert(&mut self, key: &Bytes, entry: &Entry, now: Instant) {
        self.remove(key);
        if weight(key, entry) > COPY_BYTES_LIMIT {
            return;
        }
        let entry = entry.clone();
        self.uses += 1;
        self.bytes += weight(key, &entry);
        self.by_use.insert(self.uses, key.clone());
        self.copies.insert(key.clone(), NearCopy { entry, number: self.uses, used: now });
        self.trim(now);
    }

    /// Drops idle copies, and the least recently used copies while the size limit is exceeded.
    pub(crate) fn trim(&mut self, now: Instant) {
        while let Some(oldest) = self.by_use.values().next().cloned()
            && (self.bytes > self.bytes_limit || self.copies[&oldest].used + IDLE_LIMIT <= now)
        {
            self.remove(&oldest);
        }
    }

    pub(crate) fn drop_changed(&mut self, changed: Changed) {
        match changed {
            Changed::Keys(keys) => keys.iter().for_each(|key| self.remove(key)),
            Changed::Everything => {
                self.dropped.extend(std::mem::take(&mut self.copies).into_keys());
                self.by_use = Default::default();
                self.bytes = Default::default();
            }
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((key, copy)) = self.copies.remove_entry(key) {
            self.by_use.remove(&copy.number);
            self.bytes -= weight(&key, &copy.entry);
            self.dropped.push(key);
        }
    }

    /// Returns the keys whose copies were dropped since the previous call. They no longer need tracking.
    pub(crate) fn take_dropped(&mut self) -> impl Iterator<Item = Bytes> {
        std::mem::take(&mut self.dropped).into_iter().filter(|key| !self.copies.contains_key(key))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.copies.contains_key(key)
    }

    /// Sets the connected incarnations. Copies from other incarnations were dropped when those disconnected.
    pub(crate) fn connected(&mut self, peers: impl Iterator<Item = u64>) {
        self.reported_at = peers.map(|peer| (peer, self.reported_at.get(&peer).copied().flatten())).collect();
    }

    /// Records that `peer` has reported all changes up to `asked`. `None` means that it has stopped
    /// reporting.
    pub(crate) fn record_report(&mut self, peer: u64, asked: Option<Instant>) {
        self.reported_at.insert(peer, asked);
    }

    pub(crate) fn len(&self) -> usize {
        self.copies.len()
    }
}

fn weight(key: &[u8], entry: &Entry) -> usize {
    OVERHEAD_BYTES + 2 * key.len() + entry.heap_bytes()
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Minter};

    use super::*;

    #[test]
    fn copies_are_evicted_expired_and_unused_during_peer_silence() {
        let entry = Entry::value("v".into(), None, Minter::new(ActorId::new(1)).mint(1, None), None);
        let ([a, b, c], now) = (["a", "b", "c"].map(Bytes::from), Instant::now());
        let mut near = NearCopies::new(2 * weight(&a, &entry));
        assert_eq!([near.fetched(&a), near.fetched(&a)], [false, true]);
        near.record_report(1, Some(now));
        near.insert(&a, &entry, now);
        near.insert(&b, &entry, now);
        near.get(&a, now);
        near.insert(&c, &entry, now);
        assert_eq!([&a, &b, &c].map(|key| near.get(key, now).is_some()), [true, false, true]);
        assert_eq!(Vec::from_iter(near.take_dropped()), [b]);
        assert_eq!(near.get(&a, now + SILENCE_LIMIT), None);
        near.trim(now + IDLE_LIMIT);
        assert_eq!((near.len(), near.bytes), (0, 0));
    }
}
