//! Removes the records of a shard that a flush covers, by whole tables where possible.

use rumour_crdt::{DigestKey, Stamp};

use super::Shard;
use crate::base::database::database_of;
use crate::replica::store::garbage::Garbage;
use crate::replica::store::layout::flush_bound::FlushBound;
use crate::replica::store::layout::prefetch::prefetch_head;
use crate::replica::store::layout::slots::SlotMut;
use crate::replica::store::tag_index::listed;

impl Shard {
    /// Moves the records that a flush covers entirely to `garbage`, and drops such entries from the disk index.
    /// Returns the slots and keys of the records that it covers in part.
    pub(in crate::replica::store) fn flush(
        &mut self,
        digest_key: &DigestKey,
        watermark: Stamp,
        garbage: &mut Garbage,
    ) -> Vec<(usize, Box<[u8]>)> {
        self.flushed = self.flushed.max(watermark);
        let bytes_before = self.counts.bytes;
        let tables_before = garbage.tables.len();
        // A snapshot and the memory limits of namespaces must see each record that is removed.
        let may_take_tables = self.cut.is_none() && self.usage.shares.bytes() == 0;

        let mut survivors = Vec::new();
        let mut from = 0;
        while let Some(index) = self.next_occupied(from) {
            from = index + 1;
            let mut open = self.slot_mut(digest_key, index);
            open.unlist_where(|on_disk| on_disk.may_be_flushed(watermark));
            if !open.flush_bound.may_have_database_0() {
                continue;
            }
            let bound = std::mem::take(&mut *open.flush_bound);
            if may_take_tables && bound.is_below(watermark) {
                open.take_table(garbage);
            } else {
                open.take_records(watermark, garbage, |key| survivors.push((index, key.into())));
            }
        }
        if garbage.tables.len() > tables_before {
            self.counts = self.rebuilt_counts();
        }
        garbage.bytes += bytes_before.saturating_sub(self.counts.bytes);

        self.prune_tombstones(digest_key);
        if self.counts.live + self.counts.dead == 0 {
            let bytes = self.actors.bytes();
            self.actors.clear();
            self.counts.bytes -= bytes;
        }
        survivors
    }

    /// Returns whether each slot's bound covers its records, which it does unless there is a bug.
    pub(in crate::replica::store) fn knows_flush_bounds(&self) -> bool {
        self.occupied().all(|(index, slot)| {
            slot.records().all(|record| self.flush_bounds[index].covers(FlushBound::of(record, &self.actors)))
        })
    }
}

impl SlotMut<'_> {
    /// Removes all records without reading them. The shard's counts must be rebuilt afterwards.
    fn take_table(&mut self, garbage: &mut Garbage) {
        garbage.tables.push(std::mem::take(&mut self.slot.records));
        self.slot.cell = self.slot.rebuilt_cell(self.digest_key, self.actors);
        self.orders.remove(self.index);
    }

    /// Removes the records stamped below the watermark, except keys with later contributions, which are passed to
    /// `survives`. Raises the slot's bound to cover the records that stay.
    fn take_records(&mut self, watermark: Stamp, garbage: &mut Garbage, mut survives: impl FnMut(&[u8])) {
        self.slot.records().for_each(prefetch_head);
        if let Some(cut) = &mut self.cut {
            for record in self.slot.records().filter(|record| database_of(record.key()) == 0) {
                let hash = self.digest_key.key_hash(record.key());
                cut.keep(self.index, self.slot, hash, self.digest_key, self.actors);
            }
        }

        let actors = &*self.actors;
        let bound = &mut *self.flush_bound;
        let flushed = self.slot.records.extract_if(|record| {
            if record.stamp(actors) < watermark && database_of(record.key()) == 0 {
                let outlives = record.newest(actors) > watermark
                    && record.read(actors, |entry| entry.outlives(watermark));
                if !outlives {
                    return true;
                }
                survives(record.key());
            }
            bound.include(FlushBound::of(record, actors));
            false
        });
        for record in flushed {
            let hash = self.digest_key.key_hash(record.key());
            self.counts.take(&record);
            self.usage.shares.remove(self.index, hash, &record);
            self.tags.replace(self.index, hash, &listed(record.tags()), &[]);
            self.slot.cell.remove(self.digest_key, hash, record.version(actors));
            garbage.records.push(record);
        }
    }
}
