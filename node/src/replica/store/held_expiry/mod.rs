//! Delays the changes that would drop expired data which a running script or transaction can still see.
//!
//! See [`Standstill`](crate::base::standstill::Standstill).

use rumour_crdt::{Body, Entry};

use super::apply::Located;
use super::layout::actors::Actors;
use super::layout::record::Record;
use super::{SLOTS_PER_SHARD, ShardGuard, Store};

impl Store {
    /// Returns whether a key's stored value or one of its fields expires by `at_ms`.
    pub(crate) fn expires_by(&self, key: &[u8], at_ms: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let record = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
        record.is_some_and(|record| record.is_due(at_ms) || record.has_due_elements(at_ms))
    }

    /// Locks the shard of a key for a write, which first drops what is due at `now_ms`.
    #[inline(always)]
    pub(super) fn lock_for_write(&self, at: Located<'_>, now_ms: u64) -> ShardGuard<'_> {
        self.lock_unless_held(at, move |record, _| {
            self.standstill.limit(now_ms) < now_ms
                && (record.is_due(now_ms) || record.has_due_elements(now_ms))
        })
    }

    /// Locks the shard of a key for merging an entry. Its sender's time has not stopped, and may be ahead.
    #[inline(always)]
    pub(super) fn lock_for_merge(&self, at: Located<'_>, incoming: &Entry) -> ShardGuard<'_> {
        self.lock_unless_held(at, move |record, actors| {
            let follows_end = |end_ms| !incoming.is_visible() || incoming.newest().time.millis() >= end_ms;
            // Only a delta of the same epoch says nothing about the fields that its sender has dropped.
            let may_lack_fields = || !incoming.is_delta() || incoming.stamp() != record.stamp(actors);
            record.is_live() && *incoming.body() == Body::Expired
                || record.ends_at_ms().is_some_and(follows_end)
                || record.has_expiring_elements() && may_lack_fields()
        })
    }

    /// Locks the shard of a key that a peer has removed, which may be because it has expired there.
    pub(super) fn lock_for_removal(&self, at: Located<'_>) -> ShardGuard<'_> {
        self.lock_unless_held(at, |record, _| record.ends_at_ms().is_some() || record.has_expiring_elements())
    }

    /// Locks the shard of a key. If time stands still and the change `may_expire` any of the key's record,
    /// waits until time runs.
    #[inline(always)]
    fn lock_unless_held(
        &self,
        Located { slot, hash, key }: Located<'_>,
        may_expire: impl FnOnce(&Record, &Actors) -> bool,
    ) -> ShardGuard<'_> {
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        // The check is made under the lock, so a script that starts later sees the key only after the change.
        if self.standstill.is_active() {
            shard = self.wait_if(shard, Located { slot, hash, key }, may_expire);
        }
        shard
    }

    #[cold]
    fn wait_if<'a>(
        &'a self,
        shard: ShardGuard<'a>,
        Located { slot, hash, key }: Located<'_>,
        may_expire: impl FnOnce(&Record, &Actors) -> bool,
    ) -> ShardGuard<'a> {
        let record = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
        if !record.is_some_and(|record| may_expire(record, shard.actors())) {
            return shard;
        }
        drop(shard);
        self.standstill.wait(|| self.lock(slot / SLOTS_PER_SHARD))
    }
}

#[cfg(all(test, feature = "redis"))]
#[expect(clippy::disallowed_methods, reason = "real threads contend for a lock")]
mod tests;
