//! A shard's part in eviction: it samples its records, ages their use counts, and exchanges access hints.

use std::ops::ControlFlow;

use rumour_crdt::DigestKey;
use rumour_crdt::reconcile::Position;

use super::{Candidate, ScanPlace, Shard, Target};
use crate::replica::store::eviction::access::settled;
use crate::replica::store::eviction::hints::Hint;
use crate::replica::store::eviction::newcomers::Newcomer;
use crate::replica::store::eviction::shares::ShareIndex;
use crate::replica::store::eviction::state::Victims;
use crate::replica::store::layout::actors::Actors;
use crate::replica::store::layout::prefetch::{RUN_BUCKETS, prefetch_run};
use crate::replica::store::layout::record::Record;

/// Receives a sampled record with its rank and slot, and decides whether the sample goes on.
pub(in crate::replica::store) type SeeRecord<'a> =
    dyn FnMut(u64, usize, &Record, &Actors) -> ControlFlow<()> + 'a;

impl Shard {
    /// Moves this shard's access hints into `hints`. `first` is the number of the shard's first slot.
    pub(in crate::replica::store) fn drain_hints(&mut self, first: usize, hints: &mut Vec<Hint>) {
        let hint = |(slot, hash, uses)| Hint {
            at: Position { slot: (first + usize::from(slot)) as u16, hash },
            uses,
        };
        hints.extend(self.usage.hinted.drain(..).map(hint));
    }

    /// Counts a read at another owner. Returns whether the key is held here.
    pub(in crate::replica::store) fn apply_hint(
        &mut self,
        digest_key: &DigestKey,
        slot: usize,
        hint: Hint,
        now_ms: u64,
    ) -> bool {
        let hash = hint.at.hash;
        let uses = u16::from(hint.uses);
        let records = self.counts.live + self.counts.dead;
        let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
        if let Some(record) = self.slots[slot].records.find_mut(hash, same) {
            record.set_access(self.usage.hinted(record.access(), uses, records, now_ms));
            return true;
        }
        let before = self.usage.bytes();
        self.usage.note_read_elsewhere(hash, self.counts.live);
        self.counts.bytes = self.counts.bytes + self.usage.bytes() - before;
        self.slots[slot].on_disk(hash).is_some()
    }

    /// Passes up to `looks` evictable records to `see`, resuming where the previous call stopped. Returns their number,
    /// as a break if `see` has ended the sample.
    ///
    /// The records age until `unused_wanted` of them had the rank zero. Ageing beyond that would make keys in use look
    /// unused while the unused ones must be spared.
    pub(in crate::replica::store) fn look(
        &mut self,
        looks: usize,
        victims: Victims,
        unused_wanted: &mut usize,
        see: &mut SeeRecord<'_>,
    ) -> ControlFlow<usize, usize> {
        let mut seen = 0;
        let mut prefetched = 0;
        let start = self.hand;
        let mut slots_passed = 0;
        while seen < looks {
            let ScanPlace { slot: index, bucket } = self.hand;
            // A round ends in the slot where it started, at the starting bucket. That slot's table may have
            // shrunk since.
            if slots_passed == self.slots.len() && bucket >= start.bucket || slots_passed > self.slots.len() {
                break;
            }
            if bucket >= self.slots[index].records.num_buckets()
                || bucket == 0 && !self.may_have(victims, index)
            {
                let next = self.next_occupied(index + 1).unwrap_or(self.slots.len());
                // Do not skip past the slot where the round ends.
                let step = (next - index).min(self.slots.len() - slots_passed).max(1);
                self.hand = ScanPlace { slot: (index + step) % self.slots.len(), bucket: 0 };
                slots_passed += step;
            } else {
                if prefetched == 0 {
                    prefetched = RUN_BUCKETS.min(2 * (looks - seen));
                    prefetch_run(&self.slots, &self.tables, self.hand, prefetched);
                }
                prefetched -= 1;
                self.hand.bucket += 1;
                if let Some(record) = self.slots[index].records.get_bucket_mut(bucket)
                    && let access = record.access()
                    && let Some(rank) = self.usage.rank(access, || record.ends_at_ms())
                    && victims.include(record)
                {
                    seen += 1;
                    if *unused_wanted > 0 {
                        *unused_wanted -= usize::from(rank == 0);
                        let aged = self.usage.looked_at(access);
                        if aged != access {
                            record.set_access(aged);
                        }
                    }
                    see(rank, index, record, &self.actors).map_break(|()| seen)?;
                }
            }
        }
        ControlFlow::Continue(seen)
    }

    /// Returns `false` if a slot has none of the `victims`. A slot that has only state is read once, and then skipped.
    fn may_have(&mut self, victims: Victims, slot: usize) -> bool {
        if victims == Victims::All {
            return true;
        }
        let bit = 1 << slot;
        if self.with_cached_values & bit != 0
            && !self.slots[slot].records().any(|record| victims.include(record))
        {
            self.with_cached_values &= !bit;
        }
        self.with_cached_values & bit != 0
    }

    /// Queues a hint for a key that a write has read without changing it.
    pub(in crate::replica::store) fn hint_unchanged(
        &mut self,
        Target { slot, hash, key }: Target<'_>,
        is_foreign: bool,
    ) {
        if let Some(record) = self.slots[slot].find(hash, key).filter(|record| record.is_live()) {
            // The write has counted the use already, so the access bits from before it are unknown.
            self.usage.hint_read(slot, hash, 0, record.access(), is_foreign);
        }
    }

    /// Ages the frequency of a key, as [`look`](Self::look) does.
    pub(in crate::replica::store) fn age(&mut self, digest_key: &DigestKey, slot: usize, hash: u64) {
        let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
        if let Some(record) = self.slots[slot].records.find_mut(hash, same) {
            record.set_access(self.usage.with_aged_frequency(record.access()));
        }
    }

    /// Adds all records to the empty index `shares`, which replaces the current one.
    pub(in crate::replica::store) fn index_shares(&mut self, digest_key: &DigestKey, mut shares: ShareIndex) {
        for (index, slot) in self.occupied() {
            slot.records().for_each(|record| shares.add(index, digest_key.key_hash(record.key()), record));
        }
        self.counts.bytes = self.counts.bytes + shares.bytes() - self.usage.shares.bytes();
        self.usage.shares = shares;
    }

    /// Returns the oldest newcomer that has not been used since its insertion, if `later` keys were inserted
    /// after it. That key and all older ones stop being newcomers.
    pub(in crate::replica::store) fn settle_newcomer(
        &mut self,
        digest_key: &DigestKey,
        later: u32,
    ) -> Option<Candidate> {
        let before = self.usage.newcomers().bytes();
        let settled = self.next_unused_newcomer(digest_key, later);
        self.counts.bytes = self.counts.bytes + self.usage.newcomers().bytes() - before;
        settled
    }

    fn next_unused_newcomer(&mut self, digest_key: &DigestKey, later: u32) -> Option<Candidate> {
        while self.usage.newcomers().has_newer_than_oldest(later)
            && let Some(Newcomer { hash, slot, .. }) = self.usage.newcomers_mut().pop(self.counts.live)
        {
            let slot = usize::from(slot);
            let same = |record: &Record| digest_key.key_hash(record.key()) == hash;
            if let Some(record) = self.slots[slot].records.find_mut(hash, same)
                && let Some((access, was_used)) = settled(record.access())
            {
                record.set_access(access);
                if !was_used && record.is_live() {
                    return Some(Candidate { rank: 0, slot, hash });
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::testing::engine_within;
    use crate::engine::{Condition, SetExpiry, SetOptions};
    use crate::replica::store::SHARDS;

    #[test]
    fn samples_skip_the_slots_that_have_only_state() {
        let replica = engine_within(1, 1_000_000, 4_000_000);
        let engine = replica.engine();
        let options = SetOptions { condition: Condition::IfAbsent, expiry: SetExpiry::At(9_000_000) };
        for number in 0..10_000 {
            assert_eq!(engine.set(format!("lock{number}").as_bytes(), "token".into(), options), Ok(true));
        }
        (0..1_000).for_each(|number| engine.set_plain(format!("value{number}"), [b'v'; 50_000]));

        let values = engine.len() - 10_000;
        let sampled_slots = |index| replica.store.lock_shard_for_read(index).with_cached_values.count_ones();
        let slots: u32 = (0..SHARDS).map(sampled_slots).sum();
        assert!((40..70).contains(&values) && slots < 1_000, "{slots} slots for {values} values");
    }
}
