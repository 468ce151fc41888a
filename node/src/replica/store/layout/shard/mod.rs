//! A shard: the slots that share a lock, and their aggregate state.
//!
//! Every change goes through [`Shard::slot_mut`] or [`Shard::rewrite`].

mod expiry;
mod flush;
mod sampling;

use std::sync::Arc;

use rumour_crdt::{Cell, DigestKey, Stamp};

use super::actors::Actors;
use super::counts::ShardCounts;
use super::due::DueTimes;
use super::flush_bound::FlushBound;
use super::order::SlotOrders;
use super::originals::ShardCut;
use super::record::Held;
use super::slots::{Slot, SlotMut};
use super::table_place::TablePlace;
use crate::cluster::slot::SLOTS_PER_SHARD;
use crate::replica::progress::RecentEvictions;
use crate::replica::store::eviction::access::Usage;
use crate::replica::store::removal::tombstone_queue::TombstoneQueue;
use crate::replica::store::shown_versions::ShownVersions;
use crate::replica::store::tag_index::ShardTags;

pub(in crate::replica::store) use sampling::SeeRecord;

/// Maximum number of reserved keys. A reservation lasts microseconds, so this only has to cover the threads
/// that work in one shard at the same time.
const RESERVED_LIMIT: usize = 4;
/// Pruning looks up more queued tombstones than this only if at least a fifth of them is outdated.
const LONG_QUEUE_LEN: usize = 16 * 1024;

/// Consecutive slots behind one lock. The fields that every change uses come first, and are prefetched together.
#[repr(C)]
pub(in crate::replica::store) struct Shard {
    pub(super) slots: Box<[Slot]>,
    /// The sum of the slots' cells.
    pub(super) cell: Cell,
    /// Present while a snapshot is being written.
    pub(in crate::replica::store) cut: Option<Box<ShardCut>>,
    flushed: Stamp,
    pub(super) actors: Actors,
    pub(super) usage: Usage,
    /// Tombstones that have not been removed yet.
    pub(in crate::replica::store) tombstone_queue: TombstoneQueue,
    /// Hashes of keys that a command has found present and is about to change. They are evicted last.
    pub(in crate::replica::store) reserved: [Option<u64>; RESERVED_LIMIT],
    pub(super) counts: ShardCounts,
    /// Bitmap of the slots that are not [vacant](Slot::is_vacant). In a small cache most slots are vacant,
    /// and scans skip them.
    occupied: u64,
    /// Bitmap of the slots that may have a cached value. Samples clear it lazily, and skip the other slots while state
    /// is kept.
    pub(super) with_cached_values: u64,
    /// The memory location of each slot's table.
    tables: Arc<[TablePlace]>,
    pub(super) orders: SlotOrders,
    tags: ShardTags,
    pub(in crate::replica::store) due: DueTimes,
    pub(in crate::replica::store) recent: RecentEvictions,
    pub(in crate::replica::store) shown_versions: ShownVersions,
    /// The position where the next search for eviction candidates starts.
    hand: ScanPlace,
    /// The slot whose disk index is trimmed next.
    version_hand: usize,
    pub(in crate::replica::store) flush_bounds: [FlushBound; SLOTS_PER_SHARD],
}

/// A position in a shard's tables. Use it to resume a scan, not to find a record: records move when a table
/// grows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::replica::store) struct ScanPlace {
    pub(in crate::replica::store) slot: usize,
    pub(in crate::replica::store) bucket: usize,
}

/// The location of a key in its shard.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica::store) struct Target<'a> {
    pub(in crate::replica::store) slot: usize,
    pub(in crate::replica::store) hash: u64,
    pub(in crate::replica::store) key: &'a [u8],
}

/// A record that was sampled for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::replica::store) struct Candidate {
    /// Lower ranks are evicted first.
    pub(in crate::replica::store) rank: u64,
    pub(in crate::replica::store) slot: usize,
    pub(in crate::replica::store) hash: u64,
}

impl Shard {
    pub(in crate::replica::store) fn new(slots: usize, usage: Usage, tags: ShardTags) -> Self {
        assert!(slots <= 64, "a bit for each slot");
        Self {
            slots: (0..slots).map(|_| Slot::default()).collect(),
            occupied: 0,
            with_cached_values: 0,
            tables: (0..slots).map(|_| TablePlace::default()).collect(),
            cell: Cell::default(),
            cut: None,
            orders: SlotOrders::default(),
            flushed: Stamp::ZERO,
            counts: ShardCounts::default(),
            actors: Actors::default(),
            usage,
            tags,
            due: DueTimes::new(slots),
            recent: RecentEvictions::default(),
            shown_versions: ShownVersions::default(),
            tombstone_queue: TombstoneQueue::default(),
            reserved: [None; RESERVED_LIMIT],
            hand: ScanPlace::default(),
            version_hand: 0,
            flush_bounds: [FlushBound::default(); SLOTS_PER_SHARD],
        }
    }

    pub(in crate::replica::store) fn slot(&self, index: usize) -> &Slot {
        &self.slots[index]
    }

    pub(in crate::replica::store) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Returns the occupied slots with their indexes in this shard.
    pub(in crate::replica::store) fn occupied(&self) -> impl Iterator<Item = (usize, &Slot)> {
        let mut from = 0;
        std::iter::from_fn(move || {
            let index = self.next_occupied(from)?;
            from = index + 1;
            Some((index, &self.slots[index]))
        })
    }

    pub(in crate::replica::store) fn is_occupied(&self, index: usize) -> bool {
        self.occupied >> index & 1 == 1
    }

    /// Returns the first occupied slot at or after `from`.
    pub(in crate::replica::store) fn next_occupied(&self, from: usize) -> Option<usize> {
        let ahead = self.occupied.checked_shr(from as u32).filter(|ahead| *ahead != 0)?;
        Some(from + ahead.trailing_zeros() as usize)
    }

    pub(in crate::replica::store) fn tables(&self) -> Arc<[TablePlace]> {
        Arc::clone(&self.tables)
    }

    pub(in crate::replica::store) fn actors(&self) -> &Actors {
        &self.actors
    }

    pub(in crate::replica::store) fn cell(&self) -> Cell {
        self.cell
    }

    /// Returns the cell of one slot. Vacant slots are not accessed, because there are many and each is at a
    /// separate memory location.
    pub(in crate::replica::store) fn cell_of(&self, slot: usize) -> Cell {
        if self.occupied >> slot & 1 == 1 { self.slots[slot].cell() } else { Cell::default() }
    }

    pub(in crate::replica::store) fn usage(&self) -> &Usage {
        &self.usage
    }

    pub(in crate::replica::store) fn counts(&self) -> &ShardCounts {
        &self.counts
    }

    pub(in crate::replica::store) fn flushed(&self) -> Stamp {
        self.flushed
    }

    pub(in crate::replica::store) fn undo_flush(&mut self, watermark: Stamp) {
        self.flushed = watermark;
    }

    /// Opens a slot for changes.
    pub(in crate::replica::store) fn slot_mut<'a>(
        &'a mut self,
        digest_key: &'a DigestKey,
        index: usize,
    ) -> SlotMut<'a> {
        let slot = &mut self.slots[index];
        self.cell -= slot.cell;
        let queues = self.tombstone_queue.bytes() + self.usage.bytes();
        SlotMut {
            table_bytes: slot.table_bytes() + self.actors.bytes() + queues,
            version_bytes: slot.on_disk.bytes(),
            slot,
            index,
            occupied: &mut self.occupied,
            with_cached_values: &mut self.with_cached_values,
            cached_values: self.counts.cached_values(),
            table_place: &self.tables[index],
            orders: &mut self.orders,
            tombstone_queue: &mut self.tombstone_queue,
            digest_key,
            sum: &mut self.cell,
            counts: &mut self.counts,
            actors: &mut self.actors,
            usage: &mut self.usage,
            tags: &self.tags,
            due: &mut self.due,
            flush_bound: &mut self.flush_bounds[index],
            cut: self.cut.as_deref_mut(),
            change: None,
        }
    }

    /// Calls `read` with the key's state and records the access. Returns `read` uncalled as the error if the
    /// key must be expired first.
    #[inline(always)]
    pub(in crate::replica::store) fn read<R, F: FnOnce(Held<'_>) -> R>(
        &mut self,
        Target { slot, hash, key }: Target<'_>,
        now_ms: u64,
        is_foreign: impl FnOnce() -> bool,
        read: F,
    ) -> Result<Option<R>, F> {
        let records = self.counts.live + self.counts.dead;
        let found = self.slots[slot].records.find_mut(hash, |record| record.key() == key);
        let Some(record) = found else {
            if self.usage.ghosts.take_mark(hash) {
                self.usage.hints.note_missed(key);
            }
            return Ok(None);
        };
        if record.is_due(now_ms) {
            return Err(read);
        }
        let access = record.access();
        let used = self.usage.used(access, false, records, now_ms);
        if self.usage.hints.are_wanted() {
            self.usage.hint_read(slot, hash, access, used, is_foreign());
        }
        if used != access {
            record.set_access(used);
        }
        Ok(Some(record.look(&self.actors, read)))
    }

    /// Drops the queued tombstones of rewritten keys if the queue is full, and settles excess newcomers.
    pub(in crate::replica::store) fn tidy(&mut self, digest_key: &DigestKey) {
        if self.tombstone_queue.is_full() {
            self.prune_tombstones(digest_key);
        }
        while self.usage.newcomers().is_oversized(self.counts.live) {
            self.settle_newcomer(digest_key, 0);
        }
    }

    /// Shrinks the tombstone queue if its [spare](TombstoneQueue::spare) capacity exceeds `spare_max`.
    /// Returns whether it did.
    pub(in crate::replica::store) fn shrink_tombstone_queue(
        &mut self,
        digest_key: &DigestKey,
        spare_max: usize,
    ) -> bool {
        let is_roomy = self.tombstone_queue.spare(self.counts.dead) > spare_max;
        if is_roomy {
            self.prune_tombstones(digest_key);
        }
        is_roomy
    }

    /// Makes a change that may alter the size of the tombstone queue.
    pub(in crate::replica::store) fn change_tombstone_queue(
        &mut self,
        change: impl FnOnce(&mut TombstoneQueue),
    ) {
        let before = self.tombstone_queue.bytes();
        change(&mut self.tombstone_queue);
        self.counts.bytes = self.counts.bytes + self.tombstone_queue.bytes() - before;
    }

    fn prune_tombstones(&mut self, digest_key: &DigestKey) {
        let before = self.tombstone_queue.bytes();
        let slots = &self.slots;
        let actors = &self.actors;
        let has_dead = self.counts.dead > 0;
        let len = self.tombstone_queue.len() + self.tombstone_queue.kept();
        let keeps_all = len > LONG_QUEUE_LEN && len - len / 5 < self.counts.dead;
        self.tombstone_queue.prune(|queued| {
            if !has_dead {
                return false;
            }
            if keeps_all {
                return true;
            }
            let mut records = slots[usize::from(queued.slot)].find_hash(digest_key, queued.hash);
            records.any(|record| !record.is_live() && record.version(actors) == queued.version)
        });
        self.counts.bytes = self.counts.bytes + self.tombstone_queue.bytes() - before;
    }

    /// Returns the next slot that has entries on disk, in round-robin order.
    pub(in crate::replica::store) fn next_slot_with_versions(&mut self) -> Option<usize> {
        let slots = self.slots.len();
        let found = (0..slots).map(|ahead| (self.version_hand + ahead) % slots);
        let found = { found }.find(|slot| !self.slots[*slot].on_disk.all().is_empty())?;
        self.version_hand = (found + 1) % slots;
        Some(found)
    }

    /// Recomputes the counts. The result equals [`Self::counts`] unless there is a bug.
    pub(in crate::replica::store) fn rebuilt_counts(&self) -> ShardCounts {
        let ShardCounts { expired, .. } = self.counts;
        let bytes = self.actors.bytes() + self.tombstone_queue.bytes() + self.usage.bytes();
        let mut counts = ShardCounts { bytes, expired, ..ShardCounts::default() };
        for (_, slot) in self.occupied() {
            slot.records.iter().for_each(|record| counts.add(record));
            counts.on_disk += slot.on_disk.all().len();
            counts.bytes += slot.table_bytes();
            counts.version_bytes += slot.on_disk.bytes();
        }
        counts
    }
}
