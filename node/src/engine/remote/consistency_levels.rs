//! Reads and writes at consistency levels that involve other owners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use smallvec::SmallVec;

use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine, Intent, PinGuard};
use crate::protocols::reads::{QuorumRead, ReadKey, ReadKeys, Wanted};
use crate::replica::error::CacheError;
use crate::replica::outbox::{AckTracker, OutboundChange};

/// The consistency levels that a handle or a connection requests. `None` uses the level of the key's
/// [namespace](crate::Namespace).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Levels {
    /// The number of owners that a read consults.
    pub read: Option<Consistency>,
    /// The number of owners that must hold a write. They are read first, so that the write gets a later stamp
    /// than every write acknowledged before it.
    pub write: Option<Consistency>,
}

/// How often a batch is read: with all keys, without those whose owners are known to be down, and without those whose
/// owners turn out to be silent.
const BATCH_READS_LIMIT: usize = 3;

impl From<Consistency> for Levels {
    /// Uses `level` for both reads and writes.
    fn from(level: Consistency) -> Self {
        Self { read: Some(level), write: Some(level) }
    }
}

impl Engine {
    /// Returns a handle that reads and writes at the given levels. Each read and write must be
    /// [prepared](Self::prepare), and each write [confirmed](Self::confirm).
    #[must_use]
    pub fn at(&self, levels: Levels) -> Self {
        let written = self.written.clone();
        let lookups = self.lookups.clone();
        let listener = self.listener;
        let trace = self.trace.clone();
        Self {
            levels,
            written,
            lookups,
            listener,
            trace,
            ..Self::with_links(self.inner.clone(), self.links.clone())
        }
        .with_tracker()
    }

    /// Returns the levels that this handle requests.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.levels
    }

    /// Returns whether any operation on this handle may involve other owners.
    #[must_use]
    #[inline]
    pub fn asks_others(&self) -> bool {
        let by_namespace = self.inner.namespaces.ask();
        let asks = |level: Option<Consistency>| level.map_or(by_namespace, |level| level != Consistency::One);
        asks(self.levels.read) || asks(self.levels.write) || self.inner.is_lite()
    }

    /// Returns the consistency level of a read or write of `key` with this handle.
    #[must_use]
    pub fn level(&self, key: &[u8], access: Access) -> Consistency {
        let requested = match access {
            Access::Read => self.levels.read,
            Access::Write => self.levels.write,
        };
        requested.unwrap_or_else(|| {
            let (read, write) = self.inner.namespaces.now().consistency(key);
            match access {
                Access::Read => read,
                Access::Write => write,
            }
        })
    }

    /// Returns the acknowledgement tracker for a write of `key`, or `None` if the write waits for no other
    /// owner.
    pub(in crate::engine) fn tracker_for(&self, key: &[u8]) -> Option<&Arc<AckTracker>> {
        let tracker = self.tracker.as_ref()?;
        let level = self.level(key, Access::Write);
        tracker.demand(level);
        self.awaits_owners_at(level).then_some(tracker)
    }

    /// Returns whether a write at this level is answered only once another node has it.
    #[inline]
    pub(crate) fn awaits_owners_at(&self, level: Consistency) -> bool {
        level != Consistency::One || self.inner.is_lite()
    }

    /// Returns whether the handle must be recreated because a namespace change has altered whether other
    /// owners take part.
    pub(crate) fn is_outdated(&self) -> bool {
        self.tracker.is_some() != self.asks_others()
    }

    /// Returns whether other owners could take part when this handle was created. Faster than
    /// [`asks_others`](Self::asks_others).
    pub(crate) fn is_tracked(&self) -> bool {
        self.tracker.is_some()
    }

    fn with_tracker(mut self) -> Self {
        self.tracker = self.asks_others().then(Arc::default);
        self
    }

    /// Reads `keys` from as many owners as `level` requires, and merges the results along with state that was
    /// [evicted](Self::recall) here. Once any node has evicted, the keys are not evicted until the returned
    /// guard is dropped.
    ///
    /// # Errors
    /// [`CacheError::NoQuorum`] if too few owners respond in time. The responses that did arrive are merged,
    /// and nothing else changes. A level that involves other owners also fails while the node is joining and
    /// after it has stopped.
    pub async fn prepare(
        &self,
        keys: impl IntoIterator<Item = &[u8]>,
        access: Access,
        level: Consistency,
    ) -> Result<PinGuard, CacheError> {
        self.prepare_for(keys, access.into(), level).await
    }

    /// Like [`prepare`](Self::prepare), for any intent.
    pub(crate) async fn prepare_for(
        &self,
        keys: impl IntoIterator<Item = &[u8]>,
        intent: Intent,
        level: Consistency,
    ) -> Result<PinGuard, CacheError> {
        if level == Consistency::One {
            return Ok(self.fetch(keys, intent, Wanted::Latest).await);
        }
        self.check_serving()?;
        let keys = SmallVec::<&[u8], 16>::from_iter(keys);
        self.prepare_quorum(&keys, intent, level).await.map_err(|shortfalls| no_quorum(level, &shortfalls))
    }

    /// Like [`prepare_for`](Self::prepare_for), for the keys of independent requests above level `One`. Also
    /// returns the slots that lack a quorum, whose keys must not be used.
    pub(crate) async fn prepare_available(
        &self,
        mut keys: Vec<&[u8]>,
        intent: Intent,
        level: Consistency,
    ) -> Result<(PinGuard, Shortfalls), CacheError> {
        let mut unavailable = Shortfalls::new();
        for _ in 0..BATCH_READS_LIMIT {
            self.check_serving()?;
            match self.prepare_quorum(&keys, intent, level).await {
                Ok(pins) => return Ok((pins, unavailable)),
                Err(shortfalls) => unavailable.extend(shortfalls),
            }
            keys.retain(|key| !unavailable.contains_key(&slot_of(key)));
        }
        Err(no_quorum(level, &unavailable))
    }

    /// Returns the error for each slot of these keys whose owners are too silent to reach `level`.
    pub(crate) async fn find_unreachable(
        &self,
        keys: &[&[u8]],
        level: Consistency,
    ) -> BTreeMap<u16, CacheError> {
        let silent = self.forwarding().silent_peers().await;
        let steady_ms = self.inner.clock.steady_ms();
        let cluster = self.inner.cluster.lock();
        let error_of = |slot: u16| {
            let tally = cluster.shortfall_without(&silent, level, slot, steady_ms)?;
            let error = match level {
                Consistency::One => CacheError::Unanswered,
                _ => CacheError::NoQuorum { level, tally },
            };
            Some((slot, error))
        };
        keys.iter().filter_map(|key| error_of(slot_of(key))).collect()
    }

    async fn prepare_quorum(
        &self,
        keys: &[&[u8]],
        intent: Intent,
        level: Consistency,
    ) -> Result<PinGuard, Shortfalls> {
        let keys = ReadKey::copy_all(&self.inner.store, keys);
        if keys.is_empty() {
            return Ok(PinGuard::none());
        }
        // A plain read then needs no pins, because it may miss if the first eviction takes its key.
        let is_stable = || !self.has_evicted_keys() && self.serves_all();
        if intent == Intent::Read && is_stable() {
            let (differing, _) = self.read_quorum(&keys, level, intent).await?;
            if is_stable() {
                self.note_differing(differing);
                return Ok(PinGuard::while_serving(&self.inner));
            }
        }
        Box::pin(self.prepare_pinned(&keys, intent, level)).await
    }

    async fn read_quorum(
        &self,
        keys: &ReadKeys,
        level: Consistency,
        intent: Intent,
    ) -> Result<QuorumRead, Shortfalls> {
        let read = self.services().reads.read_quorum(keys, level, intent).await;
        read.inspect_err(|_| self.inner.counters.no_quorum.add(1))
    }

    /// Records that the next write follows a read, and the keys on which the owners differed in that read.
    fn note_differing(&self, mut keys: BTreeSet<Bytes>) {
        let Some(tracker) = &self.tracker else { return };
        let store = &self.inner.store;
        let is_large = |key: &Bytes| store.slots.serves(key) && store.is_large_at(store.position(key));
        let large = keys.extract_if(.., is_large).collect();
        tracker.set_blind_write(None);
        tracker.doubt(keys, large);
    }

    async fn prepare_pinned(
        &self,
        located: &ReadKeys,
        intent: Intent,
        level: Consistency,
    ) -> Result<PinGuard, Shortfalls> {
        let keys = Vec::from_iter(located.iter().map(|key| key.name.clone()));
        let mut kept = PinGuard::new(&self.inner, keys.clone());
        self.inner.store_unstored_of(&keys);
        self.inner.read_keys_from_disk(&keys).await;
        self.forwarding().await_spread_of(&keys).await;
        let (differing, mut fetched) = self.read_quorum(located, level, intent).await?;
        if !self.serves_all() {
            let others = || keys.iter().filter(|key| !self.inner.store.slots.serves(key));
            // Owners that differed may be sent the local copy, which is dropped once they have it.
            let same = others().filter(|key| !differing.contains(*key));
            fetched.copies =
                same.filter_map(|key| Some((key.clone(), self.inner.store.version(key)?))).collect();
            let is_open = |key: &&Bytes| !fetched.unsure.contains(*key) && !fetched.stale.contains(*key);
            let answered: Vec<Bytes> = others().filter(is_open).cloned().collect();
            fetched.absent.extend(answered);
        }
        self.note_differing(differing);
        self.apply_fetched(&mut kept, fetched, intent);
        if intent == Intent::Write {
            self.note_absent_keys(&keys);
        }
        self.await_forwarded(&keys).await;
        Ok(kept)
    }

    /// [Prepares](Self::prepare) `keys` and calls `change`. Returns its result, and the guard of the keys.
    ///
    /// The first eviction in a slot makes its absent keys doubtful, including those that needed no recall a moment
    /// ago. `change` then fails with [`CacheError::Evicted`], in which case it must have changed nothing, and is
    /// called again after a recall. That happens at most once for each key, because a slot keeps its horizon.
    pub(crate) async fn prepare_and_change<R>(
        &self,
        keys: &[&[u8]],
        access: Access,
        level: Consistency,
        mut change: impl FnMut() -> Result<R, CacheError>,
    ) -> Result<(R, PinGuard), CacheError> {
        let mut retries = keys.len();
        loop {
            let kept = self.prepare(keys.iter().copied(), access, level).await?;
            match change() {
                Err(CacheError::Evicted) if retries > 0 && keys.iter().all(|key| kept.check(key).is_ok()) => {
                    retries -= 1;
                }
                outcome => return Ok((outcome?, kept)),
            }
        }
    }

    /// Waits until enough owners hold the writes made with this handle since the last confirmation.
    ///
    /// # Errors
    /// [`CacheError::Unconfirmed`] if too few owners acknowledge in time. The write is not rolled back and
    /// may still reach the others.
    pub async fn confirm(&mut self) -> Result<(), CacheError> {
        self.confirm_by_slot().await.into_values().next().map_or(Ok(()), Err)
    }

    /// Like [`confirm`](Self::confirm), for the writes of independent requests. Returns the error of each slot that has
    /// failed. The writes in all other slots are confirmed.
    pub(crate) async fn confirm_by_slot(&mut self) -> BTreeMap<u16, CacheError> {
        if self.inner.is_lite()
            && self.tracker.as_ref().is_some_and(|tracker| tracker.take_flush())
            && let Err(error) = Box::pin(self.services().invalidation.confirm_flush()).await
        {
            *self = self.at(self.levels);
            return BTreeMap::from([(AckTracker::EVERYTHING, error)]);
        }
        if let Some(tracker) = &self.tracker {
            let unshared = tracker.take_unshared();
            if !unshared.is_empty() {
                Box::pin(self.share(unshared, tracker.level())).await;
            }
        }
        let Some(tracker) = self.tracker.take().filter(|tracker| tracker.has_changes()) else {
            *self = self.at(self.levels);
            return BTreeMap::new();
        };
        self.tracker = Some(tracker.next());
        let mut shortfalls = self.services().sync.await_acks(&tracker).await;
        if !self.inner.is_after_acked_writes(&tracker) {
            shortfalls.extend(self.restamp_blind_writes(&tracker).await);
        }
        if !shortfalls.is_empty() {
            self.inner.counters.unconfirmed.add(1);
        }

        let level = tracker.level();
        let errors =
            shortfalls.into_iter().map(|(slot, tally)| (slot, CacheError::Unconfirmed { level, tally }));
        let mut errors = BTreeMap::from_iter(errors);
        let cascaded = tracker.take_cascaded();
        if !cascaded.is_empty()
            && let Err(error) = self.confirm_invalidations(level).await
        {
            errors.extend(cascaded.into_iter().map(|slot| (slot, error.clone())));
        }
        errors
    }

    /// Lets the other owners read these large keys from this node. Sends a key whole if too few of them can.
    async fn share(&self, keys: Vec<Bytes>, level: Consistency) {
        let reads = &self.services().reads;
        for (key, is_shared) in
            keys.iter().zip(join_all(keys.iter().map(|key| reads.share(key, level))).await)
        {
            if !is_shared {
                self.replicate(key, Some(OutboundChange::Whole));
            }
        }
    }

    /// Returns the incarnations that hold the writes made with this handle.
    #[cfg(test)]
    pub(crate) fn held_by(&self) -> BTreeSet<u64> {
        let held = self.tracker.iter().flat_map(|tracker| tracker.holders(&self.inner.cluster.lock()));
        held.flat_map(|(_, holders)| holders.into_keys()).collect()
    }

    /// Marks `key` as differing on other owners.
    #[cfg(test)]
    pub(crate) fn doubt(&self, key: &'static [u8]) {
        let keys = BTreeSet::from([Bytes::from_static(key)]);
        self.tracker.iter().for_each(|tracker| tracker.doubt(keys.clone(), BTreeSet::new()));
    }

    /// Returns whether this handle has writes that still have to be [confirmed](Self::confirm).
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.has_changes())
    }
}

fn no_quorum(level: Consistency, shortfalls: &Shortfalls) -> CacheError {
    CacheError::NoQuorum { level, tally: Tally::least(shortfalls.values().copied()) }
}
