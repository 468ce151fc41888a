//! The store's interface for anti-entropy: slot cells, and versions and entries by hash.

use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::reconcile::{Position, Replica};
use rumour_crdt::{Cell, DigestKey, Entry, Hlc, Stamp};

use super::layout::actors::Actors;
use super::layout::copies::Copies;
use super::layout::record::Record;
use super::layout::shard::Shard;
use super::layout::slots::Slot;
use super::{SLOTS_PER_SHARD, Store, VersionItem};
use crate::cluster::slot::SLOTS;

/// The result of looking up a position.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Found {
    /// The entries, with their keys.
    Entries(Vec<(Bytes, Entry)>),
    /// The keys of entries that exceed the size limit.
    TooLarge(Vec<Bytes>),
    /// The version of an entry that is on disk.
    OnDisk(VersionItem),
}

/// A position in a locked slot, which may or may not hold a key.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    at: Position,
    slot: &'a Slot,
    actors: &'a Actors,
    digest_key: &'a DigestKey,
}

impl<'a> Place<'a> {
    /// See [`Store::entries_at`].
    pub(super) fn entries(self, bytes_limit: usize, now_ms: u64, copies: &mut Copies) -> Found {
        if let Some(item) = self.on_disk(now_ms) {
            return Found::OnDisk(item);
        }
        if self.records().map(|record| record.message_bytes(self.actors)).sum::<usize>() > bytes_limit {
            return Found::TooLarge(self.records().map(|record| copies.copy(record.key())).collect());
        }
        let entry = |record: &Record| {
            (copies.copy(record.key()), record.copy(self.actors, |value| copies.copy(value)))
        };
        Found::Entries(self.records().map(entry).collect())
    }

    /// Returns the records at this position. There is at most one, unless keys share a hash.
    fn records(self) -> impl Iterator<Item = &'a Record> {
        self.slot.find_hash(self.digest_key, self.at.hash)
    }

    /// Returns the version at this position if the entry is on disk and its value has not expired by
    /// `now_ms`.
    fn on_disk(self, now_ms: u64) -> Option<VersionItem> {
        let on_disk = self.slot.on_disk(self.at.hash).filter(|on_disk| on_disk.ends_at_ms() > now_ms)?;
        self.records().next().is_none().then_some(VersionItem { at: self.at, version: on_disk.version })
    }
}

impl Replica for Store {
    fn cells(&self, slots: &[u16]) -> Vec<Cell> {
        let mut cells = Vec::with_capacity(slots.len());
        let shard_of = |slot: u16| usize::from(slot) / SLOTS_PER_SHARD;
        for slots in slots.chunk_by(|one, next| shard_of(*one) == shard_of(*next)) {
            let shard = self.shard(usize::from(slots[0]));
            cells.extend(slots.iter().map(|slot| shard.cell_of(usize::from(*slot) % SLOTS_PER_SHARD)));
        }
        cells
    }

    fn scan(&self, slot: u16, mut visit: impl FnMut(u64, u64)) {
        let shard = self.shard(usize::from(slot));
        let slot = shard.slot(usize::from(slot) % SLOTS_PER_SHARD);
        // Collect every version that the cell covers, so that `visit` runs without the lock.
        let versions: Vec<(u64, u64)> = slot.versions(&self.digest_key, shard.actors(), 0).collect();
        drop(shard);
        versions.into_iter().for_each(|(hash, version)| visit(hash, version));
    }
}

impl Store {
    /// Returns the sum of all cells.
    pub(crate) fn root_cell(&self) -> Cell {
        self.shards.iter().map(|shard| shard.lock().cell()).sum()
    }

    /// Returns the fingerprint of each slot's cell, or `None` for slots that this node does not hold.
    pub(crate) fn slot_digests(&self) -> Vec<Option<u64>> {
        let vacant = Cell::default().fingerprint(0);
        let mut digests = Vec::with_capacity(SLOTS);
        for shard in &self.shards {
            let shard = shard.lock();
            let first = digests.len();
            // Check which slots are held under the shard's lock, because a slot is emptied only after it is
            // released.
            digests.extend(
                (first..first + SLOTS_PER_SHARD).map(|slot| self.slots.held.contains(slot).then_some(vacant)),
            );
            for (index, slot) in shard.occupied() {
                digests[first + index] = digests[first + index].map(|_| slot.cell().fingerprint(0));
            }
        }
        digests
    }

    /// Returns the position of a key in version listings. It does not touch the store's memory.
    pub(crate) fn position(&self, key: &[u8]) -> Position {
        let (slot, hash) = self.place_of(key);
        Position { slot: slot as u16, hash }
    }

    /// Returns `false` if a slot certainly has no key, in memory or on disk. It is cheaper than a lookup.
    pub(crate) fn is_occupied(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        self.shard(slot).is_occupied(slot % SLOTS_PER_SHARD)
    }

    /// Returns the listed version of a key, in memory or on disk.
    pub(crate) fn version(&self, key: &[u8]) -> Option<u64> {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let slot = shard.slot(slot % SLOTS_PER_SHARD);
        let record = slot.find(hash, key).map(|record| record.version(shard.actors()));
        record.or_else(|| slot.on_disk(hash).map(|on_disk| on_disk.version))
    }

    /// Returns the epoch of a key, in memory or on disk.
    pub(crate) fn epoch_of(&self, key: &[u8]) -> Option<Hlc> {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let slot = shard.slot(slot % SLOTS_PER_SHARD);
        let held = slot.find(hash, key).map(|record| record.stamp(shard.actors()).time);
        held.or_else(|| Some(slot.on_disk(hash)?.epoch))
    }

    /// Returns the entries at a position if they take at most `bytes_limit` bytes. There are none if nothing
    /// is held, or if the entry is on disk and its value has expired by `now_ms`. There is more than one only
    /// if keys share a hash.
    pub(crate) fn entries_at(
        &self,
        at: Position,
        bytes_limit: usize,
        now_ms: u64,
        copies: &mut Copies,
    ) -> Found {
        self.look_at(at, |place| place.entries(bytes_limit, now_ms, copies))
    }

    /// The version that the disk index lists at a position, unless its value has expired by `now_ms`.
    pub(crate) fn on_disk_at(&self, at: Position, now_ms: u64) -> Option<VersionItem> {
        self.disk()?;
        self.look_at(at, |place| place.on_disk(now_ms))
    }

    /// Removes a version from the disk index if the disk no longer has it.
    pub(crate) fn unlist_if_lost(&self, VersionItem { at, version }: VersionItem) {
        let mut shard = self.lock(usize::from(at.slot) / SLOTS_PER_SHARD);
        if self.disk().is_some_and(|disk| !disk.has(at.hash, version)) {
            let mut slot = shard.slot_mut(&self.digest_key, usize::from(at.slot) % SLOTS_PER_SHARD);
            let lost =
                self.unlist_lost(&mut slot, |on_disk| (on_disk.hash, on_disk.version) == (at.hash, version));
            self.memory.note_unlisted(lost);
        }
    }

    /// Returns the version of the entry in memory at a position, if there is one.
    pub(crate) fn version_at(&self, at: Position) -> Option<u64> {
        self.record_at(at, Record::version)
    }

    /// Calls `read` with the record in memory at a position, if there is one.
    pub(super) fn record_at<R>(&self, at: Position, read: impl FnOnce(&Record, &Actors) -> R) -> Option<R> {
        self.look_at(at, |place| place.records().next().map(|record| read(record, place.actors)))
    }

    /// Returns the approximate size in a message of the entries at a position.
    pub(crate) fn message_bytes_at(&self, at: Position) -> usize {
        self.look_at(at, |place| place.records().map(|record| record.message_bytes(place.actors)).sum())
    }

    /// Returns the newest stamp of each entry at a position.
    pub(crate) fn newest_at(&self, at: Position) -> Vec<Stamp> {
        self.look_at(at, |place| {
            place.records().map(|record| record.read(place.actors, Entry::newest)).collect()
        })
    }

    fn look_at<R>(&self, at: Position, look: impl FnOnce(Place<'_>) -> R) -> R {
        look(self.place_in(&self.shard(usize::from(at.slot)), at))
    }

    pub(super) fn place_in<'a>(&'a self, shard: &'a Shard, at: Position) -> Place<'a> {
        let slot = shard.slot(usize::from(at.slot) % SLOTS_PER_SHARD);
        Place { at, slot, actors: shard.actors(), digest_key: &self.digest_key }
    }

    /// The [`versions`](Self::versions) of all slots.
    pub(crate) fn all_versions(&self, now_ms: u64) -> Vec<VersionItem> {
        let mut versions = Vec::new();
        let mut from = 0;
        while let Some(slot) = self.next_occupied(from..SLOTS) {
            versions.extend(self.slot_versions(slot as u16, 0, now_ms));
            from = slot + 1;
        }
        versions
    }

    /// Returns the first of these slots that is not empty.
    pub(super) fn next_occupied(&self, slots: Range<usize>) -> Option<usize> {
        let mut within = slots.start % SLOTS_PER_SHARD;
        let found = (slots.start / SLOTS_PER_SHARD..slots.end.div_ceil(SLOTS_PER_SHARD)).find_map(|index| {
            let found = self.lock_shard_for_read(index).next_occupied(std::mem::take(&mut within));
            found.map(|slot| index * SLOTS_PER_SHARD + slot)
        });
        found.filter(|slot| slots.contains(slot))
    }

    /// Consistency check. Returns the slots whose cell differs from one recomputed from their records, and
    /// the first slot of each shard whose sum or counts differ from those of its slots. The result is empty
    /// unless there is a bug.
    pub(crate) fn stale_cells(&self) -> Vec<u16> {
        let mut stale = Vec::new();
        for (index, shard) in self.shards.iter().enumerate() {
            let shard = shard.lock();
            let first = index * SLOTS_PER_SHARD;
            let wrong = |slot: &Slot| slot.cell() != slot.rebuilt_cell(&self.digest_key, shard.actors());
            let slots = shard.occupied().filter(|(_, slot)| wrong(slot));
            stale.extend(slots.map(|(slot, _)| (first + slot) as u16));
            let sum = shard.occupied().map(|(_, slot)| slot.cell()).sum();
            let records = shard.occupied().flat_map(|(_, slot)| slot.records());
            let is_counted =
                *shard.counts() == shard.rebuilt_counts() && shard.usage().shares.agrees_with(records);
            if shard.cell() != sum || !is_counted || !shard.knows_due_times() || !shard.knows_flush_bounds() {
                stale.push(first as u16);
            }
        }
        stale
    }
}
