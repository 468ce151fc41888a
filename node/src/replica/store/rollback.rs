//! Takes back the routed writes that a successor lacks. Only here does a key or the flush watermark move backwards.

use std::cell::Cell;

use rumour_crdt::reconcile::Position;
use rumour_crdt::{Dot, Entry, Hlc, Stamp};

use super::apply::{Delivery, Located, receive_aside};
use super::coherence::horizon::LossCause;
use super::layout::shard::Shard;
use super::{SHARDS, SLOTS_PER_SHARD, Store, apply_flush};
use crate::replica::progress::{ANY_WRITER, Doubt};

/// Recognises the writes that a primary has executed for routed commands.
pub(crate) trait WriteOrigins: Sync {
    fn is_routed(&self, write: Stamp) -> bool;
    /// Returns whether the writer of `dot` has been a primary.
    fn may_be_routed(&self, dot: Dot) -> bool;
}

impl Store {
    pub(crate) fn restorer(&self) -> Restorer<'_> {
        Restorer { store: self }
    }
}

/// Returns the keys of a store to the state of a later reign.
pub(crate) struct Restorer<'a> {
    store: &'a Store,
}

impl Restorer<'_> {
    /// Lowers the flush watermark. The flushed keys must then be [restored](Self::restore).
    pub(crate) fn undo_flush(&self, watermark: Stamp) {
        *self.store.flushed.lock() = watermark;
        for index in 0..SHARDS {
            self.store.lock(index).undo_flush(watermark);
        }
        if let Some(observer) = &self.store.observer {
            observer.flush_undone(&self.store.node, watermark);
        }
    }

    /// Forgets what the store knows of writes that may be undone, apart from its keys. The pattern names every field, so
    /// that the author of a new one must decide whether it outlasts a rollback.
    pub(crate) fn forget_undone(&self, origins: &dyn WriteOrigins, clock: Hlc) {
        let Store {
            invalidations,
            progress,
            // The rollback replaces these, or they follow each key that it restores.
            shards: _,
            flushed: _,
            tags: _,
            memory: _,
            compared: _,
            // These can only make the node ask its peers, or drop a key that may be evicted.
            recall_filter: _,
            pins: _,
            hints: _,
            // These concern only the commands and sessions that are running.
            standstill: _,
            slot_locks: _,
            open_writes: _,
            edits: _,
            relayed: _,
            // These take effect only together with the merged writes.
            pruned: _,
            removed: _,
            // The configuration and the settings decide these.
            slots: _,
            places: _,
            digest_key: _,
            node: _,
            actor: _,
            observer: _,
        } = self.store;
        // An invalidated tag stays, because the successor may not have removed the values that it hides yet.
        invalidations.undo_prefixes(&|stamp| origins.is_routed(stamp), clock);
        // A write that this node ceases to hold was not deleted, and may arrive again.
        progress.forget_all_merged();
    }

    /// Drops an entry of the disk tier. Its slot has had a horizon since it left memory.
    pub(crate) fn drop_from_disk(&self, at: Position) {
        let slot = usize::from(at.slot);
        let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
        let mut slot = shard.slot_mut(&self.store.digest_key, slot % SLOTS_PER_SHARD);
        self.store.memory.note_unlisted(self.store.unlist_lost(&mut slot, |on_disk| on_disk.hash == at.hash));
    }

    /// Replaces a key by the successor's entry, and keeps the unrouted writes which that entry lacks.
    pub(crate) fn restore(
        &self,
        key: &[u8],
        mut theirs: Option<Entry>,
        origins: &dyn WriteOrigins,
        now_ms: u64,
    ) {
        let (slot, hash) = self.store.locate(key);
        let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
        if let Some(entry) = &mut theirs {
            entry.expire(now_ms);
            self.store.hide_incoming(key, entry, true);
        }
        theirs.take_if(|entry| !apply_flush(key, entry, shard.flushed()));
        let at = Located { slot, hash, key };
        if let Some(outdated) = theirs.take_if(|entry| self.lacks_evicted_write(&shard, at, entry)) {
            return self.store.discard(&mut shard, at, outdated, now_ms, Delivery::FromLog);
        }

        let mut slot = shard.slot_mut(&self.store.digest_key, slot % SLOTS_PER_SHARD);
        slot.change = Some((ANY_WRITER, self.store.floor_time()));
        slot.modify(hash, key, now_ms, |present| {
            let before = present.take();
            *present = match &before {
                Some(ours) => {
                    // Later increments must not continue a share whose latest versions are taken back.
                    self.store.note_contributions(ours);
                    restored(ours, theirs, origins, now_ms)
                }
                None => theirs,
            };
            if let Some(contents) = present.as_mut().and_then(Entry::contents_mut) {
                contents.set_unbroken_since(self.store.contributed_until());
            }
            if let Some(observer) = &self.store.observer {
                observer.restored_routed(
                    &self.store.node,
                    key,
                    before.as_ref(),
                    present.as_ref(),
                    &|stamp| origins.is_routed(stamp),
                );
            }
        });
        self.store.compared.renew_baseline(hash);
    }

    /// Evicts a key that the successor may have evicted, if a rollback would keep only a part of it. The other part may
    /// have been answered. Returns whether it has.
    pub(crate) fn evict_instead_of_splitting(
        &self,
        key: &[u8],
        origins: &dyn WriteOrigins,
        now_ms: u64,
    ) -> bool {
        let (slot, hash) = self.store.locate(key);
        let is_split = |ours: &Entry| {
            restored(ours, None, origins, now_ms).is_some_and(|kept| kept.version() != ours.version())
        };
        let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
        self.store.remove_record_if(&mut shard, slot, hash, LossCause::Stale, |record, actors| {
            record.key() == key
                && self.store.may_evict(key, || record.has_expiry())
                && record.read(actors, is_split)
        })
    }

    /// Returns whether the successor's entry may lack a write that this node has evicted, and that an owner never got.
    fn lacks_evicted_write(&self, shard: &Shard, at: Located<'_>, entry: &Entry) -> bool {
        let is_missing = |doubt: &Doubt| !doubt.lacking.is_empty() && !doubt.write.is_within(entry);
        self.may_have_evicted_later(shard, at, entry)
            && self.store.doubts(shard, at.slot, at.hash).iter().any(is_missing)
    }

    /// Returns whether this node lacks a key, and may have evicted a state that `entry` does not replace.
    fn may_have_evicted_later(&self, shard: &Shard, at: Located<'_>, entry: &Entry) -> bool {
        shard.slot(at.slot % SLOTS_PER_SHARD).find(at.hash, at.key).is_none()
            && self.store.has_horizon(shard, at.slot, at.key)
            && self.store.may_evict(at.key, || entry.expiry().at_ms.is_some())
            && !self.store.is_after_losses(shard, at, entry)
    }

    /// Returns a logged write, unless its key may have been evicted. The write then counts as evicted too.
    pub(crate) fn discard_if_evicted(&self, key: &[u8], write: Entry, now_ms: u64) -> Option<Entry> {
        let (slot, hash) = self.store.locate(key);
        let at = Located { slot, hash, key };
        let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
        if !self.may_have_evicted_later(&shard, at, &write) {
            return Some(write);
        }
        self.store.discard(&mut shard, at, write, now_ms, Delivery::FromLog);
        None
    }

    /// Returns whether a logged write is unrouted, and does not build on a value or an expiry that was rolled back.
    pub(crate) fn may_replay(&self, key: &[u8], write: &Entry, origins: &dyn WriteOrigins) -> bool {
        let header_of = |entry: &Entry| [entry.stamp(), entry.expiry().stamp];
        let held = self.store.peek(key, 0, header_of).unwrap_or([Stamp::ZERO; 2]);
        let mut stamps = header_of(write).into_iter().zip(held);
        let is_base_undone =
            stamps.any(|(stamp, held)| stamp > held && (stamp.is_derived() || origins.is_routed(stamp)));
        if is_base_undone || origins.is_routed(write.newest()) {
            return false;
        }
        // A whole key also has the earlier writes.
        write.is_delta() || write.without_removed(None, 0, |stamp| origins.is_routed(stamp)).is_none()
    }
}

/// Returns the state of a key after a rollback to the successor's entry `theirs`.
fn restored(ours: &Entry, theirs: Option<Entry>, origins: &dyn WriteOrigins, now_ms: u64) -> Option<Entry> {
    let their_epoch = theirs.as_ref().map_or(Stamp::ZERO, Entry::stamp);
    let is_epoch_undone =
        ours.stamp() > their_epoch && !ours.stamp().is_derived() && origins.is_routed(ours.stamp());
    // Unrouted changes cannot be separated from the write that began their epoch.
    let would_show = ours.contents().is_none() || theirs.as_ref().is_some_and(|entry| !entry.is_dead(now_ms));
    if is_epoch_undone && would_show || !has_unrouted_news(ours, theirs.as_ref(), origins) {
        return theirs;
    }
    let without_routed = ours.without_removed(theirs.as_ref(), now_ms, |write| origins.is_routed(write));
    let mut kept = without_routed.unwrap_or_else(|| ours.clone());
    if let Some(theirs) = &theirs {
        receive_aside(&mut kept, theirs, now_ms);
    }
    Some(kept)
}

/// Returns whether `ours` shows an unrouted write that `theirs` has neither seen nor replaced.
fn has_unrouted_news(ours: &Entry, theirs: Option<&Entry>, origins: &dyn WriteOrigins) -> bool {
    let their_epoch = theirs.map_or(Stamp::ZERO, Entry::stamp);
    let their_dots = Vec::from_iter(theirs.into_iter().flat_map(Entry::dots));
    let is_unseen = |dot: Dot| !their_dots.iter().any(|seen| seen.actor == dot.actor && seen.seq >= dot.seq);
    let is_news = |write: Stamp| {
        write > their_epoch && !write.is_derived() && !origins.is_routed(write) && is_unseen(write.dot())
    };
    if is_news(ours.stamp()) || is_news(ours.newest()) {
        return true;
    }

    // An increment that continues a share leaves only a dot.
    let mut contributed = ours.dots().skip(ours.header_dots().count());
    if ours.stamp() == their_epoch && contributed.any(|dot| !origins.may_be_routed(dot) && is_unseen(dot)) {
        return true;
    }

    // This removes nothing. It is the one way to visit the stamps of every type of contribution.
    let has_news = Cell::new(false);
    let _ = ours.without_removed(theirs, 0, |write| {
        has_news.set(has_news.get() || is_news(write));
        false
    });
    has_news.get()
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Hlc};

    use super::*;
    use crate::engine::testing::{JUST_SENT, engine_at};

    const PRIMARY: u64 = 1;
    const FOLLOWER: u64 = 2;

    /// Takes all writes of the primary for routed.
    struct ByWriter;

    impl WriteOrigins for ByWriter {
        fn is_routed(&self, write: Stamp) -> bool {
            self.may_be_routed(write.dot())
        }

        fn may_be_routed(&self, dot: Dot) -> bool {
            dot.actor.get() == PRIMARY
        }
    }

    fn value(writer: u64, ms: u64) -> Entry {
        let stamp = Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(writer), seq: ms };
        Entry::value("v".into(), None, stamp, None)
    }

    #[test]
    fn only_an_unrouted_value_can_win_over_that_of_the_successor() {
        let time_after = |writer, their_ms: Option<u64>| {
            let theirs = their_ms.map(|ms| value(3, ms));
            restored(&value(writer, 20), theirs, &ByWriter, 0).map(|entry| entry.stamp().time.millis())
        };
        let their_times = [None, Some(10), Some(30)];
        assert_eq!(their_times.map(|ms| time_after(PRIMARY, ms)), their_times);
        assert_eq!(their_times.map(|ms| time_after(FOLLOWER, ms)), [Some(20), Some(20), Some(30)]);
    }

    #[tokio::test(start_paused = true)]
    async fn set_loses_its_routed_members_and_keeps_the_unrouted_ones() {
        let [primary, follower] = [PRIMARY, FOLLOWER].map(|actor| engine_at(actor, 1_000_000));
        primary.engine().add_members(b"set", 0..2);
        let answered = primary.store.peek(b"set", 0, Entry::clone);
        follower.engine().add_members(b"set", 2..5);
        primary.apply(b"set", follower.store.peek(b"set", 0, Entry::clone).unwrap(), JUST_SENT);
        primary.engine().add_members(b"set", 5..9);

        primary.store.restorer().restore(b"set", answered, &ByWriter, 0);
        assert_eq!(primary.engine().member_count(b"set"), Some(5));
    }
}
