//! Handles the loss of an entry: its slot gets a horizon, and a copy of its key is accepted only if it is
//! provably not older.
//!
//! An entry of an epoch above the horizon replaces whatever was lost. Any other copy must resolve the key's
//! [doubts](crate::replica::progress::Doubt).

mod loss;
mod recall;

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Hlc};

use crate::base::database::{JOURNAL, database_of};
use crate::replica::store::apply::Located;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{EvictionPolicy, SLOTS_PER_SHARD, Store};
pub(in crate::replica::store) use loss::LossCause;

impl Store {
    /// Returns whether any node is known to have evicted anything. Until then no key can be missing because
    /// of eviction. Takes no lock.
    pub(crate) fn has_evicted_keys(&self) -> bool {
        self.memory.has_evicted_keys.load(Relaxed)
    }

    /// Records that a peer has evicted something. The caller must hold no shard.
    pub(crate) fn note_evictions(&self) {
        if !self.has_evicted_keys() {
            // From now on, only debts keep removed keys away.
            self.adopt_deferred_debts(self.memory.hooks.get().map_or(Hlc::ZERO, |hooks| (hooks.clock)()));
            self.set_evicted();
        }
    }

    fn set_evicted(&self) {
        if !self.has_evicted_keys() {
            self.memory.note_limit_near();
            self.memory.has_evicted_keys.store(true, Relaxed);
        }
    }

    /// Whether a key must be recalled before a write that depends on it: it is absent here, and a peer or the disk may hold it.
    pub(crate) fn may_be_evicted(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        self.lacks(&self.shard(slot), slot, hash, key)
    }

    /// Like `may_be_evicted`, for a request that has not pinned the key. It ignores another request's finding
    /// that the key is absent, which may not last.
    pub(crate) fn needs_recall(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        self.may_be_elsewhere(&self.shard(slot), slot, hash, key)
    }

    pub(in crate::replica::store) fn lacks(&self, shard: &Shard, slot: usize, hash: u64, key: &[u8]) -> bool {
        self.may_be_elsewhere(shard, slot, hash, key)
            && self.pins.with(hash, |pin| pin.absent_since.is_some()) != Some(true)
    }

    fn may_be_elsewhere(&self, shard: &Shard, slot: usize, hash: u64, key: &[u8]) -> bool {
        let here = shard.slot(slot % SLOTS_PER_SHARD);
        let is_served = self.slots.served.contains(slot);
        let may_be_elsewhere = || {
            !is_served
                || here.on_disk(hash).is_some()
                || !self.memory.is_alone.load(Relaxed)
                    && self.has_horizon(shard, slot, key)
                    && self.may_have_lost(shard, slot, hash)
        };
        (self.has_evicted_keys() || !is_served) && here.find(hash, key).is_none() && may_be_elsewhere()
    }

    /// Whether this node may have lost an entry of this key.
    pub(in crate::replica::store) fn has_horizon(&self, shard: &Shard, slot: usize, key: &[u8]) -> bool {
        shard.recent.horizon(slot) > Hlc::ZERO && self.may_evict(key, || true)
    }

    /// Returns whether this node's limits and policy allow it to evict a key. `expires` returns whether its
    /// entry has an expiry.
    pub(in crate::replica::store) fn may_evict(&self, key: &[u8], expires: impl FnOnce() -> bool) -> bool {
        let by_policy = || match self.memory.policy {
            _ if self.memory.limit().is_none() => false,
            EvictionPolicy::NoEviction => false,
            EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLfu => true,
            EvictionPolicy::VolatileTtl => expires(),
        };
        let has_share = || self.memory.hooks.get().is_some_and(|hooks| (hooks.has_share)(key));
        database_of(key) != JOURNAL && (by_policy() || self.memory.has_shares.load(Relaxed) && has_share())
    }

    /// Returns whether a position has a value that nodes with these settings never evict, although they evict others.
    pub(crate) fn is_exempt_from_eviction(&self, at: Position) -> bool {
        let is_exempt =
            |record: &Record| record.is_live() && !self.may_evict(record.key(), || record.has_expiry());
        self.is_eviction_enabled() && self.record_at(at, |record, _| is_exempt(record)) == Some(true)
    }

    /// Returns whether this node may have lost any entry of a slot.
    pub(crate) fn may_have_evicted_in(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        self.is_eviction_enabled() && self.shard(slot).recent.horizon(slot) > Hlc::ZERO
    }

    /// Whether a key is absent here, and an entry of this epoch or a later one may have been evicted.
    pub(crate) fn may_have_evicted_since(&self, key: &[u8], epoch: Hlc) -> bool {
        if !self.has_evicted_keys() {
            return false;
        }
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        shard.recent.horizon(slot) >= epoch.max(Hlc::from_bits(1))
            && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none()
    }

    /// Returns whether a write to this specific key after `time` may have been evicted or purged on this
    /// node.
    pub(crate) fn may_have_evicted_after(&self, key: &[u8], time: Hlc) -> bool {
        if !self.has_evicted_keys() {
            return false;
        }
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        shard.recent.may_have_evicted_after(slot, hash, time)
            || self.progress.doubt_from_debts(slot, hash).is_some_and(|doubt| doubt.write.time > time)
    }

    /// Returns whether a later state of this very key is known to have been evicted.
    pub(in crate::replica::store) fn is_superseded(
        &self,
        shard: &Shard,
        at: Located<'_>,
        entry: &Entry,
    ) -> bool {
        let newest = entry.newest();
        let owed = || self.progress.doubt_from_debts(at.slot, at.hash);
        shard.recent.has_evicted_after(at.hash, newest.time)
            || owed().is_some_and(|doubt| doubt.write.has_replaced(newest))
    }

    /// Returns whether this node's limits and policy could soon make it evict a key.
    pub(crate) fn is_evictable(&self, key: &[u8]) -> bool {
        self.memory.is_limit_near() && self.may_evict(key, || true)
    }

    pub(in crate::replica::store) fn may_drop(&self, slot: usize, record: &Record) -> bool {
        let is_foreign = !self.slots.held.contains(slot) && database_of(record.key()) != JOURNAL;
        is_foreign || self.may_evict(record.key(), || record.has_expiry())
    }
}

#[cfg(test)]
mod tests;
