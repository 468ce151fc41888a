//! Picks a random key from memory.

use bytes::Bytes;

use super::{CURSORS_END, KeySelection, Scanner};
use crate::base::database::database_of;
use crate::replica::store::SHARDS;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;

/// A key is drawn from consecutive shards that hold this many keys. Always taking the first shard with a key would
/// favour those that follow empty ones.
const CANDIDATES: usize = 32;
/// The most records to draw. Any of them may be a tombstone or belong to another database.
const DRAWS_LIMIT: usize = 32;

impl Scanner<'_> {
    /// Returns a live key of a database, selected by the random number `chance`, or `None` if there is none.
    pub(crate) fn random_key(&self, database: u8, chance: u64, now_ms: u64) -> Option<Bytes> {
        let start = chance % CURSORS_END;
        let list = |cursors| {
            let selection = KeySelection { database, cursors, pattern: None, count: CANDIDATES };
            self.first_listed_key(selection, now_ms)
        };
        self.sample_key(database, chance, now_ms)
            .or_else(|| list(start..CURSORS_END))
            .or_else(|| list(0..start))
    }

    fn first_listed_key(&self, mut selection: KeySelection, now_ms: u64) -> Option<Bytes> {
        while !selection.cursors.is_empty() {
            let (next, keys) = self.list_memory(&selection, now_ms);
            if let Some((key, _)) = keys.into_iter().next() {
                return Some(key);
            }
            selection.cursors.start = next;
        }
        None
    }

    /// Like [`random_key`](Self::random_key), but gives up after a few records.
    pub(crate) fn sample_key(&self, database: u8, chance: u64, now_ms: u64) -> Option<Bytes> {
        let mut draws = 0;
        let mut draw_below = |bound: usize| {
            draws += 1;
            self.store.digest_key.entry_hash(chance, draws) as usize % bound.max(1)
        };
        let shard = self.store.lock_shard_for_read(self.draw_shard(database, &mut draw_below)?);
        let record =
            (0..DRAWS_LIMIT).filter_map(|_| draw_record(&shard, &mut draw_below)).find(|record| {
                database_of(record.key()) == database
                    && self.shown_type(record, shard.actors(), now_ms).is_some()
            })?;
        let key = Bytes::copy_from_slice(record.key());
        let newest = record.newest(shard.actors());
        drop(shard);

        // A flush may not have reached this shard yet.
        (newest >= self.store.floor(&key)).then_some(key)
    }

    /// Picks a random shard, weighted by its number of keys in a database.
    fn draw_shard(&self, database: u8, draw_below: &mut impl FnMut(usize) -> usize) -> Option<usize> {
        let first = draw_below(SHARDS);
        let mut drawn = None;
        let mut candidates = 0;
        for index in (first..SHARDS).chain(0..first) {
            let keys = self.store.lock_shard_for_read(index).counts().live_in(database);
            candidates += keys;
            if keys > 0 && draw_below(candidates) < keys {
                drawn = Some(index);
            }
            if candidates >= CANDIDATES {
                break;
            }
        }
        drawn
    }
}

fn draw_record<'a>(shard: &'a Shard, draw_below: &mut impl FnMut(usize) -> usize) -> Option<&'a Record> {
    let mut rank = draw_below(shard.counts().live + shard.counts().dead);
    for (_, slot) in shard.occupied() {
        let table = &slot.records;
        if rank < table.len() {
            // A table shrinks when it is mostly empty, so a few draws find a record.
            return (0..DRAWS_LIMIT).find_map(|_| table.get_bucket(draw_below(table.num_buckets())));
        }
        rank -= table.len();
    }
    None
}
