//! Keeps removed data from returning after its tombstone has gone: what this node has merged and no longer holds is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;

use rumour_crdt::{Dot, Entry, Stamp, VersionVector};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::base::env::Removal;
use crate::base::lock_order::{Mutex, rank};
use crate::replica::store::apply::Located;
use crate::replica::store::{EvictionPolicy, SLOTS_PER_SHARD, Store};
use crate::replica::tracking::Cause;

/// Maximum number of keys whose pruned writers are remembered.
const PRUNED_LIMIT: usize = 65_536;
/// Maximum number of removed records that are remembered in one period.
const REMOVED_LIMIT: usize = 65_536;
/// Stands for the hashes of a slot's further keys, which share their pruned writers.
const OTHER_KEYS: u64 = 0;

/// By slot and key hash, the writes that their entry's version vector may no longer show, and that do not count as
/// merged yet.
pub(in crate::replica::store) type PrunedDots =
    Mutex<BTreeMap<(usize, u64), VersionVector>, rank::PrunedDots>;

/// The dots of an entry before a change that may prune its version vector. See [`Store::note_replaced`].
pub(crate) type ReplacedDots = SmallVec<Dot, 8>;

/// The dead records that were removed in this period and the one before, although their writes did not count as
/// merged. The other owners remove theirs a moment later, and would otherwise send them back in turn. Each is the sum
/// of a key's hash and version.
pub(in crate::replica::store) type RemovedRecords = Mutex<[BTreeSet<u64>; 2]>;

/// The keys that a node's settings let it evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Evictable {
    expiring: bool,
    all: bool,
    /// A hash of the namespaces that have had their own memory limit.
    by_namespace: Option<u64>,
}

impl Evictable {
    /// Returns whether a node with these settings takes no key for deleted that a node with `other` may have evicted.
    pub(crate) fn includes(self, other: Self) -> bool {
        let has_namespaces = other.by_namespace.is_none() || other.by_namespace == self.by_namespace;
        self.all || !other.all && self.expiring >= other.expiring && has_namespaces
    }
}

impl Store {
    pub(crate) fn evictable(&self, by_namespace: Option<u64>) -> Evictable {
        Evictable {
            expiring: self.memory.limit().is_some() && self.memory.policy != EvictionPolicy::NoEviction,
            all: self.evicts_any(),
            by_namespace,
        }
    }

    /// Returns whether this node can have lost a merged part of `entry` only by its removal, and not by eviction.
    pub(in crate::replica::store) fn would_hold(
        &self,
        Located { slot, key, .. }: Located<'_>,
        entry: &Entry,
    ) -> bool {
        if !self.has_evicted_keys() || !self.may_evict(key, || true) {
            return true;
        }
        // A purge spares a copy without an expiry, so only this rule can keep it from reviving a deleted key. If the
        // copy has missed an expiry with which the key was evicted here, its removal is like an eviction.
        let has_had_expiry = || entry.expiry().at_ms.is_some() || entry.expiry().stamp != entry.stamp();
        !self.may_evict(key, has_had_expiry) && self.slots.complete.contains(slot)
    }

    /// Returns an entry from a peer without the parts that were removed here, or `None` if it has none.
    #[inline]
    pub(in crate::replica::store) fn fence(
        &self,
        Located { slot, key, .. }: Located<'_>,
        held: Option<&Entry>,
        entry: &Entry,
        now_ms: u64,
    ) -> Option<Entry> {
        let kept =
            entry.without_removed(held, now_ms, |write: Stamp| self.progress.has_merged(slot, write))?;
        self.note_replaced(key, entry.header_dots(), &kept);
        if let Some(observer) = &self.observer {
            observer.fenced(&self.node, key, entry, &kept);
        }
        Some(kept)
    }

    /// Returns whether every write that an entry contains or has replaced counts as merged.
    pub(in crate::replica::store) fn has_merged(&self, slot: usize, hash: u64, entry: &Entry) -> bool {
        let pruned = self.pruned.lock();
        let hashes = [hash].into_iter().chain(may_have_pruned(entry).then_some(OTHER_KEYS));
        let pruned = hashes.filter_map(|hash| pruned.get(&(slot, hash))).flat_map(VersionVector::iter);
        self.progress.has_merged_all(slot, entry.dots().chain(pruned))
    }

    /// Returns whether this node is known to have had a dead entry.
    pub(in crate::replica::store) fn has_had(&self, slot: usize, hash: u64, entry: &Entry) -> bool {
        self.has_merged(slot, hash, entry)
            || self.removed.lock().iter().any(|period| period.contains(&hash.wrapping_add(entry.version())))
    }

    /// Records the removal of a dead entry that every member has.
    pub(in crate::replica::store) fn note_removed(&self, slot: usize, hash: u64, entry: &Entry) {
        if !self.has_merged(slot, hash, entry) {
            let [latest, _] = &mut *self.removed.lock();
            if latest.len() < REMOVED_LIMIT {
                latest.insert(hash.wrapping_add(entry.version()));
            }
        }
    }

    /// Remembers those of a key's `replaced` writes that its new `entry` does not show. Every change that can prune
    /// a version vector must call this, or the key's tombstone could go before those writes count as merged.
    #[inline]
    pub(crate) fn note_replaced(&self, key: &[u8], replaced: impl IntoIterator<Item = Dot>, entry: &Entry) {
        if !may_have_pruned(entry) {
            return;
        }
        let (slot, hash) = self.place_of(key);
        for dot in replaced {
            let is_shown = entry.header_dots().any(|shown| shown.actor == dot.actor && shown.seq >= dot.seq);
            if !is_shown {
                self.note_unmerged(slot, hash, dot);
            }
        }
    }

    /// Keeps a key's tombstone for absent members until this write counts as merged, even if it does not show the write.
    pub(in crate::replica::store) fn note_unmerged(&self, slot: usize, hash: u64, dot: Dot) {
        if !self.progress.has_merged_all(slot, [dot]) {
            let mut pruned = self.pruned.lock();
            let hash = if pruned.len() < PRUNED_LIMIT { hash } else { OTHER_KEYS };
            pruned.entry((slot, hash)).or_default().insert(dot);
        }
    }

    /// Puts `entry` in the place of a key's `present` state, and [notes](Self::note_replaced) the writes that it replaces.
    #[inline]
    pub(crate) fn replace_entry(&self, key: &[u8], present: &mut Option<Entry>, entry: Entry) {
        self.note_replaced(key, present.iter().flat_map(Entry::dots), &entry);
        *present = Some(entry);
    }

    /// Like [`replace_entry`](Self::replace_entry), for a change of the entry itself. It may read the whole key.
    pub(crate) fn change_entry(&self, key: &[u8], entry: &mut Entry, change: impl FnOnce(&mut Entry)) {
        let replaced: ReplacedDots = entry.dots().collect();
        change(entry);
        self.note_replaced(key, replaced, entry);
    }

    /// Forgets the replaced writes that now count as merged, or whose slots this node does not hold. Also starts a
    /// new period of removed records.
    pub(crate) fn review_replaced(&self) {
        let mut removed = self.removed.lock();
        *removed = [BTreeSet::new(), std::mem::take(&mut removed[0])];
        drop(removed);
        self.pruned.lock().retain(|(slot, _), dots| {
            (self.slots.is_gaining.load(SeqCst) || self.slots.held.contains(*slot))
                && !self.progress.has_merged_all(*slot, dots.iter())
        });
    }

    /// Removes the data of a key that a peer reports as removed at `version`. Returns whether the key had that version.
    ///
    /// The key's record stays as a tombstone, because other peers may still send the data.
    pub(crate) fn remove_reported_dead(&self, key: &[u8], version: u64, now_ms: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let index = slot % SLOTS_PER_SHARD;
        let mut shard = self.lock_for_removal(Located { slot, hash, key });
        let found =
            shard.slot(index).find(hash, key).filter(|record| record.version(shard.actors()) == version);
        let Some(is_shown) = found.map(|record| record.is_shown(now_ms)) else { return false };
        if !is_shown {
            return self.remove(&mut shard, index, hash, Removal::Gone, |name, _| name == key) > 0;
        }
        shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |present| {
            let Some(entry) = present else { return };
            let Some(dead) = entry.without_removed(None, now_ms, |_| true) else { return };
            let before = self.observer.is_some().then(|| entry.clone());
            self.change_entry(key, entry, |entry| _ = entry.merge(&dead));
            if let Some((observer, before)) = self.observer.as_ref().zip(before) {
                observer.fenced(&self.node, key, &before, &dead);
                observer.merged(&self.node, key, Some(&before), &dead, entry);
            }
        });
        self.notify_ended(key, Cause::Deleted, None);
        true
    }
}

#[inline]
fn may_have_pruned(entry: &Entry) -> bool {
    entry.seen().len() >= rumour_crdt::ENTRY_DOTS_LIMIT
}
