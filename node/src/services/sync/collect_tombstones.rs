//! Applies the agreed watermarks: collects tombstones and rejects entries that arrive too late.

use bytes::Bytes;
use rumour_crdt::Hlc;
use tokio::time::Instant;

use crate::base::fault_points::Limit;
use crate::replica::Replica;
use crate::replica::watermarks::{CollectedKey, MESSAGE_AGE_LIMIT};
use crate::store::Dead;

/// Maximum number of records removed per call, which bounds the time that other tasks are blocked to about
/// 1.5 ms.
const COLLECT_LIMIT: usize = 5_000;

/// A summary of tombstones that were removed before all owners had seen them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Forced {
    /// Number of removed records.
    pub(crate) records: usize,
    /// All of the records were deleted or expired at or before this time.
    pub(crate) floor: Hlc,
}

impl Replica {
    /// Removes the records that every owner knows to be dead. Returns whether it reached the per-call limit,
    /// so that more may remain.
    pub(crate) fn collect(&self, now: Instant) -> bool {
        let clock = self.clock.send_time();
        let floor = {
            let mut watermarks = self.watermarks.lock();
            // Checked here because both sides of a session collect before they report what they have seen.
            if self.store.has_evicted_keys() {
                watermarks.stop_sharing_progress();
            }
            let floor = watermarks.advance(now, clock);
            watermarks.releasing(floor);
            floor
        };
        let limit = self.store.fault_points().limit(Limit::CollectedTombstones, COLLECT_LIMIT);
        let removed = self.store.collect(floor, limit, || self.clock.send_time());
        self.counters.collected.add(removed as u64);
        removed >= limit
    }

    /// Returns whether to send a peer the progress of all owners, because local tombstones are waiting for it
    /// or no report was sent for a while.
    pub(super) fn should_send_progress(&self, now: Instant) -> bool {
        self.store.tombstones() > 0 || self.watermarks.lock().is_due(now)
    }

    /// Removes the oldest dead records if they exceed `limit` or their share of the memory, even if other
    /// owners have not seen them.
    pub(crate) fn force_collect(&self, limit: usize) -> Option<Forced> {
        let limit = limit.min(self.store.tombstones_allowed());
        let dead = self.store.tombstones();
        if dead <= limit {
            return None;
        }
        // Remove an extra tenth of the limit, so that it is not exceeded again immediately.
        let excess = dead - limit + limit / 10;
        if self.store.evicts_any() {
            // Eviction records a horizon and debts, so deleted keys cannot reappear.
            (0..excess).map_while(|_| self.store.evict_dead().then_some(())).for_each(drop);
            return None;
        }
        // Set the fence before removing the first record, so that it applies to entries that arrive in the
        // meantime.
        let fence = self.clock.send_time();
        self.watermarks.lock().collecting(fence);
        let forced = |died: Hlc| self.watermarks.lock().record_forced_collection(died);
        let (records, floor) = self.store.force_collect(excess, || self.clock.send_time(), forced);
        self.counters.collected_forced.add(records as u64);
        (records > 0).then_some(Forced { records, floor })
    }

    /// Returns the notice for a peer that sent an entry that is dead here, if the peer would not find that
    /// out by itself. This is the case if the tombstone was forced out, or if all owners knew that the entry
    /// was dead and a newer state of the key would lose to it on the peer.
    pub(crate) fn gone(&self, key: Bytes, dead: &Dead) -> Option<CollectedKey> {
        let Dead { version, newest, outlived } = *dead;
        let (forced, released) = {
            let watermarks = self.watermarks.lock();
            (newest.time <= watermarks.forced(), newest.time <= watermarks.released())
        };
        (forced || outlived && released).then_some(CollectedKey { key, version, newest, forced })
    }

    /// Removes the entries that a peer reports as dead, unless they have changed since.
    pub(crate) fn remove_reported_dead(&self, gone: &[CollectedKey]) {
        for CollectedKey { key, version, newest, forced } in gone {
            {
                let mut watermarks = self.watermarks.lock();
                match forced {
                    true => watermarks.record_forced_collection(newest.time),
                    false => watermarks.releasing(newest.time),
                }
            }
            if self.store.remove_reported_dead(key, *version) {
                self.counters.removed_gone.add(1);
            }
        }
    }

    /// Returns whether a message is so old that its entries may since have been deleted and their tombstones
    /// collected.
    pub(crate) fn is_stale(&self, clock: Hlc) -> bool {
        let age_ms = self.clock.now_ms().saturating_sub(clock.millis());
        let stale = u128::from(age_ms) > MESSAGE_AGE_LIMIT.as_millis();
        if stale {
            self.counters.refused_stale.add(1);
        }
        stale
    }
}
