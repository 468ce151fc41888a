//! Chooses the keys to evict.
//!
//! A sample is a run of consecutive records, starting where the last sample ended, and those with the lowest rank
//! are evicted. Keys are hashed, so consecutive records are a random sample. Every record is sampled equally often.
//! Under LFU, newcomers are evicted first if they exceed their share and were not used since they arrived. A sample
//! lowers the use counts that it passes, and ends once it has found enough records at zero.
//!
//! A large store evicts a batch at a time. The victims then share a lock, and their cache misses overlap.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use super::Evictor;
use super::memory::EvictionPolicy;
use super::state::Victims;
use crate::replica::store::layout::actors::Actors;
use crate::replica::store::layout::counts::ShardCounts;
use crate::replica::store::layout::prefetch::prefetch_ghost;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::{Candidate, SeeRecord, Shard};
use crate::replica::store::{SHARDS, SLOTS_PER_SHARD};

/// Maximum number of victims in a batch.
pub(super) const BATCH_VICTIMS: usize = 16;
/// A batch frees at most about one part in this many of the limit beyond what is needed.
const BATCH_SHARE: usize = 512;
/// Maximum number of samples taken while all candidates have changes that peers lack.
const SAMPLES_LIMIT: usize = 4;

/// The shape of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sampling {
    records: usize,
    /// The number of those records that come from a shard of average size.
    per_shard: usize,
}

/// The sample for one victim.
const SINGLE: Sampling = Sampling { records: 16, per_shard: 6 };
/// The lowest ranks of a large sample vary less than the lowest of a small one, so a victim needs half the records.
const BATCH: Sampling = Sampling { records: 8 * BATCH_VICTIMS, per_shard: 48 };

/// The best eviction candidates in a sample for one victim.
#[derive(Default)]
struct Sample {
    /// The best candidate that every peer has.
    best: Option<Candidate>,
    /// The best candidate that some peer may lack.
    spared: Option<Candidate>,
}

/// What one step of eviction may take, and has taken.
struct Quota {
    victims_limit: usize,
    bytes_left: usize,
    victims: usize,
    /// The store's total of state. The shared total follows only once a shard is unlocked.
    state_bytes: usize,
}

type Candidates = SmallVec<Candidate, BATCH_VICTIMS>;

/// The candidates with the lowest ranks for one batch. They stay in the order of the sample, which groups them by shard.
#[derive(Default)]
struct Batch {
    candidates: Candidates,
    highest_rank: u64,
}

impl Batch {
    fn has_room_for(&self, rank: u64) -> bool {
        self.candidates.len() < BATCH_VICTIMS || rank < self.highest_rank
    }

    fn push(&mut self, candidate: Candidate) {
        if self.candidates.len() == BATCH_VICTIMS {
            self.remove_highest();
        }
        self.candidates.push(candidate);
        self.highest_rank = self.highest_rank.max(candidate.rank);
    }

    /// Removes the last of the candidates with the highest rank.
    fn remove_highest(&mut self) {
        if let Some(highest) = self.candidates.iter().rposition(|one| one.rank == self.highest_rank) {
            self.candidates.remove(highest);
        }
        self.highest_rank = self.candidates.iter().map(|one| one.rank).max().unwrap_or(0);
    }
}

impl Quota {
    fn is_open(&self) -> bool {
        self.victims == 0 || self.victims < self.victims_limit && self.bytes_left > 0
    }
}

impl Evictor<'_> {
    /// Evicts one key or a batch. Returns `false` if it found no candidate.
    pub(super) fn evict_some(&self) -> bool {
        if self.memory.policy == EvictionPolicy::NoEviction {
            return false;
        }
        let state_bytes = self.memory.state_bytes();
        let victims = self.memory.victims_at(state_bytes);
        let live = self.memory.count_of(victims);
        let bytes_limit = self.memory.bytes_limit();
        let mut quota = Quota {
            victims_limit: if live >= BATCH_VICTIMS * BATCH_SHARE { BATCH_VICTIMS } else { 1 },
            bytes_left: self.memory.used().saturating_sub(bytes_limit) + bytes_limit / BATCH_SHARE,
            victims: 0,
            state_bytes,
        };
        self.memory.newcomers.probation.set_entries(live);
        let has_evicted = self.evict_excess_newcomers(victims, &mut quota)
            || quota.victims_limit > 1 && self.evict_batch(victims, &mut quota)
            || self.evict_one(victims)
            || self.evict_newcomers(0, &mut Quota { victims_limit: 1, ..quota });
        if has_evicted {
            self.memory.note_overshoot();
        }
        has_evicted
    }

    /// Evicts a candidate, and counts the memory that this frees. A key that must be spared goes only if `is_forced`.
    fn evict_within(
        &self,
        shard: &mut Shard,
        candidate: Candidate,
        is_forced: bool,
        quota: &mut Quota,
    ) -> bool {
        let ShardCounts { bytes, state_bytes, .. } = *shard.counts();
        let is_evicted =
            self.evict_from(shard, candidate, self.memory.victims_at(quota.state_bytes), is_forced);
        quota.bytes_left = quota.bytes_left.saturating_sub(bytes.saturating_sub(shard.counts().bytes));
        quota.state_bytes = quota.state_bytes.saturating_sub(state_bytes - shard.counts().state_bytes);
        is_evicted
    }

    /// Looks for unused newcomers to evict while they exceed their share. Returns whether it found any.
    ///
    /// The oldest part of the queue may hold only used and deleted keys. Samples skip newcomers, so giving up then
    /// could leave the used keys as the only candidates.
    fn evict_excess_newcomers(&self, victims: Victims, quota: &mut Quota) -> bool {
        let mut before = usize::MAX;
        loop {
            let newcomers = self.memory.newcomers.present.load(Relaxed);
            if newcomers >= before || !self.memory.newcomers.exceed_share_of(self.memory.bytes_of(victims)) {
                return false;
            }
            // Each shard has its own queue, so only the oldest quarter of all newcomers may go.
            let later = u32::try_from(newcomers * 3 / 4).unwrap_or(u32::MAX).max(1);
            if self.evict_newcomers(later, quota) {
                return true;
            }
            before = newcomers;
        }
    }

    /// Evicts newcomers of one shard that were not used since they arrived and have at least `later` newer arrivals,
    /// unless they are kept state or a peer may lack them. Returns whether there were any, in which case they are no longer newcomers.
    fn evict_newcomers(&self, later: u32, quota: &mut Quota) -> bool {
        if self.memory.newcomers.present.load(Relaxed) == 0 {
            return false;
        }
        let next = |_| self.memory.newcomer_hand.fetch_add(1, Relaxed) % SHARDS;
        (0..SHARDS).map(next).any(|index| {
            // A change in progress spares all of a shard's keys, so a whole batch would leave probation.
            let is_busy = quota.victims_limit > 1 && self.memory.is_changing(index);
            if is_busy
                || !self.store.lock_shard_for_read(index).usage().newcomers().has_newer_than_oldest(later)
            {
                return false;
            }
            let mut shard = self.store.lock(index);
            let oldest = shard.usage().newcomers().older_than(later).take(quota.victims_limit);
            self.store.prefetch_victims(index, &shard, oldest);
            while quota.is_open()
                && let Some(candidate) = shard.settle_newcomer(&self.store.digest_key, later)
            {
                let slot = index * SLOTS_PER_SHARD + candidate.slot;
                self.evict_within(&mut shard, Candidate { slot, ..candidate }, false, quota);
                quota.victims += 1;
            }
            quota.victims > 0
        })
    }

    /// Evicts the lowest ranks of one large sample. Keys that must be spared go only if the sample has no others, because
    /// the memory limit takes priority. Returns whether it evicted any.
    fn evict_batch(&self, victims: Victims, quota: &mut Quota) -> bool {
        let mut unspared = Batch::default();
        let mut spared = Batch::default();
        let looked = self.visit_sample(BATCH, victims, BATCH_VICTIMS, &mut |rank, slot, record, actors| {
            if unspared.has_room_for(rank) {
                let candidate = Candidate { rank, slot, hash: self.store.digest_key.key_hash(record.key()) };
                let batch = if self.is_spared(slot, record, actors) { &mut spared } else { &mut unspared };
                if batch.has_room_for(rank) && !self.is_unevictable(record.key(), candidate.hash) {
                    batch.push(candidate);
                }
            }
            if unspared.has_room_for(0) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let is_forced = unspared.candidates.is_empty();
        let mut batch = if is_forced { spared } else { unspared };
        // The sample is short if few keys may be evicted. Under LFU, the use counts must have time to fall.
        let is_lfu = self.memory.policy == EvictionPolicy::AllKeysLfu;
        let records_per_victim = if is_lfu { SINGLE.records } else { BATCH.records / BATCH_VICTIMS };
        while batch.highest_rank > 0 && batch.candidates.len() > looked.div_ceil(records_per_victim) {
            batch.remove_highest();
        }
        for candidates in
            batch.candidates.chunk_by(|one, next| one.slot / SLOTS_PER_SHARD == next.slot / SLOTS_PER_SHARD)
        {
            let mut shard = self.store.lock(candidates[0].slot / SLOTS_PER_SHARD);
            candidates.iter().for_each(|candidate| prefetch_ghost(&shard, candidate.hash));
            for candidate in candidates {
                if quota.is_open() && self.evict_within(&mut shard, *candidate, is_forced, quota) {
                    quota.victims += 1;
                }
            }
        }
        quota.victims > 0
    }

    /// Evicts the best candidate of a small sample. Returns whether there was one: if another thread evicted it
    /// first, memory was freed all the same.
    fn evict_one(&self, victims: Victims) -> bool {
        let mut spared = None;
        for attempt in 0..SAMPLES_LIMIT {
            // The records age once for each victim.
            let sample = self.sample(victims, usize::from(attempt == 0));
            if let Some(best) = sample.best {
                self.evict(best, victims, false);
                return true;
            }
            spared = [spared, sample.spared].into_iter().flatten().min();
        }
        // Every cold candidate has changes that some peer lacks, but the memory limit takes priority.
        spared.inspect(|candidate| self.evict(*candidate, victims, true)).is_some()
    }

    /// Returns whether a record is evicted last, because that would probably cause a debt.
    pub(super) fn is_spared(&self, slot: usize, record: &Record, actors: &Actors) -> bool {
        record.look(actors, |held| self.may_be_unacknowledged(slot / SLOTS_PER_SHARD, record.key(), held))
            || self.store.move_protection().is_protected(record, actors)
    }

    fn sample(&self, victims: Victims, unused_wanted: usize) -> Sample {
        let mut sample = Sample::default();
        let mut in_transit = Candidates::new();
        self.visit_sample(SINGLE, victims, unused_wanted, &mut |rank, slot, record, actors| {
            let beats = |other: Option<Candidate>| other.is_none_or(|other| rank < other.rank);
            if !beats(sample.best) {
                return ControlFlow::Continue(());
            }
            let key = record.key();
            let candidate = Candidate { rank, slot, hash: self.store.digest_key.key_hash(key) };
            if self.is_unevictable(key, candidate.hash) {
                return ControlFlow::Continue(());
            }
            if !self.is_spared(slot, record, actors) {
                sample.best = Some(candidate);
                return if rank == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            if beats(sample.spared) {
                sample.spared = Some(candidate);
            }
            if !self.store.move_protection().is_protected(record, actors) {
                in_transit.push(candidate);
            }
            ControlFlow::Continue(())
        });
        // A burst of writes can fill a store of few keys. The keys in use are then the only ones that all peers have.
        in_transit.retain(|candidate| sample.best.is_some_and(|best| candidate.rank < best.rank));
        if in_transit.len() >= SINGLE.records / 2 && self.store.evicts_any() {
            return Sample { best: None, spared: in_transit.into_iter().min() };
        }
        sample
    }

    /// Passes the records of the next sample to `see`, and returns their number. See [`Shard::look`].
    fn visit_sample(
        &self,
        sampling: Sampling,
        victims: Victims,
        mut unused_wanted: usize,
        see: &mut SeeRecord<'_>,
    ) -> usize {
        let mut looked = 0;
        for _ in 0..SHARDS {
            let index = self.memory.hand.fetch_add(1, Relaxed) % SHARDS;
            let mut shard = self.store.lock_shard_for_read(index);
            let evictable = shard.counts().evictable(self.memory.policy, victims);
            if evictable == 0 {
                continue;
            }
            let looks = self.shard_sample_size(sampling, victims, evictable).min(sampling.records - looked);
            let seen = shard.look(looks, victims, &mut unused_wanted, &mut |rank, slot, record, actors| {
                see(rank, index * SLOTS_PER_SHARD + slot, record, actors)
            });
            match seen {
                ControlFlow::Break(seen) => return looked + seen,
                ControlFlow::Continue(seen) => looked += seen,
            }
            if looked >= sampling.records {
                break;
            }
        }
        looked
    }

    /// Returns how many records to sample from a shard with `evictable` candidates. Use counts decay when
    /// sampled, so all records must be sampled equally often. A batch spans shards under every policy, or each shard
    /// would lose as many keys whatever their ranks.
    fn shard_sample_size(&self, sampling: Sampling, victims: Victims, evictable: usize) -> usize {
        if self.memory.policy == EvictionPolicy::AllKeysLfu || sampling == BATCH {
            (evictable * SHARDS * sampling.per_shard).div_ceil(self.memory.count_of(victims).max(1))
        } else {
            sampling.records
        }
    }
}
