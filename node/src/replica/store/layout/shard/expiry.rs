//! Finds the due expiries of a shard, and applies them in steps of limited length.

use rumour_crdt::{DigestKey, Entry};

use super::{ScanPlace, Shard};
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::layout::due::{DueTime, ELEMENT_EXPIRY_INTERVAL_MS};
use crate::replica::store::layout::prefetch::{RUN_BUCKETS, prefetch_run, prefetch_whole};
use crate::replica::store::layout::slots::FIELDS_PER_STEP;

/// Number of records that expiry reads in the time that it takes to expire one.
const READS_PER_EXPIRY: usize = 8;

impl Shard {
    /// Applies due expiries, starting at `from` and examining about `looks` records, or more to finish a slot in
    /// which few are due. Returns the position to resume from (`None` at the end of the shard) and the number of
    /// records examined, in which a hash counts once for each field that it loses.
    ///
    /// Entries on disk that had expired by the agreed time are dropped, because no node holds any part of them by
    /// then. Elements that had expired by then are removed periodically. Before that time, another node may have
    /// changed their expiry.
    pub(in crate::replica::store) fn expire_from(
        &mut self,
        digest_key: &DigestKey,
        from: ScanPlace,
        looks: usize,
        now: DueTime,
        mut expire: impl FnMut(&[u8], &mut Entry) -> bool,
        field_expired: impl Fn(&[u8]),
    ) -> (Option<ScanPlace>, usize) {
        let mut at = from;
        let mut seen = 0;
        let DueTime { local_ms: now_ms, agreed_ms } = now;
        let elements_ms = agreed_ms / ELEMENT_EXPIRY_INTERVAL_MS * ELEMENT_EXPIRY_INTERVAL_MS;
        while let Some(index) = self.due.next_reached(at.slot, now) {
            if index > at.slot {
                at = ScanPlace { slot: index, bucket: 0 };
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
            let mut keys = Vec::<u8>::new();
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
                if is_due || record.has_due_elements(elements_ms) {
                    prefetch_whole(record);
                    let start = keys.len();
                    keys.extend_from_slice(record.key());
                    due.push((start..keys.len(), is_due));
                    let fields = if is_due { 0 } else { record.expired_fields(elements_ms) };
                    seen += fields.min(FIELDS_PER_STEP).saturating_sub(1);
                    if fields > FIELDS_PER_STEP {
                        // The next step continues with this hash, because its replicas differ until all have finished.
                        at.bucket -= 1;
                        break;
                    }
                } else {
                    self.due.note_found(DueTime::of(record, now_ms.saturating_add(1)));
                }
            }
            let is_read = at.bucket >= buckets;
            if is_read {
                self.due.end_slot();
            }
            let mut slot = self.slot_mut(digest_key, index);
            for (range, is_due) in due {
                let key = &keys[range];
                let hash = digest_key.key_hash(key);
                if is_due {
                    slot.expire_if_due(hash, key, now_ms, &mut expire);
                } else {
                    slot.purge(hash, key, elements_ms, now_ms);
                }
            }
            if !is_read {
                return (Some(at), seen);
            }
            at = ScanPlace { slot: index + 1, bucket: 0 };
        }
        self.due.end_shard();
        (None, seen)
    }

    /// Returns the entries on disk whose values have expired by `now_ms`.
    pub(in crate::replica::store) fn expired_on_disk(&self, now_ms: u64) -> impl Iterator<Item = &OnDisk> {
        let reached = move |from| self.due.next_reached(from, DueTime { local_ms: 0, agreed_ms: now_ms + 1 });
        let slots = std::iter::successors(reached(0), move |slot| reached(slot + 1));
        slots.flat_map(|slot| self.slots[slot].on_disk.all()).filter(move |it| it.ends_at_ms() <= now_ms)
    }

    /// Starts the expiry of a slot with its entries on disk.
    fn begin_expiry(&mut self, digest_key: &DigestKey, slot: usize, agreed_ms: u64) {
        if self.slots[slot].has_due_version(agreed_ms) {
            self.slot_mut(digest_key, slot).unlist_where(|on_disk| on_disk.ends_at_ms() < agreed_ms);
        }
        self.due.begin_slot(slot);
        self.slots[slot]
            .on_disk
            .all()
            .iter()
            .for_each(|on_disk| self.due.note_found(DueTime::on_disk(on_disk)));
    }

    /// Returns whether active expiry will find everything in time, which it does unless there is a bug.
    pub(in crate::replica::store) fn knows_due_times(&self) -> bool {
        self.occupied().all(|(index, slot)| {
            let records = slot.records().map(|record| DueTime::of(record, u64::MAX));
            records
                .chain(slot.on_disk.all().iter().map(DueTime::on_disk))
                .all(|due| self.due.covers(index, due))
        })
    }
}
