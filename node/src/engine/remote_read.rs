//! Bringing keys here before they are used: from the disk, from their owners, or from other owners after an eviction.
//!
//! A read of a key that this owner has evicted is a miss and asks nobody. A write that depends on the key recalls it first, because
//! the other owners go on with what they have.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Hlc, Kind};

use super::{Engine, EngineState};
use crate::consistency::{Consistency, Tally};
use crate::error::CacheError;
use crate::message::Wanted;

/// What keys are recalled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// To be looked at, deleted, or set if absent. A key that this owner has evicted counts as missing.
    Read,
    /// To be changed by what depends on the present state: all but setting or deleting a key.
    Write,
}

/// What came of asking peers for keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Recalled {
    /// Keys that no peer gave, though an owner within reach did not answer, or none is.
    pub(crate) unsure: BTreeSet<Bytes>,
    /// Keys that nobody within reach holds.
    pub(crate) absent: BTreeSet<Bytes>,
    /// Keys of which only stale copies may be left. A write starts them under a new epoch, which replaces those.
    pub(crate) stale: BTreeSet<Bytes>,
    /// This node's clock before it asked.
    pub(crate) asked: Hlc,
    /// Keys that others own, and the version at which an owner holds just what is here.
    pub(crate) copies: Vec<(Bytes, u64)>,
    /// Keys of others that hold much and were not given: only [small](Wanted::Small) ones were wanted.
    pub(crate) large: BTreeSet<Bytes>,
}

impl Recalled {
    /// Adds what came of asking for other keys.
    pub(crate) fn join(&mut self, other: Self) {
        self.unsure.extend(other.unsure);
        self.absent.extend(other.absent);
        self.stale.extend(other.stale);
        self.copies.extend(other.copies);
        self.large.extend(other.large);
    }
}

/// The keys of which some owner held something else than this node does after a quorum read, and what came of that read.
pub(crate) type QuorumRead = (BTreeSet<Bytes>, Recalled);

/// Keys that the cluster shows, each with its type, and where the walk over them goes on; 0: nowhere.
pub(crate) type Listed = (u64, Vec<(Bytes, Kind)>);

/// Asks peers.
pub(crate) trait RemoteReader: Send + Sync {
    /// Walks over the keys of all owners; see [`Engine::scan_cluster`].
    fn list(
        &self,
        database: u8,
        cursor: u64,
        count: usize,
    ) -> Pin<Box<dyn Future<Output = Result<Listed, CacheError>> + Send>>;

    /// Has peers give what they hold of these keys, [all](Wanted::Latest) of it or what is [small](Wanted::Small), and merges it.
    fn recall(
        &self,
        keys: Vec<Bytes>,
        wanted: Wanted,
        access: Access,
    ) -> Pin<Box<dyn Future<Output = Recalled> + Send>>;

    /// Has owners answer queries. `None` where none did: the key has to be recalled.
    #[cfg(feature = "redis")]
    fn query(
        &self,
        queries: Vec<super::Query>,
        resp3: bool,
    ) -> Pin<Box<dyn Future<Output = Vec<Option<Bytes>>> + Send>>;

    /// Brings in what so many owners hold of these keys, or says how many answered.
    fn read_quorum(
        &self,
        keys: Vec<Bytes>,
        level: Consistency,
        access: Access,
    ) -> Pin<Box<dyn Future<Output = Result<QuorumRead, Tally>> + Send>>;
}

impl Engine {
    /// As [`scan`](Self::scan), over the keys that the whole cluster has in a database: those of slots that others own are asked for. Where a key was evicted at the owner that is
    /// asked it may be left out.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] where no owner of some slot answers.
    pub async fn scan_cluster(&self, database: u8, cursor: u64, count: usize) -> Result<Listed, CacheError> {
        self.check_serving()?;
        match self.inner.remote_reader.get() {
            Some(remote_reader) => remote_reader.list(database, cursor, count.max(1)).await,
            None => Err(CacheError::Closed),
        }
    }

    /// Whether any key may have to be [recalled](Self::recall). Quick: no lock is taken, and as long as nobody evicts it is false.
    #[must_use]
    pub fn has_evicted_keys(&self) -> bool {
        self.inner.store.has_evicted_keys()
    }

    /// The former name of [`has_evicted_keys`](Self::has_evicted_keys).
    #[deprecated(note = "renamed to `has_evicted_keys`")]
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.has_evicted_keys()
    }

    /// Whether the key has to be [recalled](Self::recall) before it is used: others own it, it lies on disk, or it is to be changed
    /// and may have been evicted here.
    #[must_use]
    pub fn lacks(&self, key: &[u8], access: Access) -> bool {
        let store = &self.inner.store;
        let is_on_disk = || {
            store.disk().is_some()
                && store.on_disk_at(store.position(key), self.inner.clock.due_ms()).is_some()
        };
        !store.serves(key)
            || self.has_evicted_keys()
                && match access {
                    Access::Read => is_on_disk(),
                    Access::Write => store.needs_recall(key),
                }
    }

    /// Whether an immediate write to the key can run without first fetching it from other owners.
    #[cfg(feature = "redis")]
    pub(crate) fn reserve(&self, key: &[u8]) -> bool {
        let store = &self.inner.store;
        store.serves(key) && (!self.has_evicted_keys() || store.reserve(key) || !store.needs_recall(key))
    }

    /// Whether what depends on what a key holds would go wrong although it was recalled.
    pub(crate) fn is_unsure(&self, key: &[u8]) -> bool {
        (self.has_evicted_keys() || !self.serves_all()) && self.inner.store.may_be_evicted(key)
    }

    /// Brings here those of the keys that this node [lacks](Self::lacks). Waits for peers only if there are such keys, and for a few seconds
    /// at most. A key that no owner answered for shows as missing, and [`write`](Self::write) refuses to change it:
    /// [check](PinGuard::check) before you believe what it shows.
    ///
    /// None of the keys is evicted before what is given is dropped: use them first.
    pub async fn recall(&self, keys: impl IntoIterator<Item = &[u8]>, access: Access) -> PinGuard {
        self.bring(keys, access, Wanted::Latest).await
    }

    /// The same, where only [small](Wanted::Small) keys of others may be wanted.
    pub(super) async fn bring(
        &self,
        keys: impl IntoIterator<Item = &[u8]>,
        access: Access,
        wanted: Wanted,
    ) -> PinGuard {
        // The way of nearly every command: nothing is taken note of.
        if !self.has_evicted_keys() && self.serves_all() {
            return PinGuard::none();
        }
        let keys: Vec<&[u8]> = keys.into_iter().collect();
        let Some(remote_reader) = self.inner.remote_reader.get() else { return PinGuard::none() };
        // A write pins present keys too, because it fails if one is evicted before its turn.
        if keys.is_empty() || access == Access::Read && !keys.iter().any(|key| self.lacks(key, access)) {
            return PinGuard::none();
        }
        // Those that are here stay as well: what comes takes room.
        let keys: Vec<Bytes> = keys.into_iter().map(Bytes::copy_from_slice).collect();
        // Made before anything is waited for: dropped midway, it lets the keys go.
        let mut kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.read_keys_from_disk(&keys).await;
        let mut lacking: Vec<Bytes> = keys.into_iter().filter(|key| self.lacks(key, access)).collect();
        if access == Access::Read {
            // What the disk did not give is a miss.
            lacking.retain(|key| !self.inner.store.serves(key));
            lacking.retain(|key| {
                self.inner.read_near(key).map(|version| kept.copies.push((key.clone(), version))).is_none()
            });
        }
        if lacking.is_empty() {
            return kept;
        }
        let notices = self.inner.tracked.notices();
        let recalled = remote_reader.recall(lacking.clone(), wanted, access).await;
        if access == Access::Read {
            recalled.copies.iter().for_each(|(key, version)| self.inner.keep_near(key, *version, notices));
        }
        self.count_recalled(&lacking, &recalled);
        self.take_recalled(&mut kept, recalled, access);
        kept
    }

    /// Brings back the keys that another owner holds. Unlike a recall for a write, it changes nothing where none does.
    pub(crate) async fn bring_back(&self, mut keys: Vec<Bytes>) -> PinGuard {
        let kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.read_keys_from_disk(&keys).await;
        keys.retain(|key| self.inner.store.serves(key) && self.inner.store.may_be_evicted(key));
        if let Some(remote_reader) = self.inner.remote_reader.get().filter(|_| !keys.is_empty()) {
            let recalled = remote_reader.recall(keys.clone(), Wanted::Latest, Access::Write).await;
            self.count_recalled(&keys, &recalled);
        }
        kept
    }

    fn count_recalled(&self, keys: &[Bytes], recalled: &Recalled) {
        let counters = &self.inner.counters;
        let is_missing = |key: &Bytes| {
            [&recalled.large, &recalled.absent, &recalled.stale].iter().any(|keys| keys.contains(key))
        };
        for key in keys.iter().filter(|key| !is_missing(key)) {
            match (recalled.unsure.contains(key), self.inner.store.serves(key)) {
                (true, _) => counters.recalls_failed.add(1),
                (false, true) => counters.recalled.add(1),
                (false, false) => counters.fetched.add(1),
            }
        }
    }

    /// Prepares the pinned keys that no owner gave for their use.
    pub(super) fn take_recalled(&self, kept: &mut PinGuard, recalled: Recalled, access: Access) {
        let store = &self.inner.store;
        for key in recalled.stale.iter().filter(|_| access == Access::Write) {
            // If this fails, so does the write.
            let _ = self.change(key, |key, lacks| lacks.then(|| key.replace()));
        }
        for key in recalled.absent.iter().chain(&recalled.stale) {
            if access == Access::Write || !store.serves(key) {
                store.note_absent(key, recalled.asked, self.inner.clock.due_ms());
            }
        }
        kept.copies.extend(recalled.copies);
        kept.unsure.extend(recalled.unsure.into_iter().filter(|key| self.is_unsure(key)));
        kept.large = recalled.large;
    }
}

/// The keys of a recall, which are not evicted as long as this lives. Copies of what others own go with it.
#[must_use = "the keys may be evicted again before they are used"]
pub struct PinGuard {
    keys: Option<(Arc<EngineState>, Vec<Bytes>)>,
    /// What is here of keys that others own, with the version at which they have it as well.
    pub(super) copies: Vec<(Bytes, u64)>,
    /// Keys that may hold more than is here.
    unsure: BTreeSet<Bytes>,
    /// Keys of others that hold much and were not brought.
    pub(super) large: BTreeSet<Bytes>,
}

impl PinGuard {
    pub(super) fn new(engine: &Arc<EngineState>, keys: Vec<Bytes>) -> Self {
        engine.store.pin(&keys);
        let mut kept = Self::none();
        kept.keys = Some((Arc::clone(engine), keys));
        kept
    }

    /// Nothing has to be kept.
    pub(super) fn none() -> Self {
        Self { keys: None, copies: Vec::new(), unsure: BTreeSet::new(), large: BTreeSet::new() }
    }

    /// Keeps what another one does as well.
    #[cfg(feature = "redis")]
    pub(crate) fn join(&mut self, mut other: Self) {
        match (&mut self.keys, other.keys.take()) {
            (Some((_, keys)), Some((_, more))) => keys.extend(more),
            (none, more) => *none = none.take().or(more),
        }
        self.copies.append(&mut other.copies);
        self.unsure.append(&mut other.unsure);
    }

    /// Whether what is here of a key is all that owners within reach hold.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] if one of them did not answer in time, or none is within reach.
    pub fn check(&self, key: &[u8]) -> Result<(), CacheError> {
        if self.unsure.contains(key) { Err(CacheError::Unanswered) } else { Ok(()) }
    }

    /// Whether [`check`](Self::check) fails for any key.
    #[cfg(feature = "redis")]
    pub(crate) fn is_in_doubt(&self) -> bool {
        !self.unsure.is_empty()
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
        engine.store.unpin(keys);
        self.copies.iter().for_each(|(key, version)| engine.release(key, Some(*version)));
    }
}

#[cfg(test)]
mod tests;
