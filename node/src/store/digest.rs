//! What anti-entropy reads from the store: slot cells, versions, entries by hash.

use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::reconcile::{Position, Replica};
use rumour_crdt::{Cell, DigestKey, Entry, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use super::actors::Actors;
use super::copies::Copies;
use super::record::Record;
use super::slots::Slot;
use super::{SLOTS_PER_SHARD, Store};
use crate::cluster::slot::SLOTS;

/// A key as a listing names it: by slot and hash, with its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VersionItem {
    pub(crate) at: Position,
    pub(crate) version: u64,
}

/// What there is of a key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Found {
    /// Its entries with their keys.
    Entries(Vec<(Bytes, Entry)>),
    /// More than was asked for, under these keys.
    TooLarge(Vec<Bytes>),
    /// Its version, which lies on disk.
    OnDisk(VersionItem),
}

/// Where a key lies, if it does.
#[derive(Clone, Copy)]
struct Place<'a> {
    at: Position,
    slot: &'a Slot,
    actors: &'a Actors,
    digest_key: &'a DigestKey,
}

impl<'a> Place<'a> {
    /// One, or none, but for keys that share a hash.
    fn records(self) -> impl Iterator<Item = &'a Record> {
        self.slot.find_hash(self.digest_key, self.at.hash)
    }

    /// Its version if it lies on disk, unless its value has expired by `now_ms`.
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
        // All that the cell sums up. What is done with it needs no lock.
        let versions: Vec<(u64, u64)> = slot.versions(&self.digest_key, shard.actors(), 0).collect();
        drop(shard);
        versions.into_iter().for_each(|(hash, version)| visit(hash, version));
    }
}

impl Store {
    /// The sum of all cells.
    pub(crate) fn root_cell(&self) -> Cell {
        self.shards.iter().map(|shard| shard.lock().cell()).sum()
    }

    /// Of each slot that is held here the fingerprint of its cell.
    pub(crate) fn slot_digests(&self) -> Vec<Option<u64>> {
        let vacant = Cell::default().fingerprint(0);
        let mut digests = Vec::with_capacity(SLOTS);
        for shard in &self.shards {
            let shard = shard.lock();
            let first = digests.len();
            // What is held is asked while the shard is locked: a slot that is given up is emptied afterwards.
            digests.extend(
                (first..first + SLOTS_PER_SHARD).map(|slot| self.held.contains(slot).then_some(vacant)),
            );
            for (index, slot) in shard.occupied() {
                digests[first + index] = digests[first + index].map(|_| slot.cell().fingerprint(0));
            }
        }
        digests
    }

    /// The versions of one slot's keys from `from` on, in the order of their hashes. Those on disk are among them, as long as
    /// their values may show anywhere.
    pub(crate) fn versions(&self, slot: u16, from: u64, now_ms: u64) -> Vec<VersionItem> {
        let shard = self.shard(usize::from(slot));
        let slot_here = shard.slot(usize::from(slot) % SLOTS_PER_SHARD);
        let versions = slot_here.versions(&self.digest_key, shard.actors(), now_ms);
        let item = |(hash, version)| VersionItem { at: Position { slot, hash }, version };
        let mut items: Vec<_> = versions.filter(|(hash, _)| *hash >= from).map(item).collect();
        drop(shard);
        items.sort_unstable();
        items
    }

    /// Where a listing has a key.
    pub(crate) fn position(&self, key: &[u8]) -> Position {
        let (slot, hash) = self.locate(key);
        Position { slot: slot as u16, hash }
    }

    /// The version under which a listing names a key, in memory or on disk.
    pub(crate) fn version(&self, key: &[u8]) -> Option<u64> {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let slot = shard.slot(slot % SLOTS_PER_SHARD);
        let record = slot.find(hash, key).map(|record| record.version(shard.actors()));
        record.or_else(|| slot.on_disk(hash).map(|on_disk| on_disk.version))
    }

    /// The epoch of a key, in memory or on disk.
    pub(crate) fn epoch_of(&self, key: &[u8]) -> Option<Hlc> {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let slot = shard.slot(slot % SLOTS_PER_SHARD);
        let held = slot.find(hash, key).map(|record| record.stamp(shard.actors()).time);
        held.or_else(|| Some(slot.on_disk(hash)?.epoch))
    }

    /// The entries that lie there, if they take no more than this many bytes: none if nothing is held, or if it lies on disk and its
    /// value has expired by `now_ms`; more than one only if two keys share a hash.
    pub(crate) fn entries_at(
        &self,
        at: Position,
        bytes_limit: usize,
        now_ms: u64,
        copies: &mut Copies,
    ) -> Found {
        self.look_at(at, |place| {
            if let Some(item) = place.on_disk(now_ms) {
                return Found::OnDisk(item);
            }
            if place.records().map(Record::heap_bytes).sum::<usize>() > bytes_limit {
                return Found::TooLarge(place.records().map(|record| copies.copy(record.key())).collect());
            }
            let entry = |record: &Record| {
                (copies.copy(record.key()), record.copy(place.actors, |value| copies.copy(value)))
            };
            Found::Entries(place.records().map(entry).collect())
        })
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
            let lost = slot.unlist_where(|on_disk| (on_disk.hash, on_disk.version) == (at.hash, version));
            self.memory.note_unlisted(lost);
        }
    }

    /// The version of the entry that lies there, if any is held.
    pub(crate) fn version_at(&self, at: Position) -> Option<u64> {
        self.look_at(at, |place| place.records().next().map(|record| record.version(place.actors)))
    }

    /// The newest stamp of each entry that lies there.
    pub(crate) fn newest_at(&self, at: Position) -> Vec<Stamp> {
        self.look_at(at, |place| {
            place.records().map(|record| record.read(place.actors, Entry::newest)).collect()
        })
    }

    fn look_at<R>(&self, at: Position, look: impl FnOnce(Place<'_>) -> R) -> R {
        let shard = self.shard(usize::from(at.slot));
        let slot = shard.slot(usize::from(at.slot) % SLOTS_PER_SHARD);
        look(Place { at, slot, actors: shard.actors(), digest_key: &self.digest_key })
    }

    /// The [`versions`](Self::versions) of all slots.
    pub(crate) fn all_versions(&self, now_ms: u64) -> Vec<VersionItem> {
        let mut versions = Vec::new();
        let mut from = 0;
        while let Some(slot) = self.next_occupied(from..SLOTS) {
            versions.extend(self.versions(slot as u16, 0, now_ms));
            from = slot + 1;
        }
        versions
    }

    /// The first of these slots that holds anything.
    pub(super) fn next_occupied(&self, slots: Range<usize>) -> Option<usize> {
        let mut within = slots.start % SLOTS_PER_SHARD;
        let found = (slots.start / SLOTS_PER_SHARD..slots.end.div_ceil(SLOTS_PER_SHARD)).find_map(|index| {
            let found = self.look_into(index).next_occupied(std::mem::take(&mut within));
            found.map(|slot| index * SLOTS_PER_SHARD + slot)
        });
        found.filter(|slot| slots.contains(slot))
    }

    /// Slots whose cell differs from the one computed anew from their records, and the first slot of each shard whose
    /// sum or whose counts differ from its slots': none, unless there is a bug.
    pub(crate) fn stale_cells(&self) -> Vec<u16> {
        let mut stale = Vec::new();
        for (index, shard) in self.shards.iter().enumerate() {
            let (shard, first) = (shard.lock(), index * SLOTS_PER_SHARD);
            let wrong = |slot: &Slot| slot.cell() != slot.rebuilt_cell(&self.digest_key, shard.actors());
            let slots = shard.occupied().filter(|(_, slot)| wrong(slot));
            stale.extend(slots.map(|(slot, _)| (first + slot) as u16));
            let sum = shard.occupied().map(|(_, slot)| slot.cell()).sum();
            if shard.cell() != sum || *shard.counts() != shard.rebuilt_counts() {
                stale.push(first as u16);
            }
        }
        stale
    }
}
