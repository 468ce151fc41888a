//! How an entry of a slot becomes an evicted version, and how that goes again.

use rumour_crdt::Hlc;

use super::actors::Actors;
use super::evicted_versions::{ELSEWHERE, EvictedVersion};
use super::record::{Held, Record};
use super::slots::SlotMut;
use super::tag_index::listed;
use crate::database::database_of;

impl SlotMut<'_> {
    /// Takes what a key holds out of memory, if it may go, and leaves an evicted version, so that the cell stays as it is. `evicted` is told what
    /// goes.
    /// Returns whether there was one.
    pub(super) fn evict(
        &mut self,
        hash: u64,
        may_go: impl Fn(&[u8], Held<'_>) -> bool,
        heard_until: impl FnOnce() -> Hlc,
        evicted: impl FnOnce(&[u8], &Record, &Actors),
    ) -> bool {
        let digest_key = self.digest_key;
        let actors = &*self.actors;
        let same = |record: &Record| {
            record.is_live()
                && digest_key.key_hash(record.key()) == hash
                && record.look(actors, |held| may_go(record.key(), held))
        };
        let Ok(present) = self.slot.records.find_entry(hash, same) else { return false };
        let (record, _) = present.remove();
        self.counts.take(&record);
        self.tags.replace(self.index, hash, &listed(record.tags()), &[]);
        evicted(record.key(), &record, self.actors);
        let ends_at_ms = record.ends_at_ms().unwrap_or(u64::MAX);
        let (version, epoch) = (record.version(self.actors), record.stamp(self.actors).time);
        let mut evicted_version = EvictedVersion::new(hash, version, epoch, ends_at_ms);
        evicted_version.keep_uses(record.access());
        if record.is_doubted() || record.doubted_since().is_some() {
            evicted_version.doubt();
        }
        if database_of(record.key()) != 0 {
            evicted_version.keep_when_flushed();
        }
        self.remember(evicted_version);
        self.slot.evicted_versions.evicted(heard_until());
        true
    }

    /// Keeps the hash and version of an entry that others have evicted as well, unless it is known here in any form. Of two
    /// evicted versions the greater version stays, on all nodes alike. Returns whether it was kept.
    pub(super) fn adopt(&mut self, hash: u64, version: u64, ends_at_ms: u64) -> bool {
        let digest_key = self.digest_key;
        let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
        if self.slot.records.find(hash, same).is_some() {
            return false;
        }
        if let Some(evicted_version) = self.slot.evicted_versions.find_mut(hash) {
            if evicted_version.version >= version {
                return false;
            }
            self.slot.cell.replace(digest_key, hash, evicted_version.version, version);
            evicted_version.replace(version, ends_at_ms);
            return true;
        }
        self.slot.cell.insert(digest_key, hash, version);
        self.remember(EvictedVersion::new(hash, version, ELSEWHERE, ends_at_ms));
        true
    }

    fn remember(&mut self, evicted_version: EvictedVersion) {
        match self.slot.evicted_versions.insert(evicted_version) {
            None => self.counts.evicted_versions += 1,
            Some(other) => self.slot.cell.remove(self.digest_key, other.hash, other.version),
        }
    }

    /// Drops evicted versions of values that others may have. Sync brings those once more.
    pub(super) fn drop_versions(&mut self, which: impl FnMut(&EvictedVersion) -> bool) {
        self.counts.versions_dropped += self.remove_versions(which);
    }

    /// Removes evicted versions of values that nobody has. Returns how many.
    pub(super) fn remove_versions(&mut self, mut which: impl FnMut(&EvictedVersion) -> bool) -> usize {
        let before = self.slot.evicted_versions.len();
        let (cell, digest_key, forgotten) = (&mut self.slot.cell, self.digest_key, &mut *self.forgotten);
        self.slot.evicted_versions.retain(|evicted_version| {
            let drop = which(evicted_version);
            if drop {
                forgotten.add(evicted_version);
                cell.remove(digest_key, evicted_version.hash, evicted_version.version);
            }
            !drop
        });
        let removed = before - self.slot.evicted_versions.len();
        self.counts.evicted_versions -= removed;
        removed
    }
}
