//! Copies of keys that others own and that are read here again and again. Plain state.
//!
//! They are dropped as a client's are, by the [notices](crate::tracked_keys) of their owners, and used only while every peer is heard from.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Entry;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::tracked_keys::Changed;

/// No copy is used, here or by clients, once a peer has not answered a poll that is this old.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(3);
const IDLE_LIMIT: Duration = Duration::from_secs(60);
const COPY_BYTES_LIMIT: usize = 64 * 1024;
/// What a copy takes in the tables here and in that of tracked keys, about.
const OVERHEAD_BYTES: usize = 400;
/// Keys of which it is remembered that they were fetched once.
const FETCHED_LIMIT: usize = 16_384;

#[derive(Debug)]
pub(crate) struct NearCopies {
    copies: BTreeMap<Bytes, NearCopy>,
    by_use: BTreeMap<u64, Bytes>,
    uses: u64,
    bytes: usize,
    bytes_limit: usize,
    fetched: Box<[u64]>,
    /// Keys that were tracked for a copy and may have none.
    dropped: Vec<Bytes>,
    /// When the latest poll was sent that each incarnation has answered; `None`: what it changes is not told.
    heard: BTreeMap<u64, Option<Instant>>,
}

#[derive(Debug)]
struct NearCopy {
    entry: Entry,
    /// Its place in `by_use`.
    number: u64,
    used: Instant,
}

impl NearCopies {
    pub(crate) fn new(bytes_limit: usize) -> Self {
        let ((copies, by_use, dropped, heard), fetched) = (Default::default(), vec![0; FETCHED_LIMIT].into());
        Self { copies, by_use, uses: 0, bytes: 0, bytes_limit, fetched, dropped, heard }
    }

    pub(crate) fn get(&mut self, key: &Bytes, now: Instant) -> Option<Entry> {
        let are_heard =
            self.heard.values().all(|heard| heard.is_some_and(|heard| now < heard + SILENCE_LIMIT));
        let copy = self.copies.get_mut(key).filter(|_| are_heard)?;
        self.uses += 1;
        let key = self.by_use.remove(&copy.number)?;
        self.by_use.insert(self.uses, key);
        (copy.number, copy.used) = (self.uses, now);
        Some(copy.entry.clone())
    }

    /// A key was fetched. Gives whether it is worth a copy: it was fetched not long before.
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

    /// Drops what is idle, and what was not used for longest while there is too much.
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
                (self.by_use, self.bytes) = Default::default();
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

    /// The keys whose copies went since this was asked last: nobody needs to hear of their changes.
    pub(crate) fn take_dropped(&mut self) -> impl Iterator<Item = Bytes> {
        std::mem::take(&mut self.dropped).into_iter().filter(|key| !self.copies.contains_key(key))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.copies.contains_key(key)
    }

    /// These incarnations are connected. Copies from others were dropped when they went.
    pub(crate) fn connected(&mut self, peers: impl Iterator<Item = u64>) {
        self.heard = peers.map(|peer| (peer, self.heard.get(&peer).copied().flatten())).collect();
    }

    /// A peer has told all that changed until `asked`; `None`: it has stopped telling.
    pub(crate) fn heard(&mut self, peer: u64, asked: Option<Instant>) {
        self.heard.insert(peer, asked);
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
    fn copies_go_when_they_are_too_many_or_idle_and_rest_while_a_peer_is_silent() {
        let entry = Entry::value("v".into(), None, Minter::new(ActorId::new(1)).mint(1, None), None);
        let ([a, b, c], now) = (["a", "b", "c"].map(Bytes::from), Instant::now());
        let mut near = NearCopies::new(2 * weight(&a, &entry));
        assert_eq!([near.fetched(&a), near.fetched(&a)], [false, true]);
        near.heard(1, Some(now));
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
