//! Moves records out of memory that is mostly free, so that the allocator can return that memory.
//!
//! When value sizes change, the surviving records are scattered over pages that no new value fits into, and no
//! allocator can reuse those pages. Compaction divides the address space into regions, finds the emptiest
//! ones, and allocates their records anew. It assumes nothing else about the allocator.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashTable;

use super::record::Record;
use super::slots::{Slot, SlotMut};
use crate::store::{SHARDS, SLOTS_PER_SHARD, Store};

const REGION_BYTES: usize = 64 * 1024;
/// A region is emptied only if its records take less than this.
const SPARSE_BYTES: usize = REGION_BYTES * 85 / 100;
/// One round moves this share of the used memory, which exists twice until the round ends.
const ROUNDS_PER_STORE: usize = 16;
/// How often a record is allocated again because it landed in a region that is being emptied.
const ATTEMPTS_LIMIT: usize = 4;

/// The regions that one round empties, and the allocations that it holds in them.
struct Round {
    regions: BTreeSet<usize>,
    /// These are freed only when the round ends, so that no moved record takes their place.
    records: Vec<Record>,
    tables: Vec<HashTable<Record>>,
}

fn region_of(record: &Record) -> usize {
    record.addrs().start / REGION_BYTES
}

fn region_of_table(slot: &Slot) -> Option<usize> {
    slot.records().next().map(|record| std::ptr::from_ref(record).addr() / REGION_BYTES)
}

/// Chooses the emptiest regions whose records take about `budget` bytes together.
fn emptiest(used: BTreeMap<usize, usize>, budget: usize) -> BTreeSet<usize> {
    let mut sparse = Vec::from_iter(used.into_iter().filter(|(_, bytes)| *bytes < SPARSE_BYTES));
    sparse.sort_unstable_by_key(|(_, bytes)| *bytes);
    let mut total = 0;
    let fits = |(_, bytes): &(usize, usize)| {
        total += bytes;
        total - bytes < budget
    };
    sparse.into_iter().take_while(fits).map(|(region, _)| region).collect()
}

impl Round {
    fn has_work(&self, slot: &Slot) -> bool {
        slot.records()
            .map(region_of)
            .chain(region_of_table(slot))
            .any(|region| self.regions.contains(&region))
    }

    fn empty(&mut self, open: &mut SlotMut<'_>) {
        for record in &mut open.slot.records {
            for _ in 0..ATTEMPTS_LIMIT {
                if !self.regions.contains(&region_of(record)) {
                    break;
                }
                open.counts.take(record);
                self.records.push(std::mem::replace(record, record.reallocated()));
                open.counts.add(record);
            }
        }
        if region_of_table(open.slot).is_some_and(|region| self.regions.contains(&region)) {
            let (table, hash) =
                (&mut open.slot.records, |record: &Record| open.digest_key.key_hash(record.key()));
            let mut old = std::mem::replace(table, HashTable::with_capacity(table.len()));
            for record in old.drain() {
                table.insert_unique(hash(&record), record, hash);
            }
            open.table_place.set(table, open.digest_key);
            self.tables.push(old);
        }
    }
}

impl Store {
    /// Runs one round of compaction, and returns the number of allocations that it moved. Blocks while it reads
    /// all tables twice, but locks only one slot at a time.
    pub(crate) fn compact(&self) -> usize {
        let budget = (self.memory_use().used_bytes as usize / ROUNDS_PER_STORE).max(REGION_BYTES);
        let regions = emptiest(self.bytes_by_region(), budget);
        let mut round = Round { regions, records: Vec::new(), tables: Vec::new() };
        for slot in 0..SHARDS * SLOTS_PER_SHARD {
            let (mut shard, index) = (self.lock(slot / SLOTS_PER_SHARD), slot % SLOTS_PER_SHARD);
            if round.has_work(shard.slot(index)) {
                round.empty(&mut shard.slot_mut(&self.digest_key, index));
            }
        }
        round.records.len() + round.tables.len()
    }

    fn bytes_by_region(&self) -> BTreeMap<usize, usize> {
        let mut used = BTreeMap::new();
        for slot in 0..SHARDS * SLOTS_PER_SHARD {
            let shard = self.shard(slot);
            let slot = shard.slot(slot % SLOTS_PER_SHARD);
            let records = slot.records().map(|record| (region_of(record), record.heap_bytes()));
            for (region, bytes) in records.chain(region_of_table(slot).map(|at| (at, slot.table_bytes()))) {
                *used.entry(region).or_default() += bytes;
            }
        }
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn emptiest_regions_are_chosen_within_the_budget() {
        let used = BTreeMap::from([(1, 300), (2, 100), (3, REGION_BYTES), (4, 200)]);
        assert_eq!(emptiest(used.clone(), 250), BTreeSet::from([2, 4]));
        assert_eq!(emptiest(used, usize::MAX), BTreeSet::from([1, 2, 4]));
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
        assert!((0..ROUNDS_PER_STORE).map(|_| store.compact()).sum::<usize>() > 0);
        assert_eq!(entries(), before);
        assert!(before.keys().all(|key| engine.exists(key)));
        for shard in (0..SHARDS).map(|index| store.lock_shard_for_read(index)) {
            assert_eq!(*shard.counts(), shard.rebuilt_counts());
        }
    }
}
