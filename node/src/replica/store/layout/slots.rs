//! One slot: a hash table of records, the index of those on disk, and their digest cell.
//!
//! Every change of a table goes through [`SlotMut`], which keeps the cells and the counts up to date.

use std::hint::black_box;
use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::{Entry as TableEntry, VacantEntry};
use rumour_crdt::{ActorId, Cell, DigestKey, Entry, Hlc};

use super::actors::Actors;
use super::counts::ShardCounts;
use super::due::{DueTime, DueTimes};
use super::flush_bound::FlushBound;
use super::order::SlotOrders;
use super::originals::ShardCut;
use super::record::Record;
use super::table_place::TablePlace;
use crate::replica::store::coherence::last_writes::LastWrites;
use crate::replica::store::disk_index::{DiskIndex, OnDisk};
use crate::replica::store::eviction::access::Usage;
use crate::replica::store::eviction::shares::Weight;
use crate::replica::store::removal::tombstone_queue::TombstoneQueue;
use crate::replica::store::tag_index::{ShardTags, listed};

/// The number of a table's buckets that background work reads under one lock.
pub(in crate::replica::store) const BUCKETS_PER_STEP: usize = 2048;
/// The number of expired fields that are removed from a hash under one lock.
pub(in crate::replica::store) const FIELDS_PER_STEP: usize = 500;
/// Shrinking a table reads all its keys under the lock. With more records than this, it waits until they fill less
/// than `1 / LARGE_TABLE_SHARE` of the table, so that a mass removal pays only for the last few.
const SHRUNK_RECORDS_MAX: usize = 128 * 1024;
const LARGE_TABLE_SHARE: usize = 32;

/// A slot: its records, its disk index, and the sum of the versions in both. Fits in one CPU cache line.
#[derive(Default)]
#[repr(align(64))]
pub(in crate::replica::store) struct Slot {
    pub(in crate::replica::store) records: HashTable<Record>,
    pub(in crate::replica::store) cell: Cell,
    pub(in crate::replica::store) on_disk: DiskIndex,
}

const _: () = assert!(size_of::<Slot>() == 64, "a slot takes one line");

/// Mutable access to a slot. Updates the shard's aggregates when dropped.
pub(in crate::replica::store) struct SlotMut<'a> {
    pub(in crate::replica::store) slot: &'a mut Slot,
    pub(in crate::replica::store) index: usize,
    pub(in crate::replica::store) occupied: &'a mut u64,
    pub(in crate::replica::store) with_cached_values: &'a mut u64,
    /// The number of the shard's cached values when the slot was opened.
    pub(in crate::replica::store) cached_values: usize,
    pub(in crate::replica::store) table_place: &'a TablePlace,
    pub(in crate::replica::store) orders: &'a mut SlotOrders,
    pub(in crate::replica::store) tombstone_queue: &'a mut TombstoneQueue,
    pub(in crate::replica::store) digest_key: &'a DigestKey,
    pub(in crate::replica::store) sum: &'a mut Cell,
    pub(in crate::replica::store) counts: &'a mut ShardCounts,
    pub(in crate::replica::store) actors: &'a mut Actors,
    pub(in crate::replica::store) usage: &'a mut Usage,
    pub(in crate::replica::store) tags: &'a ShardTags,
    pub(in crate::replica::store) due: &'a mut DueTimes,
    pub(in crate::replica::store) flush_bound: &'a mut FlushBound,
    pub(in crate::replica::store) cut: Option<&'a mut ShardCut>,
    /// The writer of the next change, and the time up to which all writes are confirmed.
    pub(in crate::replica::store) change: Option<(ActorId, Hlc)>,
    /// Size of the tables and actors when the slot was opened. `version_bytes` is the size of the disk index
    /// alone.
    pub(in crate::replica::store) table_bytes: usize,
    pub(in crate::replica::store) version_bytes: usize,
}

impl SlotMut<'_> {
    /// Calls `modify` to change a key's state in place. The state is stored even if `modify` panics.
    pub(in crate::replica::store) fn modify<R>(
        &mut self,
        hash: u64,
        key: &[u8],
        now_ms: u64,
        modify: impl FnOnce(&mut Option<Entry>) -> R,
    ) -> R {
        self.keep_original(hash);
        let digest_key = self.digest_key;
        let rehash = |record: &Record| digest_key.key_hash(record.key());
        self.note_if_full();
        let found = self.slot.records.entry(hash, |record| record.key() == key, rehash);
        // Fields that are already expired in a new record were never visible, so they count as reported.
        let mut before = None;
        let mut writes = LastWrites::default();
        let mut reported_fields = u32::MAX;
        let mut tags_before = Vec::new();
        let mut spare = None;
        let mut weight_before = Weight::NONE;
        let (state, place, access) = match found {
            TableEntry::Occupied(present) => {
                let (mut record, place) = present.remove();
                self.counts.take(&record);
                weight_before = self.usage.shares.weight(&record);
                let access = record.access();
                let is_live = record.is_live();
                reported_fields = record.reported_fields();
                tags_before = listed(record.tags());
                let entry;
                (entry, writes) = record.take(self.actors);
                let version = entry.version();
                before = Some((version, is_live));
                spare = Some(record);
                self.slot.cell.remove(digest_key, hash, version);
                (Some(entry), place, access)
            }
            TableEntry::Vacant(place) => {
                self.orders.note_insertion(self.index, hash);
                (None, place, 0)
            }
        };
        let mut open = Open {
            state,
            place: Some(place),
            spare,
            before,
            weight_before,
            writes,
            reported_fields,
            change: self.change.take(),
            slot: self.index,
            hash,
            key,
            access,
            usage: self.usage,
            tags: self.tags,
            tags_before,
            due: self.due,
            flush_bound: self.flush_bound,
            now_ms,
            tombstone_queue: self.tombstone_queue,
            cell: &mut self.slot.cell,
            on_disk: &mut self.slot.on_disk,
            digest_key,
            counts: self.counts,
            actors: self.actors,
        };
        modify(&mut open.state)
    }

    /// Must precede every call that may insert into the table, because a full table then rehashes its records.
    #[inline]
    pub(super) fn note_if_full(&mut self) {
        if self.slot.records.len() == self.slot.records.capacity() {
            self.due.note_moved(self.index);
        }
    }

    /// Must precede every change of a key other than its eviction.
    #[inline]
    pub(in crate::replica::store) fn keep_original(&mut self, hash: u64) {
        if let Some(cut) = &mut self.cut {
            cut.keep(self.index, self.slot, hash, self.digest_key, self.actors);
        }
    }

    /// Returns the slot in its current state.
    pub(in crate::replica::store) fn slot(&self) -> &Slot {
        self.slot
    }

    /// Calls `expire` if the key's expiry is due. Expiring keeps the version, so the cell does not change.
    pub(in crate::replica::store) fn expire_if_due(
        &mut self,
        hash: u64,
        key: &[u8],
        now_ms: u64,
        expire: impl FnOnce(&[u8], &mut Entry) -> bool,
    ) {
        if self.slot.find(hash, key).is_some_and(|record| record.is_due(now_ms)) {
            let mut has_expired = false;
            self.modify(hash, key, now_ms, |entry| {
                has_expired = entry.as_mut().is_some_and(|entry| expire(key, entry));
            });
            self.counts.expired += usize::from(has_expired);
        }
    }

    /// Returns whether a field of the hash under `key` has expired since the last report.
    pub(in crate::replica::store) fn report_expired_fields(
        &mut self,
        hash: u64,
        key: &[u8],
        now_ms: u64,
    ) -> bool {
        let records = (self.counts.expiring_elements > 0).then_some(&mut self.slot.records);
        let record = records.and_then(|records| records.find_mut(hash, |record| record.key() == key));
        record.is_some_and(|record| record.report_expired_fields(now_ms))
    }

    /// Drops the next [`FIELDS_PER_STEP`] elements of a key that were due by `due_ms`.
    pub(in crate::replica::store) fn purge(&mut self, hash: u64, key: &[u8], due_ms: u64, now_ms: u64) {
        self.modify(hash, key, now_ms, |entry| {
            if let Some(contents) = entry.as_mut().and_then(Entry::contents_mut) {
                contents.purge_at_most(FIELDS_PER_STEP, due_ms);
            }
        });
    }

    /// Removes and returns the records with this key hash for which `which` returns `true`.
    pub(in crate::replica::store) fn remove(
        &mut self,
        hash: u64,
        mut which: impl FnMut(&[u8], &Entry) -> bool,
    ) -> Vec<(Box<[u8]>, Entry)> {
        self.keep_original(hash);
        let digest_key = self.digest_key;
        let actors = &*self.actors;
        let mut removed = Vec::new();
        while let Ok(found) = self.slot.records.find_entry(hash, |record| {
            digest_key.key_hash(record.key()) == hash
                && record.read(actors, |entry| which(record.key(), entry))
        }) {
            let (mut record, _) = found.remove();
            self.counts.take(&record);
            self.usage.shares.remove(self.index, hash, &record);
            self.tags.replace(self.index, hash, &listed(record.tags()), &[]);
            self.slot.cell.remove(digest_key, hash, record.version(actors));
            removed.push((record.key().into(), record.take(actors).0));
        }
        removed
    }

    /// Removes and returns the record with this hash if `may_go` allows it.
    pub(in crate::replica::store) fn take(
        &mut self,
        hash: u64,
        may_go: impl Fn(&Record, &Actors) -> bool,
    ) -> Option<Record> {
        let digest_key = self.digest_key;
        let actors = &*self.actors;
        let is_it = |record: &Record| digest_key.key_hash(record.key()) == hash && may_go(record, actors);
        let (record, _) = self.slot.records.find_entry(hash, is_it).ok()?.remove();
        self.counts.take(&record);
        self.usage.shares.remove(self.index, hash, &record);
        self.tags.replace(self.index, hash, &listed(record.tags()), &[]);
        self.slot.cell.remove(digest_key, hash, record.version(actors));
        Some(record)
    }

    /// Remembers that a key was evicted.
    pub(in crate::replica::store) fn record_ghost(&mut self, hash: u64) {
        self.usage.evicted(hash, self.counts.live);
    }

    pub(in crate::replica::store) fn mark_held_elsewhere(&mut self, hash: u64) {
        self.usage.note_changed_elsewhere(hash, self.counts.live);
    }

    /// Adds an entry to the disk index.
    pub(in crate::replica::store) fn list(&mut self, on_disk: OnDisk) {
        self.due.note(self.index, DueTime::on_disk(&on_disk));
        self.slot.cell.insert(self.digest_key, on_disk.hash, on_disk.version);
        match self.slot.on_disk.insert(on_disk) {
            None => self.counts.on_disk += 1,
            Some(other) => self.slot.cell.remove(self.digest_key, other.hash, other.version),
        }
    }

    pub(in crate::replica::store) fn unlist(&mut self, hash: u64) {
        if let Some(on_disk) = self.slot.on_disk.remove(hash) {
            self.slot.cell.remove(self.digest_key, hash, on_disk.version);
            self.counts.on_disk -= 1;
        }
    }

    /// Removes the selected entries from the disk index and returns their number.
    pub(in crate::replica::store) fn unlist_where(
        &mut self,
        mut which: impl FnMut(&OnDisk) -> bool,
    ) -> usize {
        let cell = &mut self.slot.cell;
        let before = self.counts.on_disk;
        self.slot.on_disk.retain(|on_disk| {
            let goes = which(on_disk);
            if goes {
                cell.remove(self.digest_key, on_disk.hash, on_disk.version);
                self.counts.on_disk -= 1;
            }
            !goes
        });
        before - self.counts.on_disk
    }

    /// Shrinks the tables if they are mostly empty.
    fn shrink(&mut self) {
        let digest_key = self.digest_key;
        let records = &mut self.slot.records;
        if records.len() * 4 < records.capacity()
            && records.len() <= SHRUNK_RECORDS_MAX.max(records.capacity() / LARGE_TABLE_SHARE)
        {
            let buckets = records.num_buckets();
            records.shrink_to(records.len() * 2, |record| digest_key.key_hash(record.key()));
            if records.num_buckets() != buckets {
                self.due.note_moved(self.index);
            }
            self.orders.remove(self.index);
        }
        self.slot.on_disk.shrink();
    }
}

impl Drop for SlotMut<'_> {
    fn drop(&mut self) {
        *self.sum += self.slot.cell;
        self.shrink();
        self.table_place.follow(&self.slot.records, self.digest_key);
        let queues = self.tombstone_queue.bytes() + self.usage.bytes();
        let table_bytes = self.slot.table_bytes() + self.actors.bytes() + queues;
        self.counts.bytes = self.counts.bytes + table_bytes - self.table_bytes;
        let bit = 1 << self.index;
        if self.counts.cached_values() > self.cached_values {
            *self.with_cached_values |= bit;
        }
        if self.slot.is_vacant() {
            *self.occupied &= !bit;
            *self.flush_bound = FlushBound::default();
        } else {
            *self.occupied |= bit;
        }
        self.counts.version_bytes =
            self.counts.version_bytes + self.slot.on_disk.bytes() - self.version_bytes;
    }
}

/// A key's state, removed from its table during a change. Dropping the guard reinserts the state, so the cell
/// and the counts stay correct after a panic.
struct Open<'a> {
    state: Option<Entry>,
    place: Option<VacantEntry<'a, Record>>,
    /// The key's previous record, without its entry.
    spare: Option<Record>,
    /// The version before the change, and whether the key was live.
    before: Option<(u64, bool)>,
    /// The key's weight in its namespace's share before the change.
    weight_before: Weight,
    writes: LastWrites,
    reported_fields: u32,
    change: Option<(ActorId, Hlc)>,
    slot: usize,
    tombstone_queue: &'a mut TombstoneQueue,
    hash: u64,
    key: &'a [u8],
    access: u16,
    usage: &'a mut Usage,
    tags: &'a ShardTags,
    tags_before: Vec<u64>,
    due: &'a mut DueTimes,
    flush_bound: &'a mut FlushBound,
    now_ms: u64,
    cell: &'a mut Cell,
    on_disk: &'a mut DiskIndex,
    digest_key: &'a DigestKey,
    counts: &'a mut ShardCounts,
    actors: &'a mut Actors,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let tags = self.state.as_ref().map_or_default(|entry| listed(entry.tags()));
        self.tags.replace(self.slot, self.hash, &self.tags_before, &tags);
        let (Some(entry), Some(place)) = (self.state.take(), self.place.take()) else {
            self.usage.shares.reweigh(self.slot, self.hash, self.key, self.weight_before, Weight::NONE);
            return;
        };
        let version = entry.version();
        self.cell.insert(self.digest_key, self.hash, version);
        if !entry.is_visible() && self.before.is_none_or(|(before, live)| live || before != version) {
            let was_live = self.before.is_some_and(|(_, live)| live);
            self.tombstone_queue.push(self.slot, self.hash, version, was_live);
        }
        if let Some(on_disk) = self.on_disk.remove(self.hash) {
            self.cell.remove(self.digest_key, on_disk.hash, on_disk.version);
            self.counts.on_disk -= 1;
        }
        let has_changed = self.before.is_none_or(|(before, _)| before != version);
        if let Some((writer, floor)) = self.change.filter(|_| has_changed) {
            self.writes.note(writer, &entry, floor);
        }
        let records = self.counts.live + self.counts.dead;
        let writes = std::mem::take(&mut self.writes);
        let written = entry.newest().time.max(entry.stamp().time);
        let mut record = Record::new(self.key, entry, writes, self.access, self.actors, self.spare.take());
        record.set_access(match self.before {
            Some(_) => self.usage.used(self.access, has_changed, records, self.now_ms),
            None => self.usage.created(self.slot, self.hash, record.heap_bytes(), records, self.now_ms),
        });
        record.set_reported_fields(self.reported_fields, self.now_ms);
        self.counts.add(&record);
        let weight = self.usage.shares.weight(&record);
        self.usage.shares.reweigh(self.slot, self.hash, self.key, self.weight_before, weight);
        self.due.note_record(self.slot, &record);
        self.flush_bound.include(FlushBound::written_at(&record, written));
        place.insert(record);
    }
}

impl Slot {
    /// Returns whether the slot has no allocated tables and an empty cell.
    pub(in crate::replica::store) fn is_vacant(&self) -> bool {
        self.table_bytes() == 0 && self.cell == Cell::default()
    }

    pub(in crate::replica::store) fn cell(&self) -> Cell {
        self.cell
    }

    pub(in crate::replica::store) fn find(&self, hash: u64, key: &[u8]) -> Option<&Record> {
        self.records.find(hash, |record| record.key() == key)
    }

    pub(in crate::replica::store) fn on_disk(&self, hash: u64) -> Option<&OnDisk> {
        self.on_disk.find(hash)
    }

    pub(in crate::replica::store) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.iter()
    }

    /// Returns the records in [`BUCKETS_PER_STEP`] buckets. Records may move between two steps, and so be missed.
    pub(in crate::replica::store) fn records_of_step(
        &self,
        first_bucket: usize,
    ) -> impl Iterator<Item = &Record> {
        self.buckets_of_step(first_bucket).filter_map(|bucket| self.records.get_bucket(bucket))
    }

    pub(in crate::replica::store) fn buckets_of_step(&self, first_bucket: usize) -> Range<usize> {
        first_bucket..self.records.num_buckets().min(first_bucket + BUCKETS_PER_STEP)
    }

    /// Returns the records whose key has this hash, with occasional false positives.
    pub(in crate::replica::store) fn of_hash(&self, hash: u64) -> impl Iterator<Item = &Record> {
        self.records.iter_hash(hash)
    }

    /// Returns the records whose key has this hash: at most one, unless hashes collide.
    pub(in crate::replica::store) fn find_hash(
        &self,
        digest_key: &DigestKey,
        hash: u64,
    ) -> impl Iterator<Item = &Record> {
        self.of_hash(hash).filter(move |record| digest_key.key_hash(record.key()) == hash)
    }

    pub(in crate::replica::store) fn has_due_version(&self, now_ms: u64) -> bool {
        self.on_disk.all().iter().any(|on_disk| on_disk.ends_at_ms() < now_ms)
    }

    pub(in crate::replica::store) fn table_bytes(&self) -> usize {
        self.records.allocation_size() + self.on_disk.bytes()
    }

    /// Returns the hash and version of each entry in the slot, including entries on disk that have not
    /// expired by `now_ms`.
    pub(in crate::replica::store) fn versions<'a>(
        &'a self,
        digest_key: &'a DigestKey,
        actors: &'a Actors,
        now_ms: u64,
    ) -> impl Iterator<Item = (u64, u64)> + 'a {
        // Records are scattered in memory. Touching them all first lets the CPU overlap the cache misses.
        black_box(self.records.iter().fold(0, |all, record| all ^ record.access()));
        let records =
            self.records.iter().map(|record| (digest_key.key_hash(record.key()), record.version(actors)));
        let on_disk = self.on_disk.all().iter().filter(move |on_disk| on_disk.ends_at_ms() > now_ms);
        records.chain(on_disk.map(|on_disk| (on_disk.hash, on_disk.version)))
    }

    /// Recomputes the cell from the records and the disk index. The result equals [`Self::cell`] unless there
    /// is a bug.
    pub(in crate::replica::store) fn rebuilt_cell(&self, digest_key: &DigestKey, actors: &Actors) -> Cell {
        let mut cell = Cell::default();
        for (hash, version) in self.versions(digest_key, actors, 0) {
            cell.insert(digest_key, hash, version);
        }
        cell
    }
}
