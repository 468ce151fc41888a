//! Reads the inputs of an [`Admission`] from the store, and answers what it would decide for an entry.

use rumour_crdt::{Entry, Stamp};

use super::{Admission, Evidence, Form, Source, Standing};
use crate::base::database::{JOURNAL, database_of};
use crate::replica::progress::{Doubt, OwnerCopy};
use crate::replica::store::apply::{Delivery, EntrySender, Located, is_written_only_by};
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

impl Store {
    #[inline]
    pub(in crate::replica::store) fn admission(
        &self,
        shard: &Shard,
        at: Located<'_>,
        entry: &Entry,
        brought: Delivery,
    ) -> Admission {
        let standing = self.standing(shard, at, entry.stamp());
        let form = match entry {
            _ if entry.is_patch() => Form::Patch,
            _ if entry.is_delta() => Form::Delta,
            _ => Form::Whole,
        };
        let source = brought.source();
        let evidence = match standing {
            // No rule for these keys reads the evidence, which takes several locks to find.
            Standing::Intact | Standing::Foreign | Standing::Stray => Evidence::None,
            _ if self.is_after_losses(shard, at, entry) => Evidence::Later,
            _ if form == Form::Whole
                && source != Source::Own
                && self.covers_losses(shard, at, entry, brought) =>
            {
                Evidence::Covers
            }
            _ => Evidence::None,
        };
        Admission { standing, form, source, evidence }
    }

    /// Returns what this node knows of a key for which an entry of this epoch has arrived.
    #[inline]
    fn standing(&self, shard: &Shard, at: Located<'_>, epoch: Stamp) -> Standing {
        let Located { slot, hash, key } = at;
        let stored = || shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
        if !self.slots.held.contains(slot) {
            return if self.has_evicted_keys() && stored().is_none() {
                Standing::Stray
            } else {
                Standing::Foreign
            };
        }
        if !self.has_horizon(shard, slot, key) {
            return Standing::Intact;
        }
        let Some(record) = stored() else { return Standing::Lost };

        // The epoch of a recreated key is lower than every epoch evicted before, so holding it proves nothing.
        let held = record.stamp(shard.actors());
        let is_recreated = epoch.time <= shard.recent.horizon(slot)
            && held < epoch
            && held <= self.flush_watermark_for(key).max(self.invalidations().floor(key))
            && self.may_drop(slot, record);
        if is_recreated { Standing::Recreated } else { Standing::Intact }
    }

    /// Returns whether every whole entry of this epoch would be merged, with nothing else to do.
    #[inline]
    pub(in crate::replica::store) fn admits_in_place(
        &self,
        shard: &Shard,
        at: Located<'_>,
        epoch: Stamp,
    ) -> bool {
        match self.standing(shard, at, epoch) {
            Standing::Intact => true,
            Standing::Foreign => at.is_in(shard),
            Standing::Lost => epoch.time > shard.recent.horizon(at.slot) && !self.pins.contains(at.hash),
            Standing::Recreated | Standing::Stray => false,
        }
    }

    /// Returns whether merging a delta would make it look like a complete key. The rest of the key may be
    /// evicted everywhere before it arrives, so the sender must send the complete key instead. A delta that
    /// [`apply`](Self::apply) discards is harmless.
    pub(crate) fn lacks_base_of(&self, key: &[u8], delta: &Entry) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let epoch = delta.stamp();
        let is_flushed = !delta.outlives(shard.flushed()) && database_of(key) == 0;
        if is_flushed || !self.slots.held.contains(slot) || database_of(key) == JOURNAL {
            return false;
        }
        match shard.slot(slot % SLOTS_PER_SHARD).find(hash, key) {
            Some(record) => record.stamp(shard.actors()) < epoch,
            None => {
                !self.has_horizon(&shard, slot, key)
                    || !self.may_evict(key, || delta.expiry().at_ms.is_some())
                    || self.is_after_losses(&shard, Located { slot, hash, key }, delta)
            }
        }
    }

    /// Returns whether this node may need the whole key instead of a delta of this epoch. Slots that are still
    /// being copied do not count.
    pub(crate) fn may_lack_life_of(&self, key: &[u8], epoch: Stamp, now_ms: u64) -> bool {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        self.slots.served.contains(slot)
            && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none_or(|record| {
                record.stamp(shard.actors()) < epoch || record.has_expiry() && !record.is_shown(now_ms)
            })
    }

    /// Whether an entry for an absent key began after everything that this node has lost of the key.
    pub(in crate::replica::store) fn is_after_losses(
        &self,
        shard: &Shard,
        Located { slot, hash, key }: Located<'_>,
        entry: &Entry,
    ) -> bool {
        let absent_since = || self.pins.with(hash, |pin| pin.absent_since).flatten();
        entry.stamp().time > shard.recent.horizon(slot)
            || absent_since().is_some_and(|asked| self.is_started_since(key, entry, asked))
    }

    /// Returns whether a peer's whole entry contains everything that this node may have evicted of its key.
    fn covers_losses(&self, shard: &Shard, at: Located<'_>, entry: &Entry, brought: Delivery) -> bool {
        let Located { slot, hash, key } = at;
        let doubts = || self.doubts(shard, slot, hash);
        // An entry that may not be evicted is refused only on evidence about its own key.
        if !self.may_evict(key, || entry.expiry().at_ms.is_some())
            && !self.is_superseded(shard, at, entry)
            && doubts().iter().all(|doubt| !doubt.is_delta || doubt.write.is_within(entry))
        {
            return true;
        }
        let Some(sender) = self.vouching_sender(at, entry, brought) else { return false };
        let copy = [OwnerCopy { owner: sender.actor, read: sender.read, version: entry.version() }];
        let mut doubts = doubts();
        doubts.retain(|doubt| !doubt.is_resolved(entry.stamp().time, &copy));
        Doubt::resolve_by_state(&mut doubts, entry);
        doubts.is_empty()
    }

    /// Returns the sender of an entry, with the time through which its confirmations apply to that entry.
    fn vouching_sender(&self, at: Located<'_>, entry: &Entry, brought: Delivery) -> Option<EntrySender> {
        let (Delivery::BySync(sender) | Delivery::ByReplication(sender)) = brought else { return None };
        // Former owners count only while this node is being filled from them.
        let is_holder = if self.slots.served.contains(at.slot) {
            self.progress.covers_owned_copy(sender.actor, at.slot as u16, sender.read)
        } else {
            self.progress.covers_copy(sender.actor, at.slot as u16, sender.read)
        };
        if is_holder {
            return Some(sender);
        }
        // The sender receives no writes for this slot. It knows nothing later than the epoch, which it may have fetched
        // from a stale owner, or than its own recreation of the key.
        let known = if entry.stamp() <= self.floor(at.key) { entry.newest() } else { entry.stamp() };
        is_written_only_by(entry, sender.actor)
            .then(|| EntrySender { read: sender.read.min(known.time), ..sender })
    }
}
