//! Decides whether a peer's entry may be stored although this node lacks its key or may have evicted a newer state,
//! and discards the entries that may not.

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::{Entry, Stamp};

use super::pins::Pin;
use crate::base::database::{JOURNAL, database_of};
use crate::replica::progress::{EvictedWrite, Loss, OwnerCopy};
use crate::replica::store::apply::{Delivery, EntrySender, Located, is_written_only_by};
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

impl Store {
    /// Returns whether merging a delta would make it look like a complete key. The rest of the key may be
    /// evicted everywhere before it arrives, so the sender must send the complete key instead. A delta that
    /// [`apply`](Self::apply) discards is harmless.
    pub(crate) fn lacks_base_of(&self, key: &[u8], delta: &Entry) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let epoch = delta.stamp();
        let is_flushed = !delta.outlives(shard.flushed()) && database_of(key) == 0;
        if is_flushed || !self.slots.held.contains(slot) || database_of(key) == JOURNAL {
            return false;
        }
        match shard.slot(slot % SLOTS_PER_SHARD).find(hash, key) {
            Some(record) => record.stamp(shard.actors()) < epoch,
            None => {
                !self.has_horizon(&shard, slot, key)
                    || !self.may_evict(key, || delta.expiry().at_ms.is_some())
                    || self.is_after_losses(&shard, Located { slot, hash, key }, delta)
            }
        }
    }

    /// Returns whether this node may need the whole key instead of a delta of this epoch. Slots that are still
    /// being copied do not count.
    pub(crate) fn may_lack_life_of(&self, key: &[u8], epoch: Stamp, now_ms: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        self.slots.served.contains(slot)
            && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none_or(|record| {
                record.stamp(shard.actors()) < epoch || record.has_expiry() && !record.is_shown(now_ms)
            })
    }

    /// Whether an entry for an absent key began after everything that this node has lost of the key.
    pub(in crate::replica::store) fn is_after_losses(
        &self,
        shard: &Shard,
        Located { slot, hash, .. }: Located<'_>,
        entry: &Entry,
    ) -> bool {
        let is_since_recall =
            |pin: &mut Pin| pin.absent_since.is_some_and(|asked| entry.newest().time > asked);
        entry.stamp().time > shard.recent.horizon(slot) || self.pins.with(hash, is_since_recall) == Some(true)
    }

    /// Returns whether an entry of this epoch would replace a counter or collection that was recreated from empty. The
    /// epoch of such a key is lower than every epoch evicted before its creation, so holding it proves
    /// nothing about the entry.
    pub(in crate::replica::store) fn replaces_fresh_start(
        &self,
        shard: &Shard,
        Located { slot, hash, key }: Located<'_>,
        epoch: Stamp,
    ) -> bool {
        let held =
            || shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).map(|record| record.stamp(shard.actors()));
        let nothing = || self.flush_watermark_for(key).max(self.invalidations().floor(key));
        epoch.time <= shard.recent.horizon(slot)
            && held().is_some_and(|held| held < epoch && held <= nothing())
    }

    /// Whether an entry for an absent key contains or replaces everything that this node may have evicted of it.
    pub(in crate::replica::store) fn is_current(
        &self,
        shard: &Shard,
        Located { slot, hash, key }: Located<'_>,
        entry: &Entry,
        brought: Delivery,
    ) -> bool {
        let epoch = entry.stamp().time;
        let newest = entry.newest().time;
        if self.is_after_losses(shard, Located { slot, hash, key }, entry) {
            return true;
        }
        let may_evict = self.may_evict(key, || entry.expiry().at_ms.is_some());
        let doubts = || self.doubts(shard, slot, hash);
        // An entry that may not be evicted is refused only on evidence about its own key.
        let lacks_known_write =
            || shard.recent.has_evicted_after(hash, newest) || doubts().iter().any(|doubt| doubt.is_delta);
        let sender = match brought {
            Delivery::FromSnapshot | Delivery::FromLog | Delivery::FromDisk(_) => return true,
            _ if entry.is_delta() => return false,
            _ if !may_evict && !lacks_known_write() => return true,
            Delivery::AsHeld => return false,
            Delivery::BySync(sender) | Delivery::ByReplication(sender) => {
                // Former owners count only while this node is being filled from them.
                let is_holder = if self.slots.served.contains(slot) {
                    self.progress.covers_owned_copy(sender.actor, slot as u16, sender.read)
                } else {
                    self.progress.covers_copy(sender.actor, slot as u16, sender.read)
                };
                if is_holder {
                    sender
                } else if is_written_only_by(entry, sender.actor) {
                    // The sender receives no writes for this slot. It knows nothing later than the epoch,
                    // which it may have fetched from a stale owner, or than its own recreation of the key.
                    let known = if entry.stamp() <= self.floor(key) { newest } else { epoch };
                    EntrySender { read: sender.read.min(known), ..sender }
                } else {
                    return false;
                }
            }
        };
        let copy = [OwnerCopy { owner: sender.actor, read: sender.read, version: entry.version() }];
        doubts().iter().all(|doubt| doubt.is_resolved(epoch, &copy))
    }

    /// Treats an entry as merged and immediately evicted. The entry is kept for a running recall of the key,
    /// if there is one.
    pub(in crate::replica::store) fn discard(
        &self,
        shard: &mut Shard,
        Located { slot, hash, key }: Located<'_>,
        entry: Entry,
        now_ms: u64,
        brought: Delivery,
    ) {
        if brought != Delivery::AsHeld {
            let stamp = entry.stamp();
            let time = entry.newest().time;
            let writer = if time == stamp.time { stamp.writer() } else { brought.writer_of(&entry) };
            let version = if entry.is_delta() { 0 } else { entry.version() };
            let is_foreign = !self.slots.held.contains(slot);
            if !is_foreign {
                shard.recent.raise_horizon(slot, time);
            }
            self.recall_filter.note_lost(hash);
            let is_parked = self.move_protection().park(Located { slot, hash, key }, &entry, writer, now_ms);
            if time > self.floor_time() {
                let write = EvictedWrite { time, version };
                let loss = Loss { is_delta: entry.is_delta(), is_parked, is_foreign, newest: time };
                shard.recent.push(slot, hash, writer, write, loss);
                self.memory.note_recent();
            }
            let mut open = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
            if open.slot().on_disk(hash).is_some_and(|listed| listed.epoch <= stamp.time) {
                open.unlist(hash);
            }
            if entry.is_delta() {
                open.mark_held_elsewhere(hash);
            }
            drop(open);
            // While the key keeps changing, every copy that sync brings is outdated on arrival.
            if entry.contents().is_some() && self.slots.held.contains(slot) && self.is_far_from_full() {
                self.hints.note_missed(key);
            }
            if !self.may_evict(key, || entry.expiry().at_ms.is_some()) {
                self.memory.misses_unevictable.store(true, Relaxed);
                // A tombstone, or a state whose successor was evicted, has nothing that must be fetched again.
                if !entry.is_dead(now_ms) && !shard.recent.has_evicted_after(hash, time) {
                    self.slots.complete.remove(slot);
                }
            }
            self.memory.discarded.fetch_add(1, Relaxed);
            if let Some(observer) = &self.observer {
                observer.discarded(&self.node, key, &entry);
            }
        }
        self.pins.with(hash, |pin| pin.keep(entry, now_ms));
    }
}
