//! A shard's record of its evictions: each evicted write for a second or two, and a horizon for each slot.

use std::collections::{BTreeMap, VecDeque};

use rumour_crdt::{ActorId, Hlc};

use super::debts::Debts;
use super::doubt::Doubt;
use super::evicted_write::EvictedWrite;
use crate::cluster::slot::SLOTS_PER_SHARD;
use crate::replica::progress::confirmations::Confirmations;

/// How long an evicted write waits for its confirmation before a connected owner is owed a purge.
const PATIENCE_MS: u64 = 2_000;
/// How long a confirmed write is remembered. A copy that takes longer to arrive is checked against the
/// shard-wide `forgotten` time.
const RETENTION_MS: u64 = 1_000;
/// Limits the eviction records of all 256 shards to 30 MB in total.
const WAITING_BYTES_LIMIT: usize = 1024 * size_of::<Eviction>();
const SETTLED_LIMIT: usize = 256;
/// Number of recent evictions that are searched for an eviction of the same key to merge with.
const COALESCED: usize = 4;

/// One writer's latest write in an evicted entry.
#[derive(Debug, Clone)]
struct Eviction {
    hash: u64,
    writer: ActorId,
    write: EvictedWrite,
    /// The local time of the first review, or the time when the eviction was settled. Zero until the first
    /// review.
    at: Hlc,
    slot: u16,
    loss: Loss,
}

impl Eviction {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.write.writes.heap_bytes()
    }
}

/// How a write has left the store, or was kept out of it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Loss {
    pub(crate) is_delta: bool,
    /// Whether the store keeps the entry aside until a copy of its key arrives. Such a write must later be
    /// [retracted](RecentEvictions::retract_parked) or [unparked](RecentEvictions::unpark).
    pub(crate) is_parked: bool,
    /// Whether this node did not hold the slot when it lost the write, and has not gained it since.
    pub(crate) is_foreign: bool,
    /// The time of the entry's latest write. The time that must be confirmed can be later.
    pub(crate) newest: Hlc,
}

/// The evictions of one shard.
#[derive(Debug)]
pub(crate) struct RecentEvictions {
    /// The highest evicted epoch of each slot. Zero if the slot has evicted nothing.
    horizons: [Hlc; SLOTS_PER_SHARD],
    waiting: Queue,
    /// Writes for which every owner has either sent a confirmation or is owed a purge.
    settled: Queue,
    /// The latest settlement time among the writes that are no longer remembered.
    forgotten: Hlc,
}

/// Evictions in their order.
#[derive(Debug, Default)]
struct Queue {
    items: VecDeque<Eviction>,
    /// The tag of each item. A lookup reads these instead of the items, which take forty times the memory.
    tags: VecDeque<u16>,
}

impl Queue {
    fn push(&mut self, eviction: Eviction) {
        self.tags.push_back(tag(eviction.hash));
        self.items.push_back(eviction);
    }

    fn pop(&mut self) {
        self.tags.pop_front();
        self.items.pop_front();
    }

    fn retain(&mut self, mut keeps: impl FnMut(&mut Eviction) -> bool) {
        self.tags.clear();
        self.items.retain_mut(|eviction| {
            let is_kept = keeps(eviction);
            self.tags.extend(is_kept.then(|| tag(eviction.hash)));
            is_kept
        });
    }

    fn bytes(&self, counts: impl Fn(&Eviction) -> bool) -> usize {
        self.items.iter().filter(|one| counts(one)).map(Eviction::bytes).sum()
    }

    /// Leaves one record for each writer's parked writes to a key.
    fn merge_parked(&mut self) {
        let mut merged = BTreeMap::new();
        for one in self.items.iter().filter(|one| one.loss.is_parked) {
            let (write, is_foreign) =
                merged.entry((one.hash, one.writer)).or_insert_with(|| (one.write.clone(), true));
            write.merge(&one.write);
            *is_foreign &= one.loss.is_foreign;
        }
        self.retain(|one| {
            if !one.loss.is_parked {
                return true;
            }
            let Some((write, is_foreign)) = merged.remove(&(one.hash, one.writer)) else { return false };
            // The record now also stands for writes before its time.
            one.loss = Loss { is_delta: false, is_foreign, ..one.loss };
            one.write = write;
            true
        });
    }

    /// Returns the evictions of one key.
    fn of(&self, hash: u64) -> impl Iterator<Item = &Eviction> {
        // Most keys have none, which `contains` shows with vector instructions.
        let searched = if self.tags.contains(&tag(hash)) { self.tags.len() } else { 0 };
        let tagged = self.tags.range(..searched).enumerate().filter(move |(_, other)| **other == tag(hash));
        tagged.map(|(index, _)| &self.items[index]).filter(move |eviction| eviction.hash == hash)
    }
}

/// One pass over the evictions of all shards.
pub(crate) struct Review<'a> {
    pub(crate) confirmations: &'a Confirmations,
    pub(crate) debts: &'a mut Debts,
    pub(crate) clock: Hlc,
    /// An owner that is immediately owed a purge for the evictions reviewed up to this time.
    pub(crate) due: Option<(ActorId, Hlc)>,
    /// The writers seen in this pass, each with the time up to which all owners have its writes, and whether
    /// any of its writes is still waiting.
    pub(crate) writers: &'a mut Vec<(ActorId, Hlc, bool)>,
}

impl Default for RecentEvictions {
    fn default() -> Self {
        Self {
            horizons: [Hlc::ZERO; SLOTS_PER_SHARD],
            waiting: Default::default(),
            settled: Default::default(),
            forgotten: Hlc::ZERO,
        }
    }
}

impl RecentEvictions {
    pub(crate) fn horizon(&self, slot: usize) -> Hlc {
        self.horizons[slot % SLOTS_PER_SHARD]
    }

    /// Records that the slot may have lost entries up to this epoch.
    pub(crate) fn raise_horizon(&mut self, slot: usize, epoch: Hlc) {
        let horizon = &mut self.horizons[slot % SLOTS_PER_SHARD];
        // Counters and collections begin at epoch zero, but a zero horizon means that nothing was evicted.
        *horizon = (*horizon).max(epoch).max(Hlc::from_bits(1));
    }

    pub(crate) fn clear_horizon(&mut self, slot: usize) {
        self.horizons[slot % SLOTS_PER_SHARD] = Hlc::ZERO;
    }

    pub(crate) fn push(&mut self, slot: usize, hash: u64, writer: ActorId, write: EvictedWrite, loss: Loss) {
        // The deltas of a hot key that is absent here arrive back to back, so merge them into one record.
        let mut unreviewed =
            self.waiting.items.iter_mut().rev().take(COALESCED).take_while(|one| one.at == Hlc::ZERO);
        match unreviewed
            .find(|one| (one.hash, one.writer, one.loss.is_parked) == (hash, writer, loss.is_parked))
        {
            Some(earlier) => {
                earlier.write.merge(&write);
                earlier.loss.is_delta &= loss.is_delta;
                earlier.loss.is_foreign &= loss.is_foreign;
                earlier.loss.newest = earlier.loss.newest.max(loss.newest);
            }
            None => {
                self.waiting.push(Eviction { hash, writer, write, at: Hlc::ZERO, slot: slot as u16, loss });
            }
        }
    }

    /// Returns the time of a writer's latest parked write to a key, if that still waits for its confirmation.
    pub(crate) fn latest_parked(&self, hash: u64, writer: ActorId) -> Option<Hlc> {
        let parked = self.waiting.of(hash).filter(|one| one.loss.is_parked && one.writer == writer);
        parked.map(|one| one.write.time).max()
    }

    /// Forgets the parked writes of a key, because they are not lost after all.
    pub(crate) fn retract_parked(&mut self, hash: u64) {
        for queue in [&mut self.waiting, &mut self.settled] {
            queue.retain(|one| one.hash != hash || !one.loss.is_parked);
        }
    }

    /// Makes the parked writes of a key count as evicted if they are lost, given their writer and time.
    pub(crate) fn unpark(&mut self, hash: u64, is_lost: impl Fn(ActorId, Hlc) -> bool) {
        let all = self.waiting.items.iter_mut().chain(&mut self.settled.items);
        for one in all.filter(|one| one.hash == hash && is_lost(one.writer, one.write.time)) {
            one.loss.is_parked = false;
        }
    }

    /// Makes this node answer for the writes to the slots that it has gained, because other nodes rely on it now.
    pub(crate) fn adopt_foreign(&mut self, is_held: impl Fn(usize) -> bool) {
        for one in self.waiting.items.iter_mut().filter(|one| one.loss.is_foreign) {
            one.loss.is_foreign = !is_held(usize::from(one.slot));
        }
    }

    /// Records the settlement time of a write that is not remembered individually.
    pub(crate) fn forget(&mut self, settled: Hlc) {
        self.forgotten = self.forgotten.max(settled);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.items.is_empty() && self.settled.items.is_empty()
    }

    /// Settles confirmed writes, and turns writes that have waited too long into debts.
    pub(crate) fn review(&mut self, review: &mut Review<'_>) {
        let clock = review.clock;
        // A few busy keys can fill the queue during a long move. Their debts would reset them, so they give way last.
        if self.waiting.bytes(|_| true) > WAITING_BYTES_LIMIT {
            self.waiting.merge_parked();
        }
        let mut parked_excess =
            self.waiting.bytes(|one| one.loss.is_parked).saturating_sub(WAITING_BYTES_LIMIT);
        let mut other_excess =
            self.waiting.bytes(|_| true).saturating_sub(WAITING_BYTES_LIMIT + parked_excess);
        self.waiting.retain(|eviction| {
            if eviction.at == Hlc::ZERO {
                eviction.at = clock;
            }
            // A repair that has missed the key would otherwise count as delivering a lost writer's delta.
            if eviction.loss.is_parked && eviction.loss.is_delta {
                eviction.loss.is_parked = review.confirmations.answers_for_writes(eviction.writer);
            }
            let excess = if eviction.loss.is_parked { &mut parked_excess } else { &mut other_excess };
            let is_overdue = *excess > 0 || clock.millis() >= eviction.at.millis() + PATIENCE_MS;
            let is_deferred = *excess == 0 && review.may_defer(eviction);
            *excess = excess.saturating_sub(eviction.bytes());
            let waits = review.must_wait(eviction, is_overdue, is_deferred);
            if !waits {
                // The write may have arrived after the review read the clock. Only a copy that was read after
                // the write contains it.
                let at = clock.max(eviction.write.time);
                // Every such copy resolves the doubt, so the list of the writes can go.
                self.settled.push(Eviction { at, write: eviction.write.by_version(), ..*eviction });
            }
            waits
        });
        while let Some(oldest) = self.settled.items.front()
            && (self.settled.items.len() > SETTLED_LIMIT
                || clock.millis() >= oldest.at.millis() + RETENTION_MS)
        {
            self.forget(oldest.at);
            self.settled.pop();
        }
        if self.is_empty() {
            self.waiting = Default::default();
            self.settled = Default::default();
        }
    }

    /// Returns the reasons, other than debts, why copies of a key may be stale.
    pub(crate) fn doubts(&self, slot: usize, hash: u64, confirmations: &Confirmations) -> Vec<Doubt> {
        let write = EvictedWrite::until(self.horizon(slot));
        let mut doubts =
            vec![Doubt::new(write, Vec::new(), self.forgotten.max(confirmations.floor_adopted()))];
        for one in self.settled.of(hash) {
            doubts.push(Doubt {
                is_delta: one.loss.is_delta,
                ..Doubt::new(one.write.clone(), Vec::new(), one.at)
            });
        }
        for one in self.waiting.of(hash) {
            let lacking = confirmations.lacking(one.slot, one.writer, one.write.time).collect();
            // Even the writer's copies contain the write only if they were read after it.
            let settled = confirmations.updated().max(one.write.time);
            doubts.push(Doubt { write: one.write.clone(), lacking, settled, is_delta: one.loss.is_delta });
        }
        doubts
    }

    /// Returns whether a write to this key later than `time` may have been evicted. Ignores debts.
    pub(crate) fn may_have_evicted_after(&self, slot: usize, hash: u64, time: Hlc) -> bool {
        self.horizon(slot) > time && (self.forgotten > time || self.of(hash).any(|one| one.write.time > time))
    }

    /// Returns whether a state of this key with a write later than `time` is among the remembered evictions.
    pub(crate) fn has_evicted_after(&self, hash: u64, time: Hlc) -> bool {
        self.of(hash).any(|one| one.loss.newest > time)
    }

    fn of(&self, hash: u64) -> impl Iterator<Item = &Eviction> {
        self.waiting.of(hash).chain(self.settled.of(hash))
    }
}

fn tag(hash: u64) -> u16 {
    hash as u16
}

impl Review<'_> {
    /// Returns whether a write may wait for its confirmations without a time limit, because its writer answers for it.
    fn may_defer(&self, eviction: &Eviction) -> bool {
        let Eviction { writer, ref write, slot, loss, .. } = *eviction;
        if loss.is_parked {
            return self.confirmations.answers_for_writes(writer);
        }
        // A former owner discards the deltas that were in flight. On a slow link their confirmation can take as long as
        // a repair, and a debt would make the owners drop their current copies.
        let is_connected = |node| self.confirmations.is_connected(node);
        loss.is_foreign
            && loss.is_delta
            && is_connected(writer)
            && self.confirmations.lacking(slot, writer, write.time).any(is_connected)
    }

    /// Records the debts that an eviction has caused so far. Returns whether some owner may still confirm the
    /// write in time.
    fn must_wait(&mut self, eviction: &Eviction, is_overdue: bool, is_deferred: bool) -> bool {
        let Eviction { hash, writer, ref write, at, slot, loss } = *eviction;
        let index = self.writers.iter().position(|(known, ..)| *known == writer).unwrap_or_else(|| {
            self.writers.push((writer, self.confirmations.confirmed_by_all_until(writer), false));
            self.writers.len() - 1
        });
        if write.time <= self.writers[index].1 {
            return false;
        }
        // The holders record their own debts if they lose the write. A debt of this node to a stopped member would
        // make the new owners drop their current copies.
        if loss.is_foreign && self.confirmations.is_with_running_holders(slot, writer, write.time) {
            return false;
        }
        let lacking = || self.confirmations.lacking(slot, writer, write.time);
        // A purged owner must learn which other owners lack the write, or it would copy the old value from
        // them. The debt to a disconnected owner can be deferred, because the waiting list covers the write
        // until then.
        let is_purged = |owner| self.due.is_some_and(|(due, until)| due == owner && at <= until);
        let is_in_time = !is_overdue
            && !lacking().any(is_purged)
            && lacking()
                .any(|owner| self.confirmations.is_connected(owner) || self.confirmations.is_joining());
        let waits = is_in_time || is_deferred && lacking().next().is_some();
        for owner in lacking().filter(|_| !waits) {
            self.debts.add(owner, slot, hash, writer, write, self.clock);
        }
        self.writers[index].2 |= waits;
        waits
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::WriteSet;

    use super::*;
    use crate::replica::progress::confirmations::Confirmed;
    use crate::replica::progress::evidence::OwnerView;

    const ME: ActorId = ActorId::new(1);
    const OWNER: ActorId = ActorId::new(2);
    const SLOT: usize = 3;
    const HASH: u64 = 77;
    const WRITTEN: Hlc = Hlc::from_parts(900, 0);

    fn write(time: Hlc, version: u64) -> EvictedWrite {
        EvictedWrite { time, writes: WriteSet::of_version(version) }
    }

    /// A shard that has evicted a write of this node, which the other owner has not confirmed.
    struct Evicted {
        recent: RecentEvictions,
        confirmations: Confirmations,
        debts: Debts,
    }

    impl Evicted {
        fn new(is_connected: bool) -> Self {
            let (mut recent, mut confirmations) = (RecentEvictions::default(), Confirmations::new(ME));
            confirmations.track(&[OwnerView { actor: OWNER, is_connected }], Hlc::from_bits(1));
            recent.raise_horizon(SLOT, WRITTEN);
            recent.push(SLOT, HASH, ME, write(WRITTEN, 1), Loss::default());
            Self { recent, confirmations, debts: Debts::new(ME) }
        }

        /// Returns whether the write still waits, and whether it has become a debt.
        fn review(&mut self, now_ms: u64, due: Option<(ActorId, Hlc)>) -> (bool, bool) {
            let Self { recent, confirmations, debts } = self;
            let (clock, mut writers) = (Hlc::from_parts(now_ms, 0), Vec::new());
            recent.review(&mut Review {
                confirmations: &*confirmations,
                debts: &mut *debts,
                clock,
                due,
                writers: &mut writers,
            });
            (
                writers.iter().any(|(.., waits)| *waits),
                debts.doubt(SLOT as u16, HASH, confirmations).is_some(),
            )
        }
    }

    #[test]
    fn unconfirmed_write_waits_only_for_a_connected_owner_that_is_not_being_purged() {
        let (waits, is_owed, due) =
            ((true, false), (false, true), |owner, ms| Some((owner, Hlc::from_parts(ms, 0))));
        assert_eq!(Evicted::new(false).review(1_000, None), is_owed);
        for (now_ms, due, expected) in [
            (999 + PATIENCE_MS, None, waits),
            (1_000 + PATIENCE_MS, None, is_owed),
            (1_001, due(OWNER, 999), waits),
            (1_001, due(ME, 1_000), waits),
            (1_001, due(OWNER, 1_000), is_owed),
        ] {
            let mut evicted = Evicted::new(true);
            assert_eq!(evicted.review(1_000, None), waits);
            assert_eq!(evicted.review(now_ms, due), expected, "at {now_ms} ms, due {due:?}");
        }
    }

    #[test]
    fn confirmed_write_is_remembered_by_its_key_and_later_for_the_whole_shard() {
        let (mut evicted, before) = (Evicted::new(true), Hlc::from_parts(899, 0));
        evicted.confirmations.report(ME, &Confirmed([(OWNER, WRITTEN)].into()), WRITTEN);
        for (now_ms, is_forgotten) in
            [(1_000, false), (999 + RETENTION_MS, false), (1_000 + RETENTION_MS, true)]
        {
            assert_eq!(evicted.review(now_ms, None), (false, false));
            let asked = [(SLOT, HASH, before), (SLOT, HASH, WRITTEN), (SLOT, 78, before), (4, 78, before)];
            let answers =
                asked.map(|(slot, hash, time)| evicted.recent.may_have_evicted_after(slot, hash, time));
            assert_eq!(answers, [true, false, is_forgotten, false], "at {now_ms} ms");
            let doubts = evicted.recent.doubts(SLOT, HASH, &evicted.confirmations);
            assert_eq!(doubts.last().map(|doubt| doubt.settled), Some(Hlc::from_parts(1_000, 0)));
            assert_eq!(evicted.recent.is_empty(), is_forgotten);
        }
    }

    #[test]
    fn evictions_of_a_key_are_merged_until_they_are_reviewed() {
        let mut evicted = Evicted::new(true);
        let later = write(Hlc::from_parts(950, 0), 2);
        let delta = Loss { is_delta: true, ..Loss::default() };
        evicted.recent.push(SLOT, HASH, ME, later.clone(), delta);
        evicted.review(1_000, None);
        evicted.recent.push(SLOT, HASH, ME, later.clone(), delta);
        let doubts = evicted.recent.doubts(SLOT, HASH, &evicted.confirmations);
        let waiting = Vec::from_iter(doubts[1..].iter().map(|doubt| (doubt.write.clone(), doubt.is_delta)));
        assert_eq!(waiting, [(EvictedWrite::until(later.time), false), (later, true)]);
    }

    #[test]
    fn tags_cover_the_remembered_keys_and_stay_few() {
        let actor = ActorId::new(1);
        let (confirmations, mut debts) = (Confirmations::new(actor), Debts::new(actor));
        let mut recent = RecentEvictions::default();
        for hash in 1..2_000 {
            let clock = Hlc::from_parts(hash * 100, 0);
            recent.push(0, hash, actor, write(clock, 1), Loss::default());
            let writers = &mut Vec::new();
            recent.review(&mut Review {
                confirmations: &confirmations,
                debts: &mut debts,
                clock,
                due: None,
                writers,
            });
            let finds = |hash| recent.waiting.of(hash).chain(recent.settled.of(hash)).count() == 1;
            assert!(recent.waiting.items.iter().chain(&recent.settled.items).all(|one| finds(one.hash)));
            assert!(finds(hash) && !finds(hash + 1) && recent.settled.tags.len() < 100);
        }
    }
}
