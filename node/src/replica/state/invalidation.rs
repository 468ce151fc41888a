//! Applies invalidations by tag, prefix, pattern or dependency.

use rumour_crdt::{Entry, Stamp, Tags};
use tokio::time::Instant;

use super::Replica;
use crate::replica::progress::Transfer;
use crate::replica::store::invalidations::{Invalidation, Scope, tag_of_key};

impl Replica {
    /// Applies invalidations received from a peer. Returns `false` if any was refused because its stamp is
    /// too far in the future.
    pub(crate) fn receive_invalidations(&self, mut invalidations: Vec<Invalidation>) -> bool {
        let received_count = invalidations.len();
        invalidations.retain(|one| self.clock.observe(one.stamp.time).is_ok());
        let refused = received_count - invalidations.len();
        self.counters.refused_future.add(refused as u64);
        // This node dropped these invalidations once all owners had received them. Applying them again
        // must not hide data created since.
        invalidations.retain(|one| !self.progress().has_collected(&Entry::tombstone(one.stamp, None), false));
        invalidations.retain(|one| !self.store.invalidations().has_retired(one));
        if self.record_invalidations(&invalidations) {
            self.invalidated.notify_waiters();
        }
        refused == 0
    }

    /// Applies invalidations that did not come from a peer, and schedules them to be sent to all peers.
    pub(crate) fn apply_local_invalidations(&self, invalidations: &[Invalidation]) {
        if self.record_invalidations(invalidations) {
            self.store.invalidations().mark_local();
            self.invalidated.notify_waiters();
        }
    }

    /// Records invalidations, and returns whether any of them was new.
    fn record_invalidations(&self, invalidations: &[Invalidation]) -> bool {
        let are_tags = invalidations.iter().all(|one| matches!(one.scope, Scope::Tag(_)));
        {
            let mut unswept = self.unswept.lock();
            // Until the sweep is done, this node must not report that it has seen the deletions.
            let hold = self.progress().begin_sweep(Instant::now());
            if self.store.invalidations().note(invalidations.iter().cloned(), self.clock.send_time()) == 0 {
                return false;
            }
            self.store.disk().into_iter().for_each(|disk| disk.invalidate(invalidations));
            unswept.get_or_insert(hold);
        }
        if !are_tags {
            // The invalidation may cover keys that are being loaded.
            self.loading.invalidate_all();
        }
        true
    }

    /// Starts a sweep of the store. Returns the number of the last invalidation to sweep, and a guard that
    /// holds back the agreed watermark until the sweep is done. Returns `None` if there is nothing to sweep.
    pub(crate) fn begin_sweep(&self) -> Option<(u64, Option<Transfer>)> {
        let mut unswept = self.unswept.lock();
        let invalidations = self.store.invalidations();
        invalidations.pending().map(|number| (number, unswept.take()))
    }

    /// Records that a caller read `key`, present or absent. `version` returns its latest write and its tags.
    #[inline]
    pub(crate) fn show<'a>(&self, key: &[u8], version: impl FnOnce() -> (Stamp, &'a Tags)) {
        if self.loading.shown.is_watched() && self.namespaces.now().cascades_key(key) {
            let (newest, tags) = version();
            self.record_read(tag_of_key(key), newest, tags);
        }
    }

    #[cold]
    fn record_read(&self, tag: u64, newest: Stamp, tags: &Tags) {
        self.loading.shown.show(tag, newest, Instant::now());
        if !tags.parents().is_empty() {
            self.loading.shown.show_parents(tag, tags.parents(), Instant::now());
        }
    }

    /// Invalidates the values that were derived from `key` before the write `newest`.
    pub(crate) fn cascade(&self, key: &[u8], newest: Stamp) {
        self.apply_local_invalidations(&[Invalidation::new(Scope::Tag(tag_of_key(key)), newest)]);
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Hlc};

    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn invalidations_from_the_future_are_refused_and_only_local_ones_must_be_sent() {
        let replica = engine_at(1, 1_000_000);
        let of_peer = |tag: u64, ms: u64| {
            let stamp = Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(2), seq: tag };
            Invalidation::new(Scope::Tag(tag), stamp)
        };
        assert!(replica.begin_sweep().is_none());
        assert!(replica.receive_invalidations(vec![of_peer(1, 1_000_000)]));
        assert!(!replica.receive_invalidations(vec![of_peer(2, 1_000_000), of_peer(3, 900_000_000)]));
        assert_eq!(replica.counters.refused_future.get(), 1);
        replica.apply_local_invalidations(&[of_peer(1, 1_000_000)]);
        assert_eq!(replica.store.invalidations().backlog().last_local, 0, "it was known");
        replica.cascade(b"parent", replica.clock.mint(None));
        assert_eq!(replica.store.invalidations().backlog().last_local, 3);
        let sweeps = [(); 2].map(|()| replica.begin_sweep().map(|(last, hold)| (last, hold.is_some())));
        assert_eq!(sweeps, [Some((3, true)), Some((3, false))]);
    }
}
