//! Enforces the memory limits of namespaces. All values are measured periodically, and the least used values
//! of a namespace over its limit are evicted. A small store also does that when it needs room.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::Cell;

use super::access::KeyUse;
use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::store::layout::record::Record;
use crate::store::layout::shard::{Candidate, Shard};
use crate::store::{MemoryStatus, SLOTS_PER_SHARD, Store};

/// Maximum number of ranks sampled per namespace to choose the eviction threshold.
const RANKS_LIMIT: usize = 1024;
/// Maximum number of records that a writer measures to make room.
const WEIGHED_RECORDS_LIMIT: usize = 8192;
/// Writes cause another measurement once they fill one part in this many of the store. That bounds their cost.
const WEIGHING_SHARE: usize = 8;

/// Memory usage by namespace number.
#[derive(Debug, Default)]
pub(crate) struct Shares(BTreeMap<u64, MemoryShare>);

#[derive(Debug, Default)]
struct MemoryShare {
    limit: u64,
    bytes: u64,
    /// Sampling interval: the rank of one in `every` values is kept.
    every: usize,
    seen: usize,
    ranks: Vec<u64>,
    /// Values with a lower rank are evicted until `excess` bytes are freed.
    below: u64,
    excess: u64,
}

impl MemoryShare {
    fn weigh(&mut self, bytes: u64, rank: u64) {
        self.bytes += bytes;
        if self.seen.is_multiple_of(self.every.max(1)) {
            self.ranks.push(rank);
        }
        self.seen += 1;
        if self.ranks.len() > RANKS_LIMIT {
            let mut at = 0;
            self.ranks.retain(|_| {
                at += 1;
                at % 2 == 1
            });
            self.every = self.every.max(1) * 2;
        }
    }

    fn choose(&mut self) {
        self.excess = self.bytes.saturating_sub(self.limit);
        self.ranks.sort_unstable();
        let excess = self.excess as f64 / self.bytes.max(1) as f64;
        let last = (excess * self.ranks.len() as f64).ceil() as usize;
        self.below = self.ranks.get(last).map_or(u64::MAX, |rank| rank.saturating_add(1));
    }
}

impl Store {
    /// Allows values to be evicted for namespace limits even if the store has room.
    pub(crate) fn share_memory(&self) {
        self.memory.has_shares.store(true, Relaxed);
    }

    /// Returns a value that changes whenever the memory usage of a namespace may have. The digest alone stays the
    /// same when a value is read back from disk.
    pub(crate) fn usage_mark(&self) -> (Cell, usize) {
        (self.root_cell(), self.memory.used())
    }

    /// Returns whether so much was added or evicted since `earlier` that a namespace may be far over its limit.
    pub(crate) fn has_turned_over(&self, earlier: &MemoryStatus) -> bool {
        let (now, keys) = (self.memory_use(), self.memory.live.load(Relaxed));
        now.used_bytes.saturating_sub(earlier.used_bytes)
            > (self.memory.bytes_limit() / WEIGHING_SHARE) as u64
            || now.evicted.saturating_sub(earlier.evicted) > (keys / WEIGHING_SHARE) as u64
    }

    /// Measures the values in the next occupied slot. `limit` returns the number and memory limit of a key's
    /// namespace. Returns the slot to resume from, or `None` at the end.
    pub(crate) fn weigh(
        &self,
        from: usize,
        shares: &mut Shares,
        now_ms: u64,
        limit: impl Fn(&[u8]) -> Option<(u64, u64)>,
    ) -> Option<usize> {
        let slot = self.next_occupied(from..SLOTS)?;
        let shard = self.shard(slot);
        let records = shard.slot(slot % SLOTS_PER_SHARD).records();
        for record in records.filter(|record| record.is_live()) {
            if let Some((number, limit)) = limit(record.key()) {
                let share = shares.0.entry(number).or_default();
                share.limit = limit;
                share.weigh(weight(record), rank(&shard, record, now_ms));
            }
        }
        Some(slot + 1)
    }

    /// Evicts values of namespaces over their limit from the next occupied slot. Returns the slot to resume
    /// from, or `None` at the end.
    pub(crate) fn trim(
        &self,
        from: usize,
        shares: &mut Shares,
        now_ms: u64,
        limit: impl Fn(&[u8]) -> Option<(u64, u64)>,
    ) -> Option<usize> {
        let slot = self.next_occupied(from..SLOTS)?;
        let (mut chosen, mut shard) = (Vec::new(), self.shard(slot));
        for record in shard.slot(slot % SLOTS_PER_SHARD).records().filter(|record| record.is_live()) {
            let share = limit(record.key()).and_then(|(number, _)| shares.0.get_mut(&number));
            let Some(share) = share.filter(|share| share.excess > 0) else { continue };
            let rank = rank(&shard, record, now_ms);
            if rank < share.below {
                share.excess = share.excess.saturating_sub(weight(record));
                chosen.push(Candidate { rank, slot, hash: self.digest_key.key_hash(record.key()) });
            }
        }
        // Without ageing, a formerly popular key would stay forever while the store has room.
        shard.age(slot % SLOTS_PER_SHARD, |key| {
            limit(key)
                .and_then(|(number, _)| shares.0.get(&number))
                .is_some_and(|share| share.bytes > share.limit)
        });
        drop(shard);
        // Values that a peer may still lack are not evicted yet.
        chosen.into_iter().for_each(|candidate| self.evict(candidate, false));
        Some(slot + 1)
    }

    /// Makes room by trimming the namespaces that are over their limit. Returns whether that freed memory.
    ///
    /// A namespace can fill a small store between two periodic measurements, and would then push out other keys.
    pub(super) fn trim_for_room(&self) -> bool {
        let memory = &self.memory;
        let Some(hooks) = memory.hooks.get().filter(|_| memory.has_shares.load(Relaxed)) else {
            return false;
        };
        let records = memory.live.load(Relaxed) + memory.dead.load(Relaxed);
        if records > WEIGHED_RECORDS_LIMIT {
            return false;
        }
        let mut evictions_left = worker::lock(&memory.evictions_until_weighing);
        // Another writer may have made room while this one waited.
        if !memory.exceeded() {
            return true;
        }
        if *evictions_left > 0 {
            *evictions_left -= 1;
            return false;
        }
        let (mut shares, before, now_ms) = (Shares::default(), memory.used(), (hooks.clock)().millis());
        let mut from = Some(0);
        while let Some(slot) = from {
            from = self.weigh(slot, &mut shares, now_ms, &hooks.share);
        }
        from = shares.choose().then_some(0);
        while let Some(slot) = from {
            from = self.trim(slot, &mut shares, now_ms, &hooks.share);
        }
        let freed = before.saturating_sub(memory.used());
        if freed < memory.bytes_limit() / WEIGHING_SHARE {
            *evictions_left = records / WEIGHING_SHARE;
        }
        freed > 0
    }

    /// Trims the disk index if no store-wide memory limit bounds it. Returns whether anything was trimmed.
    pub(crate) fn trim_versions(&self, shares: &Shares) -> bool {
        let limits = shares.0.values().map(|share| share.limit).fold(0, u64::saturating_add);
        shares.were_exceeded()
            && self.memory.bytes_limit() == usize::MAX
            && self.drop_versions_beyond(usize::try_from(limits).unwrap_or(usize::MAX))
    }
}

impl Shares {
    /// Computes the eviction threshold of each namespace. Returns whether any namespace is over its limit.
    pub(crate) fn choose(&mut self) -> bool {
        self.0.values_mut().for_each(MemoryShare::choose);
        self.were_exceeded()
    }

    /// Returns whether any namespace was over its limit when it was measured.
    pub(crate) fn were_exceeded(&self) -> bool {
        self.0.values().any(|share| share.bytes > share.limit)
    }
}

pub(in crate::store) fn weight(record: &Record) -> u64 {
    (size_of::<Record>() + record.heap_bytes()) as u64
}

/// Returns the eviction rank of a value under any store policy. Lower ranks, the least recently or least
/// frequently used values, are evicted first.
pub(in crate::store) fn rank(shard: &Shard, record: &Record, now_ms: u64) -> u64 {
    let changed_ms = record.stamp(shard.actors()).time.millis();
    match shard.usage().told(record.access(), changed_ms, now_ms) {
        KeyUse::Idle(idle) => now_ms.saturating_sub(u64::try_from(idle.as_millis()).unwrap_or(u64::MAX)),
        KeyUse::Frequency(frequency) => frequency.into(),
    }
}

#[cfg(test)]
mod tests {
    use crate::caching::namespace::NamespaceSettings;
    use crate::engine::testing::{engine_in, engine_sharing, engine_within};
    use crate::store::Shares;

    #[test]
    fn only_the_namespace_over_its_limit_loses_keys() {
        let small = NamespaceSettings::new("small", "small:").max_memory(50_000);
        let (now_ms, state) = (1_000_000, engine_in(1, 1_000_000, &[small]));
        let engine = state.engine();
        (0..1000).for_each(|number| engine.set_plain(format!("small:{number}"), [b'v'; 500]));
        (0..300).for_each(|number| engine.set_plain(format!("other:{number}"), [b'v'; 500]));
        let trim = |now_ms| {
            let (mut shares, mut part) = (Shares::default(), Some(0));
            let limit = |key: &[u8]| state.namespaces.now().limit(key);
            while let Some(next) = part {
                part = state.store.weigh(next, &mut shares, now_ms, limit);
            }
            let has_excess = shares.choose();
            part = Some(0).filter(|_| has_excess);
            while let Some(next) = part {
                part = state.store.trim(next, &mut shares, now_ms, limit);
            }
            while state.store.trim_versions(&shares) {}
            has_excess
        };
        assert!(trim(now_ms));
        let left = |beginning: &str, numbers: std::ops::Range<u64>| {
            numbers.filter(|number| engine.exists(format!("{beginning}:{number}").as_bytes())).count()
        };
        assert!((70..=95).contains(&left("small", 0..1000)), "{}", left("small", 0..1000));
        assert_eq!(left("other", 0..300), 300);
        assert!(!trim(now_ms));
        assert_eq!(engine.namespace(b"small:").1.evictions, 1000 - left("small", 0..1000) as u64);
    }

    #[test]
    fn a_namespace_over_its_limit_makes_room_before_the_periodic_check() {
        let pages = NamespaceSettings::new("pages", "page:").max_memory(1 << 20);
        let engine = engine_sharing(1, 1_000_000, 4 << 20, &[pages]).engine();
        (0..100).for_each(|number| engine.set_plain(format!("session:{number}"), [b'v'; 200]));
        (0..1000).for_each(|number| engine.set_plain(format!("page:{number}"), [b'v'; 16_000]));
        assert!((0..100).all(|number| engine.exists(format!("session:{number}").as_bytes())));
        assert!(engine.memory().evicted > 700);
    }

    #[test]
    fn both_growth_and_evictions_turn_the_store_over() {
        let state = engine_within(1, 1_000_000, 4 << 20);
        let (engine, mut numbers) = (state.engine(), 0..);
        let turns_over = |writes: usize| {
            let earlier = state.store.memory_use();
            numbers
                .by_ref()
                .take(writes)
                .for_each(|number: u32| engine.set_plain(number.to_string(), [b'v'; 16_000]));
            state.store.has_turned_over(&earlier)
        };
        // The store is full after about 260 writes.
        assert_eq!([10, 50, 300, 10, 50].map(turns_over), [false, true, true, false, true]);
    }
}
