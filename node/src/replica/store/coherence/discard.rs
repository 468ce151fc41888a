//! Accounts for an entry that was [not admitted](super::admission).

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::Entry;

use crate::replica::progress::{EvictedWrite, Loss};
use crate::replica::store::apply::{Delivery, Located};
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

impl Store {
    /// Keeps an entry for a running recall of its key, if there is one.
    pub(in crate::replica::store) fn hold(&self, hash: u64, entry: Entry, now_ms: u64) {
        self.pins.with(hash, |pin| pin.keep(entry, now_ms));
    }

    /// Treats an entry as merged and immediately evicted, and [holds](Self::hold) it.
    pub(in crate::replica::store) fn discard(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        entry: Entry,
        now_ms: u64,
        brought: Delivery,
    ) {
        let Located { slot, hash, key } = at;
        let stamp = entry.stamp();
        let time = entry.newest().time;
        let writer = if time == stamp.time { stamp.writer() } else { brought.writer_of(&entry) };
        let is_foreign = !self.slots.held.contains(slot);
        if !is_foreign {
            shard.recent.raise_horizon(slot, time);
        }
        self.recall_filter.note_lost(hash);
        let is_parked = self.move_protection().park(at, &entry, writer, now_ms);
        if time > self.floor_time() {
            let loss = Loss { is_delta: entry.is_delta(), is_parked, is_foreign, newest: time };
            shard.recent.push(slot, hash, writer, EvictedWrite::of(&entry), loss);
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
        if entry.contents().is_some() && !is_foreign && self.is_far_from_full() {
            self.hints.note_missed(key);
        }
        if !self.may_evict(key, || entry.expiry().at_ms.is_some()) {
            self.memory.misses_unevictable.store(true, Relaxed);
            // A tombstone, or a state whose successor was evicted, has nothing that must be fetched again.
            if !entry.is_dead(now_ms) && !self.is_superseded(shard, at, &entry) {
                self.slots.complete.remove(slot);
            }
        }
        self.memory.discarded.fetch_add(1, Relaxed);
        if let Some(observer) = &self.observer {
            observer.discarded(&self.node, key, &entry);
        }
        self.hold(hash, entry, now_ms);
    }
}
