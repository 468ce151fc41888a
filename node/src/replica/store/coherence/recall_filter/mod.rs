//! Distinguishes a new key from one that this node has evicted and another owner may still hold.
//!
//! A bounded filter has the keys that comparisons found only at other owners, and those that this node has lost since
//! the comparisons began. An absent key outside the filter needs no recall. Each [round](rounds) of comparisons starts
//! a new [generation](generations), so the filter forgets the keys that all owners have evicted.

mod generations;
mod rounds;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed, Ordering::SeqCst};

use rumour_crdt::{ActorId, Hlc};
use tokio::time::Instant;

use crate::base::lock_order::Mutex;
use crate::replica::store::Store;
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::layout::slots::SlotMut;
use generations::Generations;
use rounds::{Need, Round, Rounds};

/// Each generation takes one part in this many of the memory limit.
const LIMIT_SHARE: u64 = 128;
/// The limit that sizes the filter of a node whose only limits are those of namespaces.
const ASSUMED_LIMIT_BYTES: u64 = 32 << 20;

/// The filter, and the comparisons that keep it complete.
#[derive(Default)]
pub(in crate::replica::store) struct RecallFilter {
    /// Allocated for the first comparison of a node that needs it.
    generations: OnceLock<Generations>,
    rounds: Mutex<Rounds>,
    /// A copy of [`Rounds::is_complete`], for requests.
    is_complete: AtomicBool,
    /// Whether a request has used the filter since the latest round.
    was_used: AtomicBool,
}

impl RecallFilter {
    /// Records that this node has lost a key, or has learned that another owner uses it.
    pub(in crate::replica::store) fn note_lost(&self, hash: u64) {
        if let Some(generations) = self.generations.get() {
            generations.insert_lost(hash);
        }
    }

    fn may_contain(&self, hash: u64) -> bool {
        if !self.was_used.load(Relaxed) {
            self.was_used.store(true, Relaxed);
        }
        let is_complete = || self.is_complete.load(SeqCst);
        // The filter may be cleared meanwhile, but only after it has become incomplete.
        !is_complete()
            || self.generations.get().is_none_or(|filter| filter.may_contain(hash))
            || !is_complete()
    }

    /// Changes the rounds.
    fn update(&self, change: impl FnOnce(&mut Rounds)) {
        let mut rounds = self.rounds.lock();
        change(&mut rounds);
        self.is_complete.store(rounds.is_complete(), SeqCst);
    }
}

impl Store {
    /// Returns whether another owner may hold a key that is absent from a slot with a horizon, or may be owed its purge.
    pub(super) fn may_have_lost(&self, shard: &Shard, slot: usize, hash: u64) -> bool {
        self.recall_filter.may_contain(hash)
            || shard.recent.has_evicted_after(hash, Hlc::ZERO)
            || self.progress.doubt_from_debts(slot, hash).is_some()
    }

    /// Records that another node has asked for an absent key. It may get a copy from an owner that evicts it next.
    pub(crate) fn note_asked_for(&self, key: &[u8]) {
        self.recall_filter.note_lost(self.digest_key.key_hash(key));
    }

    /// Removes entries from a slot's disk index although other owners may still hold them. Returns their number.
    pub(in crate::replica::store) fn unlist_lost(
        &self,
        slot: &mut SlotMut<'_>,
        mut is_lost: impl FnMut(&OnDisk) -> bool,
    ) -> usize {
        slot.unlist_where(|entry| {
            let goes = is_lost(entry);
            if goes {
                self.recall_filter.note_lost(entry.hash);
            }
            goes
        })
    }

    pub(crate) fn comparisons(&self) -> Comparisons<'_> {
        Comparisons { store: self, filter: &self.recall_filter }
    }
}

/// Fills a store's filter from the comparisons with other owners.
pub(crate) struct Comparisons<'a> {
    store: &'a Store,
    filter: &'a RecallFilter,
}

impl Comparisons<'_> {
    /// Sets the connected owners, and whether slots are moving.
    pub(crate) fn track_compared_owners(&self, connected: &[ActorId], is_moving: bool, now: Instant) {
        self.filter.update(|rounds| rounds.track(connected, is_moving, now));
    }

    /// Recalls every absent key until the next round has ended, because an owner may hold keys that the filter lacks.
    pub(crate) fn distrust_recall_filter(&self) {
        self.filter.update(Rounds::restart);
    }

    /// Returns whether the next routine session with an owner should compare all keys.
    pub(crate) fn is_comparison_due(&self, owner: ActorId, now: Instant) -> bool {
        self.filter.rounds.lock().is_due(owner, self.need_for_round(), now)
    }

    /// The filter grows with the limit, so a node with much room does without it until a request asks for it.
    fn is_needed(&self) -> bool {
        let memory = &self.store.memory;
        self.store.is_eviction_enabled()
            && (self.filter.generations.get().is_some()
                || self.filter.was_used.load(Relaxed)
                || memory.limit().is_none()
                || memory.is_about_half_full())
    }

    fn need_for_round(&self) -> Need {
        match self.filter.generations.get() {
            _ if !self.is_needed() => Need::Unused,
            Some(generations) if !generations.is_crowded() => Need::HasRoom,
            _ => Need::Crowded { is_in_use: self.filter.was_used.load(Relaxed) },
        }
    }

    /// Returns the round for which a comparison that begins now counts, if any.
    pub(crate) fn begin_comparison(&self, now: Instant) -> Option<Round> {
        let mut rounds = self.filter.rounds.lock();
        if self.is_needed() && self.filter.generations.get().is_none() {
            let bytes = self.store.memory.limit().unwrap_or(ASSUMED_LIMIT_BYTES) / LIMIT_SHARE;
            self.filter.generations.get_or_init(|| Generations::new(bytes));
            // Earlier comparisons have recorded nothing.
            rounds.restart();
            self.filter.is_complete.store(false, SeqCst);
        }
        if rounds.poll_restarted() {
            self.filter.generations.get().into_iter().for_each(Generations::clear);
        }
        rounds.wanted(self.need_for_round(), now)
    }

    /// Records a key that a comparison has found only at the other owner.
    pub(crate) fn note_held_elsewhere(&self, hash: u64) {
        if let Some(generations) = self.filter.generations.get() {
            generations.insert_found(hash);
        }
    }

    /// Records that a comparison has covered all slots that this node shares with an owner.
    pub(crate) fn end_comparison(&self, owner: ActorId, round: Option<Round>, now: Instant) {
        self.filter.update(|rounds| {
            rounds.handle_compared(owner, round, now);
            if rounds.poll_finished(now) {
                self.filter.generations.get().into_iter().for_each(Generations::forget_older);
                self.filter.was_used.store(false, Relaxed);
            }
        });
    }
}
