//! Bringing back what was evicted here, from peers that still have it.
//!
//! A node that has evicted a key must not contribute to it as if there was nothing: its peers go on with what they have.
//! So whoever waits for the network anyway, which is the doors, recalls keys before it uses them.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::Kind;

use super::{Engine, EngineState};
use crate::consistency::{Consistency, Tally};
use crate::error::CacheError;
use crate::message::Wanted;

/// What keys are recalled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// To be looked at.
    Read,
    /// To be changed by what depends on the present state: all but setting or deleting a key.
    Write,
}

/// What came of asking peers for keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Recalled {
    /// Keys that no peer gave, though an owner within reach did not answer, or none is.
    pub(crate) unsure: BTreeSet<Bytes>,
    /// Keys that nobody within reach holds more of than this node.
    pub(crate) absent: BTreeSet<Bytes>,
    /// Keys that others own, and the version at which an owner holds just what is here.
    pub(crate) copies: Vec<(Bytes, u64)>,
    /// Keys of others that hold much and were not given: only [small](Wanted::Small) ones were wanted.
    pub(crate) large: BTreeSet<Bytes>,
}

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
    fn recall(&self, keys: Vec<Bytes>, wanted: Wanted) -> Pin<Box<dyn Future<Output = Recalled> + Send>>;

    /// Has owners answer queries. `None` where none did: the key has to be recalled.
    #[cfg(feature = "redis")]
    fn query(
        &self,
        queries: Vec<super::Query>,
        resp3: bool,
    ) -> Pin<Box<dyn Future<Output = Vec<Option<Bytes>>> + Send>>;

    /// Brings in what so many owners hold of these keys, or says how many answered. Gives the keys of which one that answered held
    /// something else than this node does then.
    fn read_quorum(
        &self,
        keys: Vec<Bytes>,
        level: Consistency,
    ) -> Pin<Box<dyn Future<Output = Result<BTreeSet<Bytes>, Tally>> + Send>>;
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

    /// Whether the key has to be [recalled](Self::recall) before it is used: it was evicted here, or others own it.
    #[must_use]
    pub fn lacks(&self, key: &[u8], access: Access) -> bool {
        !self.inner.store.serves(key) || self.has_evicted(key, access)
    }

    /// Whether what depends on what a key holds would go wrong although it was recalled.
    pub(crate) fn is_unsure(&self, key: &[u8]) -> bool {
        (self.has_evicted_keys() || !self.serves_all()) && self.inner.store.may_be_evicted(key)
    }

    fn has_evicted(&self, key: &[u8], access: Access) -> bool {
        let store = &self.inner.store;
        // What was forgotten is missing where nobody else can have it.
        let may_be_elsewhere =
            || access == Access::Write || store.is_evicted(key) || self.inner.fanout.has_peers();
        self.has_evicted_keys() && store.may_be_evicted(key) && may_be_elsewhere()
    }

    /// Brings back those of the keys that were evicted here, from peers that have them, and fetches those that others own. Waits for peers only if there are such
    /// keys, and for a few seconds at most; a key that no owner answered for
    /// shows as missing, or in part, and [`write`](Self::write) refuses to change it: [check](PinGuard::check) before you believe what it shows.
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
        if !keys.iter().any(|key| self.lacks(key, access)) {
            return PinGuard::none();
        }
        // Those that are here stay as well: what comes takes room.
        let keys: Vec<Bytes> = keys.into_iter().map(Bytes::copy_from_slice).collect();
        // Made before anything is waited for: dropped midway, it lets the keys go.
        let mut kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.read_keys_from_disk(&keys).await;
        let mut lacking: Vec<Bytes> = keys.into_iter().filter(|key| self.lacks(key, access)).collect();
        if access == Access::Read {
            lacking.retain(|key| {
                self.inner.read_near(key).map(|version| kept.copies.push((key.clone(), version))).is_none()
            });
        }
        if lacking.is_empty() {
            return kept;
        }
        let notices = self.inner.tracked.notices();
        let recalled = remote_reader.recall(lacking.clone(), wanted).await;
        if access == Access::Read {
            recalled.copies.iter().for_each(|(key, version)| self.inner.keep_near(key, *version, notices));
        }
        kept.copies.extend(recalled.copies.iter().cloned());
        kept.unsure.extend(recalled.unsure.iter().filter(|key| self.is_unsure(key)).cloned());
        let counters = &self.inner.counters;
        for key in lacking.iter().filter(|key| !recalled.large.contains(*key)) {
            if recalled.unsure.contains(key) {
                counters.recalls_failed.add(1);
            } else if !recalled.absent.contains(key) {
                let came = if self.inner.store.serves(key) { &counters.recalled } else { &counters.fetched };
                came.add(1);
            } else if !self.inner.store.settle(key, self.now_ms())
                && (access == Access::Write || !self.inner.store.serves(key))
            {
                // It may begin anew.
                self.inner.store.note_absent(key);
            }
        }
        kept.large = recalled.large;
        kept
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
        engine.store.want(&keys);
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
        engine.store.want_no_more(keys);
        // Others may be about to use the same answer. Later on somebody may be within reach who holds the key.
        keys.iter()
            .filter(|key| !engine.store.is_wanted(key))
            .for_each(|key| engine.store.forget_absent(key));
        self.copies.iter().for_each(|(key, version)| engine.release(key, Some(*version)));
    }
}

#[cfg(test)]
mod tests;
