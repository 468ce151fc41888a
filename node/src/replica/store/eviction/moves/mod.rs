//! Protects the counters and collections in use while slots move.
//!
//! Confirmations are slow during a move, so a lost write soon becomes a debt, whose purges also drop current copies.
//! Keys in use are therefore evicted last, and a new owner [parks](parked) their entries until it can store the key.
//! A parked write casts the same doubts as an evicted one, but its debts are deferred.
//!
//! A new owner also applies the debts to other owners, because it may have copied from them. A debt spares the slots
//! whose fill ended before its writes, or before its creditor started.

mod parked;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc};

use crate::base::lock_order::Mutex;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::{ANY_WRITER, Debt, later};
use crate::replica::store::apply::Located;
use crate::replica::store::coherence::horizon::LossCause;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::Shard;
use crate::replica::store::{Actors, Delivery, SLOTS_PER_SHARD, Store, is_written_only_by};
use parked::ParkedKey;

/// A counter or collection is in use if it was written during the move, or within this time before it. The move may
/// slow its clients down, so their pauses say nothing.
const IN_USE_MS: u64 = 30_000;
/// The protection outlasts a move by this time, in which the former owners sync once more.
const MOVE_GRACE: Duration = Duration::from_secs(5);
/// In a move that does not end, a write is protected or parked for at most this time.
const PROTECTION_LIMIT: Duration = Duration::from_secs(900);
/// The parked entries may take this many bytes in addition to the memory limit, or 1/32 of that limit if it is more.
const PARKING_BYTES_MIN: usize = 4 << 20;
/// Maximum number of keys in use that are recalled together. A full node cannot evict them meanwhile.
const RECALLED_LIMIT: usize = 32;
/// Maximum number of restored writes that are remembered for all owners together. Further ones count as evicted.
const RESTORED_LIMIT: usize = 8192;

/// The store's knowledge of the current move.
#[derive(Default)]
pub(in crate::replica::store) struct Moves {
    /// The bits of the local time at the latest update, or zero if no keys are protected.
    clock: AtomicU64,
    /// The earliest time, in milliseconds, of a write whose key is in use.
    in_use_since_ms: AtomicU64,
    has_parked: AtomicBool,
    /// A key is added or removed only under its shard's lock.
    parking: Mutex<Parking>,
}

#[derive(Default)]
struct Parking {
    protected_until: Hlc,
    /// The slots that this node gains in the move.
    gained: Option<SlotSet>,
    keys: BTreeMap<Position, ParkedKey>,
    bytes: usize,
    /// The times of this node's parked writes that are stored again, for each owner that may lack them. A running
    /// repair may have passed their keys while they were absent.
    restored: BTreeMap<(ActorId, Position), Hlc>,
}

impl Parking {
    fn is_gained(&self, slot: u16) -> bool {
        self.gained.as_ref().is_some_and(|gained| gained.contains(slot))
    }

    fn remove(&mut self, at: Position) {
        self.bytes -= self.keys.remove(&at).map_or(0, |parked| parked.bytes());
    }
}

impl Moves {
    fn clock(&self) -> Hlc {
        Hlc::from_bits(self.clock.load(Relaxed))
    }

    /// Returns whether keys are protected, and one that was last `written` then is in use.
    fn protects(&self, written: impl FnOnce() -> Hlc) -> bool {
        self.clock() > Hlc::ZERO && written().millis() >= self.in_use_since_ms.load(Relaxed)
    }

    fn add(&self, at: Position, entry: &Entry, writer: ActorId, room: usize, now_ms: u64) -> bool {
        let parking = &mut *self.parking.lock();
        // Keys that are written only once must leave room for the further writes of busy ones.
        let reserved = if parking.keys.contains_key(&at) { 0 } else { room / 8 };
        if parking.bytes + entry.payload_bytes() + reserved > room {
            return false;
        }
        self.has_parked.store(true, Relaxed);
        let parked =
            parking.keys.entry(at).or_insert_with(|| ParkedKey::new(self.clock().max(entry.newest().time)));
        parking.bytes -= parked.bytes();
        let is_added = parked.add(entry, writer, now_ms);
        parking.bytes += parked.bytes();
        is_added
    }

    fn distrust_deltas(&self, at: Position) {
        if self.has_parked.load(Relaxed)
            && let Some(parked) = self.parking.lock().keys.get_mut(&at)
        {
            parked.distrust_deltas();
        }
    }
}

fn position_of(at: Located<'_>) -> Position {
    Position { slot: at.slot as u16, hash: at.hash }
}

impl Store {
    pub(crate) fn move_protection(&self) -> MoveProtection<'_> {
        MoveProtection { store: self, moves: &self.memory.moves }
    }
}

/// Protects and parks the keys of a store while slots move.
pub(crate) struct MoveProtection<'a> {
    store: &'a Store,
    moves: &'a Moves,
}

impl MoveProtection<'_> {
    /// Sets whether any node is copying slots, and which ones this node has gained. `clock` is the local time.
    pub(crate) fn follow_move(&self, is_moving: bool, gained: &SlotSet, clock: Hlc) {
        let mut parking = self.moves.parking.lock();
        if is_moving && self.store.has_evicted_keys() {
            parking.protected_until = later(clock, MOVE_GRACE);
        }
        let is_protecting =
            self.store.is_eviction_enabled() && (is_moving || clock < parking.protected_until);
        parking.gained = is_protecting.then(|| gained.clone());
        // A node that has just started has no time yet.
        let has_begun = self.moves.clock().millis() > 0;
        let age_limit_ms = if has_begun { PROTECTION_LIMIT.as_millis() as u64 } else { IN_USE_MS };
        self.moves.in_use_since_ms.fetch_max(clock.millis().saturating_sub(age_limit_ms), Relaxed);
        self.moves.clock.store(if is_protecting { clock.bits() } else { 0 }, Relaxed);
    }

    /// Keeps the protection from outlasting the move that was last followed.
    pub(crate) fn cancel_move_grace(&self) {
        self.moves.parking.lock().protected_until = Hlc::ZERO;
    }

    /// Returns whether slots are moving or have just moved, without an outage.
    pub(crate) fn is_protecting_keys(&self) -> bool {
        self.moves.clock() > Hlc::ZERO
    }

    /// Returns whether slots are moving, and a record is a counter or collection in use.
    pub(super) fn is_protected(&self, record: &Record, actors: &Actors) -> bool {
        self.moves.protects(|| record.newest(actors).time)
            && record.with_writes(actors, |entry, _| entry.contents().is_some()) == Some(true)
    }

    /// Handles an entry that this node cannot store, and recalls its key if that is in use. Returns whether the entry
    /// was parked. The key's shard must be locked.
    pub(in crate::replica::store) fn park(
        &self,
        at: Located<'_>,
        entry: &Entry,
        writer: ActorId,
        now_ms: u64,
    ) -> bool {
        let moves = self.moves;
        // A writer may learn before this node that it gains the slot.
        let is_held = self.store.slots.held.contains(at.slot);
        let is_early = !is_held && entry.is_delta();
        let is_wanted = (is_early || is_held && moves.protects(|| entry.newest().time))
            && entry.contents().is_some()
            && self.store.may_evict(at.key, || entry.expiry().at_ms.is_some());
        if self.store.slots.served.contains(at.slot) {
            let queue_recall = || self.store.hints.note_missed_within(at.key, RECALLED_LIMIT);
            if is_wanted {
                queue_recall();
            } else if entry.is_delta() && self.store.evicts_any() {
                // The other policies ignore use, and would evict the key again at once.
                self.store.hints.repeated_writes.lock().handle_write(at.hash, now_ms, queue_recall);
            }
        }
        let is_gained = || moves.parking.lock().is_gained(at.slot as u16);
        let room = PARKING_BYTES_MIN.max(self.store.memory.limit().map_or(0, |bytes| bytes as usize / 32));
        let is_parked =
            is_wanted && (is_early || is_gained()) && moves.add(position_of(at), entry, writer, room, now_ms);
        if !is_parked {
            moves.distrust_deltas(position_of(at));
        }
        is_parked
    }

    /// Like [`park`](Self::park), for a record that leaves memory.
    pub(in crate::replica::store) fn park_lost(
        &self,
        at: Located<'_>,
        record: &Record,
        actors: &Actors,
        cause: LossCause,
    ) -> bool {
        let moves = self.moves;
        moves.distrust_deltas(position_of(at));
        cause == LossCause::Stale
            && self.is_protected(record, actors)
            && record.read(actors, |entry| self.park(at, entry, ANY_WRITER, moves.clock().millis()))
    }

    /// Adds the parked deltas to an owner's copy of an absent key, if it then accounts for all parked entries. The copy
    /// takes their place, so the caller must store it or record its loss.
    pub(in crate::replica::store) fn complete_copy(
        &self,
        shard: &mut Shard,
        at: Located<'_>,
        copy: &mut Entry,
        brought: Delivery,
        now_ms: u64,
    ) {
        let position = position_of(at);
        if !self.moves.has_parked.load(Relaxed) || copy.is_delta() || copy.is_patch() {
            return;
        }
        let (Delivery::BySync(sender) | Delivery::ByReplication(sender)) = brought else {
            return self.moves.distrust_deltas(position);
        };
        let is_absent = shard.slot(at.slot % SLOTS_PER_SHARD).find(at.hash, at.key).is_none();
        if !is_absent || !self.store.progress.covers_copy(sender.actor, position.slot, sender.read) {
            return self.moves.distrust_deltas(position);
        }

        let mut parking = self.moves.parking.lock();
        let Some(parked) = parking.keys.get_mut(&position) else { return };
        // A removal leaves no trace of its writer, and must not count as confirmed with the sender's writes.
        let hides_writer = |completed: &Entry| {
            matches!(brought, Delivery::ByReplication(_))
                && is_written_only_by(completed, sender.actor)
                && parked.has_deltas_of_others(sender.actor)
        };
        let Some(completed) = parked.complete(copy, now_ms).filter(|entry| !hides_writer(entry)) else {
            return parked.distrust_deltas();
        };
        *copy = completed;
        drop(parking);
        self.note_restored(shard, position);
    }

    /// Ends the parking of a key whose parked writes are not lost after all.
    fn note_restored(&self, shard: &mut Shard, at: Position) {
        let written = shard.recent.latest_parked(at.hash, self.store.actor);
        let unconfirmed =
            written.map(|time| (time, self.store.progress.owners_lacking(at.slot, self.store.actor, time)));
        let mut parking = self.moves.parking.lock();
        if let Some((time, owners)) = unconfirmed {
            if parking.restored.len() + owners.len() <= RESTORED_LIMIT {
                parking.restored.extend(owners.into_iter().map(|owner| ((owner, at), time)));
            } else {
                shard.recent.unpark(at.hash, |writer, _| writer == self.store.actor);
            }
        }
        parking.remove(at);
        shard.recent.retract_parked(at.hash);
    }

    /// Applies a purge to the parked deltas. The write that this node has missed may have deleted them.
    pub(crate) fn purge_parked(&self, debt: &Debt) {
        let mut parking = self.moves.parking.lock();
        let named = parking.keys.iter_mut().filter(|(at, _)| debt.keys.get(at.hash).is_some());
        named.for_each(|(_, parked)| parked.distrust_deltas());
    }

    /// Makes this node's parked writes count as evicted if `owner` may lack them. Call this when a repair has to make up
    /// for that owner's log: the repair cannot send them, but its end would confirm them.
    ///
    /// Returns the keys of such writes that are stored again. The caller must send them.
    pub(crate) fn unpark_own_writes(&self, owner: ActorId) -> Vec<Bytes> {
        let unpark = |shard: &mut Shard, at: Position| {
            shard.recent.unpark(at.hash, |writer, time| {
                writer == self.store.actor && self.may_lack_own(owner, at, time)
            });
        };
        for at in self.parked_keys() {
            unpark(&mut self.store.shard(usize::from(at.slot)), at);
        }

        let mut restored: Vec<Position> = Vec::new();
        self.moves.parking.lock().restored.retain(|(lacking, at), _| {
            restored.extend((*lacking == owner).then_some(*at));
            *lacking != owner
        });
        let mut keys = Vec::new();
        for at in restored {
            let slot = usize::from(at.slot);
            let mut shard = self.store.shard(slot);
            // The key may just have been parked again.
            unpark(&mut shard, at);
            let records = shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.store.digest_key, at.hash);
            keys.extend(records.map(|record| Bytes::copy_from_slice(record.key())));
        }
        keys
    }

    fn may_lack_own(&self, owner: ActorId, at: Position, time: Hlc) -> bool {
        self.store.progress.owners_lacking(at.slot, self.store.actor, time).contains(&owner)
    }

    /// Stops tracking a formerly parked write for each owner that has confirmed it.
    fn review_restored(&self) {
        let parking = &self.moves.parking;
        let mut confirmed = parking.lock().restored.clone();
        confirmed.retain(|(owner, at), time| !self.may_lack_own(*owner, *at, *time));
        parking.lock().restored.retain(|write, time| confirmed.get(write).copied() != Some(*time));
    }

    /// Returns the keys whose parked entries wait for a copy.
    pub(crate) fn parked_keys(&self) -> Vec<Position> {
        self.moves.parking.lock().keys.keys().copied().collect()
    }

    /// Ends the parking of the keys that were stored in another way, or that have waited too long.
    pub(crate) fn review_parked(&self, clock: Hlc, now_ms: u64) {
        for at in self.parked_keys() {
            let slot = usize::from(at.slot);
            let mut shard = self.store.shard(slot);
            let mut parking = self.moves.parking.lock();
            let Some(parked) = parking.keys.get(&at) else { continue };
            let may_wait = parking.is_gained(at.slot) && clock < later(parked.since, PROTECTION_LIMIT)
                || !self.store.slots.held.contains(slot) && clock < later(parked.since, MOVE_GRACE);
            let held = shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.store.digest_key, at.hash).next();
            let is_stored =
                held.map(|record| record.read(shard.actors(), |state| parked.is_within(state, now_ms)));
            match is_stored {
                None if may_wait => {}
                // This foreign copy lacks the parked writes. They keep waiting, because the holders may still confirm them.
                Some(false) if may_wait && !self.store.slots.held.contains(slot) => {}
                Some(true) => {
                    drop(parking);
                    self.note_restored(&mut shard, at);
                }
                None | Some(false) => {
                    shard.recent.unpark(at.hash, |_, _| true);
                    parking.remove(at);
                }
            }
        }
        self.review_restored();
        let parking = self.moves.parking.lock();
        self.moves.has_parked.store(!parking.keys.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests;
