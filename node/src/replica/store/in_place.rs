//! The fast path of writes and merges, which changes a record through a [`Draft`] instead of an [`Entry`].
//!
//! The result equals that of [`Store::modify`] or [`Store::apply`]. Wherever those do more than change the key's state,
//! this path changes nothing, and the caller falls back to them.

use rumour_crdt::{ActorId, Draft, Entry, Hlc, Merged, Tags, WriteRecord};

use super::apply::Located;
use super::layout::prefetch::prefetch_flush_bound;
use super::layout::record::{Authorship, SmallRecord, VALUE_BYTES_LIMIT};
use super::layout::shard::{Shard, Target};
use super::{SLOTS_PER_SHARD, Store};
use crate::base::database::database_of;

/// A change of one key in place. The store tries its shortcut first, and otherwise a draft.
pub(crate) trait InPlaceChange {
    /// The data that a draft may borrow.
    type Input: ?Sized;

    /// Returns the key's new version if the shortcut has made the change.
    fn try_shortcut(&mut self, record: SmallRecord<'_>, input: &Self::Input) -> Option<u64>;

    /// Makes the change in `draft`. Returns `false` if a draft cannot express it, so that it needs an [`Entry`].
    fn try_draft<'d>(&mut self, draft: &mut Draft<'d>, input: &'d Self::Input) -> bool;

    /// Returns a time that no stamp of the finished change exceeds.
    fn written_at(&self, input: &Self::Input) -> Hlc;

    /// Returns whether the finished change has only put members again.
    fn is_repeat(&self) -> bool;
}

/// The merge of a record that its writer has replicated.
struct RecordMerge<'a> {
    store: &'a Store,
    slot: usize,
    now_ms: u64,
    merged: Option<Merged>,
}

impl<'a> InPlaceChange for RecordMerge<'a> {
    type Input = WriteRecord<'a>;

    #[inline]
    fn try_shortcut(&mut self, held: SmallRecord<'_>, record: &WriteRecord<'a>) -> Option<u64> {
        if !record.is_delta() {
            return None;
        }
        let has_merged = |write| self.store.progress.has_merged(self.slot, write);
        held.splice(|key, out| {
            let (version, merged) = key.merge(record, self.now_ms, &has_merged, out)?;
            self.merged = Some(merged);
            Some((version, record.newest()))
        })
    }

    #[inline]
    fn try_draft<'d>(&mut self, draft: &mut Draft<'d>, record: &'d WriteRecord<'a>) -> bool {
        // The merge may have to wait for a running script, which must not see the key expire.
        if draft.header().expires_at_ms().is_some() && self.store.standstill.is_active() {
            return false;
        }
        let has_merged = |write| self.store.progress.has_merged(self.slot, write);
        self.merged = draft.merge(record, (self.now_ms, self.store.contributed_until()), &has_merged);
        self.merged.is_some()
    }

    #[inline]
    fn written_at(&self, record: &WriteRecord<'a>) -> Hlc {
        record.newest().time
    }

    #[inline]
    fn is_repeat(&self) -> bool {
        self.merged.as_ref().is_some_and(|merged| merged.is_repeat)
    }
}

impl Store {
    /// Makes a local write under the shard's lock, with `value` as its input. A write that `is_blind` does not need
    /// the state of an evicted key.
    ///
    /// Returns the key's slot if the draft was stored or has not changed. Otherwise nothing has changed. As after
    /// [`modify`](Self::modify), [`keep_within_limit`](Self::keep_within_limit) must follow.
    pub(crate) fn rewrite(
        &self,
        key: &[u8],
        value: &[u8],
        is_blind: bool,
        now_ms: u64,
        write: &mut impl InPlaceChange<Input = [u8]>,
    ) -> Option<u16> {
        let (slot, hash) = self.locate(key);
        let at = Located { slot, hash, key };
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if value.len() > VALUE_BYTES_LIMIT || !is_blind && self.lacks(&shard, slot, hash, key) {
            return None;
        }
        let before = self.observed(&shard, at);
        if !self.rewrite_as(&mut shard, at, self.actor, now_ms, value, write) {
            return None;
        }
        shard.reserved.iter_mut().find(|reserved| **reserved == Some(hash)).map(Option::take);
        if let Some(observer) = &self.observer
            && let Some(after) = self.observed(&shard, at).filter(|after| before.as_ref() != Some(after))
        {
            observer.minted(&self.node, key, before.as_ref(), &after);
        }
        Some(slot as u16)
    }

    /// Merges a record that its writer has replicated. Returns `None` and changes nothing if that takes
    /// [`apply`](Self::apply).
    pub(crate) fn apply_record(&self, key: &[u8], record: WriteRecord<'_>, now_ms: u64) -> Option<Merged> {
        let (slot, hash) = self.locate(key);
        let at = Located { slot, hash, key };
        let epoch = record.epoch();
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        if epoch < shard.flushed() && database_of(key) == 0
            || self.invalidations.has_any() && self.invalidations.hides(key, epoch, Tags::none()).is_some()
            || !record.is_delta() && !self.admits_in_place(&shard, at, epoch)
        {
            return None;
        }
        let before = self.observed(&shard, at);
        let mut merge = RecordMerge { store: self, slot, now_ms, merged: None };
        if !self.rewrite_as(&mut shard, at, record.newest().actor, now_ms, &record, &mut merge) {
            return None;
        }
        if let Some(observer) = &self.observer
            && let Some(after) = self.observed(&shard, at)
        {
            observer.merged(&self.node, key, before.as_ref(), &record.to_entry(), &after);
        }
        drop(shard);
        self.keep_within_limit();
        merge.merged
    }

    fn rewrite_as<C: InPlaceChange>(
        &self,
        shard: &mut Shard,
        Located { slot, hash, key }: Located<'_>,
        writer: ActorId,
        now_ms: u64,
        input: &C::Input,
        change: &mut C,
    ) -> bool {
        let target = Target { slot: slot % SLOTS_PER_SHARD, hash, key };
        let by = Authorship { writer, floor: self.floor_time() };
        prefetch_flush_bound(shard, target.slot);
        let mut repeated = None;
        let rewritten = shard.rewrite(&self.digest_key, target, now_ms, |record, version, actors| {
            if self.invalidations.is_unswept()
                && record.is_live()
                && self.invalidations.hides(key, record.stamp(actors), Tags::none()).is_some()
            {
                return None;
            }
            let new_version = record.as_small(actors, by).and_then(|small| change.try_shortcut(small, input));
            let new_version = new_version.or_else(|| {
                record.rewrite(key, version, by, actors, input, &mut |draft, input| {
                    change.try_draft(draft, input)
                })
            })?;
            repeated = change.is_repeat().then_some((version, new_version));
            Some(new_version)
        });
        if let Some((before, after)) = repeated {
            shard.shown_versions.note_repeat(before, after);
        }
        let is_made = rewritten.unwrap_or_else(|| {
            shard.slot_mut(&self.digest_key, target.slot).create(
                hash,
                key,
                by,
                now_ms,
                input,
                &mut |draft, input| change.try_draft(draft, input),
            )
        });
        shard.flush_bounds[target.slot].note_write(change.written_at(input));
        is_made
    }

    /// Returns a copy of the key's entry if an observer is installed.
    #[inline]
    fn observed(&self, shard: &Shard, Located { slot, hash, key }: Located<'_>) -> Option<Entry> {
        let _ = self.observer.as_ref()?;
        Some(shard.slot(slot % SLOTS_PER_SHARD).find(hash, key)?.to_entry(shard.actors()))
    }
}
