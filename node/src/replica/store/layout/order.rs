//! Reads a slot in parts, in the order of its key hashes, which is the same on all nodes.
//!
//! A hash table has no such order. A slot that is larger than one part therefore has a sorted set of its hashes
//! while it is being listed. Like a reply, that set is working memory, and does not count towards the memory limit.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use rumour_crdt::DigestKey;

use super::actors::Actors;
use super::prefetch::prefetch_head;
use super::record::Record;
use super::shard::Shard;
use super::slots::Slot;
use crate::replica::store::disk_index::OnDisk;

/// The most records to ask for under one lock.
pub(in crate::replica::store) const PART_RECORDS_MAX: usize = 2048;
/// The low bits of a hash, which a scan's cursor omits. Hashes that differ only in these are in the same part.
pub(in crate::replica::store) const OMITTED_BITS: u32 = 40;
/// A slot with at most this many records more than requested is read whole, which is cheaper than ordering it.
const EXTRA_RECORDS_MAX: usize = 16;
/// The most orders in a shard. Listings that are abandoned leave theirs behind.
const ORDERS_LIMIT: usize = 4;

/// The keys of a slot within a range of hashes.
pub(in crate::replica::store) struct SlotPart<'a> {
    /// The records with their hashes, in no particular order.
    pub(in crate::replica::store) records: Vec<(u64, &'a Record)>,
    pub(in crate::replica::store) on_disk: &'a [OnDisk],
    pub(in crate::replica::store) actors: &'a Actors,
    /// The last hash of the range.
    pub(in crate::replica::store) last: u64,
    /// The number of keys that were looked up or ordered, which measures the work.
    pub(in crate::replica::store) visited: usize,
}

/// The orders of a shard's slots.
#[derive(Default)]
pub(in crate::replica::store) struct SlotOrders(Vec<SlotOrder>);

struct SlotOrder {
    index: usize,
    /// The hashes of all records of the slot, and of some that were removed.
    hashes: BTreeSet<u64>,
    /// The number of insertions after which keeping the order has cost more than rebuilding it.
    insertions_left: usize,
}

impl SlotOrders {
    /// Must accompany every insertion of a new key into a slot's table.
    #[inline]
    pub(super) fn note_insertion(&mut self, index: usize, hash: u64) {
        if !self.0.is_empty() {
            self.insert(index, hash);
        }
    }

    #[cold]
    fn insert(&mut self, index: usize, hash: u64) {
        let Some(order) = self.0.iter_mut().find(|order| order.index == index) else { return };
        order.hashes.insert(hash);
        order.insertions_left = order.insertions_left.saturating_sub(1);
        if order.insertions_left == 0 {
            self.remove(index);
        }
    }

    #[cold]
    pub(super) fn remove(&mut self, index: usize) {
        self.0.retain(|order| order.index != index);
    }

    /// Returns the hashes of a slot, and the number of records that were read to order them.
    fn get_or_build(&mut self, index: usize, slot: &Slot, digest_key: &DigestKey) -> (&BTreeSet<u64>, usize) {
        if let Some(at) = self.0.iter().position(|order| order.index == index) {
            return (&self.0[at].hashes, 0);
        }
        // The smallest order is the cheapest to rebuild.
        self.0.sort_by_key(|order| order.hashes.len());
        if self.0.len() >= ORDERS_LIMIT {
            self.0.remove(0);
        }

        let hashes = slot.records().map(|record| digest_key.key_hash(record.key())).collect();
        self.0.insert(0, SlotOrder { index, hashes, insertions_left: slot.records.len() });
        (&self.0[0].hashes, slot.records.len())
    }
}

impl Shard {
    /// Returns about the first `count` records of a slot within `hashes`, or fewer if as many keys on disk come
    /// first. The range must not be empty.
    pub(in crate::replica::store) fn part(
        &mut self,
        digest_key: &DigestKey,
        index: usize,
        hashes: RangeInclusive<u64>,
        count: usize,
    ) -> SlotPart<'_> {
        let slot = &self.slots[index];
        let (first, mut last) = hashes.into_inner();
        let on_disk = slot.on_disk.all();
        let on_disk = &on_disk[on_disk.partition_point(|entry| entry.hash < first)..];
        last = last.min(end_of_part(on_disk.iter().map(|entry| entry.hash), count));

        let mut records = Vec::with_capacity(slot.records.len().min(count + EXTRA_RECORDS_MAX));
        let visited = if slot.records.len() <= count + EXTRA_RECORDS_MAX {
            slot.records().for_each(prefetch_head);
            let hashed = slot.records().map(|record| (digest_key.key_hash(record.key()), record));
            records.extend(hashed.filter(|(hash, _)| (first..=last).contains(hash)));
            slot.records.len()
        } else {
            let (order, ordered) = self.orders.get_or_build(index, slot, digest_key);
            last = last.min(end_of_part(order.range(first..=last).copied(), count));
            let listed = Vec::from_iter(order.range(first..=last).copied());
            listed.iter().filter_map(|hash| slot.of_hash(*hash).next()).for_each(prefetch_head);
            for &hash in &listed {
                records.extend(slot.find_hash(digest_key, hash).map(|record| (hash, record)));
            }
            ordered + listed.len()
        };
        if last == u64::MAX {
            self.orders.remove(index);
        }

        let on_disk = &on_disk[..on_disk.partition_point(|entry| entry.hash <= last)];
        SlotPart { records, on_disk, actors: &self.actors, last, visited: visited + on_disk.len() }
    }
}

/// Returns the last hash of a part that takes the first `count` of these ascending hashes.
fn end_of_part(mut hashes: impl Iterator<Item = u64>, count: usize) -> u64 {
    match hashes.nth(count.saturating_sub(1)) {
        Some(hash) if hashes.next().is_some() => hash | ((1 << OMITTED_BITS) - 1),
        _ => u64::MAX,
    }
}
