//! Keeps a slot's cell and its shard's counts up to date while a record is changed in place.

use rumour_crdt::{ActorId, Hlc};

use super::due::Due;
use super::record::{Record, Rewrite};
use super::slots::SlotMut;

impl SlotMut<'_> {
    /// Like [`modify`](Self::modify), through a draft. `by` is the writer, with the time up to which all writes are
    /// confirmed. Returns `false` if the key has no draft, if `change` does, or if the result cannot be stored from a
    /// draft. Then nothing has changed.
    pub(in crate::store) fn rewrite<I: ?Sized>(
        &mut self,
        (hash, key): (u64, &[u8]),
        by: (ActorId, Hlc),
        now_ms: u64,
        input: &I,
        change: &mut Rewrite<'_, I>,
    ) -> bool {
        let (digest_key, records) = (self.digest_key, self.counts.live + self.counts.dead);
        let Some(record) = self.slot.records.find_mut(hash, |record| record.key() == key) else {
            return self.slot.on_disk(hash).is_none() && self.create((hash, key), by, now_ms, input, change);
        };
        if record.is_due(now_ms) {
            return false;
        }
        let before = record.version(self.actors);
        self.counts.take(record);
        let version = record.rewrite((key, before), by, self.actors, input, change);
        self.counts.add(record);
        let Some(version) = version else { return false };
        self.due.note(self.index, Due::of(record, 0));
        record.set_access(self.usage.used(record.access(), version != before, records, now_ms));
        if version != before {
            self.slot.cell.replace(digest_key, hash, before, version);
            if !record.is_live() {
                self.tombstone_queue.push(self.index, hash, version);
            }
        }
        true
    }

    fn create<I: ?Sized>(
        &mut self,
        (hash, key): (u64, &[u8]),
        by: (ActorId, Hlc),
        now_ms: u64,
        input: &I,
        change: &mut Rewrite<'_, I>,
    ) -> bool {
        let Some(created) = Record::create(key, by, self.actors, input, change) else { return false };
        let Some((mut record, version)) = created else { return true };
        let (digest_key, records) = (self.digest_key, self.counts.live + self.counts.dead);
        record.set_access(self.usage.created((self.index, hash), records, now_ms));
        self.slot.cell.insert(digest_key, hash, version);
        if !record.is_live() {
            self.tombstone_queue.push(self.index, hash, version);
        }
        self.counts.add(&record);
        self.due.note(self.index, Due::of(&record, 0));
        self.slot.records.insert_unique(hash, record, |record| digest_key.key_hash(record.key()));
        true
    }
}
