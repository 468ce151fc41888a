//! Has the processor fetch what keys lie in while it does something else.
//!
//! A key is three steps away: its slot, a place in the slot's table, its record. With a million keys they are in no cache, and whoever looks keys
//! up one after the other waits for memory most of the time. Where each table lies is noted in so little room that it stays in a cache, so that
//! the first two steps come side by side; and of many keys, asked for together, all steps do.
//!
//! Only the processor's caches change by that. Where there is no such instruction, nothing happens.

use std::sync::Arc;

use rumour_crdt::reconcile::Position;

use super::record::Record;
use super::shard::Shard;
use super::slots::Slot;
use super::table_place::TablePlace;
use super::{SHARDS, SLOTS_PER_SHARD, Store};

/// Keys fetched side by side at most: more are on their way than a processor keeps track of.
pub(crate) const PREFETCH_LIMIT: usize = 32;
/// Bytes that come at a time.
const LINE: usize = 64;
/// Lines of a record that are worth it. The processor sees that it is read from one end to the other, and fetches the rest by itself.
const RECORD_LINES: usize = 4;

/// Where the slots of a shard lie, which never move, and their tables.
pub(super) struct Places {
    slots_at: usize,
    tables: Arc<[TablePlace]>,
}

impl Places {
    pub(super) fn of(shard: &Shard) -> Self {
        Self { slots_at: shard.slots().as_ptr().addr(), tables: shard.tables() }
    }
}

/// Fetches what is looked at first for a hash.
fn fetch_first(table: &TablePlace, hash: u64) {
    let (buckets, control) = table.get();
    let bucket = hash as usize & (buckets - 1);
    fetch(control.wrapping_add(bucket));
    fetch(control.wrapping_sub((bucket + 1) * size_of::<Record>()));
}

impl Store {
    /// Fetches what these keys lie in, [`PREFETCH_LIMIT`] of them at most.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.prefetch_located(keys.map(|key| self.place_of(key)));
    }

    /// The same for keys of which the hashes are known.
    pub(crate) fn prefetch_at(&self, positions: &[Position]) {
        self.prefetch_located(positions.iter().map(|at| (usize::from(at.slot), at.hash)));
    }

    /// Fetches a slot, and what is looked at first for a hash in its table.
    pub(super) fn fetch_table(&self, slot: usize, hash: u64) {
        let (shard, index) = (&self.places[slot / SLOTS_PER_SHARD], slot % SLOTS_PER_SHARD);
        fetch(shard.slots_at + index * size_of::<Slot>());
        fetch_first(&shard.tables[index], hash);
    }

    /// Takes all keys one step further at a time: what the next step reads is on its way for all of them then.
    fn prefetch_located(&self, located: impl Iterator<Item = (usize, u64)>) {
        let mut places = [(0, 0); PREFETCH_LIMIT];
        let mut count = 0;
        for (place, (slot, hash)) in places.iter_mut().zip(located) {
            let table = &self.places[slot / SLOTS_PER_SHARD].tables[slot % SLOTS_PER_SHARD];
            fetch(std::ptr::from_ref(table).addr());
            *place = (slot, hash);
            count += 1;
        }
        if count < 2 {
            return;
        }
        for (slot, hash) in &places[..count] {
            self.fetch_table(*slot, *hash);
        }
        for (slot, hash) in &places[..count] {
            fetch_record(self.shard(*slot).slot(slot % SLOTS_PER_SHARD), *hash);
        }
    }

    /// Prepares the evictions that follow one from this shard. Shards take turns, so the next shard's oldest newcomer is due
    /// next: its record is fetched, and the table entry of the one after it.
    pub(super) fn prefetch_newcomers(&self, after: usize) {
        let [next, later] = [1, 2].map(|step| (after + step) % SHARDS);
        if let Some(oldest) = self.look_into(later).usage().newcomers().oldest() {
            self.fetch_table(later * SLOTS_PER_SHARD + usize::from(oldest.slot), oldest.hash);
        }
        let shard = self.look_into(next);
        if let Some(oldest) = shard.usage().newcomers().oldest() {
            fetch_record(shard.slot(usize::from(oldest.slot)), oldest.hash);
        }
    }
}

fn fetch_record(slot: &Slot, hash: u64) {
    if let Some(record) = slot.of_hash(hash).next() {
        let addrs = record.addrs();
        (addrs.start / LINE..addrs.end.div_ceil(LINE)).take(RECORD_LINES).for_each(|line| fetch(line * LINE));
    }
}

/// Has the processor bring the line at this address, whatever lies there.
#[cfg(all(target_arch = "x86_64", not(miri)))]
#[allow(unsafe_code, reason = "pipelines of 64 take a third less time with it; see docs/performance.md")]
fn fetch(addr: usize) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: the instruction reads nothing that the program could see and never faults, whatever the address is.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(addr)) }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
fn fetch(_: usize) {}
