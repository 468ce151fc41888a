//! Fetches keys before they are used: from disk, from their owners, or from the other owners after an
//! eviction.
//!
//! A plain read of a key that this owner has evicted is a miss, and contacts no peer. A write that depends on the
//! key recalls it first, because the other owners still have its state. So does a read of a collection.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::engine::Engine;
use crate::protocols::reads::{Access, Fetched, Intent, Wanted};
use crate::replica::Replica;
use crate::replica::error::CacheError;

impl Engine {
    /// Returns whether any key may have to be [recalled](Self::recall) after an eviction. Takes no lock, and
    /// returns `false` as long as no node evicts.
    #[must_use]
    pub fn has_evicted_keys(&self) -> bool {
        self.inner.store.has_evicted_keys()
    }

    /// Returns whether the key must be [recalled](Self::recall) before use: other nodes own it, it is on
    /// disk, or it is about to be changed and may have been evicted here.
    #[must_use]
    pub fn lacks(&self, key: &[u8], access: Access) -> bool {
        let store = &self.inner.store;
        let is_on_disk = || {
            store.disk().is_some()
                && store.on_disk_at(store.position(key), self.inner.clock.due_ms()).is_some()
        };
        !store.slots.serves(key)
            || self.has_evicted_keys()
                && match access {
                    Access::Read => is_on_disk(),
                    Access::Write => store.needs_recall(key),
                }
    }

    /// Returns whether an immediate write to the key can run without first fetching it from other owners.
    pub(crate) fn reserve(&self, key: &[u8]) -> bool {
        let store = &self.inner.store;
        store.slots.serves(key)
            && (!self.has_evicted_keys() || store.reserve(key) || !store.needs_recall(key))
    }

    /// Returns whether the local state of a key may be incomplete even after a recall, which makes operations
    /// that depend on it unsafe.
    pub(crate) fn is_state_uncertain(&self, key: &[u8]) -> bool {
        (self.has_evicted_keys() || !self.serves_all()) && self.inner.store.may_be_evicted(key)
    }

    /// Fetches the `keys` that this node [lacks](Self::lacks). Waits for peers only if there are such keys,
    /// and for a few seconds at most. A key for which no owner responded appears missing, and
    /// [`write`](Self::write) refuses to change it. Call [check](PinGuard::check) before trusting a key's
    /// value.
    ///
    /// The keys are not evicted until the returned guard is dropped, so use them before dropping it.
    pub async fn recall(&self, keys: impl IntoIterator<Item = &[u8]>, access: Access) -> PinGuard {
        self.fetch(keys, access.into(), Wanted::Latest).await
    }

    /// Like `recall`, but `wanted` can restrict foreign keys to [small](Wanted::Small) ones.
    pub(in crate::engine) async fn fetch(
        &self,
        keys: impl IntoIterator<Item = &[u8]>,
        intent: Intent,
        wanted: Wanted,
    ) -> PinGuard {
        // This is the fast path of nearly every command: nothing needs to be pinned.
        if !self.has_evicted_keys() && self.serves_all() {
            return PinGuard::none();
        }
        let keys: Vec<&[u8]> = keys.into_iter().collect();
        let is_read = intent != Intent::Write;
        let search = intent.search();
        // A write pins present keys too, because it fails if one is evicted before its turn.
        if keys.is_empty() || is_read && !keys.iter().any(|key| self.lacks(key, search)) {
            return PinGuard::none();
        }
        // Pin the keys that are present too, because the fetched keys could evict them.
        let mut buffer = Bytes::from(keys.concat());
        let keys: Vec<Bytes> = keys.into_iter().map(|key| buffer.split_to(key.len())).collect();
        // Create the guard before the first await, so that the keys are unpinned if this future is dropped.
        let mut kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.store_unstored_of(&keys);
        self.inner.read_keys_from_disk(&keys).await;
        if !is_read {
            self.note_absent_keys(&keys);
        }
        let mut lacking: Vec<Bytes> = keys.into_iter().filter(|key| self.lacks(key, search)).collect();
        if is_read {
            // For a plain read, an owned key that the disk did not return is a miss.
            lacking.retain(|key| intent == Intent::ReadCollection || !self.inner.store.slots.serves(key));
            lacking.retain(|key| {
                self.inner.read_near(key).map(|version| kept.copies.push((key.clone(), version))).is_none()
            });
        }
        if lacking.is_empty() {
            return kept;
        }
        let notices = self.inner.tracked.notices();
        let fetched = self.services().reads.fetch(lacking.clone(), wanted, intent).await;
        if is_read {
            fetched.copies.iter().for_each(|(key, version)| self.inner.keep_near(key, *version, notices));
        }
        self.count_fetched(&lacking, &fetched);
        self.apply_fetched(&mut kept, fetched, intent);
        self.await_forwarded(&lacking).await;
        kept
    }

    /// Waits until the pipelines whose forwarded updates a fetch of `keys` may have seen have taken full effect.
    pub(in crate::engine) async fn await_forwarded(&self, keys: &[Bytes]) {
        if !self.holds_turn && !self.serves_all() {
            self.services().forwarding.await_turns(keys).await;
        }
    }

    /// Pins the keys of a change that has several steps, so that an eviction cannot fail a later step. Returns the
    /// guard, and whether a key must be recalled first.
    pub(crate) fn pin_for_steps<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> (PinGuard, bool) {
        let evictable = keys.filter(|key| self.inner.store.is_evictable(key));
        let keys: Vec<Bytes> = evictable.map(Bytes::copy_from_slice).collect();
        if keys.is_empty() {
            return (PinGuard::none(), false);
        }
        let kept = PinGuard::new(&self.inner, keys.clone());
        self.note_absent_keys(&keys);
        (kept, keys.iter().any(|key| self.is_state_uncertain(key)))
    }

    /// Keeps the pinned keys that are certainly absent from becoming doubtful when their slot first evicts.
    pub(in crate::engine) fn note_absent_keys(&self, keys: &[Bytes]) {
        let now = self.inner.clock.send_time();
        keys.iter().for_each(|key| self.inner.store.note_if_absent(key, now));
    }

    /// Recalls evicted keys that another owner holds. Unlike a recall for a write, this changes nothing if no
    /// owner holds a key.
    pub(crate) async fn recall_existing(&self, mut keys: Vec<Bytes>) -> PinGuard {
        let kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.read_keys_from_disk(&keys).await;
        keys.retain(|key| self.inner.store.slots.serves(key) && self.inner.store.may_be_evicted(key));
        if !keys.is_empty() {
            let fetched = self.services().reads.fetch(keys.clone(), Wanted::Latest, Intent::Write).await;
            self.count_fetched(&keys, &fetched);
        }
        kept
    }

    pub(in crate::engine) fn count_fetched(&self, keys: &[Bytes], fetched: &Fetched) {
        let counters = &self.inner.counters;
        let is_missing = |key: &Bytes| {
            [&fetched.large, &fetched.absent, &fetched.stale].iter().any(|keys| keys.contains(key))
        };
        for key in keys.iter().filter(|key| !is_missing(key)) {
            match (fetched.unsure.contains(key), self.inner.store.slots.serves(key)) {
                (true, _) => counters.recalls_failed.add(1),
                (false, true) => counters.recalled.add(1),
                (false, false) => counters.fetched.add(1),
            }
        }
    }

    /// Applies the result of a fetch to `kept`, and prepares the pinned keys that no owner returned for use.
    pub(in crate::engine) fn apply_fetched(&self, kept: &mut PinGuard, fetched: Fetched, intent: Intent) {
        let store = &self.inner.store;
        for key in fetched.stale.iter().filter(|_| intent == Intent::Write) {
            // If this fails, so does the write.
            let _ = self.change(key, |key, lacks| lacks.then(|| key.replace()));
        }
        let now_ms = self.inner.clock.due_ms();
        for key in fetched.absent.iter().chain(&fetched.stale) {
            if intent == Intent::Write || !store.slots.serves(key) {
                store.note_absent(key, fetched.asked, now_ms);
            }
        }
        kept.copies.extend(fetched.copies);
        kept.unsure.extend(fetched.unsure.into_iter().filter(|key| self.is_state_uncertain(key)));
        kept.large = fetched.large;
    }
}

/// A guard that keeps the keys of a recall from being evicted. Dropping it also releases the foreign copies.
#[must_use = "the keys may be evicted again before they are used"]
pub struct PinGuard {
    keys: Option<(Arc<Replica>, Vec<Bytes>)>,
    /// Set if the keys were read from other owners without being pinned. They may be released once this node
    /// stops serving them.
    unpinned: Option<Arc<Replica>>,
    /// The foreign copies, each with the version that its owners also have.
    pub(in crate::engine) copies: Vec<(Bytes, u64)>,
    /// The keys whose local state may be incomplete.
    unsure: BTreeSet<Bytes>,
    /// The large foreign keys that were not fetched.
    pub(in crate::engine) large: BTreeSet<Bytes>,
}

impl PinGuard {
    pub(crate) fn new(engine: &Arc<Replica>, keys: Vec<Bytes>) -> Self {
        engine.store.pin(&keys);
        let mut kept = Self::none();
        // The next link drops the copies of these keys.
        kept.unsure.extend(keys.iter().filter(|key| engine.is_cut_off_from(key)).cloned());
        kept.keys = Some((Arc::clone(engine), keys));
        kept
    }

    /// Returns a guard that pins nothing, and [vouches](Self::check) for a key only while this node serves it.
    pub(in crate::engine) fn while_serving(replica: &Arc<Replica>) -> Self {
        let mut kept = Self::none();
        kept.unpinned = Some(Arc::clone(replica));
        kept
    }

    /// Returns a guard that pins nothing.
    pub(crate) fn none() -> Self {
        Self {
            keys: None,
            unpinned: None,
            copies: Vec::new(),
            unsure: BTreeSet::new(),
            large: BTreeSet::new(),
        }
    }

    /// Takes over the pins of `other`.
    pub(crate) fn join(&mut self, mut other: Self) {
        match (&mut self.keys, other.keys.take()) {
            (Some((_, keys)), Some((_, more))) => keys.extend(more),
            (none, more) => *none = none.take().or(more),
        }
        self.copies.append(&mut other.copies);
        self.unsure.append(&mut other.unsure);
    }

    /// Checks that the local state of a key includes everything that the reachable owners hold.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] if a reachable owner did not respond in time, or no owner is reachable.
    pub fn check(&self, key: &[u8]) -> Result<(), CacheError> {
        let is_given_up = self.unpinned.as_ref().is_some_and(|replica| !replica.store.slots.serves(key));
        let is_cut_off = self.keys.as_ref().is_some_and(|(replica, _)| replica.is_cut_off_from(key));
        if is_given_up || is_cut_off || self.unsure.contains(key) {
            Err(CacheError::Unanswered)
        } else {
            Ok(())
        }
    }

    /// Returns whether the guard pins any key.
    pub(crate) fn has_pins(&self) -> bool {
        self.keys.is_some()
    }

    /// Returns whether [`check`](Self::check) may fail for any key.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_cut_off = self.keys.as_ref().is_some_and(|(replica, keys)| {
            replica.is_lite() && keys.iter().any(|key| replica.is_cut_off_from(key))
        });
        is_cut_off
            || !self.unsure.is_empty()
            || self.unpinned.as_ref().is_some_and(|replica| !replica.store.slots.serves_all())
    }
}

impl fmt::Debug for PinGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PinGuard").field(&self.keys.as_ref().map_or(0, |(_, keys)| keys.len())).finish()
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        let Some((engine, keys)) = &self.keys else { return };
        engine.unpin(keys, &mut self.copies);
    }
}

#[cfg(test)]
mod tests;
