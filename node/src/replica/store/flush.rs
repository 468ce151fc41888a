//! Flushes. In database 0, a flush acts like a delete of every key at one stamp, the watermark, and needs no
//! tombstones. In the others, it invalidates the database's prefix.

use rumour_crdt::{Entry, Stamp};

use super::garbage::Garbage;
use super::layout::shard::Shard;
use super::{SHARDS, SLOTS_PER_SHARD, Store};
use crate::base::database::database_of;
use crate::base::worker;

/// Removes what a flush covers from an entry that is not in the store. Returns `false` if it covers everything.
pub(crate) fn apply_flush(key: &[u8], entry: &mut Entry, watermark: Stamp) -> bool {
    if entry.stamp() >= watermark || database_of(key) != 0 {
        return true;
    }
    let survives = entry.outlives(watermark);
    if survives {
        entry.remove_before(watermark);
    }
    survives
}

impl Store {
    /// Raises the flush watermark, and removes the writes that started before it. Returns whether it rose.
    pub(crate) fn flush(&self, watermark: Stamp) -> bool {
        {
            let mut flushed = self.flushed.lock();
            if watermark <= *flushed {
                return false;
            }
            *flushed = watermark;
        }
        if let Some(observer) = &self.observer {
            observer.flushed(&self.node, watermark);
        }
        let mut garbage = Garbage::default();
        worker::occupy(|| {
            for index in 0..SHARDS {
                let mut shard = self.lock(index);
                for (slot, key) in shard.flush(&self.digest_key, watermark, &mut garbage) {
                    self.flush_partly(&mut shard, slot, &key, watermark);
                }
                garbage.remaining_records += shard.counts().live + shard.counts().dead;
            }
        });
        self.memory.dispose(garbage);
        true
    }

    /// Turns the invalidated keys of one database, or of all databases except 0, into tombstones. Stops before it
    /// would read more than `records_limit` records.
    pub(crate) fn sweep_databases(&self, only: Option<u8>, records_limit: usize, now_ms: u64) {
        let is_meant = |at: usize| only.is_none_or(|database| usize::from(database) == at + 1);
        let mut records = 0;
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            if !shard
                .counts()
                .databases
                .iter()
                .enumerate()
                .any(|(at, counts)| counts.keys > 0 && is_meant(at))
            {
                continue;
            }
            let slots = shard.occupied().filter(|(at, _)| shard.flush_bounds[*at].may_have_other_databases());
            let sizes = Vec::from_iter(slots.map(|(at, slot)| (at, slot.records.len())));
            drop(shard);

            for (at, size) in sizes {
                records += size;
                if records > records_limit {
                    return;
                }
                self.sweep_slot(index * SLOTS_PER_SHARD + at, now_ms);
            }
        }
    }

    /// Counts the keys of a database other than 0 that survive its flush, before the sweep has removed the rest.
    /// Reads only the slots with later writes. The sweep's tombstones have the very time of the flush, so another
    /// node's write with that time may be omitted until the sweep ends.
    pub(crate) fn count_survivors(&self, database: u8, flush: Stamp) -> usize {
        let mut survivors = 0;
        for index in 0..SHARDS {
            let shard = self.lock_shard_for_read(index);
            if shard.counts().live_in(database) == 0 {
                continue;
            }
            let slots = shard.occupied().filter(|(at, _)| {
                let bound = shard.flush_bounds[*at];
                bound.may_have_other_databases() && bound.may_have_writes_after(flush.time)
            });
            let slots = Vec::from_iter(slots.map(|(at, _)| index * SLOTS_PER_SHARD + at));
            drop(shard);

            for slot in slots {
                let in_earlier_slots = survivors;
                self.visit_in_steps(slot, |shard, first_bucket| {
                    if first_bucket == 0 {
                        survivors = in_earlier_slots;
                    }
                    let actors = shard.actors();
                    let records = shard.slot(slot % SLOTS_PER_SHARD).records_of_step(first_bucket);
                    survivors += records
                        .filter(|record| record.is_live() && database_of(record.key()) == database)
                        .filter(|record| record.newest(actors) >= flush)
                        .filter(|record| record.read(actors, |entry| entry.outlives(flush)))
                        .count();
                });
            }
        }
        survivors
    }

    /// Flushes a counter or collection that was written after the watermark, by a node that had not received it.
    fn flush_partly(&self, shard: &mut Shard, slot: usize, key: &[u8], watermark: Stamp) {
        let hash = self.digest_key.key_hash(key);
        shard.slot_mut(&self.digest_key, slot).modify(hash, key, watermark.time.millis(), |present| {
            let Some(entry) = present else { return };
            let before = self.observer.is_some().then(|| entry.clone());
            self.change_entry(key, entry, |entry| entry.remove_before(watermark));
            if let Some(observer) = &self.observer {
                observer.merged(&self.node, key, before.as_ref(), &Entry::tombstone(watermark, None), entry);
            }
        });
        self.compared.renew_baseline(hash);
    }

    /// Returns the flush watermark.
    pub(crate) fn flushed(&self) -> Stamp {
        *self.flushed.lock()
    }

    /// Returns the stamp below which a key is flushed.
    pub(crate) fn flush_watermark_for(&self, key: &[u8]) -> Stamp {
        if database_of(key) == 0 { self.flushed() } else { Stamp::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::Entry;

    use crate::base::database::database_prefix;
    use crate::engine::testing::{JUST_SENT, engine_at};
    use crate::replica::store::Applied;

    #[tokio::test(start_paused = true)]
    async fn late_flush_of_any_database_spares_later_elements() {
        for database in [0, 3] {
            let [early, flusher, late] = [1, 2, 3].map(|actor| engine_at(actor, 1_000_000 + actor));
            let key = if database == 0 {
                b"set".to_vec()
            } else {
                [&database_prefix(database)[..], b"set"].concat()
            };
            early.engine().add_members(&key, 0..5);
            late.apply(&key, early.store.peek(&key, 0, Entry::clone).unwrap(), JUST_SENT);
            flusher.engine().flush_database(database).unwrap();
            late.engine().add_members(&key, 5..7);

            let whole = late.store.peek(&key, 0, Entry::clone).unwrap();
            let mut delta = whole.clone();
            delta.unsettle();
            assert_eq!(
                flusher.apply(&key, delta, JUST_SENT),
                Some(Applied::NeedsWhole),
                "a delta starts no key"
            );
            flusher.apply(&key, whole, JUST_SENT);
            assert_eq!(flusher.engine().member_count(&key), Some(2));

            if database == 0 {
                late.follow_flush(flusher.store.flushed());
                assert_eq!(late.store.root_cell(), flusher.store.root_cell());
            }
        }
    }
}
