//! Applies invalidations to entries. A hidden entry becomes a tombstone when it is accessed, when it arrives,
//! or when its slot is swept.

use rumour_crdt::reconcile::Position;
use rumour_crdt::{Entry, Stamp, Tags};

use super::layout::actors::Actors;
use super::layout::record::Record;
use super::layout::shard::Shard;
use super::{SHARDS, SLOTS_PER_SHARD, Store};
use crate::cluster::slot::SLOTS;
use crate::replica::store::invalidations::{Hidden, Invalidations, ScopeFilter, SweepWork};
use crate::replica::tracking::Cause;

/// Number of keys of one tag that are swept before yielding.
const KEYS_PER_STEP: usize = 256;

impl Store {
    /// Returns the invalidations that this node knows.
    pub(crate) fn invalidations(&self) -> &Invalidations {
        &self.invalidations
    }

    /// Returns the stamp below which a key's writes are void because of a flush or an invalidation.
    /// Contributions to an unknown key use it as their epoch.
    pub(crate) fn floor(&self, key: &[u8]) -> Stamp {
        self.flush_watermark_for(key).max(self.invalidations.floor(key))
    }

    /// Turns a held entry into a tombstone if it was invalidated.
    pub(super) fn hide(&self, key: &[u8], entry: &mut Entry) {
        if self.invalidations.is_unswept() {
            let before = self.observer.is_some().then(|| entry.clone());
            self.bury(key, entry, true, before.as_ref(), Invalidations::hides);
        }
    }

    /// Turns an incoming entry into a tombstone if it was invalidated, and returns whether it did. Call it
    /// under the shard's lock, so that the sweep covers later invalidations. `fetched` means that this node
    /// requested the entry, so it is not treated as a delayed write.
    pub(super) fn hide_incoming(&self, key: &[u8], entry: &mut Entry, fetched: bool) -> bool {
        let hides = if fetched { Invalidations::hides } else { Invalidations::hides_incoming };
        self.invalidations.has_any() && self.bury(key, entry, false, None, hides)
    }

    pub(super) fn bury(
        &self,
        key: &[u8],
        entry: &mut Entry,
        is_held: bool,
        held: Option<&Entry>,
        hides: impl Fn(&Invalidations, &[u8], Stamp, &Tags) -> Option<Hidden>,
    ) -> bool {
        if !entry.is_visible() {
            return false;
        }
        let hidden = hides(&self.invalidations, key, entry.stamp(), entry.tags());
        let may_stand_in =
            is_held && hidden.is_some() && !self.invalidations.hides_hard(key, entry.stamp(), entry.tags());
        let before = may_stand_in.then(|| entry.clone());
        let cause = match hidden {
            Some(Hidden::ByTag) if self.invalidations.has_changed_parent(entry.tags()) => {
                Cause::DependencyChanged
            }
            _ => Cause::Invalidated,
        };
        let Some(hidden) = hidden else { return false };
        self.change_entry(key, entry, |entry| match hidden {
            Hidden::ByKey(stamp) => entry.remove_before(stamp),
            Hidden::ByTag => *entry = entry.invalidated(),
        });
        self.notify_ended(key, cause, before.as_ref().map(|before| (before, entry.newest())));
        if let Some(observer) = &self.observer {
            observer.invalidated(&self.node, key, held, entry);
        }
        true
    }

    /// Turns a key's entry into a tombstone if it was invalidated. Call it before reading the key.
    #[inline]
    pub(super) fn hide_stored(&self, key: &[u8], now_ms: u64) {
        if self.invalidations.may_hide_stored(key) {
            self.hide_one(key, now_ms);
        }
    }

    #[cold]
    fn hide_one(&self, key: &[u8], now_ms: u64) {
        let (slot, hash) = self.locate(key);
        let index = slot % SLOTS_PER_SHARD;
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if shard.slot(index).find(hash, key).is_some_and(|record| self.is_hidden(record, shard.actors())) {
            shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |entry| {
                entry.iter_mut().for_each(|entry| self.hide(key, entry));
            });
        }
    }

    /// Invalidates the value of one key, if its stamp `is_meant`.
    pub(crate) fn invalidate_if(&self, key: &[u8], now_ms: u64, is_meant: impl Fn(Stamp) -> bool) {
        let (slot, hash) = self.locate(key);
        let index = slot % SLOTS_PER_SHARD;
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if shard
            .slot(index)
            .find(hash, key)
            .is_some_and(|record| record.is_live() && is_meant(record.stamp(shard.actors())))
        {
            shard.slot_mut(&self.digest_key, index).modify(hash, key, now_ms, |entry| {
                entry.iter_mut().for_each(|entry| {
                    let before = self.observer.is_some().then(|| entry.clone());
                    _ = self.bury(key, entry, false, before.as_ref(), |_, _, _, _| Some(Hidden::ByTag));
                });
            });
        }
    }

    /// Returns whether a record holds an invalidated value.
    pub(super) fn is_hidden(&self, record: &Record, actors: &Actors) -> bool {
        self.invalidations.is_unswept()
            && record.is_live()
            && self.invalidations.may_hide_tagged(record.tags())
            && self.invalidations.hides(record.key(), record.stamp(actors), record.tags()).is_some()
    }

    /// Sweeps the keys that `filter` accepts in the first occupied slot from `from` on, and adds to `work`.
    ///
    /// Returns the slot to continue with, or `None` at the end.
    pub(crate) fn sweep(
        &self,
        from: usize,
        filter: &ScopeFilter,
        now_ms: u64,
        work: &mut SweepWork,
    ) -> Option<usize> {
        let slot = self.next_occupied(from..SLOTS);
        work.looked += (slot.map_or(SLOTS, |slot| slot + 1) - from) as u64;
        let slot = slot?;
        let index = slot % SLOTS_PER_SHARD;
        work.looked += self.shard(slot).slot(index).records.len() as u64;
        self.visit_in_steps(slot, |shard, first_bucket| {
            let selected = filter.select(shard.slot(index).records_of_step(first_bucket), Record::key);
            let hidden = self.hidden_among(selected, shard.actors());
            work.reclaimed += hidden.len() as u64;
            self.reclaim(shard, index, &hidden, now_ms);
        });
        Some(slot + 1)
    }

    /// Turns the invalidated values of a slot into tombstones.
    pub(crate) fn sweep_slot(&self, slot: usize, now_ms: u64) {
        let index = slot % SLOTS_PER_SHARD;
        self.visit_in_steps(slot, |shard, first_bucket| {
            let hidden = self.hidden_among(shard.slot(index).records_of_step(first_bucket), shard.actors());
            self.reclaim(shard, index, &hidden, now_ms);
        });
    }

    /// Blocks until every change that began before this call has finished.
    ///
    /// A write that tested its tags just before they were invalidated is in the tag index afterwards.
    pub(crate) fn wait_for_pending_changes(&self) {
        (0..SHARDS).for_each(|index| drop(self.lock_shard_for_read(index)));
    }

    /// Turns some of the invalidated values with this tag into tombstones. Returns the position to continue after, or `None` at the end.
    pub(crate) fn sweep_tag(&self, tag: u64, after: Option<Position>, now_ms: u64) -> Option<Position> {
        let keys = self.tags.keys(tag, after, KEYS_PER_STEP);
        for at in &keys {
            let slot = usize::from(at.slot);
            let index = slot % SLOTS_PER_SHARD;
            let mut shard = self.lock(slot / SLOTS_PER_SHARD);
            let hidden = self.hidden_among(shard.slot(index).of_hash(at.hash), shard.actors());
            self.reclaim(&mut shard, index, &hidden, now_ms);
        }
        keys.get(KEYS_PER_STEP - 1).copied()
    }

    fn hidden_among<'a>(&self, records: impl Iterator<Item = &'a Record>, actors: &Actors) -> Vec<Box<[u8]>> {
        records.filter(|record| self.is_hidden(record, actors)).map(|record| record.key().into()).collect()
    }

    fn reclaim(&self, shard: &mut Shard, index: usize, hidden: &[Box<[u8]>], now_ms: u64) {
        for key in hidden {
            shard.slot_mut(&self.digest_key, index).modify(
                self.digest_key.key_hash(key),
                key,
                now_ms,
                |entry| {
                    entry.iter_mut().for_each(|entry| self.hide(key, entry));
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::Minter;

    use super::*;
    use crate::replica::store::EvictionPolicy;
    use crate::replica::store::invalidations::{Invalidation, Scope};
    use crate::replica::store::tests::{get, limited, write};

    #[test]
    fn the_tag_index_forgets_keys_that_are_replaced_deleted_evicted_or_flushed() {
        let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, 300_000);
        let write_tagged = |minter: &mut Minter, key: &[u8]| {
            let tags = Tags::new(vec![1 << 40, 2 << 40], Vec::new()).unwrap();
            let entry = Entry::value("v".into(), None, minter.mint(1, None), None).tagged(tags);
            store.modify(key, 1, |state, _| *state = Some(entry));
            store.keep_within_limit();
        };
        for value in [Some(&b"plain"[..]), None] {
            write_tagged(&mut minter, b"k");
            assert_eq!(store.tags.len(), 2);
            write(&store, &mut minter, b"k", value, 1);
            assert_eq!(store.tags.len(), 0);
        }
        (0..2_000_u32).for_each(|key| write_tagged(&mut minter, &key.to_le_bytes()));
        assert!((1..2_000).contains(&store.len()));
        assert_eq!(store.tags.len(), 2 * store.len());
        store.flush(minter.mint(2, None));
        assert_eq!(store.tags.len(), 0);
    }

    fn invalidate(store: &Store, scope: Scope, stamp: Stamp) {
        store.invalidations().note([Invalidation::new(scope, stamp)], stamp.time);
    }

    #[test]
    fn sweep_visits_every_slot_once_and_reclaims_only_hidden_values() {
        let (store, mut minter) = limited(EvictionPolicy::NoEviction, 10_000_000);
        [b"a1", b"a2", b"a3", b"a4", b"b1"]
            .iter()
            .for_each(|key| write(&store, &mut minter, *key, Some(b"v"), 1));
        let (scope, stamp) = (Scope::Prefix("a".into()), minter.mint(2, None));
        let (filter, mut work) = (ScopeFilter::new(std::slice::from_ref(&scope)), SweepWork::default());
        invalidate(&store, scope, stamp);
        assert_eq!([b"a1", b"b1"].map(|key| store.floor(key)), [stamp, Stamp::ZERO]);
        assert_eq!(get(&store, b"a1", 2), None);
        store.sweep_slot(store.locate(b"a2").0, 2);
        let mut next = Some(0);
        while let Some(from) = next {
            next = store.sweep(from, &filter, 2, &mut work);
        }
        assert_eq!((work, store.len()), (SweepWork { looked: SLOTS as u64 + 5, reclaimed: 2 }, 1));
        for is_meant in [false, true] {
            store.invalidate_if(b"b1", 2, |_| is_meant);
            assert_eq!(get(&store, b"b1", 2).is_none(), is_meant);
        }
    }

    #[test]
    fn steps_cover_a_large_slot_and_spare_later_writes() {
        let (store, mut minter) = limited(EvictionPolicy::NoEviction, 100_000_000);
        for number in 0..10_000 {
            write(&store, &mut minter, format!("{{a}}{number}").as_bytes(), Some(b"v"), 1);
        }
        let scope = Scope::Prefix("{a}".into());
        let filter = ScopeFilter::new(std::slice::from_ref(&scope));
        invalidate(&store, scope, minter.mint(2, None));
        write(&store, &mut minter, b"{a}later", Some(b"v"), 3);
        let mut work = SweepWork::default();
        store.sweep(0, &filter, 3, &mut work);
        assert_eq!(work.reclaimed, 10_000);
        assert_eq!((store.len(), store.stale_cells()), (1, vec![]));
    }

    #[test]
    fn keys_of_a_tag_are_swept_in_bounded_steps() {
        let ((store, mut minter), tag) = (limited(EvictionPolicy::NoEviction, 10_000_000), 1 << 40);
        for key in 0..KEYS_PER_STEP + 3 {
            let tags = Tags::new(vec![tag], Vec::new()).unwrap();
            let entry = Entry::value("v".into(), None, minter.mint(1, None), None).tagged(tags);
            store.modify(&key.to_le_bytes(), 1, |state, _| *state = Some(entry));
        }
        invalidate(&store, Scope::Tag(tag), minter.mint(2, None));
        let after = store.sweep_tag(tag, None, 2);
        assert_eq!((after.is_some(), store.len()), (true, 3));
        assert_eq!((store.sweep_tag(tag, after, 2), store.len()), (None, 0));
    }
}
