//! A shard: the slots that share a lock, and their aggregate state.
//!
//! Every change goes through [`Shard::slot_mut`] or [`Shard::rewrite`].

use std::sync::Arc;

use rumour_crdt::reconcile::Position;
use rumour_crdt::{Cell, DigestKey, Entry, Stamp};

use super::actors::Actors;
use super::due::{Due, DueTimes, ELEMENT_EXPIRY_INTERVAL_MS};
use super::prefetch::{RUN_BUCKETS, prefetch_run};
use super::record::{Held, Record};
use super::slots::{Counts, Slot, SlotMut};
use super::table_place::TablePlace;
use crate::store::coherence::recent_evictions::RecentEvictions;
use crate::store::disk_index::OnDisk;
use crate::store::eviction::access::{Usage, settled};
use crate::store::eviction::hints::Hint;
use crate::store::eviction::newcomers::Newcomer;
use crate::store::removal::tombstone_queue::TombstoneQueue;
use crate::store::tag_index::ShardTags;

/// Number of records that expiry reads in the time that it takes to expire one.
const READS_PER_EXPIRY: usize = 8;

/// Maximum number of reserved keys. A reservation lasts microseconds, so this only has to cover the threads
/// that work in one shard at the same time.
const RESERVED_LIMIT: usize = 4;

/// Consecutive slots behind one lock. The fields that every change uses come first, and are prefetched together.
#[repr(C)]
pub(in crate::store) struct Shard {
    pub(super) slots: Box<[Slot]>,
    /// The sum of the slots' cells.
    pub(super) cell: Cell,
    flushed: Stamp,
    pub(super) actors: Actors,
    pub(super) usage: Usage,
    /// Tombstones that have not been removed yet.
    pub(in crate::store) tombstone_queue: TombstoneQueue,
    /// Hashes of keys that a command has found present and is about to change. They are evicted last.
    pub(in crate::store) reserved: [Option<u64>; RESERVED_LIMIT],
    pub(super) counts: Counts,
    /// Bitmap of the slots that are not [vacant](Slot::is_vacant). In a small cache most slots are vacant,
    /// and scans skip them.
    occupied: u64,
    /// The memory location of each slot's table.
    tables: Arc<[TablePlace]>,
    tags: ShardTags,
    pub(in crate::store) due: DueTimes,
    pub(in crate::store) recent: RecentEvictions,
    /// The position where the next search for eviction candidates starts.
    hand: Place,
    /// The slot whose disk index is trimmed next.
    version_hand: usize,
}

/// A position in a shard's tables. Use it to resume a scan, not to find a record: records move when a table
/// grows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::store) struct Place {
    pub(in crate::store) slot: usize,
    pub(in crate::store) bucket: usize,
}

/// The location of a key in its shard.
#[derive(Debug, Clone, Copy)]
pub(in crate::store) struct Target<'a> {
    pub(in crate::store) slot: usize,
    pub(in crate::store) hash: u64,
    pub(in crate::store) key: &'a [u8],
}

/// A record that was sampled for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct Candidate {
    /// Lower ranks are evicted first.
    pub(in crate::store) rank: u64,
    pub(in crate::store) slot: usize,
    pub(in crate::store) hash: u64,
}

impl Shard {
    pub(in crate::store) fn new(slots: usize, usage: Usage, tags: ShardTags) -> Self {
        assert!(slots <= 64, "a bit for each slot");
        Self {
            slots: (0..slots).map(|_| Slot::default()).collect(),
            occupied: 0,
            tables: (0..slots).map(|_| TablePlace::default()).collect(),
            cell: Cell::default(),
            flushed: Stamp::ZERO,
            counts: Counts::default(),
            actors: Actors::default(),
            usage,
            tags,
            due: DueTimes::new(slots),
            recent: RecentEvictions::default(),
            tombstone_queue: TombstoneQueue::default(),
            reserved: [None; RESERVED_LIMIT],
            hand: Place::default(),
            version_hand: 0,
        }
    }

    pub(in crate::store) fn slot(&self, index: usize) -> &Slot {
        &self.slots[index]
    }

    pub(in crate::store) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Returns the occupied slots with their indexes in this shard.
    pub(in crate::store) fn occupied(&self) -> impl Iterator<Item = (usize, &Slot)> {
        let mut from = 0;
        std::iter::from_fn(move || {
            let index = self.next_occupied(from)?;
            from = index + 1;
            Some((index, &self.slots[index]))
        })
    }

    /// Returns the first occupied slot at or after `from`.
    pub(in crate::store) fn next_occupied(&self, from: usize) -> Option<usize> {
        let ahead = self.occupied.checked_shr(from as u32).filter(|ahead| *ahead != 0)?;
        Some(from + ahead.trailing_zeros() as usize)
    }

    pub(in crate::store) fn tables(&self) -> Arc<[TablePlace]> {
        Arc::clone(&self.tables)
    }

    pub(in crate::store) fn actors(&self) -> &Actors {
        &self.actors
    }

    pub(in crate::store) fn cell(&self) -> Cell {
        self.cell
    }

    /// Returns the cell of one slot. Vacant slots are not accessed, because there are many and each is at a
    /// separate memory location.
    pub(in crate::store) fn cell_of(&self, slot: usize) -> Cell {
        if self.occupied >> slot & 1 == 1 { self.slots[slot].cell() } else { Cell::default() }
    }

    pub(in crate::store) fn usage(&self) -> &Usage {
        &self.usage
    }

    pub(in crate::store) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(in crate::store) fn flushed(&self) -> Stamp {
        self.flushed
    }

    /// Opens a slot for changes.
    pub(in crate::store) fn slot_mut<'a>(
        &'a mut self,
        digest_key: &'a DigestKey,
        index: usize,
    ) -> SlotMut<'a> {
        let slot = &mut self.slots[index];
        self.cell -= slot.cell;
        self.due.note_opened(index);
        let queues = self.tombstone_queue.bytes() + self.usage.bytes();
        SlotMut {
            table_bytes: slot.table_bytes() + self.actors.bytes() + queues,
            version_bytes: slot.on_disk.bytes(),
            slot,
            index,
            occupied: &mut self.occupied,
            table_place: &self.tables[index],
            tombstone_queue: &mut self.tombstone_queue,
            digest_key,
            sum: &mut self.cell,
            counts: &mut self.counts,
            actors: &mut self.actors,
            usage: &mut self.usage,
            tags: &self.tags,
            due: &mut self.due,
            change: None,
        }
    }

    /// Calls `read` with the key's state and records the access. Returns `read` uncalled as the error if the
    /// key must be expired first.
    #[inline(always)]
    pub(in crate::store) fn read<R, F: FnOnce(Held<'_>) -> R>(
        &mut self,
        Target { slot, hash, key }: Target<'_>,
        now_ms: u64,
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
        let used = self.usage.read(access, (slot, hash), records, now_ms);
        if used != access {
            record.set_access(used);
        }
        Ok(Some(record.look(&self.actors, read)))
    }

    /// Moves this shard's access hints into `hints`. `first` is the number of the shard's first slot.
    pub(in crate::store) fn drain_hints(&mut self, first: usize, hints: &mut Vec<Hint>) {
        let hint = |(slot, hash, uses)| Hint {
            at: Position { slot: (first + usize::from(slot)) as u16, hash },
            uses,
        };
        hints.extend(self.usage.hinted.drain(..).map(hint));
    }

    /// Counts a read at another owner. Returns whether the key is held here.
    pub(in crate::store) fn apply_hint(
        &mut self,
        digest_key: &DigestKey,
        slot: usize,
        hint: Hint,
        now_ms: u64,
    ) -> bool {
        let (hash, uses, records) = (hint.at.hash, u16::from(hint.uses), self.counts.live + self.counts.dead);
        let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
        if let Some(record) = self.slots[slot].records.find_mut(hash, same) {
            record.set_access(self.usage.hinted(record.access(), uses, records, now_ms));
            return true;
        }
        let before = self.usage.bytes();
        self.usage.record_hinted_uses(hash, uses, self.counts.live);
        self.counts.bytes = self.counts.bytes + self.usage.bytes() - before;
        self.slots[slot].on_disk(hash).is_some()
    }

    /// Drops every record stamped below the watermark, also from the disk index.
    pub(in crate::store) fn flush(&mut self, digest_key: &DigestKey, watermark: Stamp) {
        self.flushed = self.flushed.max(watermark);
        let mut from = 0;
        while let Some(slot) = self.next_occupied(from) {
            self.slot_mut(digest_key, slot).remove_up_to(watermark);
            from = slot + 1;
        }
        self.prune_tombstones(digest_key);
        if self.counts.live + self.counts.dead == 0 {
            let bytes = self.actors.bytes();
            self.actors.clear();
            self.counts.bytes -= bytes;
        }
    }

    /// Passes up to `looks` evictable records to `see` with their rank and slot, resuming where the previous call
    /// stopped. Each record ages as if it was sampled `ageing` times. Returns the number of records, which is below
    /// `looks` if the shard has no more.
    pub(in crate::store) fn look(
        &mut self,
        looks: usize,
        ageing: usize,
        see: &mut dyn FnMut(u64, usize, &Record, &Actors),
    ) -> usize {
        let (mut seen, mut prefetched) = (0, 0);
        let start = self.hand;
        let mut slots_passed = 0;
        while seen < looks {
            let Place { slot: index, bucket } = self.hand;
            // A round ends in the slot where it started, at the starting bucket. That slot's table may have
            // shrunk since.
            if slots_passed == self.slots.len() && bucket >= start.bucket || slots_passed > self.slots.len() {
                break;
            }
            if bucket >= self.slots[index].records.num_buckets() {
                let next = self.next_occupied(index + 1).unwrap_or(self.slots.len());
                // Do not skip past the slot where the round ends.
                let step = (next - index).min(self.slots.len() - slots_passed).max(1);
                self.hand = Place { slot: (index + step) % self.slots.len(), bucket: 0 };
                slots_passed += step;
            } else {
                if prefetched == 0 {
                    prefetched = RUN_BUCKETS.min(2 * (looks - seen));
                    prefetch_run(&self.slots, &self.tables, self.hand, prefetched);
                }
                prefetched -= 1;
                self.hand.bucket += 1;
                if let Some(record) = self.slots[index].records.get_bucket_mut(bucket)
                    && let access = record.access()
                    && let Some(rank) = self.usage.rank(access, || record.ends_at_ms())
                    && record.is_live()
                {
                    seen += 1;
                    let aged = (0..ageing).fold(access, |access, _| self.usage.looked_at(access));
                    if aged != access {
                        record.set_access(aged);
                    }
                    see(rank, index, record, &self.actors);
                }
            }
        }
        seen
    }

    /// Ages the usage counts of the selected keys in a slot, as eviction sampling does.
    pub(in crate::store) fn age(&mut self, slot: usize, which: impl Fn(&[u8]) -> bool) {
        for record in self.slots[slot].records.iter_mut().filter(|record| which(record.key())) {
            record.set_access(self.usage.looked_at(record.access()));
        }
    }

    /// Returns the oldest newcomer that has not been used since its insertion, if `later` keys were inserted
    /// after it. That key and all older ones stop being newcomers.
    pub(in crate::store) fn settle_newcomer(
        &mut self,
        digest_key: &DigestKey,
        later: u32,
    ) -> Option<Candidate> {
        let before = self.usage.newcomers().bytes();
        let settled = self.next_unused_newcomer(digest_key, later);
        self.counts.bytes = self.counts.bytes + self.usage.newcomers().bytes() - before;
        settled
    }

    fn next_unused_newcomer(&mut self, digest_key: &DigestKey, later: u32) -> Option<Candidate> {
        while self.usage.newcomers().has_newer_than_oldest(later)
            && let Some(Newcomer { hash, slot, .. }) = self.usage.newcomers_mut().pop(self.counts.live)
        {
            let slot = usize::from(slot);
            let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
            if let Some(record) = self.slots[slot].records.find_mut(hash, same)
                && let Some((access, was_used)) = settled(record.access())
            {
                record.set_access(access);
                if !was_used && record.is_live() {
                    return Some(Candidate { rank: 0, slot, hash });
                }
            }
        }
        None
    }

    /// Drops the queued tombstones of rewritten keys if the queue is full, and settles excess newcomers.
    pub(in crate::store) fn tidy(&mut self, digest_key: &DigestKey) {
        if self.tombstone_queue.is_full() {
            self.prune_tombstones(digest_key);
        }
        while self.usage.newcomers().is_oversized(self.counts.live) {
            self.settle_newcomer(digest_key, 0);
        }
    }

    /// Shrinks the tombstone queue if its [spare](TombstoneQueue::spare) capacity exceeds `spare_max`.
    /// Returns whether it did.
    pub(in crate::store) fn shrink_tombstone_queue(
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
    pub(in crate::store) fn change_tombstone_queue(&mut self, change: impl FnOnce(&mut TombstoneQueue)) {
        let before = self.tombstone_queue.bytes();
        change(&mut self.tombstone_queue);
        self.counts.bytes = self.counts.bytes + self.tombstone_queue.bytes() - before;
    }

    fn prune_tombstones(&mut self, digest_key: &DigestKey) {
        let before = self.tombstone_queue.bytes();
        let (slots, actors) = (&self.slots, &self.actors);
        self.tombstone_queue.prune(|queued| {
            let mut records = slots[usize::from(queued.slot)].find_hash(digest_key, queued.hash);
            records.any(|record| !record.is_live() && record.version(actors) == queued.version)
        });
        self.counts.bytes = self.counts.bytes + self.tombstone_queue.bytes() - before;
    }

    /// Returns the next slot that has entries on disk, in round-robin order.
    pub(in crate::store) fn next_slot_with_versions(&mut self) -> Option<usize> {
        let slots = self.slots.len();
        let found = (0..slots).map(|ahead| (self.version_hand + ahead) % slots);
        let found = { found }.find(|slot| !self.slots[*slot].on_disk.all().is_empty())?;
        self.version_hand = (found + 1) % slots;
        Some(found)
    }

    /// Applies due expiries, starting at `from` and examining about `looks` records, or more to finish a slot in
    /// which few are due. Returns the position to resume from (`None` at the end of the shard) and the number of
    /// records examined.
    ///
    /// Entries on disk that had expired by the agreed time are dropped, because no node holds any part of them by
    /// then. Elements that had expired by then are removed periodically. Before that time, another node may have
    /// changed their expiry.
    pub(in crate::store) fn expire_from(
        &mut self,
        digest_key: &DigestKey,
        from: Place,
        looks: usize,
        now: Due,
        mut expire: impl FnMut(&[u8], &mut Entry) -> bool,
        field_expired: impl Fn(&[u8]),
    ) -> (Option<Place>, usize) {
        let (mut at, mut seen) = (from, 0);
        let Due { local_ms: now_ms, agreed_ms } = now;
        let elements_ms = agreed_ms / ELEMENT_EXPIRY_INTERVAL_MS * ELEMENT_EXPIRY_INTERVAL_MS;
        while let Some(index) = self.due.next_reached(at.slot, now) {
            if index > at.slot {
                at = Place { slot: index, bucket: 0 };
            }
            if seen >= looks {
                return (Some(at), seen);
            }
            if at.bucket == 0 {
                self.begin_expiry(digest_key, index, agreed_ms);
            }
            let buckets =
                if self.counts.has_expiring() { self.slots[index].records.num_buckets() } else { 0 };
            // Changes may move records within the table, so they follow the reading.
            let mut due = Vec::new();
            while at.bucket < buckets && due.len() < looks && seen < looks * READS_PER_EXPIRY {
                if at.bucket.is_multiple_of(RUN_BUCKETS) {
                    prefetch_run(&self.slots, &self.tables, at, RUN_BUCKETS.min(buckets - at.bucket));
                }
                let record = self.slots[index].records.get_bucket_mut(at.bucket);
                at.bucket += 1;
                let Some(record) = record else { continue };
                seen += 1;
                let is_due = record.is_due(now_ms);
                if !is_due && record.report_expired_fields(now_ms) {
                    field_expired(record.key());
                }
                match is_due || record.has_due_elements(elements_ms) {
                    true => due.push((Box::<[u8]>::from(record.key()), is_due)),
                    false => self.due.note_found(Due::of(record, now_ms.saturating_add(1))),
                }
            }
            let is_read = at.bucket >= buckets;
            if is_read {
                self.due.end_slot();
            }
            for (key, is_due) in due {
                let (hash, mut slot) = (digest_key.key_hash(&key), self.slot_mut(digest_key, index));
                match is_due {
                    true => slot.expire_if_due(hash, &key, now_ms, &mut expire),
                    false => slot.purge(hash, &key, elements_ms, now_ms),
                }
            }
            if !is_read {
                return (Some(at), seen);
            }
            at = Place { slot: index + 1, bucket: 0 };
        }
        self.due.end_shard();
        (None, seen)
    }

    /// Returns the entries on disk whose values have expired by `now_ms`.
    pub(in crate::store) fn expired_on_disk(&self, now_ms: u64) -> impl Iterator<Item = &OnDisk> {
        let reached = move |from| self.due.next_reached(from, Due { local_ms: 0, agreed_ms: now_ms + 1 });
        let slots = std::iter::successors(reached(0), move |slot| reached(slot + 1));
        slots.flat_map(|slot| self.slots[slot].on_disk.all()).filter(move |it| it.ends_at_ms() <= now_ms)
    }

    /// Starts the expiry of a slot with its entries on disk.
    fn begin_expiry(&mut self, digest_key: &DigestKey, slot: usize, agreed_ms: u64) {
        if self.slots[slot].has_due_version(agreed_ms) {
            self.slot_mut(digest_key, slot).unlist_where(|on_disk| on_disk.ends_at_ms() < agreed_ms);
        }
        self.due.begin_slot(slot);
        self.slots[slot].on_disk.all().iter().for_each(|on_disk| self.due.note_found(Due::on_disk(on_disk)));
    }
}

impl Shard {
    /// Returns whether active expiry will find everything in time, which it does unless there is a bug.
    pub(in crate::store) fn knows_due_times(&self) -> bool {
        self.occupied().all(|(index, slot)| {
            let records = slot.records().map(|record| Due::of(record, u64::MAX));
            records.chain(slot.on_disk.all().iter().map(Due::on_disk)).all(|due| self.due.covers(index, due))
        })
    }

    /// Recomputes the counts. The result equals [`Self::counts`] unless there is a bug.
    pub(in crate::store) fn rebuilt_counts(&self) -> Counts {
        let Counts { expired, .. } = self.counts;
        let bytes = self.actors.bytes() + self.tombstone_queue.bytes() + self.usage.bytes();
        let mut counts = Counts { bytes, expired, ..Counts::default() };
        for (_, slot) in self.occupied() {
            slot.records.iter().for_each(|record| counts.add(record));
            counts.on_disk += slot.on_disk.all().len();
            counts.bytes += slot.table_bytes();
            counts.version_bytes += slot.on_disk.bytes();
        }
        counts
    }
}
