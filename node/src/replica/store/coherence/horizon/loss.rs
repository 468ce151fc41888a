//! Removes an entry from memory, and records what was lost with it.

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::{ActorId, Entry, Hlc, WriteSet};
use smallvec::SmallVec;

use crate::base::database::database_of;
use crate::replica::progress::{EvictedWrite, Loss};
use crate::replica::store::apply::Located;
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::eviction::access::may_have_been_used;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{Actors, SLOTS_PER_SHARD, Store};

/// Why an entry leaves memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum LossCause {
    /// The entry is evicted. The flag says whether the entry's latest change is still queued for a peer.
    Memory(bool),
    /// It is a foreign copy that only disconnected owners lack.
    Delivered,
    /// It may be stale.
    Stale,
}

impl LossCause {
    fn is_queued(self) -> bool {
        matches!(self, Self::Memory(true) | Self::Delivered)
    }
}

impl Store {
    /// Removes the record with this hash from memory if `may_go` allows it. Returns whether it did.
    pub(in crate::replica::store) fn remove_record_if(
        &self,
        shard: &mut Shard,
        slot: usize,
        hash: u64,
        cause: LossCause,
        may_go: impl Fn(&Record, &Actors) -> bool,
    ) -> bool {
        let mut open = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        let Some(record) = open.take(hash, may_go) else { return false };
        let disk = self
            .disk()
            .filter(|_| cause != LossCause::Stale && record.is_live() && self.slots.held.contains(slot));
        if let Some(disk) = disk {
            let entry = record.to_entry(open.actors);
            let was_used = may_have_been_used(self.memory.policy, record.access());
            disk.offer(record.key(), hash, &entry, was_used, &self.invalidations);
            open.list(OnDisk::new(hash, &entry, database_of(record.key())));
        }
        open.record_ghost(hash);
        drop(open);
        self.note_lost(shard, slot, hash, &record, cause);
        self.note_lost_replacement(shard, slot, hash, &record);
        if self.slots.is_former(slot) && !self.may_evict(record.key(), || record.has_expiry()) {
            // Any node may drop a foreign copy, whatever its policy. The key must not count as removed.
            self.progress.forget_merged(slot as u16);
        }
        self.compared.forget(hash);
        self.pins.with(hash, |pin| {
            pin.absent_since = None;
            pin.note_removed(record.version(shard.actors()));
        });
        if record.is_live() {
            self.memory.hooks.get().into_iter().for_each(|hooks| (hooks.evicted)(record.key()));
            self.memory.evicted.fetch_add(1, Relaxed);
        }
        if let Some(observer) = &self.observer {
            let is_queued = cause.is_queued();
            record.read(shard.actors(), |entry| observer.evicted(&self.node, record.key(), entry, is_queued));
        }
        true
    }

    /// Raises the horizon, and remembers the writes in a record until every owner has confirmed them.
    fn note_lost(&self, shard: &mut Shard, slot: usize, hash: u64, record: &Record, cause: LossCause) {
        let stamp = record.stamp(shard.actors());
        let floor = self.floor_time();
        let is_queued = cause.is_queued();
        let is_foreign = !self.slots.held.contains(slot);
        let may_be_undelivered = cause != LossCause::Delivered && is_foreign;
        let contributed = record.with_writes(shard.actors(), |entry, last_writes| {
            self.note_contributions(entry);
            if let Some(contents) = entry.contents().filter(|_| may_be_undelivered) {
                self.note_undelivered(contents.last_of(self.actor));
            }
            // Only a write above the floor, or one that is still queued, is remembered.
            let is_recent = is_queued || entry.newest().time > floor;
            let writes = if is_recent { entry.write_set() } else { WriteSet::UNKNOWN };
            (writes, entry.newest(), last_writes.of(entry).collect::<SmallVec<_, 4>>())
        });
        let (writes, newest, last_writes) = contributed.unwrap_or_else(|| {
            (WriteSet::of_register(stamp), stamp, SmallVec::inline([(stamp.writer(), stamp.time)]))
        });
        self.set_evicted();
        // Contributions outlive any epoch that is earlier than they are, so only a later one replaces them.
        shard.recent.raise_horizon(slot, newest.time);
        self.recall_filter.note_lost(hash);
        // Without other owners there is no confirmation to wait for.
        let is_settled = !is_queued && self.memory.is_alone.load(Relaxed);
        let at = Located { slot, hash, key: record.key() };
        let is_parked = self.move_protection().park_lost(at, record, shard.actors(), cause);
        let mut remember = |(writer, time): (ActorId, Hlc)| {
            if is_settled {
                shard.recent.forget(time);
            } else if time > floor {
                let write = EvictedWrite { time, writes: writes.clone() };
                // No other node answers for this node's own writes, unless the former owners still serve the slot.
                let is_parked = is_parked && (writer != self.actor || !self.slots.served.contains(slot));
                let loss = Loss { is_delta: false, is_parked, is_foreign, newest: newest.time };
                shard.recent.push(slot, hash, writer, write, loss);
            }
        };
        last_writes.into_iter().for_each(&mut remember);
        // A loaded value is stamped with the start of its load, which may be confirmed already.
        if let Some(hooks) = self.memory.hooks.get().filter(|_| is_queued && stamp.writer() == self.actor) {
            remember((self.actor, stamp.time.max((hooks.clock)())));
        }
        self.memory.note_recent();
    }

    /// Remembers the writers whose writes the epoch of a lost tombstone, counter or collection had replaced. Such a
    /// write may still be on its way to a slow owner, where it would join a fresh start of the key.
    fn note_lost_replacement(&self, shard: &mut Shard, slot: usize, hash: u64, record: &Record) {
        // The replaced writes are older than the epoch, so a purge for them spares every copy of that epoch.
        let stamp = record.stamp(shard.actors());
        let time = Hlc::from_bits(stamp.time.bits().saturating_sub(1));
        if time <= self.floor_time() || record.is_live_register() || self.memory.is_alone.load(Relaxed) {
            return;
        }
        let mut writers: SmallVec<_, 4> =
            record.read(shard.actors(), |entry| entry.seen().iter().map(|dot| dot.actor).collect());
        writers.retain(|writer| {
            // A writer that has gone would never confirm that time.
            *writer != stamp.actor && (*writer == self.actor || self.progress.is_connected(*writer))
        });
        let loss =
            Loss { is_foreign: !self.slots.held.contains(slot), newest: stamp.time, ..Loss::default() };
        for writer in writers {
            shard.recent.push(
                slot,
                hash,
                writer,
                EvictedWrite { time, writes: WriteSet::of_register(stamp) },
                loss,
            );
            self.memory.note_recent();
        }
    }

    /// Records this node's contributions to a lost entry, so that its later contributions do not continue
    /// them.
    pub(in crate::replica::store) fn note_contributions(&self, entry: &Entry) {
        if let Some(contents) = entry.contents() {
            self.memory.contributed_until.fetch_max(contents.last_of(self.actor), Relaxed);
        }
    }

    /// Returns the latest contribution by this node that it may have evicted.
    pub(crate) fn contributed_until(&self) -> u64 {
        self.memory.contributed_until.load(Relaxed)
    }
}
