//! What invalidations do to entries. What is hidden becomes a tombstone when it is used, when it comes in, or when its slot is swept.

use rumour_crdt::{Entry, Stamp, Tags};

use super::actors::Actors;
use super::record::Record;
use super::{SLOTS_PER_SHARD, Store};
use crate::cluster::slot::SLOTS;
use crate::invalidations::{Hidden, Invalidations};

impl Store {
    /// What was invalidated.
    pub(crate) fn invalidations(&self) -> &Invalidations {
        &self.invalidations
    }

    /// The stamp below which nothing of a key counts: it was flushed or invalidated then. What is contributed to a key of which nothing is known begins there.
    pub(crate) fn floor(&self, key: &[u8]) -> Stamp {
        self.flushed_of(key).max(self.invalidations.floor(key))
    }

    /// Makes what is held of a key the tombstone that it is if it was invalidated.
    pub(super) fn hide(&self, key: &[u8], entry: &mut Entry) {
        if self.invalidations.is_unswept() {
            let before = self.observer.is_some().then(|| entry.clone());
            self.bury(key, entry, (true, before.as_ref()), Invalidations::hides);
        }
    }

    /// The same for an entry that comes in, while its shard is locked: what is invalidated from then on is swept out. Gives whether it was hidden. `fetched`:
    /// this node has asked for it, so it is as old as it is and did not come late.
    pub(super) fn hide_incoming(&self, key: &[u8], entry: &mut Entry, fetched: bool) -> bool {
        let hides = if fetched { Invalidations::hides } else { Invalidations::hides_incoming };
        self.invalidations.has_any() && self.bury(key, entry, (false, None), hides)
    }

    pub(super) fn bury(
        &self,
        key: &[u8],
        entry: &mut Entry,
        (is_held, held): (bool, Option<&Entry>),
        hides: impl Fn(&Invalidations, &[u8], Stamp, &Tags) -> Option<Hidden>,
    ) -> bool {
        if !entry.is_visible() {
            return false;
        }
        let hidden = hides(&self.invalidations, key, entry.stamp(), entry.tags());
        let may_stand_in =
            is_held && hidden.is_some() && !self.invalidations.hides_hard(key, entry.stamp(), entry.tags());
        let before = may_stand_in.then(|| entry.clone());
        match hidden {
            None => return false,
            // That a value is lost is what was asked for.
            Some(Hidden::ByKey(stamp)) => _ = entry.merge(&Entry::tombstone(stamp, None)),
            Some(Hidden::ByTag) => *entry = entry.invalidated(),
        }
        self.notify_ended(key, before.as_ref().map(|before| (before, entry.newest())));
        if let Some(observer) = &self.observer {
            observer.invalidated(&self.node, key, held, entry);
        }
        true
    }

    /// Does so with what is held of a key, before it is looked at.
    #[inline]
    pub(super) fn hide_held(&self, key: &[u8], now_ms: u64) {
        if self.invalidations.is_unswept() {
            self.hide_one(key, now_ms);
        }
    }

    #[cold]
    fn hide_one(&self, key: &[u8], now_ms: u64) {
        let (slot, hash) = self.locate(key);
        let (index, mut shard) = (slot % SLOTS_PER_SHARD, self.lock(slot / SLOTS_PER_SHARD));
        if shard.slot(index).find(hash, key).is_some_and(|record| self.is_hidden(record, shard.actors())) {
            shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |entry| {
                entry.iter_mut().for_each(|entry| self.hide(key, entry));
            });
        }
    }

    /// Invalidates the value of one key, if its stamp `is_meant`.
    pub(crate) fn invalidate_if(&self, key: &[u8], now_ms: u64, is_meant: impl Fn(Stamp) -> bool) {
        let (slot, hash) = self.locate(key);
        let (index, mut shard) = (slot % SLOTS_PER_SHARD, self.lock(slot / SLOTS_PER_SHARD));
        if shard
            .slot(index)
            .find(hash, key)
            .is_some_and(|record| record.is_live() && is_meant(record.stamp(shard.actors())))
        {
            shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |entry| {
                entry.iter_mut().for_each(|entry| {
                    _ = self.bury(key, entry, (false, None), |_, _, _, _| Some(Hidden::ByTag));
                });
            });
        }
    }

    /// Whether a record shows what was invalidated.
    pub(super) fn is_hidden(&self, record: &Record, actors: &Actors) -> bool {
        self.invalidations.is_unswept()
            && record.is_live()
            && self.invalidations.hides(record.key(), record.stamp(actors), record.tags()).is_some()
    }

    /// Makes all tombstones that was invalidated in the next slot that holds anything. Gives where to go on; `None` at the end.
    pub(crate) fn sweep(&self, from: usize, now_ms: u64) -> Option<usize> {
        let slot = self.next_occupied(from..SLOTS)?;
        let (index, mut shard) = (slot % SLOTS_PER_SHARD, self.lock(slot / SLOTS_PER_SHARD));
        let records = shard.slot(index).records();
        let hidden = records.filter(|record| self.is_hidden(record, shard.actors()));
        let hidden: Vec<Box<[u8]>> = hidden.map(|record| record.key().into()).collect();
        let mut slot_mut = shard.slot_mut(&self.digest_key, index);
        for key in hidden {
            slot_mut.modify(self.digest_key.key_hash(&key), &key, now_ms, |entry| {
                entry.iter_mut().for_each(|entry| self.hide(&key, entry));
            });
        }
        Some(slot + 1)
    }
}
