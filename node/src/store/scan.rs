//! Key scans with a cursor that stays valid while the store changes.
//!
//! A cursor encodes a slot and a position in key hash order. A key that exists for the whole scan is
//! therefore returned, even if other keys are added or removed or the hash table moves its entries.

use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{Stamp, ValueType};
use serde::{Deserialize, Serialize};

use super::layout::actors::Actors;
use super::layout::record::Record;
use super::{SLOTS_PER_SHARD, Store};
use crate::base::database::{database_of, name_of};
use crate::base::glob;
use crate::cluster::slot::SLOTS;

/// Number of cursor bits for the position within the slot, taken from the top of the key hash. Kept small
/// because many clients store cursors as floats, which are exact only below 2^53.
const HASH_BITS: u32 = 24;
/// Maximum number of slots examined in one call of [`Store::scan`].
const SLOTS_LIMIT: usize = 1024;
/// Maximum number of tombstones for which one step in a slot makes room.
const DEAD_KEYS_PER_STEP: usize = 1024;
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

/// The progress of a listing.
pub(crate) struct StoreListing {
    /// The keys in scan order, each with its cursor.
    pub(crate) keys: Vec<(u64, StoredKey)>,
    pub(crate) next: u64,
    /// The number of values that count towards [`KeySelection::count`].
    pub(crate) examined: usize,
    /// The number of records in the visited slots, which measures the work.
    pub(crate) records: usize,
}

impl StoreListing {
    pub(crate) fn new(selection: &KeySelection) -> Self {
        Self { keys: Vec::new(), next: selection.cursors.start, examined: 0, records: 0 }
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
        let evicted = self.memory_use().evicted;
        let mut listing = StoreListing::new(selection);
        let mut keys = Vec::new();
        while !listing.completes(selection) {
            self.list_slot(selection, &mut listing, now_ms);
            keys.extend(listing.keys.drain(..).filter_map(|(_, stored)| match stored {
                StoredKey::InMemory(listed) => Some((listed.key, listed.value_type?)),
                StoredKey::OnDisk(_) => None,
            }));
        }

        self.keep_within_limit();
        if self.memory_use().evicted != evicted {
            keys.retain(|(key, _)| {
                self.peek(key, now_ms, |entry| entry.kind(now_ms).is_some()) == Some(true)
            });
        }
        (listing.next, keys)
    }

    /// Returns a live key of a database, selected by the random number `chance`, or `None` if there is none.
    pub(crate) fn random_key(&self, database: u8, chance: u64, now_ms: u64) -> Option<Bytes> {
        /// Choosing among several keys reduces the bias towards a key that follows a wide gap in hash order.
        const CANDIDATES: usize = 32;
        let slot = (chance % SLOTS as u64) as usize;
        let mut candidates = Vec::new();
        for start in [cursor_at(slot), 0] {
            let mut cursor = start;
            while candidates.len() < CANDIDATES {
                let (next, mut keys) = self.scan(database, cursor, CANDIDATES, now_ms);
                candidates.append(&mut keys);
                cursor = next;
                if cursor == 0 {
                    break;
                }
            }
            if !candidates.is_empty() {
                break;
            }
        }
        let chosen = (chance / SLOTS as u64) as usize % candidates.len().max(1);
        (!candidates.is_empty()).then(|| candidates.swap_remove(chosen))
    }

    /// Continues `listing` in the next occupied slot.
    pub(crate) fn list_slot(&self, selection: &KeySelection, listing: &mut StoreListing, now_ms: u64) {
        let mut cursors = listing.next..selection.cursors.end;
        let Some(slot) = self.next_occupied(slots_of(&cursors)) else {
            listing.next = cursors.end;
            return;
        };
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        // Apply due expiries, so that a skipped key cannot reappear if the clock jumps back.
        shard
            .slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD)
            .expire_all(self.standstill.limit(now_ms), |key, entry| self.expire(key, entry, now_ms));
        let stored = shard.slot(slot % SLOTS_PER_SHARD);
        listing.records += stored.records.len() + stored.on_disk.all().len();

        let in_memory = stored
            .records()
            .filter(|record| database_of(record.key()) == selection.database)
            .map(|record| (self.digest_key.key_hash(record.key()), Some(record)));
        let on_disk = stored
            .on_disk
            .all()
            .iter()
            .filter(|entry| entry.database() == selection.database && entry.ends_at_ms() > now_ms)
            .map(|entry| (entry.hash, None));
        let mut found = Vec::from_iter(in_memory.chain(on_disk).map(|key| (cursor_of(slot, key.0), key)));
        found.retain(|(at, _)| cursors.contains(at));
        found.sort_unstable_by_key(|(_, (hash, _))| *hash);
        let wanted = selection.count.saturating_sub(listing.examined);
        // Tombstones do not count as examined, so a slot that is full of them would be sorted once for each.
        let dead = found.iter().filter(|(_, (_, record))| record.is_some_and(|record| !record.is_live()));
        let wanted = wanted.saturating_add(dead.take(DEAD_KEYS_PER_STEP).count());
        cursors.end = cut(&mut found, wanted).unwrap_or(cursors.end);
        listing.next = cursors.end.min(cursor_at(slot + 1));

        for (at, (hash, record)) in found {
            listing.examined += usize::from(record.is_none_or(Record::is_live));
            let key = match record {
                None => StoredKey::OnDisk(Position { slot: slot as u16, hash }),
                Some(record) if selection.matches(record.key()) => {
                    StoredKey::InMemory(self.describe(record, shard.actors(), now_ms))
                }
                Some(_) => continue,
            };
            listing.keys.push((at, key));
        }
    }

    fn describe(&self, record: &Record, actors: &Actors, now_ms: u64) -> ListedKey {
        let value_type = if !record.is_shown(now_ms) || self.is_hidden(record, actors) {
            None
        } else if record.is_live_register() {
            Some(ValueType::String)
        } else {
            record.read(actors, |entry| entry.value_type(now_ms))
        };
        ListedKey { key: Bytes::copy_from_slice(record.key()), newest: record.newest(actors), value_type }
    }
}

/// Truncates `keys`, which are in scan order, to the first `count` keys and any that share a cursor with the
/// last of these. Returns the cursor of the first removed key.
fn cut<T>(keys: &mut Vec<(u64, T)>, count: usize) -> Option<u64> {
    let last = keys.get(count.max(1) - 1)?.0;
    let kept = keys.partition_point(|(at, _)| *at <= last);
    let next = keys.get(kept)?.0;
    keys.truncate(kept);
    Some(next)
}

/// Returns the first cursor of a slot.
pub(crate) const fn cursor_at(slot: usize) -> u64 {
    (slot as u64) << HASH_BITS
}

/// Returns the slot that a cursor points into.
pub(crate) fn slot_at(cursor: u64) -> usize {
    SLOTS.min((cursor >> HASH_BITS) as usize)
}

/// Returns the slots that a range of cursors touches.
pub(crate) fn slots_of(cursors: &Range<u64>) -> Range<usize> {
    slot_at(cursors.start)..SLOTS.min(cursors.end.div_ceil(1 << HASH_BITS) as usize)
}

fn cursor_of(slot: usize, hash: u64) -> u64 {
    cursor_at(slot) | hash >> (u64::BITS - HASH_BITS)
}
