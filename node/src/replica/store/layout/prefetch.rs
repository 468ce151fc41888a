//! Prefetches the memory of keys into the processor's caches.
//!
//! A lookup takes three dependent memory accesses: the slot, a bucket in the slot's table, and the record.
//! With a million keys none of them is cached, so sequential lookups mostly wait for memory. The address of
//! each table is kept in an array that is small enough to stay cached, so the first two accesses overlap. For
//! a batch of keys, all accesses overlap.
//!
//! Prefetching changes only the processor's caches. It does nothing on platforms without such an instruction.

use std::mem::offset_of;
use std::sync::Arc;

use rumour_crdt::reconcile::Position;

use super::counts::ShardCounts;
use super::record::Record;
use super::shard::{ScanPlace, Shard};
use super::slots::Slot;
use super::table_place::TablePlace;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

/// Maximum number of keys prefetched at once. A processor cannot track more outstanding loads.
pub(crate) const PREFETCH_LIMIT: usize = 32;
/// Size of a cache line in bytes.
const LINE: usize = 64;
/// Number of cache lines prefetched per record. The processor detects the sequential read and fetches the
/// rest by itself.
const RECORD_LINES: usize = 6;
/// The start of a shard that holds its lock and the fields that every change uses.
const SHARD_BYTES: usize =
    align_of::<Shard>() + offset_of!(Shard, counts) + offset_of!(ShardCounts, databases);
/// The start of a record that holds its access bits, a key of common length, and its expiry.
const HEAD_BYTES: usize = 48;
/// Maximum number of consecutive buckets prefetched at once. About half of them hold a record.
pub(super) const RUN_BUCKETS: usize = 64;

/// The addresses of a shard's slots, which never move, and of their tables.
pub(in crate::replica::store) struct Places {
    slots_at: usize,
    tables: Arc<[TablePlace]>,
}

impl Places {
    pub(in crate::replica::store) fn of(shard: &Shard) -> Self {
        Self { slots_at: shard.slots().as_ptr().addr(), tables: shard.tables() }
    }
}

/// Prefetches the control byte and the bucket that a lookup of `hash` reads first.
fn prefetch_first_bucket(table: &TablePlace, hash: u64) {
    let (buckets, control) = table.get();
    let bucket = hash as usize & (buckets - 1);
    fetch(control.wrapping_add(bucket));
    fetch(control.wrapping_sub((bucket + 1) * size_of::<Record>()));
}

impl Store {
    /// Prefetches the records of at most [`PREFETCH_LIMIT`] of these keys.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.prefetch_located(keys.map(|key| self.place_of(key)));
    }

    /// Prefetches the records at these positions.
    pub(crate) fn prefetch_at(&self, positions: &[Position]) {
        self.prefetch_located(positions.iter().map(|at| (usize::from(at.slot), at.hash)));
    }

    /// Prefetches a slot, and the first bucket for `hash` in its table.
    pub(in crate::replica::store) fn prefetch_table(&self, slot: usize, hash: u64) {
        let shard = &self.places[slot / SLOTS_PER_SHARD];
        let index = slot % SLOTS_PER_SHARD;
        fetch(shard.slots_at + index * size_of::<Slot>());
        prefetch_first_bucket(&shard.tables[index], hash);
    }

    fn shard_addr(&self, slot: usize) -> usize {
        std::ptr::from_ref(&self.shards[slot / SLOTS_PER_SHARD]).addr()
    }

    /// Advances all keys one step at a time, so that the memory for the next step is already loading for all
    /// of them.
    fn prefetch_located(&self, located: impl Iterator<Item = (usize, u64)>) {
        let mut places = [(0, 0); PREFETCH_LIMIT];
        let mut count = 0;
        for (place, (slot, hash)) in places.iter_mut().zip(located) {
            let table = &self.places[slot / SLOTS_PER_SHARD].tables[slot % SLOTS_PER_SHARD];
            fetch(std::ptr::from_ref(table).addr());
            fetch(self.shard_addr(slot));
            *place = (slot, hash);
            count += 1;
        }
        if count < 2 {
            return;
        }
        for (slot, hash) in &places[..count] {
            self.prefetch_table(*slot, *hash);
            (LINE..SHARD_BYTES + LINE).step_by(LINE).for_each(|at| fetch(self.shard_addr(*slot) + at));
        }
        for (slot, hash) in &places[..count] {
            let shard = self.shard(*slot);
            // A key that is created looks for its earlier use count.
            if !prefetch_record(shard.slot(slot % SLOTS_PER_SHARD), *hash) {
                prefetch_ghost(&shard, *hash);
            }
        }
    }

    /// Prefetches the memory of keys that are about to be removed from the shard `index`. Each key is given as its
    /// slot within the shard and its hash.
    pub(in crate::replica::store) fn prefetch_victims(
        &self,
        index: usize,
        shard: &Shard,
        victims: impl Iterator<Item = (usize, u64)> + Clone,
    ) {
        for (slot, hash) in victims.clone() {
            self.prefetch_table(index * SLOTS_PER_SHARD + slot, hash);
            prefetch_ghost(shard, hash);
        }
        for (slot, hash) in victims {
            prefetch_record(shard.slot(slot), hash);
        }
    }
}

/// Prefetches the heads of the records in this many consecutive buckets of a shard, which may span several slots.
pub(super) fn prefetch_run(slots: &[Slot], tables: &[TablePlace], from: ScanPlace, buckets: usize) {
    let mut left = buckets;
    let spans = (from.slot..slots.len()).map_while(move |index| {
        let first = if index == from.slot { from.bucket } else { 0 };
        let count = tables[index].get().0.saturating_sub(first).min(left);
        (left > 0).then(|| {
            left -= count;
            (index, first..first + count)
        })
    });
    for (index, span) in spans.clone() {
        let control = tables[index].get().1;
        fetch(std::ptr::from_ref(&slots[index]).addr());
        // The control bytes follow the buckets, which are in reverse order.
        fetch(control.wrapping_add(span.start));
        let [low, high] =
            [span.end, span.start].map(|bucket| control.saturating_sub(bucket * size_of::<Record>()));
        (low / LINE..high.div_ceil(LINE)).for_each(|line| fetch(line * LINE));
    }
    for (index, span) in spans {
        for record in span.filter_map(|bucket| slots[index].records.get_bucket(bucket)) {
            prefetch_head(record);
        }
    }
}

pub(super) fn prefetch_head(record: &Record) {
    fetch(record.addrs().start);
    fetch(record.addrs().start + HEAD_BYTES - 1);
}

/// Returns whether the slot may have a record with this hash.
fn prefetch_record(slot: &Slot, hash: u64) -> bool {
    let Some(record) = slot.of_hash(hash).next() else { return false };
    prefetch_whole(record);
    true
}

#[inline]
pub(super) fn prefetch_whole(record: &Record) {
    let addrs = record.addrs();
    (addrs.start / LINE..addrs.end.div_ceil(LINE)).take(RECORD_LINES).for_each(|line| fetch(line * LINE));
}

pub(in crate::replica::store) fn prefetch_ghost(shard: &Shard, hash: u64) {
    shard.usage().ghosts.addr(hash).into_iter().for_each(fetch);
}

/// Prefetches the bound that a write to a slot raises at its end. Reads do not need it, so no batch prefetches it.
#[inline]
pub(in crate::replica::store) fn prefetch_flush_bound(shard: &Shard, slot: usize) {
    fetch(std::ptr::from_ref(&shard.flush_bounds[slot]).addr());
}

/// Prefetches the cache line at this address, which need not be valid.
#[cfg(all(target_arch = "x86_64", not(miri)))]
#[allow(unsafe_code, reason = "pipelines of 64 take a third less time with it")]
fn fetch(addr: usize) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: the instruction reads nothing that the program could see and never faults, whatever the address is.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(addr)) }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
fn fetch(_: usize) {}
