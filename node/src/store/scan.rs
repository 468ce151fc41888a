//! Key scans with a cursor that stays valid while the store changes.
//!
//! A cursor encodes a slot and a position in key hash order. A key that exists for the whole scan is
//! therefore returned, even if other keys are added or removed or the hash table moves its entries.

use std::ops::Range;

use bytes::Bytes;

use super::layout::record::Record;
use super::{SLOTS_PER_SHARD, Store};
use crate::base::database::database_of;
use crate::cluster::slot::SLOTS;

/// Number of cursor bits for the position within the slot, taken from the top of the key hash. Kept small
/// because many clients store cursors as floats, which are exact only below 2^53.
const HASH_BITS: u32 = 24;
/// Maximum number of slots examined in one scan step.
const SLOTS_LIMIT: usize = 1024;
/// Approximate maximum number of records examined in one step. Needed because few of them may belong to the
/// requested database.
const RECORDS_LIMIT: usize = 20_000;
/// Exclusive upper bound of all cursors.
pub(crate) const CURSORS_END: u64 = cursor_at(SLOTS);

/// Keys from a range of slots in scan order, each with its cursor.
#[derive(Debug, Default)]
pub(crate) struct ScannedKeys {
    pub(crate) keys: Vec<(u64, Bytes)>,
    /// The cursor to resume from, or the end of the slot range if it is exhausted.
    pub(crate) next: u64,
}

impl Store {
    /// Returns up to about `count` live keys of a database, starting at `cursor`, and the next cursor. A scan
    /// starts and ends with cursor 0.
    ///
    /// Examines at most `SLOTS_LIMIT` slots to keep each call short, so a call may return no keys before the
    /// scan is complete.
    pub(crate) fn scan(&self, database: u8, cursor: u64, count: usize, now_ms: u64) -> (u64, Vec<Bytes>) {
        let slots = slot_at(cursor)..SLOTS.min(slot_at(cursor) + SLOTS_LIMIT);
        let ScannedKeys { keys, next } = self.walk(database, cursor, slots, count, now_ms, |_| true);
        (if next >= CURSORS_END { 0 } else { next }, keys.into_iter().map(|(_, key)| key).collect())
    }

    /// Returns at most `limit` live keys of database 0 in one slot.
    pub(crate) fn keys_in_slot(&self, slot: u16, limit: usize, now_ms: u64) -> Vec<Bytes> {
        let slot = usize::from(slot);
        let found = self.walk(0, cursor_at(slot), slot..slot + 1, limit, now_ms, |_| true);
        found.keys.into_iter().map(|(_, key)| key).take(limit).collect()
    }

    /// Scans the `wanted` slots in the range, starting at `cursor`.
    pub(crate) fn walk(
        &self,
        database: u8,
        cursor: u64,
        slots: Range<usize>,
        count: usize,
        now_ms: u64,
        wanted: impl Fn(usize) -> bool,
    ) -> ScannedKeys {
        let evicted = self.memory_use().evicted;
        let mut found = self.continue_scan(database, cursor, slots, count, now_ms, wanted);
        self.keep_within_limit();
        if self.memory_use().evicted != evicted {
            let is_shown = |key: &[u8]| self.peek(key, now_ms, |entry| entry.kind(now_ms).is_some());
            found.keys.retain(|(_, key)| is_shown(key) == Some(true));
        }
        found
    }

    fn continue_scan(
        &self,
        database: u8,
        cursor: u64,
        slots: Range<usize>,
        count: usize,
        now_ms: u64,
        wanted: impl Fn(usize) -> bool,
    ) -> ScannedKeys {
        let (mut keys, mut looked) = (Vec::new(), 0);
        let mut next = slots.start;
        while let Some(slot) = self.next_occupied(next..slots.end) {
            next = slot + 1;
            if !wanted(slot) {
                continue;
            }
            let from = cursor.max(cursor_at(slot));
            let mut found: Vec<(u64, Bytes)> = Vec::new();
            {
                let mut shard = self.lock(slot / SLOTS_PER_SHARD);
                let index = slot % SLOTS_PER_SHARD;
                // Apply due expiries, so that a skipped key cannot reappear if the clock jumps back.
                shard
                    .slot_mut(&self.digest_key, index)
                    .expire_all(self.standstill.limit(now_ms), |key, entry| self.expire(key, entry, now_ms));
                looked += shard.slot(index).records.len();
                let is_shown = |record: &&Record| {
                    database_of(record.key()) == database
                        && record.is_shown(now_ms)
                        && !self.is_hidden(record, shard.actors())
                };
                for record in shard.slot(index).records().filter(is_shown) {
                    let position = self.digest_key.key_hash(record.key()) >> (64 - HASH_BITS);
                    let at = cursor_at(slot) | position;
                    if at >= from {
                        found.push((at, Bytes::copy_from_slice(record.key())));
                    }
                }
            }
            found.sort_unstable();
            keys.extend(found);
            let next = cut(&mut keys, count);
            if let Some(next) = next {
                return ScannedKeys { keys, next };
            }
            if keys.len() >= count || looked >= RECORDS_LIMIT {
                return ScannedKeys { keys, next: cursor_at(slot + 1) };
            }
        }
        ScannedKeys { keys, next: cursor_at(slots.end) }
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
}

/// Truncates `keys`, which are in scan order, to the first `count` keys and any that share a cursor with the
/// last of these. Returns the cursor of the first removed key.
pub(crate) fn cut(keys: &mut Vec<(u64, Bytes)>, count: usize) -> Option<u64> {
    let last = keys.get(count.max(1) - 1)?.0;
    let kept = keys.partition_point(|(at, _)| *at <= last);
    let next = keys.get(kept)?.0;
    keys.truncate(kept);
    Some(next)
}

const fn cursor_at(slot: usize) -> u64 {
    (slot as u64) << HASH_BITS
}

/// Returns the slot that a cursor points into.
pub(crate) fn slot_at(cursor: u64) -> usize {
    SLOTS.min((cursor >> HASH_BITS) as usize)
}
