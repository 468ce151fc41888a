//! Keeps a slot's cell and its shard's counts up to date while a record is changed in place. The caller must note the
//! time of the write in the slot's [`FlushBound`](super::flush_bound::FlushBound).

use rumour_crdt::{Cell, DigestKey};

use super::actors::Actors;
use super::record::{Authorship, Record, Rewrite};
use super::shard::{Shard, Target};
use super::slots::SlotMut;

impl Shard {
    /// Calls `change` with a key's record and its version, unless its expiry is due. `change` returns the new version,
    /// or `None` if it has left the change to an entry. Returns whether it has made the change, or `None` if the key
    /// is absent.
    ///
    /// The slot's table stays as it is, which saves [opening the slot](Self::slot_mut).
    #[inline]
    pub(in crate::replica::store) fn rewrite(
        &mut self,
        digest_key: &DigestKey,
        Target { slot: index, hash, key }: Target<'_>,
        now_ms: u64,
        change: impl FnOnce(&mut Record, u64, &mut Actors) -> Option<u64>,
    ) -> Option<bool> {
        let slot = &mut self.slots[index];
        if let Some(cut) = &mut self.cut {
            cut.keep(index, slot, hash, digest_key, &self.actors);
        }
        let record = slot.records.find_mut(hash, |record| record.key() == key)?;
        let before = record.footprint();
        let old_version = record.version(&self.actors);
        if before.ends_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return Some(false);
        }
        let weight_before = self.usage.shares.weight(record);
        let actor_bytes = self.actors.bytes();
        let version = change(record, old_version, &mut self.actors);
        self.counts.bytes = self.counts.bytes + self.actors.bytes() - actor_bytes;
        let Some(version) = version else { return Some(false) };
        let after = record.footprint();
        let records = self.counts.live + self.counts.dead;
        if after != before {
            self.counts.take_footprint(before);
            self.counts.add_footprint(after);
            if after.is_cached_value() && !before.is_cached_value() {
                self.with_cached_values |= 1 << index;
            }
            let shares = &mut self.usage.shares;
            self.counts.bytes -= shares.bytes();
            shares.reweigh(index, hash, key, weight_before, shares.weight(record));
            self.counts.bytes += shares.bytes();
        }
        if after.ends_at_ms != before.ends_at_ms || record.has_spent_shares() {
            self.due.note_record(index, record);
        }
        record.set_access(self.usage.used(record.access(), version != old_version, records, now_ms));
        if version != old_version {
            let mut moved = Cell::default();
            moved.replace(digest_key, hash, old_version, version);
            slot.cell += moved;
            self.cell += moved;
            if !after.is_live {
                self.change_tombstone_queue(|queue| queue.push(index, hash, version, before.is_live));
            }
        }
        Some(true)
    }
}

impl SlotMut<'_> {
    /// Like [`modify`](Self::modify), for an absent key and through a draft. Returns `false` and changes nothing
    /// if the change takes an entry.
    pub(in crate::replica::store) fn create<I: ?Sized>(
        &mut self,
        hash: u64,
        key: &[u8],
        by: Authorship,
        now_ms: u64,
        input: &I,
        change: &mut Rewrite<'_, I>,
    ) -> bool {
        if self.slot.on_disk(hash).is_some() {
            return false;
        }
        let Some(created) = Record::create(key, by, self.actors, input, change) else { return false };
        let Some((mut record, version)) = created else { return true };
        self.keep_original(hash);
        let digest_key = self.digest_key;
        let records = self.counts.live + self.counts.dead;
        record.set_access(self.usage.created(self.index, hash, record.heap_bytes(), records, now_ms));
        self.slot.cell.insert(digest_key, hash, version);
        if !record.is_live() {
            self.tombstone_queue.push(self.index, hash, version, false);
        }
        self.counts.add(&record);
        self.usage.shares.add(self.index, hash, &record);
        self.due.note_record(self.index, &record);
        self.flush_bound.note_key(key);
        self.orders.note_insertion(self.index, hash);
        self.note_if_full();
        self.slot.records.insert_unique(hash, record, |record| digest_key.key_hash(record.key()));
        true
    }
}
