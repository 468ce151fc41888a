//! Reads slots as they were at one moment, the *cut*, while their keys keep changing.
//!
//! The first change of a key that has not been read keeps its original for the reader. An eviction keeps none.

mod log_wait;

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::{ActorId, Entry, Hlc, Stamp};

use super::layout::originals::{Originals, ShardCut};
use super::versions::SlotListing;
use super::{Copies, Delivery, Found, SHARDS, SLOTS_PER_SHARD, Store, VersionItem, is_written_only_by};
use crate::base::lock_order::Mutex;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::ANY_WRITER;

pub(crate) use log_wait::LogWait;

const CHUNK_BYTES: usize = 64 * 1024;

/// For each writer, the time of its latest write that has arrived in another way than through its own log.
pub(crate) type RelayedWrites = Mutex<BTreeMap<ActorId, Hlc>>;

/// The reader of a cut. It returns each key once, in no particular order. A store keeps originals only for its
/// latest cut, until that is dropped.
pub(crate) struct Cut<'a> {
    store: &'a Store,
    originals: Arc<Originals>,
    pub(crate) flushed: Stamp,
    slots: Vec<u16>,
    /// The number of finished slots.
    finished: usize,
    /// The remaining items of the next slot, once it is listed.
    items: Option<SlotListing<'a>>,
    copies: Copies,
}

impl Store {
    /// Makes a cut of `slots`. It copies no key, so its cost does not depend on the data.
    pub(crate) fn cut(&self, slots: &SlotSet) -> Cut<'_> {
        self.cut_within(slots, self.command_bytes().max(self.memory.bytes_limit() / 8))
    }

    /// Makes a cut whose waiting originals may take `bytes_limit`.
    pub(crate) fn cut_within(&self, slots: &SlotSet, bytes_limit: usize) -> Cut<'_> {
        let originals = Arc::new(Originals::new(slots.clone(), bytes_limit));
        for index in 0..SHARDS {
            let cut = Box::new(ShardCut::new(originals.clone(), index * SLOTS_PER_SHARD));
            self.lock_shard_for_read(index).cut = Some(cut);
        }
        Cut {
            store: self,
            originals,
            // Read this last, so that it covers a flush that had reached only some shards.
            flushed: self.flushed(),
            slots: slots.iter().collect(),
            finished: 0,
            items: None,
            copies: Copies::new(CHUNK_BYTES),
        }
    }

    /// Records relayed writes until the result is dropped. Each may be a part of a unit.
    pub(crate) fn watch_relayed_writes(&self) -> Arc<RelayedWrites> {
        let relayed = Arc::default();
        *self.relayed.lock() = Arc::downgrade(&relayed);
        relayed
    }

    /// Must precede the merge of `incoming`, so that no cut shows a relayed write that is not recorded.
    pub(super) fn note_if_relayed(&self, slot: usize, incoming: &Entry, brought: Delivery) {
        let newest = incoming.newest();
        let is_state = incoming.contents().is_some() && !incoming.is_delta();
        let (is_relayed, hides_writers) = match brought {
            Delivery::ByReplication(sender) => {
                (sender.actor != newest.actor, is_state && !is_written_only_by(incoming, sender.actor))
            }
            Delivery::BySync(_) | Delivery::AsHeld => (true, incoming.contents().is_some()),
            Delivery::FromSnapshot | Delivery::FromLog | Delivery::FromDisk(_) => return,
        };
        if !(is_relayed || hides_writers) || !self.slots.held.contains(slot) || newest.is_derived() {
            return;
        }
        let Some(relayed) = self.relayed.lock().upgrade() else { return };
        let mut times = relayed.lock();
        // A counter or collection does not show who made its earlier changes.
        for writer in
            is_relayed.then_some(newest.actor).into_iter().chain(hides_writers.then_some(ANY_WRITER))
        {
            let time = times.entry(writer).or_default();
            *time = newest.time.max(*time);
        }
    }
}

impl Cut<'_> {
    /// Returns the next key, or `None` at the end. Originals come first, which frees their memory.
    pub(crate) fn read(&mut self, now_ms: u64) -> Option<Found> {
        loop {
            if let Some(original) = self.originals.pop() {
                return Some(Found::Entries(vec![original]));
            }
            let slot = *self.slots.get(self.finished)?;
            let index = usize::from(slot) % SLOTS_PER_SHARD;
            let item = self.items.get_or_insert_with(|| self.store.slot_versions(slot, 0, now_ms)).next();

            let mut shard = self.store.shard(usize::from(slot));
            let own = shard.cut.as_deref_mut().filter(|cut| self.owns(cut));
            if let Some(VersionItem { at, .. }) = item {
                if own.is_none_or(|cut| cut.claim(index, at.hash)) {
                    return Some(self.store.place_in(&shard, at).entries(
                        usize::MAX,
                        now_ms,
                        &mut self.copies,
                    ));
                }
            } else {
                if let Some(cut) = own {
                    cut.finish_slot(index);
                }
                self.items = None;
                self.finished += 1;
            }
        }
    }

    /// Returns the number of finished slots. They are read in ascending order.
    pub(crate) fn finished_slots(&self) -> usize {
        self.finished
    }

    /// Returns whether the originals have exceeded their limit. Keys may then show changes after the cut.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.originals.has_overflowed()
    }

    fn owns(&self, cut: &ShardCut) -> bool {
        Arc::ptr_eq(&cut.originals, &self.originals)
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        for index in 0..SHARDS {
            let _freed_after_unlock = self.store.lock_shard_for_read(index).cut.take_if(|cut| self.owns(cut));
        }
    }
}

#[cfg(test)]
mod tests;
