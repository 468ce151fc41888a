//! Judges the owners' answers to a recall, and reports this node's own doubts to its peers.

use rumour_crdt::{ActorId, Entry, Hlc};

use super::LossCause;
use crate::replica::progress::{Doubt, OwnerCopy, RecallAnswers, RecallVerdict};
use crate::replica::store::apply::Located;
use crate::replica::store::coherence::pins::Pin;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

/// Two nodes that recreate a key within this time cannot be expected to know of each other's write.
const CONCURRENT_START_MS: u64 = 1_000;
/// A write is confirmed within this time, unless a repair must come first.
const CONFIRMATION_MS: u64 = 750;
/// Maximum size of the listed writes in the doubts that a peer is sent about one key.
const REPORTED_BYTES_LIMIT: usize = 8 << 20;

impl Store {
    /// This node's doubts about other owners' copies of a key that it lacks. `None` if it cannot have evicted the key.
    pub(crate) fn doubts_about(&self, key: &[u8]) -> Option<Vec<Doubt>> {
        if !self.has_evicted_keys() {
            return None;
        }
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let mut doubts = self.has_horizon(&shard, slot, key).then(|| self.doubts(&shard, slot, hash))?;
        let mut listed_bytes = 0;
        for doubt in &mut doubts {
            listed_bytes += doubt.write.writes.heap_bytes();
            if listed_bytes > REPORTED_BYTES_LIMIT {
                doubt.write = doubt.write.by_version();
            }
        }
        Some(doubts)
    }

    pub(in crate::replica::store) fn doubts(&self, shard: &Shard, slot: usize, hash: u64) -> Vec<Doubt> {
        self.progress.doubts(&shard.recent, slot, hash)
    }

    /// Evaluates the owners' answers about a pinned key, and stores the merge of their copies if it is
    /// current.
    pub(crate) fn conclude(&self, key: &[u8], evidence: &RecallAnswers, now_ms: u64) -> RecallVerdict {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        let mut copies = evidence.copies.clone();
        let mut doubts = evidence.doubts.clone();
        for copy in &mut copies {
            if !self.progress.covers_copy(copy.owner, slot as u16, copy.read) {
                // Only its epoch or version can prove such a copy current.
                copy.read = Hlc::ZERO;
            }
        }
        let held = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key);
        let epoch = match held {
            Some(record) if !self.may_drop(slot, record) => return RecallVerdict::Held,
            Some(record) => {
                // No write is sent to a node that does not serve the slot. If no owner has a copy, this one is as old as its latest write.
                let is_served = self.slots.served.contains(slot);
                let version = record.version(shard.actors());
                let read =
                    if is_served { Hlc::MAX } else { record.look(shard.actors(), |held| held.newest().time) };
                if is_served || copies.is_empty() {
                    copies.push(OwnerCopy { owner: self.actor, read, version });
                }
                Some(record.stamp(shard.actors()).time)
            }
            None => {
                // An owner sends no entry for the version that this node had when it asked. If that entry has
                // been removed since, the owner must be asked again.
                let is_missing =
                    |pin: &mut Pin| copies.iter().any(|copy| pin.removed.contains(&copy.version));
                if self.pins.with(hash, is_missing) == Some(true) {
                    return RecallVerdict::Stale;
                }
                doubts.extend(self.doubts(&shard, slot, hash));
                let kept = |entry: &Entry| (entry.is_delta(), entry.stamp().time);
                match self.pins.with(hash, |pin| pin.unproven.as_ref().map(|it| kept(&it.merged))).flatten() {
                    // Only a delta has arrived. Its writer holds the rest of the key, or did a moment ago.
                    Some((true, _)) => return RecallVerdict::Stale,
                    kept => kept.map(|(_, epoch)| epoch),
                }
            }
        };
        let Some(epoch) = epoch.filter(|_| !copies.is_empty()) else {
            // An owner that has answered may still have older writes in flight to this node, which a new
            // epoch would reject. A recent write may be another node's recreation of the key, which must
            // merge with this node's.
            let is_missed = |doubt: &Doubt| {
                let is_recent = doubt.write.time.millis() + CONCURRENT_START_MS > evidence.until.millis();
                let has_answered =
                    |owner: &ActorId| *owner == self.actor || evidence.answered.contains(owner);
                !doubt.lacking.iter().all(|owner| is_recent && has_answered(owner))
            };
            let was_owed = || self.progress.doubt_from_debts(slot, hash).is_some();
            return if doubts.iter().any(is_missed) || was_owed() {
                RecallVerdict::StaleElsewhere
            } else {
                RecallVerdict::Absent
            };
        };
        let is_concurrent = |doubt: &Doubt| doubt.is_delta && doubt.write.time > evidence.until;
        doubts.retain(|doubt| !is_concurrent(doubt) && !doubt.is_resolved(epoch, &copies));
        if let Some(record) = held.filter(|_| !doubts.is_empty()) {
            record.read(shard.actors(), |state| Doubt::resolve_by_state(&mut doubts, state));
        } else if !doubts.is_empty() {
            self.pins.with(hash, |pin| {
                pin.unproven.iter().for_each(|it| Doubt::resolve_by_state(&mut doubts, &it.merged));
            });
        }
        if !doubts.is_empty() {
            tracing::trace!(?doubts, ?copies, "the copies of a key may be stale");
            doubts.retain(|doubt| evidence.copies.is_empty() || doubt.condemns(&copies));
            return match &doubts[..] {
                [] => RecallVerdict::Unproven,
                _ if doubts.iter().any(|doubt| self.is_overdue(doubt, &copies, evidence.until)) => {
                    RecallVerdict::Overdue
                }
                _ => RecallVerdict::Stale,
            };
        }
        self.admit_unproven(&mut shard, Located { slot, hash, key }, now_ms, |_| true);
        drop(shard);
        self.keep_within_limit();
        RecallVerdict::Held
    }

    /// Returns whether no confirmation will resolve a doubt soon: its write is old at `now`, and it needs a sync.
    fn is_overdue(&self, doubt: &Doubt, copies: &[OwnerCopy], now: Hlc) -> bool {
        doubt.write.time.millis() + CONFIRMATION_MS <= now.millis()
            && self.progress.needs_sync_to_resolve(doubt, copies)
    }

    /// Records that no owner had a pinned key when asked at `asked`, so a write may recreate the key from
    /// empty.
    pub(crate) fn note_absent(&self, key: &[u8], asked: Hlc, now_ms: u64) {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        // Accept the entry if another node has recreated the key since. A delta would be mistaken for the
        // complete key.
        let is_fresh_start = |entry: &Entry| !entry.is_delta() && self.is_started_since(key, entry, asked);
        self.admit_unproven(&mut shard, Located { slot, hash, key }, now_ms, is_fresh_start);
        shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD).unlist(hash);
        self.pins.with(hash, |pin| pin.absent_since = Some(asked));
    }

    /// Returns whether an entry may have recreated its key after `asked`. A late change to an earlier epoch has not.
    pub(in crate::replica::store::coherence) fn is_started_since(
        &self,
        key: &[u8],
        entry: &Entry,
        asked: Hlc,
    ) -> bool {
        entry.newest().time > asked && (entry.stamp().time > asked || entry.stamp() <= self.floor(key))
    }

    /// Records that a pinned key is absent at `now`, if that is certain without a recall. A write may then create
    /// the key even if its slot first evicts meanwhile.
    pub(crate) fn note_if_absent(&self, key: &[u8], now: Hlc) {
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        let is_absent = shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none();
        if is_absent && !self.may_be_elsewhere(&shard, slot, hash, key) {
            self.pins.with(hash, |pin| pin.absent_since = pin.absent_since.or(Some(now)));
        }
    }

    /// Evicts this node's copy of a key, which a recall has found to be stale.
    pub(crate) fn drop_stale(&self, key: &[u8]) {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        self.remove_record_if(&mut shard, slot, hash, LossCause::Stale, |record, _| record.key() == key);
        self.pins.with(hash, |pin| pin.unproven = None);
    }
}
