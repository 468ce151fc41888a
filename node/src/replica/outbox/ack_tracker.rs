//! Tracks which replicas have acknowledged the changes that a client waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::base::consistency::Consistency;
use crate::base::lock_order::Mutex;
use crate::cluster::configuration::{ClusterConfig, ConfigProgress};
use crate::cluster::slot::slot_of;

/// Counts peer acknowledgements for a set of changes that a caller waits on.
#[derive(Debug, Default)]
pub(crate) struct AckTracker {
    state: Mutex<State>,
    news: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    level: Consistency,
    /// Keys whose state on other replicas differs from the local state.
    doubted: BTreeSet<Bytes>,
    /// Like `doubted`, for keys that are too large to send.
    doubted_large: BTreeSet<Bytes>,
    /// The large keys that other replicas must read from this node before a write counts as done.
    unshared: Vec<Bytes>,
    /// The changes by slot, because each slot has its own owners.
    changes: BTreeMap<u16, Changes>,
    bytes: usize,
    /// This node's configuration progress when the next write was allowed to be blind, that is, to skip
    /// reading from other owners.
    unread: Option<ConfigProgress>,
    /// The values written by blind writes.
    replaced: BTreeMap<Bytes, Replaced>,
    /// Whether a peer already held a later write than one of the changes.
    overtaken: bool,
    /// The slots of the changed keys that may have dependent keys to invalidate.
    cascaded: BTreeSet<u16>,
    /// Whether a flush must reach an owner.
    has_flushed: bool,
}

/// The value and expiry with which a blind write overwrote a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) value: Bytes,
    pub(crate) expires_at_ms: Option<u64>,
}

/// The changes in one slot.
#[derive(Debug, Default)]
struct Changes {
    made: usize,
    /// Whether the caller has stopped waiting for these changes.
    is_abandoned: bool,
    acknowledged: SmallVec<Acknowledged, 2>,
}

#[derive(Debug)]
struct Acknowledged {
    incarnation: u64,
    changes: usize,
    /// The incarnation's configuration progress at its last acknowledgement.
    progress: ConfigProgress,
}

impl Changes {
    /// Returns the incarnations that have acknowledged all changes.
    fn holders(&self) -> impl Iterator<Item = (u64, ConfigProgress)> {
        let all = self.acknowledged.iter().filter(|by| by.changes >= self.made);
        all.map(|by| (by.incarnation, by.progress))
    }
}

impl AckTracker {
    /// The pseudo-slot for waiting on a peer's whole outbox rather than on one key.
    pub(crate) const EVERYTHING: u16 = u16::MAX;

    /// Creates a tracker that signals acknowledgements on `news`, which other trackers may share.
    pub(crate) fn notifying(news: &Arc<Notify>) -> Self {
        Self { news: news.clone(), ..Self::default() }
    }

    /// Returns a new tracker for the next write. It inherits this tracker's blind-write state.
    pub(crate) fn next(&self) -> Arc<Self> {
        let next = Self::default();
        next.set_blind_write(self.unread());
        Arc::new(next)
    }

    /// Raises the consistency level that the changes must reach. The highest requested level applies.
    pub(crate) fn demand(&self, level: Consistency) {
        let mut state = self.state.lock();
        state.level = state.level.max(level);
    }

    /// Returns the highest requested consistency level.
    pub(crate) fn level(&self) -> Consistency {
        self.state.lock().level
    }

    /// Records which keys of the next operation differ on other replicas.
    pub(crate) fn doubt(&self, keys: BTreeSet<Bytes>, large: BTreeSet<Bytes>) {
        let mut state = self.state.lock();
        state.doubted = keys;
        state.doubted_large = large;
    }

    /// Returns whether `key` differs on other replicas, and clears the mark because the caller then sends
    /// them the key. A large key is [left to be shared](Self::take_unshared) instead.
    pub(crate) fn take_diverged(&self, key: &[u8]) -> bool {
        let mut state = self.state.lock();
        let large = state.doubted_large.take(key);
        state.unshared.extend(large);
        state.doubted.remove(key)
    }

    /// Removes and returns the large keys that differ on other replicas, and that a write has left unchanged.
    pub(crate) fn take_unshared(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.state.lock().unshared)
    }

    /// Records one more change in `slot` that peers must acknowledge.
    pub(crate) fn add(&self, slot: u16) {
        self.add_sized(slot, 0);
    }

    /// Like [`add`](Self::add), for a change of known size.
    pub(crate) fn add_sized(&self, slot: u16, bytes: usize) {
        let mut state = self.state.lock();
        state.changes.entry(slot).or_default().made += 1;
        state.bytes += bytes;
    }

    /// Returns the total size of the changes.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Marks the next write as blind, with this node's configuration progress. `None` means that other owners
    /// were read first.
    pub(crate) fn set_blind_write(&self, unread: Option<ConfigProgress>) {
        self.state.lock().unread = unread;
    }

    /// Returns the configuration progress last passed to `set_blind_write`.
    pub(crate) fn unread(&self) -> Option<ConfigProgress> {
        self.state.lock().unread
    }

    /// Records the value written to `key` if the write is blind.
    pub(crate) fn replaced(&self, key: &[u8], with: impl FnOnce() -> Replaced) {
        let mut state = self.state.lock();
        if state.unread.is_some() {
            state.replaced.insert(Bytes::copy_from_slice(key), with());
        }
    }

    /// Returns whether any blind write was recorded.
    pub(crate) fn has_replaced(&self) -> bool {
        !self.state.lock().replaced.is_empty()
    }

    /// Removes and returns the recorded blind writes.
    pub(crate) fn take_replaced(&self) -> BTreeMap<Bytes, Replaced> {
        std::mem::take(&mut self.state.lock().replaced)
    }

    /// Records a flush that must reach an owner.
    pub(crate) fn add_flush(&self) {
        self.state.lock().has_flushed = true;
    }

    /// Returns whether a flush was recorded since the last call.
    pub(crate) fn take_flush(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_flushed)
    }

    /// Records that a changed key in `slot` may have dependent keys.
    pub(crate) fn cascade(&self, slot: u16) {
        self.state.lock().cascaded.insert(slot);
    }

    /// Removes and returns the slots of the changed keys that may have dependent keys.
    pub(crate) fn take_cascaded(&self) -> BTreeSet<u16> {
        std::mem::take(&mut self.state.lock().cascaded)
    }

    /// Returns whether an acknowledging peer already held a later write than one of the changes.
    pub(crate) fn is_superseded(&self) -> bool {
        self.state.lock().overtaken
    }

    /// Records that `incarnation` has applied one change in each of `slots`. `overtaken` means that it already held
    /// a later write.
    pub(crate) fn acknowledge(
        &self,
        slots: impl IntoIterator<Item = u16>,
        incarnation: u64,
        progress: ConfigProgress,
        overtaken: bool,
    ) {
        let mut state = self.state.lock();
        state.overtaken |= overtaken;
        for slot in slots {
            let acknowledged = &mut state.changes.entry(slot).or_default().acknowledged;
            match acknowledged.iter_mut().find(|by| by.incarnation == incarnation) {
                Some(by) => {
                    by.changes += 1;
                    by.progress = progress;
                }
                None => acknowledged.push(Acknowledged { incarnation, changes: 1, progress }),
            }
        }
        drop(state);
        self.news.notify_one();
    }

    /// Returns whether there are any changes to wait for.
    pub(crate) fn has_changes(&self) -> bool {
        let state = self.state.lock();
        !state.changes.is_empty() || !state.unshared.is_empty() || state.has_flushed
    }

    /// Returns the changed slots with the incarnations that have acknowledged all their changes, and their
    /// configuration progress at that time. Slots that would have the same tally are listed once.
    pub(crate) fn holders(&self, cluster: &ClusterConfig) -> Vec<(u16, BTreeMap<u64, ConfigProgress>)> {
        let state = self.state.lock();
        let awaited = state.changes.iter().filter(|(_, changes)| !changes.is_abandoned);
        let changes = awaited.map(|(slot, changes)| (*slot, changes));
        let distinct = cluster.distinct(changes, |one, other| one.holders().eq(other.holders()));
        distinct.into_iter().map(|(slot, changes)| (slot, changes.holders().collect())).collect()
    }

    /// Like [`holders`](Self::holders), but lists every slot.
    pub(crate) fn holders_of_each_slot(&self) -> Vec<(u16, BTreeMap<u64, ConfigProgress>)> {
        let state = self.state.lock();
        let awaited = state.changes.iter().filter(|(_, changes)| !changes.is_abandoned);
        awaited.map(|(slot, changes)| (*slot, changes.holders().collect())).collect()
    }

    /// Counts an incarnation as holding all changes in the selected slots. It has no progress, so it counts for no read.
    pub(crate) fn count_as_holder(&self, incarnation: u64, is_selected: impl Fn(u16) -> bool) {
        for (_, changes) in self.state.lock().changes.iter_mut().filter(|(slot, _)| is_selected(**slot)) {
            if changes.holders().all(|(holder, _)| holder != incarnation) {
                let progress = ConfigProgress::default();
                changes.acknowledged.push(Acknowledged { incarnation, changes: changes.made, progress });
            }
        }
        self.news.notify_one();
    }

    /// Forgets the changes of each slot for which `has_failed` returns `true`, given the slot's holders.
    pub(crate) fn abandon_if(&self, mut has_failed: impl FnMut(u16, &BTreeMap<u64, ConfigProgress>) -> bool) {
        let State { changes, replaced, cascaded, .. } = &mut *self.state.lock();
        for (slot, changes) in changes.iter_mut().filter(|(_, changes)| !changes.is_abandoned) {
            changes.is_abandoned = has_failed(*slot, &changes.holders().collect());
        }
        let is_awaited = |slot: &u16| changes.get(slot).is_none_or(|changes| !changes.is_abandoned);
        replaced.retain(|key, _| is_awaited(&slot_of(key)));
        cascaded.retain(is_awaited);
    }

    /// Returns whether `incarnation` has acknowledged all changes.
    pub(crate) fn is_held_by(&self, incarnation: u64) -> bool {
        let held = |changes: &Changes| changes.holders().any(|(holder, _)| holder == incarnation);
        self.state.lock().changes.values().all(held)
    }

    /// Waits until `incarnation` has acknowledged all changes. Only one task may wait at a time.
    pub(crate) async fn held_by(&self, incarnation: u64) {
        while !self.is_held_by(incarnation) {
            self.news().await;
        }
    }

    /// Waits until another acknowledgement may have arrived.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubted_key_is_sent_or_shared_once() {
        let (tracker, keys) = (AckTracker::default(), |key: &'static str| BTreeSet::from([Bytes::from(key)]));
        tracker.doubt(keys("small"), keys("large"));
        assert_eq!(
            ["other", "small", "small"].map(|key| tracker.take_diverged(key.as_bytes())),
            [false, true, false]
        );
        assert!(!tracker.has_changes());
        assert!(!tracker.take_diverged(b"large") && tracker.has_changes());
        assert_eq!(tracker.take_unshared(), ["large"]);
        assert!(!tracker.has_changes());
    }

    #[test]
    fn peer_holds_the_changes_once_it_has_acknowledged_each() {
        let (tracker, progress) = (AckTracker::default(), ConfigProgress::default());
        [5, 5, 6].into_iter().for_each(|slot| tracker.add(slot));
        tracker.acknowledge([5, 6], 1, progress, false);
        assert!(tracker.has_changes() && !tracker.is_superseded());
        for incarnation in [2, 1] {
            assert!(!tracker.is_held_by(1));
            tracker.acknowledge([5], incarnation, progress, true);
        }
        assert!(tracker.is_held_by(1) && !tracker.is_held_by(2) && tracker.is_superseded());
    }

    #[test]
    fn only_blind_writes_are_recorded_and_the_next_tracker_stays_blind() {
        let (tracker, value) =
            (AckTracker::default(), || Replaced { value: "v".into(), expires_at_ms: None });
        tracker.replaced(b"read first", value);
        assert!(!tracker.has_replaced());
        tracker.set_blind_write(Some(ConfigProgress::default()));
        let next = tracker.next();
        next.replaced(b"blind", value);
        assert!(next.has_replaced());
        assert_eq!(next.take_replaced(), BTreeMap::from([(Bytes::from("blind"), value())]));
    }
}
