//! Active expiry: incrementally finds expired values that are not being read.

use super::apply::Located;
use super::layout::due::DueTime;
use super::layout::shard::{ScanPlace, Shard};
use super::layout::slots::FIELDS_PER_STEP;
use super::{ExpiryStatus, SHARDS, SLOTS_PER_SHARD, ShardGuard, Store};
use crate::base::worker;
use crate::replica::tracking::Cause;

/// The position of the expiry scan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ExpiryCursor {
    shard: usize,
    /// `None` until the scan has entered the shard.
    place: Option<ScanPlace>,
}

impl Store {
    /// Expires due values among about `looks` records, under the lock of the next shard in which any may be
    /// due. Every owner must have seen all writes up to `agreed_ms`. Returns the number of records
    /// examined, which is lower at the end of a shard. The next call continues from there, and wraps around
    /// after the last shard.
    pub(crate) fn expire_some(
        &self,
        cursor: &mut ExpiryCursor,
        looks: usize,
        now_ms: u64,
        agreed_ms: u64,
    ) -> usize {
        let now = DueTime { local_ms: now_ms, agreed_ms: agreed_ms.min(now_ms) };
        while cursor.place.is_none() && !self.lock_shard_for_read(cursor.shard).due.is_any_reached(now) {
            cursor.shard = (cursor.shard + 1) % SHARDS;
            if cursor.is_at_start() {
                return 0;
            }
        }
        let mut shard = self.lock(cursor.shard);
        let (next, looked) = shard.expire_from(
            &self.digest_key,
            cursor.place.unwrap_or_default(),
            looks,
            now,
            |key, entry| self.expire(key, entry, now_ms),
            |key| self.notify_ended(key, Cause::Expired, None),
        );
        cursor.place = next;
        if next.is_none() {
            cursor.shard = (cursor.shard + 1) % SHARDS;
        }
        drop(shard);
        self.keep_within_limit();
        looked
    }

    /// Removes most expired fields of a hash before a write, which would remove them all under one lock. The shard is
    /// unlocked between the steps.
    #[cold]
    pub(super) fn purge_backlog<'a>(
        &'a self,
        shard: ShardGuard<'a>,
        at: Located<'_>,
        now_ms: u64,
    ) -> ShardGuard<'a> {
        let index = at.slot % SLOTS_PER_SHARD;
        let has_backlog = |shard: &Shard| {
            let record = shard.slot(index).find(at.hash, at.key);
            record.is_some_and(|record| record.expired_fields(now_ms) > FIELDS_PER_STEP)
        };
        if !has_backlog(&shard) {
            return shard;
        }
        drop(shard);

        worker::occupy(|| {
            loop {
                let mut shard = self.lock_for_write(at, now_ms);
                if !has_backlog(&shard) {
                    break;
                }
                let mut slot = shard.slot_mut(&self.digest_key, index);
                self.expire_if_due(&mut slot, at.hash, at.key, now_ms);
                slot.purge(at.hash, at.key, now_ms, now_ms);
            }
        });
        self.lock_for_write(at, now_ms)
    }

    /// Returns the hash and the version of each entry on disk that expired after `after_ms`, and by `now_ms`.
    pub(crate) fn expired_on_disk(&self, after_ms: u64, now_ms: u64) -> Vec<(u64, u64)> {
        let mut expired = Vec::new();
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            let new = shard.expired_on_disk(now_ms).filter(|on_disk| on_disk.ends_at_ms() > after_ms);
            expired.extend(new.map(|on_disk| (on_disk.hash, on_disk.version)));
        }
        expired
    }

    /// Returns expiry statistics.
    pub(crate) fn expiry_use(&self, now_ms: u64) -> ExpiryStatus {
        let mut keys = 0;
        let mut ends_ms = 0;
        let mut expired = 0;
        for shard in &self.shards {
            let shard = shard.lock();
            let counts = shard.counts();
            keys += counts.expiring as u64;
            ends_ms += counts.ends_ms;
            expired += counts.expired as u64;
        }
        let end_ms = ends_ms.checked_div(keys.into()).and_then(|end_ms| u64::try_from(end_ms).ok());
        ExpiryStatus { keys, mean_ttl_ms: end_ms.map_or(0, |end_ms| end_ms.saturating_sub(now_ms)), expired }
    }
}

impl ExpiryCursor {
    /// Returns whether the scan is at its start, which means that a round is complete.
    pub(crate) fn is_at_start(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests;
