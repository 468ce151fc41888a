//! Applies a debt: drops the copies that lack a write for which it stands, and spares those that have them all.

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_crdt::reconcile::Position;

use super::horizon::LossCause;
use crate::replica::progress::{Debt, EvictedWrite};
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

/// A debt that this node applies to its copies.
pub(crate) struct PurgeScope<'a> {
    pub(crate) debt: &'a Debt,
    /// The part of the debt that was applied before. The copies that it [covers](Debt::covers) are spared.
    pub(crate) applied: Option<&'a Debt>,
    /// The latest epoch that may be stale.
    pub(crate) until: Hlc,
}

/// The result of a purge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Purged {
    pub(crate) dropped: u64,
    /// Number of possibly stale copies that this node is not allowed to evict.
    pub(crate) kept: u64,
    /// Number of keys that were looked up in the debt.
    pub(crate) searched: u64,
}

impl PurgeScope<'_> {
    /// Returns the writes that a copy must contain, unless its epoch or version spares it. Few keys are in the debt, so
    /// `read` returns those two only if they are needed.
    fn doubted_write(&self, at: Position, read: impl FnOnce() -> (Hlc, u64)) -> Option<EvictedWrite> {
        let write = self.debt.keys.get(at.hash)?;
        let (epoch, version) = read();
        let is_covered =
            || self.applied.is_some_and(|applied| applied.covers(at.slot, at.hash, epoch, &write));
        (epoch <= self.until && write.may_be_missing_from(epoch, version) && !is_covered()).then_some(write)
    }
}

impl Store {
    /// Drops the copies in one slot that a debt has replaced, or that nothing can show to be current. Returns the
    /// other copies that it doubts, each of which must be passed to [`purge_key`](Self::purge_key).
    pub(crate) fn purge_slot(&self, slot: u16, scope: &PurgeScope<'_>, purged: &mut Purged) -> Vec<Position> {
        let mut shard = self.lock(usize::from(slot) / SLOTS_PER_SHARD);
        if self.is_eviction_enabled() {
            shard.recent.raise_horizon(slot.into(), scope.debt.until());
        }
        let (mut outdated, mut undecided) = (Vec::new(), Vec::new());
        let mut sort = |at, write: EvictedWrite, newest: Hlc| {
            // A write to the copy may have outlived the debt's epoch.
            let may_matter =
                write.is_listed() || write.writes.epoch().is_some_and(|epoch| epoch.time <= newest);
            if may_matter { undecided.push(at) } else { outdated.push(at) }
        };
        let (copies, actors) = (shard.slot(usize::from(slot) % SLOTS_PER_SHARD), shard.actors());
        for record in copies.records() {
            purged.searched += 1;
            let at = Position { slot, hash: self.digest_key.key_hash(record.key()) };
            if let Some(write) =
                scope.doubted_write(at, || (record.stamp(actors).time, record.version(actors)))
            {
                sort(at, write, record.newest(actors).time);
            }
        }
        for one in copies.on_disk.all() {
            let at = Position { slot, hash: one.hash };
            if let Some(write) = scope.doubted_write(at, || (one.epoch, one.version)) {
                sort(at, write, one.epoch);
            }
        }

        outdated.into_iter().for_each(|at| self.drop_if_outdated(&mut shard, at, scope, purged));
        undecided
    }

    /// Drops a copy unless its state has the debt's writes. A copy on disk must have been loaded to show that.
    pub(crate) fn purge_key(&self, at: Position, scope: &PurgeScope<'_>, purged: &mut Purged) {
        self.drop_if_outdated(&mut self.lock(usize::from(at.slot) / SLOTS_PER_SHARD), at, scope, purged);
    }

    /// Returns the key at a position, if this node serves it and its copy in memory lacks a write of the debt.
    pub(crate) fn outdated_key(&self, at: Position, scope: &PurgeScope<'_>) -> Option<Bytes> {
        let shard = self.shard(at.slot.into());
        let record = self.outdated_record(&shard, at, scope)?;
        self.slots.served.contains(at.slot.into()).then(|| Bytes::copy_from_slice(record.key()))
    }

    fn outdated_record<'a>(
        &'a self,
        shard: &'a Shard,
        at: Position,
        scope: &PurgeScope<'_>,
    ) -> Option<&'a Record> {
        let actors = shard.actors();
        shard.slot(usize::from(at.slot) % SLOTS_PER_SHARD).find_hash(&self.digest_key, at.hash).find(
            |record| {
                let write = scope.doubted_write(at, || (record.stamp(actors).time, record.version(actors)));
                write.is_some_and(|write| !record.read(actors, |entry| write.is_within(entry)))
            },
        )
    }

    fn drop_if_outdated(&self, shard: &mut Shard, at: Position, scope: &PurgeScope<'_>, purged: &mut Purged) {
        let slot = usize::from(at.slot);
        // A copy that has been deleted or overwritten goes even if this node may not evict it.
        let is_replaced = |record: &Record| {
            let newest = record.newest(shard.actors());
            scope.debt.keys.get(at.hash).is_some_and(|write| write.has_replaced(newest))
        };
        match self.outdated_record(shard, at, scope) {
            Some(record) if self.may_drop(slot, record) || is_replaced(record) => {
                if let Some(observer) = &self.observer {
                    record.read(shard.actors(), |entry| observer.purged(&self.node, record.key(), entry));
                }
                self.remove_record_if(shard, slot, at.hash, LossCause::Stale, |_, _| true);
                purged.dropped += 1;
            }
            Some(_) => purged.kept += 1,
            None => {}
        }
        let on_disk = shard.slot(slot % SLOTS_PER_SHARD).on_disk(at.hash);
        if on_disk.is_some_and(|one| scope.doubted_write(at, || (one.epoch, one.version)).is_some()) {
            let mut open = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
            purged.dropped += self.unlist_lost(&mut open, |one| one.hash == at.hash) as u64;
        }
    }
}
