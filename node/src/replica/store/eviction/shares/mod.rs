//! Enforces the memory limits of namespaces. Every change of a key updates its namespace's *share* of the memory,
//! and a write that takes a share over its limit evicts the least used keys of that namespace.

mod index;
mod table;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rumour_crdt::Hlc;
use rumour_crdt::reconcile::Position;
use smallvec::SmallVec;

use super::access::KeyUse;
use super::budget::Memory;
use super::state::Victims;
use crate::replica::namespace::Namespaces;
use crate::replica::store::layout::record::Record;
use crate::replica::store::layout::shard::{Candidate, Shard};
use crate::replica::store::{SHARDS, SLOTS_PER_SHARD, Store};
pub(in crate::replica::store) use index::{ShareIndex, Weight};
use table::Share;
pub(in crate::replica::store) use table::ShareTable;

/// The number of keys among which a victim is chosen.
const SAMPLE_KEYS: usize = 16;
/// Maximum number of keys that one step evicts, so that a lowered limit delays no client for long.
const VICTIMS_PER_STEP: usize = 256;
/// The number of records after which a step stops counting further shards.
const RECORDS_PER_STEP: usize = 10_000;
/// Keys that a peer may still lack are spared while the excess is at most one part in this many of the limit.
const OVERDRAFT_SHARE: u64 = 4;

/// A sampled key. The lowest one is evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Victim {
    rank: u64,
    /// The rank under the store's policy, which distinguishes recent uses more finely.
    policy_rank: Option<u64>,
    written: Hlc,
    slot: usize,
    hash: u64,
    is_unacknowledged: bool,
}

impl Victim {
    /// Chooses from a sample, or returns `None` to wait until the peers have the least used key.
    fn choose(sample: &[Self], share: &Share) -> Option<Self> {
        if share.excess() > share.limit / OVERDRAFT_SHARE {
            sample.iter().copied().min_by_key(|victim| (victim.is_unacknowledged, *victim))
        } else {
            sample.iter().copied().min().filter(|victim| !victim.is_unacknowledged)
        }
    }
}

impl Store {
    pub(crate) fn namespace_limits(&self) -> NamespaceLimits<'_> {
        NamespaceLimits { store: self, memory: &self.memory }
    }
}

/// Keeps each namespace of a store within its limit.
pub(crate) struct NamespaceLimits<'a> {
    store: &'a Store,
    memory: &'a Memory,
}

impl NamespaceLimits<'_> {
    /// Adopts the current limits of the namespaces. A large store counts the rest of its keys in
    /// [`maintain_shares`](Self::maintain_shares).
    pub(crate) fn set_shares(&self, namespaces: &Namespaces) {
        if namespaces.now().have_limits() {
            self.memory.note_limit_near();
            self.memory.has_shares.store(true, Relaxed);
        }
        if !self.memory.has_shares.load(Relaxed) {
            return;
        }

        namespaces.with_copy(|rules| {
            if !self.memory.shares.load().as_ref().is_some_and(|table| table.matches(&rules)) {
                self.memory.shares.store(rules.have_limits().then(|| Arc::new(ShareTable::new(rules))));
            }
        });
        self.count_shares();
    }

    /// Does one step of the work that writes leave: counting under new limits, and evicting a large excess or
    /// keys that had to be spared. Returns whether another step may be needed.
    pub(crate) fn maintain_shares(&self) -> bool {
        if !self.memory.has_shares.load(Relaxed) {
            return false;
        }
        if self.count_shares() {
            return true;
        }
        let Some(table) = self.memory.shares.load_full() else { return false };
        table.all().any(|share| self.trim(&table, share, None)) || self.trim_versions(&table)
    }

    /// Evicts keys of the namespaces that writes have taken over their limits.
    pub(super) fn trim_overgrown_shares(&self) {
        let table = self.memory.shares.load();
        let Some(table) = &*table else { return };
        // Each write takes one share, so that no writer keeps working for the others.
        if let Some(share) = table.pop_overgrown() {
            // The client may be about to use the key that it has just written.
            self.trim(table, share, Some(share.latest.load(Relaxed)));
        }
    }

    /// Indexes the shards that still follow earlier limits. Returns whether some may be left.
    fn count_shares(&self) -> bool {
        let mut records = 0;
        for index in 0..SHARDS {
            let mut shard = self.store.lock(index);
            // Read under the lock, so that no shard returns to an earlier table and counts in it twice.
            let table = self.memory.shares.load_full();
            if !shard.usage().shares.belongs_to(table.as_ref()) {
                shard.index_shares(&self.store.digest_key, ShareIndex::new(table));
                records += shard.counts().live + shard.counts().dead;
            }
            if records >= RECORDS_PER_STEP {
                return true;
            }
        }
        false
    }

    /// Evicts keys of a share that is over its limit, except the one with the hash `kept`. Returns whether it
    /// evicted any.
    fn trim(&self, table: &Arc<ShareTable>, share: &Share, kept: Option<u64>) -> bool {
        let mut has_evicted = false;
        for _ in 0..VICTIMS_PER_STEP {
            if share.excess() == 0 {
                break;
            }
            let victims = share.victims();
            let mut sample = self.sample_share(table, share, victims);
            sample.retain(|victim| Some(victim.hash) != kept);
            let Some(Victim { is_unacknowledged, rank, slot, hash, .. }) = Victim::choose(&sample, share)
            else {
                break;
            };
            self.store.prepare_eviction();
            let mut shard = self.store.lock(slot / SLOTS_PER_SHARD);
            let candidate = Candidate { rank, slot, hash };
            has_evicted |= self.store.evictor().evict_from(&mut shard, candidate, victims, is_unacknowledged);
        }
        has_evicted
    }

    /// Returns the evictable ones among the next keys of a share. Keys are in hash order, so this is a random
    /// sample, and all keys are sampled equally often.
    fn sample_share(
        &self,
        table: &Arc<ShareTable>,
        share: &Share,
        victims: Victims,
    ) -> SmallVec<Victim, SAMPLE_KEYS> {
        let now_ms = self.memory.hooks.get().map_or(0, |hooks| (hooks.clock)().millis());
        let mut hand = *share.hand.lock();
        let mut sample = SmallVec::new();
        let mut left = SAMPLE_KEYS;
        // The first shard is visited twice, because the hand may start in its middle.
        for _ in 0..=SHARDS {
            let index = usize::from(hand.slot) / SLOTS_PER_SHARD;
            let mut shard = self.store.lock_shard_for_read(index);
            let shares = &shard.usage().shares;
            let mut keys = SmallVec::<_, SAMPLE_KEYS>::new();
            if shares.belongs_to(Some(table)) {
                keys.extend(
                    shares
                        .keys_from(share, victims, usize::from(hand.slot) % SLOTS_PER_SHARD, hand.hash)
                        .take(left),
                );
            }

            left -= keys.len();
            for key in keys {
                let slot = index * SLOTS_PER_SHARD + usize::from(key.slot);
                sample.extend(self.victim_at(&shard, slot, key.hash, now_ms));
                // Without ageing, a formerly popular key would stay forever while the store has room.
                shard.age(&self.store.digest_key, key.slot.into(), key.hash);
                hand = Position { slot: slot as u16, hash: key.hash.saturating_add(1) };
            }
            if left == 0 {
                break;
            }
            hand = Position { slot: ((index + 1) % SHARDS * SLOTS_PER_SHARD) as u16, hash: 0 };
        }
        *share.hand.lock() = hand;
        sample
    }

    fn victim_at(&self, shard: &Shard, slot: usize, hash: u64, now_ms: u64) -> Option<Victim> {
        let record = shard.slot(slot % SLOTS_PER_SHARD).find_hash(&self.store.digest_key, hash).next()?;
        (!self.store.evictor().is_unevictable(record.key(), hash)).then(|| Victim {
            is_unacknowledged: self.store.evictor().is_spared(slot, record, shard.actors()),
            rank: rank(shard, record, now_ms),
            policy_rank: shard.usage().rank(record.access(), || record.ends_at_ms()),
            written: record.newest(shard.actors()).time,
            slot,
            hash,
        })
    }

    /// Trims the disk index if no store-wide memory limit bounds it. Returns whether anything was trimmed.
    fn trim_versions(&self, table: &ShareTable) -> bool {
        let limits = table.all().map(|share| share.limit).fold(0, u64::saturating_add);
        self.memory.bytes_limit() == usize::MAX
            && self.store.evictor().drop_versions_beyond(usize::try_from(limits).unwrap_or(usize::MAX))
    }
}

pub(in crate::replica::store) fn weight(record: &Record) -> u64 {
    (size_of::<Record>() + record.heap_bytes()) as u64
}

/// Returns the eviction rank of a value under any store policy. Lower ranks, the least recently or least
/// frequently used values, are evicted first.
pub(in crate::replica::store) fn rank(shard: &Shard, record: &Record, now_ms: u64) -> u64 {
    let changed_ms = record.newest(shard.actors()).time.millis();
    match shard.usage().key_use(record.access(), changed_ms, now_ms) {
        KeyUse::Idle(idle) => now_ms.saturating_sub(u64::try_from(idle.as_millis()).unwrap_or(u64::MAX)),
        KeyUse::Frequency(frequency) => frequency.into(),
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::testing::{engine_in, engine_sharing};
    use crate::replica::namespace::NamespaceSettings;

    #[test]
    fn only_the_namespace_over_its_limit_loses_keys() {
        let small = NamespaceSettings::new("small", "small:").max_memory(50_000);
        let state = engine_in(1, 1_000_000, &[small]);
        let engine = state.engine();
        (0..1000).for_each(|number| engine.set_plain(format!("small:{number}"), [b'v'; 500]));
        (0..300).for_each(|number| engine.set_plain(format!("other:{number}"), [b'v'; 500]));
        let left = |beginning: &str, numbers: std::ops::Range<u64>| {
            numbers.filter(|number| engine.exists(format!("{beginning}:{number}").as_bytes())).count()
        };
        assert!((70..=95).contains(&left("small", 0..1000)), "{}", left("small", 0..1000));
        assert_eq!(left("other", 0..300), 300);
        assert!(!state.store.namespace_limits().maintain_shares());
        assert_eq!(engine.namespace(b"small:").1.evictions, 1000 - left("small", 0..1000) as u64);
    }

    #[test]
    fn a_namespace_over_its_limit_makes_room_in_a_full_store() {
        let pages = NamespaceSettings::new("pages", "page:").max_memory(1 << 20);
        let engine = engine_sharing(1, 1_000_000, 4 << 20, &[pages]).engine();
        (0..100).for_each(|number| engine.set_plain(format!("session:{number}"), [b'v'; 200]));
        (0..1000).for_each(|number| engine.set_plain(format!("page:{number}"), [b'v'; 16_000]));
        assert!((0..100).all(|number| engine.exists(format!("session:{number}").as_bytes())));
        assert!(engine.memory().evicted > 700);
    }

    #[test]
    fn new_limits_count_the_keys_that_a_large_store_already_holds() {
        let state = engine_in(1, 1_000_000, &[]);
        let engine = state.engine();
        (0..12_000).for_each(|number| engine.set_plain(format!("a:kept:{number}"), "v"));
        (0..1_000).for_each(|number| engine.set_plain(format!("a:{number}"), [b'v'; 900]));
        engine.set_namespace(NamespaceSettings::new("kept", "a:kept:")).unwrap();
        engine.set_namespace(NamespaceSettings::new("a", "a:").max_memory(100_000)).unwrap();
        while state.store.namespace_limits().maintain_shares() {}
        assert!((12_090..12_110).contains(&engine.len()), "{}", engine.len());

        // The keys of the inner namespace now count in the outer one.
        engine.remove_namespace("kept").unwrap();
        while state.store.namespace_limits().maintain_shares() {}
        assert!(engine.len() < 2_000, "{}", engine.len());
        assert!(state.store.stale_cells().is_empty());
    }

    #[test]
    fn shrunk_deleted_and_flushed_keys_give_their_room_back() {
        let state = engine_in(1, 1_000_000, &[NamespaceSettings::new("a", "a:").max_memory(100_000)]);
        let engine = state.engine();
        let keys = |round: u32| (0..100).map(move |number| format!("a:{round}:{number}"));
        let fill = |round| keys(round).for_each(|key| engine.set_plain(key, [b'v'; 700]));
        fill(0);
        keys(0).for_each(|key| engine.set_plain(key, "v"));
        fill(1);
        keys(1).for_each(|key| assert!(engine.delete(key.as_bytes()).unwrap()));
        fill(2);
        assert!(state.store.stale_cells().is_empty());
        engine.flush().unwrap();
        fill(3);
        assert_eq!(engine.memory().evicted, 0);
        assert!(state.store.stale_cells().is_empty());
    }
}
