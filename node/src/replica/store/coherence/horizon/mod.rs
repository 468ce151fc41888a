//! Handles the loss of an entry: its slot gets a horizon, and a copy of its key is accepted only if it is
//! provably not older.
//!
//! An entry of an epoch above the horizon replaces whatever was lost. Any other copy must resolve the key's [doubts](Doubt).

use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc, WriteSet};
use smallvec::SmallVec;

use super::pins::Pin;
use crate::base::database::{JOURNAL, database_of};
use crate::replica::progress::{Doubt, EvictedWrite, Loss, OwnerCopy, RecallAnswers, RecallVerdict};
use crate::replica::store::apply::Located;
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::eviction::access::may_have_been_used;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{EvictionPolicy, SLOTS_PER_SHARD, Store};

/// Two nodes that recreate a key within this time cannot be expected to know of each other's write.
const CONCURRENT_START_MS: u64 = 1_000;
/// A write is confirmed within this time, unless a repair must come first.
const CONFIRMATION_MS: u64 = 750;
/// Maximum size of the listed writes in the doubts that a peer is sent about one key.
const REPORTED_BYTES_LIMIT: usize = 8 << 20;

/// Why an entry leaves memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum LossCause {
    /// Its memory is needed. The flag says whether its latest change is still queued for a peer.
    Memory(bool),
    /// It is a foreign copy that only disconnected owners lack.
    Delivered,
    /// It may be stale.
    Stale,
}

impl LossCause {
    fn is_queued(self) -> bool {
        matches!(self, Self::Memory(true) | Self::Delivered)
    }
}

impl Store {
    /// Returns whether any node is known to have evicted anything. Until then no key can be missing because
    /// of eviction. Takes no lock.
    pub(crate) fn has_evicted_keys(&self) -> bool {
        self.memory.has_evicted_keys.load(Relaxed)
    }

    /// Records that a peer has evicted something. The caller must hold no shard.
    pub(crate) fn note_evictions(&self) {
        if !self.has_evicted_keys() {
            // From now on, only debts keep removed keys away.
            self.adopt_deferred_debts(self.memory.hooks.get().map_or(Hlc::ZERO, |hooks| (hooks.clock)()));
            self.set_evicted();
        }
    }

    fn set_evicted(&self) {
        if !self.has_evicted_keys() {
            self.memory.note_limit_near();
            self.memory.has_evicted_keys.store(true, Relaxed);
        }
    }

    /// Whether a key must be recalled before a write that depends on it: it is absent here, and a peer or the disk may hold it.
    pub(crate) fn may_be_evicted(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        self.lacks(&self.shard(slot), slot, hash, key)
    }

    /// Like `may_be_evicted`, for a request that has not pinned the key. It ignores another request's finding
    /// that the key is absent, which may not last.
    pub(crate) fn needs_recall(&self, key: &[u8]) -> bool {
        let (slot, hash) = self.locate(key);
        self.may_be_elsewhere(&self.shard(slot), slot, hash, key)
    }

    pub(in crate::replica::store) fn lacks(&self, shard: &Shard, slot: usize, hash: u64, key: &[u8]) -> bool {
        self.may_be_elsewhere(shard, slot, hash, key)
            && self.pins.with(hash, |pin| pin.absent_since.is_some()) != Some(true)
    }

    fn may_be_elsewhere(&self, shard: &Shard, slot: usize, hash: u64, key: &[u8]) -> bool {
        let here = shard.slot(slot % SLOTS_PER_SHARD);
        let is_served = self.slots.served.contains(slot);
        let may_be_elsewhere = || {
            !is_served
                || here.on_disk(hash).is_some()
                || !self.memory.is_alone.load(Relaxed)
                    && self.has_horizon(shard, slot, key)
                    && self.may_have_lost(shard, slot, hash)
        };
        (self.has_evicted_keys() || !is_served) && here.find(hash, key).is_none() && may_be_elsewhere()
    }

    /// Whether this node may have lost an entry of this key.
    pub(in crate::replica::store) fn has_horizon(&self, shard: &Shard, slot: usize, key: &[u8]) -> bool {
        shard.recent.horizon(slot) > Hlc::ZERO && self.may_evict(key, || true)
    }

    /// Returns whether this node's limits and policy allow it to evict a key. `expires` returns whether its
    /// entry has an expiry.
    pub(in crate::replica::store) fn may_evict(&self, key: &[u8], expires: impl FnOnce() -> bool) -> bool {
        let by_policy = || match self.memory.policy {
            _ if self.memory.limit().is_none() => false,
            EvictionPolicy::NoEviction => false,
            EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLfu => true,
            EvictionPolicy::VolatileTtl => expires(),
        };
        let has_share = || self.memory.hooks.get().is_some_and(|hooks| (hooks.has_share)(key));
        database_of(key) != JOURNAL && (by_policy() || self.memory.has_shares.load(Relaxed) && has_share())
    }

    /// Returns whether a position has a value that nodes with these settings never evict, although they evict others.
    pub(crate) fn is_exempt_from_eviction(&self, at: Position) -> bool {
        let is_exempt =
            |record: &Record| record.is_live() && !self.may_evict(record.key(), || record.has_expiry());
        self.is_eviction_enabled() && self.record_at(at, |record, _| is_exempt(record)) == Some(true)
    }

    /// Returns whether this node may have lost any entry of a slot.
    pub(crate) fn may_have_evicted_in(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        self.is_eviction_enabled() && self.shard(slot).recent.horizon(slot) > Hlc::ZERO
    }

    /// Whether a key is absent here, and an entry of this epoch or a later one may have been evicted.
    pub(crate) fn may_have_evicted_since(&self, key: &[u8], epoch: Hlc) -> bool {
        if !self.has_evicted_keys() {
            return false;
        }
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        shard.recent.horizon(slot) >= epoch.max(Hlc::from_bits(1))
            && shard.slot(slot % SLOTS_PER_SHARD).find(hash, key).is_none()
    }

    /// Returns whether a write to this specific key after `time` may have been evicted or purged on this
    /// node.
    pub(crate) fn may_have_evicted_after(&self, key: &[u8], time: Hlc) -> bool {
        if !self.has_evicted_keys() {
            return false;
        }
        let (slot, hash) = self.locate(key);
        let shard = self.shard(slot);
        shard.recent.may_have_evicted_after(slot, hash, time)
            || self.progress.doubt_from_debts(slot, hash).is_some_and(|doubt| doubt.write.time > time)
    }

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
    pub(super) fn is_started_since(&self, key: &[u8], entry: &Entry, asked: Hlc) -> bool {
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

    /// Returns whether this node's limits and policy could soon make it evict a key.
    pub(crate) fn is_evictable(&self, key: &[u8]) -> bool {
        self.memory.is_limit_near() && self.may_evict(key, || true)
    }

    /// Evicts this node's copy of a key, which a recall has found to be stale.
    pub(crate) fn drop_stale(&self, key: &[u8]) {
        let (slot, hash) = self.locate(key);
        let mut shard = self.lock(slot / SLOTS_PER_SHARD);
        self.remove_record_if(&mut shard, slot, hash, LossCause::Stale, |record, _| record.key() == key);
        self.pins.with(hash, |pin| pin.unproven = None);
    }

    pub(in crate::replica::store) fn may_drop(&self, slot: usize, record: &Record) -> bool {
        let is_foreign = !self.slots.held.contains(slot) && database_of(record.key()) != JOURNAL;
        is_foreign || self.may_evict(record.key(), || record.has_expiry())
    }

    /// Removes the record with this hash from memory if `may_go` allows it. Returns whether it did.
    pub(in crate::replica::store) fn remove_record_if(
        &self,
        shard: &mut Shard,
        slot: usize,
        hash: u64,
        cause: LossCause,
        may_go: impl Fn(&Record, &crate::replica::store::Actors) -> bool,
    ) -> bool {
        let mut open = shard.slot_mut(&self.digest_key, slot % SLOTS_PER_SHARD);
        let Some(record) = open.take(hash, may_go) else { return false };
        let disk = self
            .disk()
            .filter(|_| cause != LossCause::Stale && record.is_live() && self.slots.held.contains(slot));
        if let Some(disk) = disk {
            let entry = record.to_entry(open.actors);
            let was_used = may_have_been_used(self.memory.policy, record.access());
            disk.offer(record.key(), hash, &entry, was_used, &self.invalidations);
            open.list(OnDisk::new(hash, &entry, database_of(record.key())));
        }
        open.record_ghost(hash);
        drop(open);
        self.note_lost(shard, slot, hash, &record, cause);
        self.note_lost_replacement(shard, slot, hash, &record);
        if self.slots.is_former(slot) && !self.may_evict(record.key(), || record.has_expiry()) {
            // Any node may drop a foreign copy, whatever its policy. The key must not count as removed.
            self.progress.forget_merged(slot as u16);
        }
        self.compared.forget(hash);
        self.pins.with(hash, |pin| {
            pin.absent_since = None;
            pin.note_removed(record.version(shard.actors()));
        });
        if record.is_live() {
            self.memory.hooks.get().into_iter().for_each(|hooks| (hooks.evicted)(record.key()));
            self.memory.evicted.fetch_add(1, Relaxed);
        }
        if let Some(observer) = &self.observer {
            let is_queued = cause.is_queued();
            record.read(shard.actors(), |entry| observer.evicted(&self.node, record.key(), entry, is_queued));
        }
        true
    }

    /// Raises the horizon, and remembers the writes in a record until every owner has confirmed them.
    fn note_lost(&self, shard: &mut Shard, slot: usize, hash: u64, record: &Record, cause: LossCause) {
        let stamp = record.stamp(shard.actors());
        let floor = self.floor_time();
        let is_queued = cause.is_queued();
        let is_foreign = !self.slots.held.contains(slot);
        let may_be_undelivered = cause != LossCause::Delivered && is_foreign;
        let contributed = record.with_writes(shard.actors(), |entry, last_writes| {
            self.note_contributions(entry);
            if let Some(contents) = entry.contents().filter(|_| may_be_undelivered) {
                self.note_undelivered(contents.last_of(self.actor));
            }
            // Only a write above the floor, or one that is still queued, is remembered.
            let is_recent = is_queued || entry.newest().time > floor;
            let writes = if is_recent { entry.write_set() } else { WriteSet::UNKNOWN };
            (writes, entry.newest(), last_writes.of(entry).collect::<SmallVec<_, 4>>())
        });
        let (writes, newest, last_writes) = contributed.unwrap_or_else(|| {
            (WriteSet::of_register(stamp), stamp, SmallVec::inline([(stamp.writer(), stamp.time)]))
        });
        self.set_evicted();
        // Contributions outlive any epoch that is earlier than they are, so only a later one replaces them.
        shard.recent.raise_horizon(slot, newest.time);
        self.recall_filter.note_lost(hash);
        // Without other owners there is no confirmation to wait for.
        let is_settled = !is_queued && self.memory.is_alone.load(Relaxed);
        let at = Located { slot, hash, key: record.key() };
        let is_parked = self.move_protection().park_lost(at, record, shard.actors(), cause);
        let mut remember = |(writer, time): (ActorId, Hlc)| {
            if is_settled {
                shard.recent.forget(time);
            } else if time > floor {
                let write = EvictedWrite { time, writes: writes.clone() };
                // No other node answers for this node's own writes, unless the former owners still serve the slot.
                let is_parked = is_parked && (writer != self.actor || !self.slots.served.contains(slot));
                let loss = Loss { is_delta: false, is_parked, is_foreign, newest: newest.time };
                shard.recent.push(slot, hash, writer, write, loss);
            }
        };
        last_writes.into_iter().for_each(&mut remember);
        // A loaded value is stamped with the start of its load, which may be confirmed already.
        if let Some(hooks) = self.memory.hooks.get().filter(|_| is_queued && stamp.writer() == self.actor) {
            remember((self.actor, stamp.time.max((hooks.clock)())));
        }
        self.memory.note_recent();
    }

    /// Remembers the writers whose writes the epoch of a lost tombstone, counter or collection had replaced. Such a
    /// write may still be on its way to a slow owner, where it would join a fresh start of the key.
    fn note_lost_replacement(&self, shard: &mut Shard, slot: usize, hash: u64, record: &Record) {
        // The replaced writes are older than the epoch, so a purge for them spares every copy of that epoch.
        let stamp = record.stamp(shard.actors());
        let time = Hlc::from_bits(stamp.time.bits().saturating_sub(1));
        if time <= self.floor_time() || record.is_live_register() || self.memory.is_alone.load(Relaxed) {
            return;
        }
        let mut writers: SmallVec<_, 4> =
            record.read(shard.actors(), |entry| entry.seen().iter().map(|dot| dot.actor).collect());
        writers.retain(|writer| {
            // A writer that has gone would never confirm that time.
            *writer != stamp.actor && (*writer == self.actor || self.progress.is_connected(*writer))
        });
        let loss =
            Loss { is_foreign: !self.slots.held.contains(slot), newest: stamp.time, ..Loss::default() };
        for writer in writers {
            shard.recent.push(
                slot,
                hash,
                writer,
                EvictedWrite { time, writes: WriteSet::of_register(stamp) },
                loss,
            );
            self.memory.note_recent();
        }
    }

    /// Records this node's contributions to a lost entry, so that its later contributions do not continue
    /// them.
    pub(in crate::replica::store) fn note_contributions(&self, entry: &Entry) {
        if let Some(contents) = entry.contents() {
            self.memory.contributed_until.fetch_max(contents.last_of(self.actor), Relaxed);
        }
    }

    /// Returns the latest contribution by this node that it may have evicted.
    pub(crate) fn contributed_until(&self) -> u64 {
        self.memory.contributed_until.load(Relaxed)
    }
}

#[cfg(test)]
mod tests;
