//! Key scans with a cursor that stays valid while the store changes.
//!
//! A cursor encodes a slot and a position in key hash order. A key that exists for the whole scan is
//! therefore returned, even if other keys are added or removed or the hash table moves its entries.

mod random;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Kind, Stamp, ValueType};
use serde::{Deserialize, Serialize};

use super::layout::actors::Actors;
use super::layout::order::{OMITTED_BITS, PART_RECORDS_MAX, SlotPart};
use super::layout::record::Record;
use super::{Copies, Held, SLOTS_PER_SHARD, Store};
use crate::base::database::{database_of, name_of};
use crate::base::glob;
use crate::cluster::slot::SLOTS;

/// Number of cursor bits for the position within the slot, taken from the top of the key hash. Kept small
/// because many clients store cursors as floats, which are exact only below 2^53.
const HASH_BITS: u32 = u64::BITS - OMITTED_BITS;
/// Maximum number of slots examined in one call of [`Scanner::scan`].
const SLOTS_LIMIT: usize = 1024;
/// The fewest records to ask a slot for, because they may be tombstones or belong to other databases.
const PART_RECORDS_MIN: usize = 10;
/// The size of the allocations that listed keys share. It is small, because a caller may keep a single key.
const CHUNK_BYTES: usize = 512;
/// Exclusive upper bound of all cursors.
pub(crate) const CURSORS_END: u64 = cursor_at(SLOTS);

/// The keys that a scan asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeySelection {
    pub(crate) database: u8,
    pub(crate) cursors: Range<u64>,
    pub(crate) pattern: Option<Bytes>,
    /// The approximate number of values to examine, including those that do not match the pattern.
    pub(crate) count: usize,
}

/// A key as one node stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedKey {
    pub(crate) key: Bytes,
    pub(crate) newest: Stamp,
    /// `None` if the key was deleted, has expired or was invalidated.
    pub(crate) value_type: Option<ValueType>,
}

/// A key in a [`StoreListing`].
pub(crate) enum StoredKey {
    InMemory(ListedKey),
    /// Only the disk knows its name.
    OnDisk(Position),
}

/// Whether a listing includes removed keys, which matter only against the older values in other nodes' listings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tombstones {
    Listed,
    Skipped,
}

/// The progress of a listing.
pub(crate) struct StoreListing {
    /// The keys in scan order, each with its cursor.
    pub(crate) keys: Vec<(u64, StoredKey)>,
    pub(crate) next: u64,
    /// The number of values that count towards [`KeySelection::count`].
    pub(crate) examined: usize,
    /// The number of visited records, which measures the work.
    pub(crate) records: usize,
    tombstones: Tombstones,
    copies: Copies,
}

impl StoreListing {
    pub(crate) fn new(selection: &KeySelection, tombstones: Tombstones) -> Self {
        Self {
            keys: Vec::new(),
            next: selection.cursors.start,
            examined: 0,
            records: 0,
            tombstones,
            copies: Copies::new(CHUNK_BYTES),
        }
    }

    pub(crate) fn completes(&self, selection: &KeySelection) -> bool {
        self.next >= selection.cursors.end || self.examined >= selection.count.max(1)
    }
}

impl KeySelection {
    /// Selects the keys of database 0 in one slot.
    pub(crate) fn of_slot(slot: u16, count: usize) -> Self {
        let cursors = cursor_at(slot.into())..cursor_at(usize::from(slot) + 1);
        Self { database: 0, cursors, pattern: None, count }
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        glob::fits(self.pattern.as_deref(), name_of(key))
    }
}

impl Store {
    pub(crate) fn scanner(&self) -> Scanner<'_> {
        Scanner { store: self }
    }
}

/// Lists and samples the keys of a store.
pub(crate) struct Scanner<'a> {
    store: &'a Store,
}

impl Scanner<'_> {
    /// Returns up to about `count` live keys of a database that are in memory, starting at `cursor`, and the
    /// next cursor. A scan starts and ends with cursor 0.
    ///
    /// Examines at most `SLOTS_LIMIT` slots to keep each call short, so a call may return no keys before the
    /// scan is complete.
    pub(crate) fn scan(&self, database: u8, cursor: u64, count: usize, now_ms: u64) -> (u64, Vec<Bytes>) {
        let cursors = cursor..cursor_at(SLOTS.min(slot_at(cursor) + SLOTS_LIMIT));
        let (next, keys) =
            self.list_memory(&KeySelection { database, cursors, pattern: None, count }, now_ms);
        (if next >= CURSORS_END { 0 } else { next }, keys.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns at most `limit` live keys of database 0 that one slot holds in memory.
    pub(crate) fn keys_in_slot(&self, slot: u16, limit: usize, now_ms: u64) -> Vec<Bytes> {
        let (_, keys) = self.list_memory(&KeySelection::of_slot(slot, usize::MAX), now_ms);
        keys.into_iter().map(|(key, _)| key).take(limit).collect()
    }

    /// Returns the next cursor, and the first live keys of `selection` that are in memory.
    pub(crate) fn list_memory(
        &self,
        selection: &KeySelection,
        now_ms: u64,
    ) -> (u64, Vec<(Bytes, ValueType)>) {
        let evicted = self.store.memory_use().evicted;
        let mut listing = StoreListing::new(selection, Tombstones::Skipped);
        let mut keys = Vec::new();
        while !listing.completes(selection) {
            self.list_step(selection, &mut listing, now_ms);
            keys.extend(listing.keys.drain(..).filter_map(|(_, stored)| match stored {
                StoredKey::InMemory(listed) => Some((listed.key, listed.value_type?)),
                StoredKey::OnDisk(_) => None,
            }));
        }

        self.store.keep_within_limit();
        if self.store.memory_use().evicted != evicted {
            keys.retain(|(key, _)| {
                self.store.peek(key, now_ms, |entry| entry.kind(now_ms).is_some()) == Some(true)
            });
        }
        (listing.next, keys)
    }

    /// Continues an incomplete `listing` within one shard, for a limited number of records.
    pub(crate) fn list_step(&self, selection: &KeySelection, listing: &mut StoreListing, now_ms: u64) {
        let start = slot_at(listing.next);
        if start == SLOTS {
            listing.next = selection.cursors.end;
            return;
        }
        let first = start - start % SLOTS_PER_SHARD;
        let end = selection.cursors.end.min(cursor_at(first + SLOTS_PER_SHARD));
        let records_limit = listing.records + PART_RECORDS_MAX;
        let mut due = Vec::new();
        let lists_dead = listing.tombstones == Tombstones::Listed;
        let is_wanted = |record: &Record| {
            (lists_dead || record.is_live()) && database_of(record.key()) == selection.database
        };

        let mut shard = self.store.shard(first);
        let counts = shard.counts();
        let dead = if lists_dead { counts.dead } else { 0 };
        if counts.live_in(selection.database) + dead + counts.on_disk == 0 {
            listing.next = end;
        }
        while listing.next < end && listing.records < records_limit && !listing.completes(selection) {
            let index = shard.next_occupied(slot_at(listing.next) - first).unwrap_or(SLOTS_PER_SHARD);
            let slot = first + index;
            let cursors = listing.next.max(cursor_at(slot))..end.min(cursor_at(slot + 1));
            if cursors.is_empty() {
                listing.next = end;
                break;
            }
            // A sparse store has a record or two in each slot, and rejecting them costs less than hashing them.
            let stored = shard.slot(index);
            let is_small = stored.records.len() <= PART_RECORDS_MIN && stored.on_disk.all().is_empty();
            if is_small && !stored.records().any(is_wanted) {
                listing.records += stored.records.len();
                listing.next = cursors.end;
                continue;
            }

            let wanted = selection.count.saturating_sub(listing.examined);
            let count = wanted.clamp(PART_RECORDS_MIN, PART_RECORDS_MAX);
            let mut part = shard.part(&self.store.digest_key, index, hashes_of(&cursors), count);
            part.records.retain(|&(_, record)| is_wanted(record));
            let due_here = part.records.iter().filter(|(_, record)| record.is_due(now_ms));
            due.extend(due_here.map(|(_, record)| listing.copies.copy(record.key())));
            self.list_part(selection, listing, slot, part, now_ms);
        }
        drop(shard);

        // A read applies the expiry, so that a skipped key cannot reappear if the clock jumps back.
        for key in due {
            self.store.peek_at(&key, now_ms, |_, _| ());
        }
    }

    /// Adds the matching keys of a part to `listing`, and moves its cursor past the part.
    fn list_part(
        &self,
        selection: &KeySelection,
        listing: &mut StoreListing,
        slot: usize,
        part: SlotPart<'_>,
        now_ms: u64,
    ) {
        let SlotPart { mut records, on_disk, actors, last, visited } = part;
        listing.next = cursor_of(slot, last) + 1;
        listing.records += visited;
        listing.examined += records.iter().filter(|(_, record)| record.is_shown(now_ms)).count();

        let earlier_keys = listing.keys.len();
        records.retain(|(_, record)| selection.matches(record.key()));
        records.sort_unstable_by_key(|(hash, _)| *hash);
        for (hash, record) in records {
            let listed = ListedKey {
                key: listing.copies.copy(record.key()),
                newest: record.newest(actors),
                value_type: self.shown_type(record, actors, now_ms),
            };
            listing.keys.push((cursor_of(slot, hash), StoredKey::InMemory(listed)));
        }
        if on_disk.is_empty() {
            return;
        }

        for entry in on_disk {
            if entry.database() == selection.database && entry.ends_at_ms() > now_ms {
                let position = Position { slot: slot as u16, hash: entry.hash };
                listing.keys.push((cursor_of(slot, entry.hash), StoredKey::OnDisk(position)));
                listing.examined += 1;
            }
        }
        listing.keys[earlier_keys..].sort_by_key(|(at, _)| *at);
    }

    /// Returns the type of a record's value, or `None` if clients see no value.
    fn shown_type(&self, record: &Record, actors: &Actors, now_ms: u64) -> Option<ValueType> {
        if !record.is_shown(now_ms) || self.store.is_hidden(record, actors) {
            return None;
        }
        if record.is_live_register() {
            return Some(ValueType::String);
        }
        record.look(actors, |held| match held {
            Held::Register(_) => Some(ValueType::String),
            Held::Packed(lazy) => match lazy.packed().kind() {
                Some(Kind::Values) | None => lazy.entry().value_type(now_ms),
                Some(kind) => Some(kind.into()),
            },
            Held::Entry(entry) => entry.value_type(now_ms),
        })
    }
}

/// Returns the first cursor of a slot.
pub(crate) const fn cursor_at(slot: usize) -> u64 {
    (slot as u64) << HASH_BITS
}

/// Returns the slot that a cursor points into.
fn slot_at(cursor: u64) -> usize {
    SLOTS.min((cursor >> HASH_BITS) as usize)
}

/// Returns the slots that a range of cursors touches.
pub(crate) fn slots_of(cursors: &Range<u64>) -> Range<usize> {
    slot_at(cursors.start)..SLOTS.min(cursors.end.div_ceil(1 << HASH_BITS) as usize)
}

fn cursor_of(slot: usize, hash: u64) -> u64 {
    cursor_at(slot) | hash >> OMITTED_BITS
}

/// Returns the hashes of a range of cursors, which must be within one slot and not empty.
fn hashes_of(cursors: &Range<u64>) -> RangeInclusive<u64> {
    // The shifts drop the slot, so the end of the slot wraps around to the largest hash.
    (cursors.start << OMITTED_BITS)..=(cursors.end << OMITTED_BITS).wrapping_sub(1)
}

#[cfg(test)]
mod tests;
