//! Enforces the memory limits of namespaces. All values are measured periodically, and the least used values
//! of a namespace over its limit are evicted.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::Cell;

use super::access::KeyUse;
use crate::cluster::slot::SLOTS;
use crate::store::layout::record::Record;
use crate::store::layout::shard::{Candidate, Shard};
use crate::store::{SLOTS_PER_SHARD, Store};

/// Maximum number of ranks sampled per namespace to choose the eviction threshold.
const RANKS_LIMIT: usize = 1024;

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
    use crate::engine::testing::engine_in;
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
}
