//! Moves records out of memory that is mostly free, so that the allocator can return that memory.
//!
//! When value sizes change, the surviving records are scattered over pages that no new value fits into, and no
//! allocator can reuse those pages. Compaction divides the address space into regions, finds the emptiest
//! ones, and allocates their records anew. It assumes nothing else about the allocator.

use std::ops::Range;

use hashbrown::HashTable;

use super::record::Record;
use super::slots::{BUCKETS_PER_STEP, Slot, SlotMut};
use crate::replica::store::{SHARDS, SLOTS_PER_SHARD, Store};

const REGION_BYTES: usize = 64 * 1024;
/// A region is emptied only if its records fill less than this share of it, in percent.
const SPARSE_PERCENT: usize = 90;
/// A value that is larger than this covers whole pages of memory, so moving it frees little.
const MOVED_BYTES_LIMIT: usize = 16 * 1024;
/// One round moves this share of the used memory, which exists twice until the round ends.
const ROUNDS_PER_STORE: usize = 16;
/// How often a record is allocated again because it landed in a region that is being emptied.
const ATTEMPTS_LIMIT: usize = 4;

/// The bytes in one region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Region {
    number: usize,
    movable: usize,
    /// The bytes of values that are too large to move.
    fixed: usize,
}

/// Regions by their numbers. A round looks up every record twice.
#[derive(Default)]
struct Regions(HashTable<Region>);

/// The regions that one round empties, and the allocations that it holds in them.
struct CompactionRound {
    regions: Regions,
    /// These are freed only when the round ends, so that no moved record takes their place.
    records: Vec<Record>,
    tables: Vec<HashTable<Record>>,
}

fn table_addr(slot: &Slot) -> Option<usize> {
    slot.records().next().map(|record| std::ptr::from_ref(record).addr())
}

fn spread(number: usize) -> u64 {
    (number as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Region {
    /// Returns how much of the room beside the fixed bytes is used.
    fn percent(&self) -> usize {
        self.movable * 100 / REGION_BYTES.saturating_sub(self.fixed).max(1)
    }
}

impl Regions {
    fn at(&mut self, addr: usize) -> &mut Region {
        let number = addr / REGION_BYTES;
        let entry =
            self.0.entry(spread(number), |region| region.number == number, |region| spread(region.number));
        entry.or_insert(Region { number, ..Region::default() }).into_mut()
    }

    fn contains(&self, addr: usize) -> bool {
        let number = addr / REGION_BYTES;
        self.0.find(spread(number), |region| region.number == number).is_some()
    }

    /// Counts each allocation of a record where it is. The small parts of a record with a large value fill the gaps
    /// between other records, far from that value.
    fn add(&mut self, record: &Record) {
        let own = record.addrs();
        let bytes = record.heap_bytes();
        let Some([key, value]) = record.outer_addrs() else {
            self.at(own.start).movable += bytes;
            return;
        };
        // The elements of a large collection are neither located nor moved.
        let rest = bytes.saturating_sub(key.len() + value.len());
        self.at(own.start).movable += if rest <= MOVED_BYTES_LIMIT { rest } else { own.len() };
        self.at(key.start).movable += key.len();
        self.add_value(&value);
    }

    fn add_value(&mut self, value: &Range<usize>) {
        let mut from = value.start;
        while from < value.end {
            let region = self.at(from);
            let to = (from + 1).next_multiple_of(REGION_BYTES).min(value.end);
            *if value.len() <= MOVED_BYTES_LIMIT { &mut region.movable } else { &mut region.fixed } +=
                to - from;
            from = to;
        }
    }

    /// Chooses the emptiest regions whose movable bytes are about `budget` together.
    fn emptiest(self, budget: usize) -> Self {
        let is_sparse = |region: &Region| region.movable > 0 && region.percent() < SPARSE_PERCENT;
        let mut sparse = Vec::from_iter(self.0.into_iter().filter(is_sparse));
        sparse.sort_unstable_by_key(|region| (region.percent(), region.number));
        let mut chosen = Self::default();
        let mut total = 0;
        for region in sparse {
            if total >= budget {
                break;
            }
            total += region.movable;
            *chosen.at(region.number * REGION_BYTES) = region;
        }
        chosen
    }

    /// Returns whether a record has a movable value with its own allocation in these regions.
    fn has_value_of(&self, record: &Record) -> bool {
        let is_movable = |value: &Range<usize>| (1..=MOVED_BYTES_LIMIT).contains(&value.len());
        record.outer_addrs().is_some_and(|[_, value]| is_movable(&value) && self.contains(value.start))
    }

    fn has_part_of(&self, record: &Record) -> bool {
        self.contains(record.addrs().start)
            || record.outer_addrs().is_some_and(|[key, _]| !key.is_empty() && self.contains(key.start))
            || self.has_value_of(record)
    }

    fn has_table_of(&self, slot: &Slot) -> bool {
        slot.table_bytes() < REGION_BYTES && table_addr(slot).is_some_and(|addr| self.contains(addr))
    }
}

impl CompactionRound {
    fn has_work(&self, slot: &Slot, first_bucket: usize) -> bool {
        self.regions.has_table_of(slot)
            || slot.records_of_step(first_bucket).any(|record| self.regions.has_part_of(record))
    }

    fn empty(&mut self, open: &mut SlotMut<'_>, first_bucket: usize) {
        for bucket in open.slot.buckets_of_step(first_bucket) {
            let Some(record) = open.slot.records.get_bucket_mut(bucket) else { continue };
            for _ in 0..ATTEMPTS_LIMIT {
                if !self.regions.has_part_of(record) {
                    break;
                }
                let moved = record.reallocated(self.regions.has_value_of(record));
                let shares = &mut open.usage.shares;
                let hash = open.digest_key.key_hash(record.key());
                shares.reweigh(open.index, hash, record.key(), shares.weight(record), shares.weight(&moved));
                open.counts.take(record);
                self.records.push(std::mem::replace(record, moved));
                open.counts.add(record);
            }
        }
        if self.regions.has_table_of(open.slot) {
            let table = &mut open.slot.records;
            let hash = |record: &Record| open.digest_key.key_hash(record.key());
            let mut old = std::mem::replace(table, HashTable::with_capacity(table.len()));
            for record in old.drain() {
                table.insert_unique(hash(&record), record, hash);
            }
            open.table_place.set(table, open.digest_key);
            open.due.note_moved(open.index);
            self.tables.push(old);
        }
    }
}

impl Store {
    pub(crate) fn compactor(&self) -> Compactor<'_> {
        Compactor { store: self }
    }
}

/// Moves the records of a store, so that the allocator can release memory.
pub(crate) struct Compactor<'a> {
    store: &'a Store,
}

impl Compactor<'_> {
    /// Runs one round of compaction, and returns the number of allocations that it moved. Blocks while it reads
    /// all tables twice, but locks only one slot, or part of a large one, at a time.
    pub(crate) fn compact(&self) -> usize {
        let budget = (self.store.memory_use().used_bytes as usize / ROUNDS_PER_STORE).max(REGION_BYTES);
        let regions = self.regions().emptiest(budget);
        let mut round = CompactionRound { regions, records: Vec::new(), tables: Vec::new() };
        for (slot, first_bucket) in self.compaction_steps() {
            let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
            let index = slot % SLOTS_PER_SHARD;
            if round.has_work(shard.slot(index), first_bucket) {
                round.empty(&mut shard.slot_mut(&self.store.digest_key, index), first_bucket);
            }
        }
        round.records.len() + round.tables.len()
    }

    /// Returns the slot and the first bucket of each step. No shard may be locked while the iterator advances.
    fn compaction_steps(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..SHARDS).flat_map(move |shard| self.slots_with_records(shard)).flat_map(move |slot| {
            let buckets = self.store.shard(slot).slot(slot % SLOTS_PER_SHARD).records.num_buckets();
            (0..buckets).step_by(BUCKETS_PER_STEP).map(move |first_bucket| (slot, first_bucket))
        })
    }

    /// Returns a shard's slots that have records. Most slots of a small store have none.
    fn slots_with_records(&self, shard: usize) -> impl Iterator<Item = usize> + use<> {
        let first = shard * SLOTS_PER_SHARD;
        let shard = self.store.shard(first);
        let is_empty: [bool; SLOTS_PER_SHARD] =
            std::array::from_fn(|index| shard.slot(index).records.is_empty());
        (first..first + SLOTS_PER_SHARD).filter(move |slot| !is_empty[slot - first])
    }

    fn regions(&self) -> Regions {
        let mut regions = Regions::default();
        for (slot, first_bucket) in self.compaction_steps() {
            let shard = self.store.shard(slot);
            let slot = shard.slot(slot % SLOTS_PER_SHARD);
            slot.records_of_step(first_bucket).for_each(|record| regions.add(record));
            if first_bucket == 0
                && let Some(addr) = table_addr(slot)
            {
                regions.at(addr).movable += slot.table_bytes();
            }
        }
        regions
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn emptiest_regions_are_chosen_within_the_budget() {
        let chosen = |budget| {
            let mut regions = Regions::default();
            for (number, bytes) in [(1, 3000), (2, 1000), (3, REGION_BYTES), (4, 2000)] {
                regions.at(number * REGION_BYTES).movable = bytes;
            }
            let chosen = regions.emptiest(budget);
            Vec::from_iter((0..5).filter(|number| chosen.contains(number * REGION_BYTES)))
        };
        assert_eq!(chosen(2500), [2, 4]);
        assert_eq!(chosen(usize::MAX), [1, 2, 4]);
    }

    #[test]
    fn large_value_fills_its_own_regions_and_not_that_of_its_record() {
        let replica = engine_at(1, 1_000_000);
        replica.engine().set_plain("key", vec![1; 200_000]);
        let regions = replica.store.compactor().regions();
        assert!(regions.0.iter().all(|region| region.movable < 2000 && region.fixed <= REGION_BYTES));
        assert_eq!(regions.0.iter().map(|region| region.fixed).sum::<usize>(), 200_000);
    }

    #[test]
    fn compaction_moves_records_and_changes_no_data() {
        let replica = engine_at(1, 1_000_000);
        let (engine, store) = (replica.engine(), &replica.store);
        for number in 0..600_usize {
            let key = format!("{{{}}}{number}", number % 7);
            match number % 3 {
                0 => assert_eq!(engine.write(key.as_bytes(), |key| key.add(1)), Ok(Ok(1))),
                _ => engine.set_plain(key, vec![1; number * 9]),
            }
        }
        let entries = || BTreeMap::from_iter(replica.export());
        let before = entries();
        assert!((0..ROUNDS_PER_STORE).map(|_| store.compactor().compact()).sum::<usize>() > 0);
        assert_eq!(entries(), before);
        assert!(before.keys().all(|key| engine.exists(key)));
        for shard in (0..SHARDS).map(|index| store.lock_shard_for_read(index)) {
            assert_eq!(*shard.counts(), shard.rebuilt_counts());
        }
    }
}
