//! Keeping the store within its memory.
//!
//! What goes is chosen by sampling: some records in a row are looked at, from where the last look ended, and the one of lowest
//! rank goes. As keys are hashed, records in a row are a random sample. Every record is looked at equally often. Where what is used least goes,
//! newcomers go before that, if they are more than their share and were not used since they came.

mod last_resort;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rumour_crdt::{Entry, Hlc, Stamp};

use super::MemoryStatus;
use super::absent::Absent;
use super::access::USES;
use super::evicted_by_peers::EvictedByPeers;
use super::evicted_versions::EvictedVersion;
use super::memory::{EvictionPolicy, MemoryLimit};
use super::newcomers::NewcomerCounts;
use super::record::Held;
use super::shard::Candidate;
use super::slots::{Counts, Slot};
use super::{SHARDS, SLOTS_PER_SHARD, Store};
use crate::cluster::slot::slot_of;
use crate::database::{JOURNAL, database_of};
use crate::disk::DiskTier;
use last_resort::Search;

/// Records looked at to choose one to evict.
const LOOKS: usize = 16;
/// Of those a shard of average size gives so many, where what is used least goes.
const LOOKS_A_SHARD: usize = 6;
/// Further samples that are taken while all that could go has changes that peers lack.
const SAMPLES_LIMIT: usize = 4;
/// One record of so many may be a newcomer that nobody has used yet.
const NEWCOMERS_SHARE: usize = 64;
/// Evicted versions may take one part in this many of the limit; those beyond go first. Those of keys on disk come on top, up to all but one part.
const VERSIONS_SHARE: usize = 4;
/// What one takes at most in a long list.
const VERSION_BYTES: usize = size_of::<EvictedVersion>() * 5 / 4;

/// The limit and how far it is used up.
pub(super) struct Memory {
    limit: MemoryLimit,
    used: AtomicUsize,
    /// Where what is used least goes: keys with a value, and those of them that came lately.
    live: AtomicUsize,
    newcomers: Arc<NewcomerCounts>,
    evicted_versions: AtomicUsize,
    version_bytes: AtomicUsize,
    /// Whether something that was evicted may be known no more: what is not held then need not be dead.
    forgotten: AtomicBool,
    /// Whether that is so because there was no room for all evicted versions.
    pub(super) versions_overflowed: AtomicBool,
    /// Whether some keys may take only a part of the memory.
    pub(super) has_shares: AtomicBool,
    /// Whether any key was ever held of a database other than 0.
    pub(super) has_databases: AtomicBool,
    /// Whether there ever was an evicted version: without one nothing is lacking.
    pub(super) has_evicted_keys: AtomicBool,
    /// The latest of this node's own contributions that it has evicted.
    contributed_until: AtomicU64,
    /// The bits of the latest time of an entry that was evicted although some peer may have lacked it.
    unacknowledged_until: AtomicU64,
    /// Keys that peers were asked for in vain.
    pub(super) absent: Absent,
    /// Keys that peers have evicted and that may still come from others.
    pub(super) evicted_by_peers: Mutex<EvictedByPeers>,
    /// Hashes of evicted keys that peers are asked for, with how many want them. They are not evicted meanwhile.
    pub(super) wanted: Mutex<BTreeMap<u64, usize>>,
    /// How many those are.
    pub(super) wanting: AtomicUsize,
    evicted: AtomicU64,
    versions_dropped: AtomicU64,
    /// The shards that come next: for a sample, for a newcomer, and for versions to be dropped. In step with each other they would always meet the same ones.
    hand: AtomicUsize,
    newcomer_hand: AtomicUsize,
    version_hand: AtomicUsize,
    unacknowledged: OnceLock<Test>,
    heard_until: OnceLock<Box<dyn Fn() -> Hlc + Send + Sync>>,
    tell_evicted: OnceLock<TellKey>,
    disk: OnceLock<Arc<DiskTier>>,
    /// Hears of values that end by themselves or were invalidated.
    pub(super) tell_ending: OnceLock<TellEnding>,
    /// Of each shard, how many changes are being made that are not in the peers' queues yet.
    unqueued: Box<[AtomicUsize]>,
}

/// Whether something holds for a key with what it holds.
type Test = Box<dyn Fn(&[u8], Held<'_>) -> bool + Send + Sync>;
/// Who is to hear of a key.
type TellKey = Box<dyn Fn(&[u8]) + Send + Sync>;

/// Who is to hear of a key whose value has ended, and what it held, with the latest that is known of it now, if that may stand in for the next one.
type TellEnding = Box<dyn Fn(&[u8], Option<(&Entry, Stamp)>) + Send + Sync>;

/// A change that is not in the peers' queues yet: it looks as if every peer had it.
pub(crate) struct Changing<'a>(&'a AtomicUsize);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Whether the store is within its limit after evicting what it could.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    Free,
    /// The excess is about to go: keys that a running request has pinned, or tombstones beyond their share.
    Soon,
    Full,
}

/// The best of some records to evict.
#[derive(Default)]
struct Sample {
    /// That every peer has.
    best: Option<Candidate>,
    /// That some peer may lack.
    spared: Option<Candidate>,
}

impl Memory {
    pub(super) fn new(limit: MemoryLimit, newcomers: Arc<NewcomerCounts>) -> Self {
        Self {
            limit,
            used: AtomicUsize::new(0),
            live: AtomicUsize::new(0),
            newcomers,
            evicted_versions: AtomicUsize::new(0),
            version_bytes: AtomicUsize::new(0),
            forgotten: AtomicBool::new(false),
            versions_overflowed: AtomicBool::new(false),
            has_shares: AtomicBool::new(false),
            has_databases: AtomicBool::new(false),
            has_evicted_keys: AtomicBool::new(false),
            contributed_until: AtomicU64::new(0),
            unacknowledged_until: AtomicU64::new(0),
            absent: Absent::default(),
            evicted_by_peers: Mutex::default(),
            wanted: Mutex::default(),
            wanting: AtomicUsize::new(0),
            evicted: AtomicU64::new(0),
            versions_dropped: AtomicU64::new(0),
            hand: AtomicUsize::new(0),
            newcomer_hand: AtomicUsize::new(0),
            version_hand: AtomicUsize::new(0),
            unacknowledged: OnceLock::new(),
            heard_until: OnceLock::new(),
            tell_evicted: OnceLock::new(),
            disk: OnceLock::new(),
            tell_ending: OnceLock::new(),
            unqueued: (0..SHARDS).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    /// Takes note of what a shard grew by; shrinking is adding as well, modulo the size of a number.
    pub(super) fn moved(&self, before: &Counts, after: &Counts) {
        self.grew(before.bytes, after.bytes);
        if before.live != after.live && self.limit.policy == EvictionPolicy::AllKeysLfu {
            self.live.fetch_add(after.live.wrapping_sub(before.live), Relaxed);
        }
        if before.databases != after.databases {
            self.has_databases.store(true, Relaxed);
        }
        if before.evicted_versions < after.evicted_versions {
            self.has_evicted_keys.store(true, Relaxed);
        }
        if before.evicted_versions != after.evicted_versions {
            self.evicted_versions
                .fetch_add(after.evicted_versions.wrapping_sub(before.evicted_versions), Relaxed);
        }
        self.forget(after.versions_dropped - before.versions_dropped);
        if before.version_bytes != after.version_bytes {
            self.version_bytes.fetch_add(after.version_bytes.wrapping_sub(before.version_bytes), Relaxed);
        }
    }

    /// The same where nothing but the bytes of a shard has changed.
    pub(super) fn grew(&self, before: usize, after: usize) {
        if before != after {
            self.used.fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }

    /// An entry is about to be held of which others may hold more.
    pub(super) fn holds_part(&self, entry: &Entry) {
        if entry.is_delta() {
            self.has_evicted_keys.store(true, Relaxed);
        }
    }

    /// Of so many evicted keys nothing is known any more.
    pub(super) fn forget(&self, keys: usize) {
        if keys > 0 {
            self.forgotten.store(true, Relaxed);
            self.versions_dropped.fetch_add(keys as u64, Relaxed);
        }
    }

    /// Whether something that was evicted may be known no more: that nothing is held of a key then means nothing.
    pub(super) fn has_forgotten(&self) -> bool {
        self.forgotten.load(Relaxed)
    }

    /// Up to which of its own contributions this node may have evicted some: see
    /// [`Contents::unbroken_since`](rumour_crdt::Contents::unbroken_since).
    pub(super) fn contributed_until(&self) -> u64 {
        self.contributed_until.load(Relaxed)
    }

    /// Whether peers may hold more of the key than this node, because it was evicted here, or because the slot is not `served`.
    pub(super) fn lacks(&self, slot: &Slot, hash: u64, key: &[u8], served: bool) -> bool {
        match slot.find(hash, key) {
            Some(record) => record.is_partial(),
            None => {
                (slot.evicted_version(hash).is_some() || self.has_forgotten() || !served)
                    && !self.absent.contains(hash)
            }
        }
    }

    /// Until when peers were heard: what they send later they had not sent when they told what they had.
    pub(super) fn heard_until(&self) -> Hlc {
        self.heard_until.get().map_or(Hlc::default(), |heard_until| heard_until())
    }

    /// Whether something is being changed in a shard that is not in the peers' queues yet.
    pub(super) fn is_changing(&self, shard: usize) -> bool {
        self.unqueued[shard].load(SeqCst) > 0
    }

    /// Takes note that something may be held of a key now.
    pub(super) fn held(&self, slot: &Slot, hash: u64, key: &[u8]) {
        if slot.find(hash, key).is_some() {
            self.absent.remove(hash);
        }
    }

    /// Whether a key of this hash was asked for.
    pub(super) fn is_wanted(&self, hash: u64) -> bool {
        self.wanting.load(Relaxed) > 0 && self.wanted.lock().contains_key(&hash)
    }

    pub(super) fn bytes_limit(&self) -> usize {
        self.limit.bytes.map_or(usize::MAX, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// How many records a sample takes from a shard with so many. Counts age by being looked at, so all have to be looked at equally often.
    fn looks_into(&self, evictable: usize) -> usize {
        match self.limit.policy {
            EvictionPolicy::AllKeysLfu => {
                (evictable * SHARDS * LOOKS_A_SHARD).div_ceil(self.live.load(Relaxed).max(1))
            }
            _ => LOOKS,
        }
    }

    fn exceeded(&self) -> bool {
        self.used.load(Relaxed) > self.bytes_limit()
    }
}

impl Store {
    /// Whether the store is within its limit after evicting what it can.
    pub(crate) fn has_room(&self) -> bool {
        self.make_room() == Room::Free
    }

    /// Whether a client may write. A passing excess does not prevent that: the write is followed by eviction, so it adds nothing to it.
    pub(crate) fn admits_writes(&self) -> bool {
        self.make_room() != Room::Full
    }

    /// The memory limit, or `usize::MAX` without one.
    pub(crate) fn bytes_limit(&self) -> usize {
        self.memory.bytes_limit()
    }

    /// Says how to tell whether peers still lack the latest change of a key: such keys are evicted only where nothing else is left; and by what time all
    /// that peers told had been sent; and who is to hear which keys are evicted. All are called under a shard's lock: they must not wait for anything and
    /// must not call the store.
    pub(crate) fn spare(
        &self,
        is_lacked: impl Fn(&[u8], Held<'_>) -> bool + Send + Sync + 'static,
        heard_until: impl Fn() -> Hlc + Send + Sync + 'static,
        evicted: impl Fn(&[u8]) + Send + Sync + 'static,
    ) {
        // Set once, when the node is put together.
        let _ = self.memory.unacknowledged.set(Box::new(is_lacked));
        let _ = self.memory.heard_until.set(Box::new(heard_until));
        let _ = self.memory.tell_evicted.set(Box::new(evicted));
    }

    /// Has what is evicted go to a disk.
    pub(crate) fn evict_to(&self, disk: Arc<DiskTier>) {
        // Set once, when the node is put together.
        let _ = self.memory.disk.set(disk);
    }

    #[inline]
    pub(crate) fn disk(&self) -> Option<&DiskTier> {
        self.memory.disk.get().map(|disk| &**disk)
    }

    /// Whether whatever is held stays: nothing is evicted, or released as others own it.
    pub(crate) fn keeps_all(&self) -> bool {
        let evicts =
            self.memory.limit.bytes.is_some() && self.memory.limit.policy != EvictionPolicy::NoEviction;
        !evicts && !self.memory.has_shares.load(Relaxed) && self.held.is_all()
    }

    /// Says that a key is about to change, and the change to be queued for peers, until what is given is dropped. `None` where
    /// nothing is ever evicted or released.
    pub(crate) fn changing(&self, key: &[u8]) -> Option<Changing<'_>> {
        if self.keeps_all() {
            return None;
        }
        let changes = &self.memory.unqueued[usize::from(slot_of(key)) / SLOTS_PER_SHARD];
        changes.fetch_add(1, SeqCst);
        Some(Changing(changes))
    }

    /// Memory in numbers.
    pub(crate) fn memory_use(&self) -> MemoryStatus {
        MemoryStatus {
            used_bytes: self.memory.used.load(Relaxed) as u64,
            max_bytes: self.memory.limit.bytes.unwrap_or(0),
            policy: self.memory.limit.policy,
            evicted: self.memory.evicted.load(Relaxed),
            stubs: self.memory.evicted_versions.load(Relaxed) as u64,
            stubs_dropped: self.memory.versions_dropped.load(Relaxed),
            // Counted above the store.
            recalled: 0,
            recalls_failed: 0,
        }
    }

    /// Until when entries were written of which one was evicted although some peer may have lacked it: later ones are here, or removed.
    pub(crate) fn unacknowledged_until(&self) -> Hlc {
        Hlc::from_bits(self.memory.unacknowledged_until.load(Relaxed))
    }

    /// Evicts until the limit holds, or nothing is left that could go. Between a write and this the store is over its
    /// limit by no more than what was written.
    pub(crate) fn keep_within_limit(&self) {
        self.make_room();
    }

    /// Callers must go by the result and not look at the total again, because other threads may have written by then.
    #[inline]
    fn make_room(&self) -> Room {
        while self.memory.exceeded() {
            if let Some(room) = self.free_some() {
                return room;
            }
        }
        Room::Free
    }

    /// Frees some memory, or returns the state of a store in which nothing more can be freed.
    fn free_some(&self) -> Option<Room> {
        if self.drop_versions_beyond(self.memory.bytes_limit()) || self.evict_one() {
            return None;
        }
        match self.search_evictable(self.memory.hand.load(Relaxed) % SHARDS) {
            Search::Found(candidate, unacknowledged) => {
                self.evict(candidate, unacknowledged);
                None
            }
            Search::Exhausted(Room::Free) => Some(Room::Free),
            Search::Exhausted(room) => {
                // A key on disk is lost without its version, which is too high a price for a passing excess.
                let may_drop_versions = room == Room::Full || self.disk().is_none();
                let has_freed =
                    self.shrink_tombstone_queues() || may_drop_versions && self.drop_versions(|_| true);
                (!has_freed).then_some(room)
            }
        }
    }

    /// Drops some evicted versions if they take more than their share of this limit.
    pub(super) fn drop_versions_beyond(&self, bytes_limit: usize) -> bool {
        let (bytes, share) = (self.memory.version_bytes.load(Relaxed), bytes_limit / VERSIONS_SHARE);
        match self.disk() {
            _ if bytes <= share => false,
            Some(disk) if bytes <= share * (VERSIONS_SHARE - 1) => {
                bytes > share + disk.records() * VERSION_BYTES
                    && self.drop_versions(|left| !disk.has(left.hash, left.version))
            }
            _ => self.drop_versions(|_| true),
        }
    }

    /// Drops these evicted versions of the next slot that has any at all. Gives whether it did.
    fn drop_versions(&self, which: impl FnMut(&EvictedVersion) -> bool) -> bool {
        let first = self.memory.version_hand.load(Relaxed);
        for index in (0..SHARDS).map(|step| (first + step) % SHARDS) {
            let mut shard = self.lock(index);
            if shard.counts().evicted_versions == 0 {
                continue;
            }
            let Some(slot) = shard.next_slot_with_versions() else { continue };
            self.memory.version_hand.store(index + 1, Relaxed);
            let before = shard.counts().evicted_versions;
            shard.slot_mut(&self.digest_key, slot).drop_versions(which);
            let has_dropped = shard.counts().evicted_versions < before;
            self.memory.versions_overflowed.fetch_or(has_dropped, Relaxed);
            return has_dropped;
        }
        false
    }

    fn evict_one(&self) -> bool {
        if self.memory.limit.policy == EvictionPolicy::NoEviction {
            return false;
        }
        let newcomers = self.memory.newcomers.present.load(Relaxed);
        // Whichever has just come stays: somebody may need it now.
        let later = u32::try_from(newcomers / 2).unwrap_or(u32::MAX).max(1);
        if newcomers * NEWCOMERS_SHARE > self.memory.live.load(Relaxed) && self.evict_newcomer(later) {
            return true;
        }
        let mut spared = None;
        for _ in 0..SAMPLES_LIMIT {
            let sample = self.sample();
            if let Some(best) = sample.best {
                return self.evict(best, false);
            }
            spared = [spared, sample.spared].into_iter().flatten().min();
        }
        // Everything is needed by some peer, but the memory is needed more.
        spared.is_some_and(|candidate| self.evict(candidate, true)) || self.evict_newcomer(0)
    }

    /// Evicts a newcomer that was not used since it came, and after which so many have come, unless some peer may lack it. Gives whether there was one: there is one
    /// less now.
    fn evict_newcomer(&self, later: u32) -> bool {
        if self.memory.newcomers.present.load(Relaxed) == 0 {
            return false;
        }
        let next = |_| self.memory.newcomer_hand.fetch_add(1, Relaxed) % SHARDS;
        (0..SHARDS).map(next).any(|index| {
            if !self.look_into(index).usage().newcomers().has_one_before(later) {
                return false;
            }
            let candidate = self.lock(index).settle_newcomer(&self.digest_key, later);
            candidate.is_some_and(|candidate| {
                self.evict(Candidate { slot: index * SLOTS_PER_SHARD + candidate.slot, ..candidate }, false)
            })
        })
    }

    fn sample(&self) -> Sample {
        let mut sample = Sample::default();
        let mut looked = 0;
        for _ in 0..SHARDS {
            let index = self.memory.hand.fetch_add(1, Relaxed) % SHARDS;
            let mut shard = self.look_into(index);
            let evictable = shard.counts().evictable(self.memory.limit.policy);
            if evictable == 0 {
                continue;
            }
            let looks = self.memory.looks_into(evictable).min(LOOKS - looked);
            looked += shard.look(&self.digest_key, looks, |candidate, key, held| {
                if self.must_stay(key, candidate.hash) {
                    return;
                }
                let candidate = Candidate { slot: index * SLOTS_PER_SHARD + candidate.slot, ..candidate };
                let beats = |other: Option<Candidate>| other.is_none_or(|other| candidate.rank < other.rank);
                if beats(sample.best) && !self.may_be_unacknowledged(index, key, held) {
                    sample.best = Some(candidate);
                } else if beats(sample.spared) {
                    sample.spared = Some(candidate);
                }
            });
            if looked >= LOOKS {
                break;
            }
        }
        sample
    }

    fn must_stay(&self, key: &[u8], hash: u64) -> bool {
        database_of(key) == JOURNAL || self.memory.is_wanted(hash)
    }

    /// Whether some peer may lack the latest change of a key in this shard.
    fn may_be_unacknowledged(&self, shard: usize, key: &[u8], held: Held<'_>) -> bool {
        self.memory.is_changing(shard) || self.memory.unacknowledged.get().is_some_and(|test| test(key, held))
    }

    /// This node's own contributions to what goes: later ones stand by themselves.
    pub(super) fn note_contributions(&self, entry: &Entry) {
        if let Some(contents) = entry.contents() {
            self.memory.contributed_until.fetch_max(contents.last_of(self.actor), Relaxed);
        }
    }

    pub(super) fn evict(&self, candidate: Candidate, unacknowledged: bool) -> bool {
        let index = candidate.slot / SLOTS_PER_SHARD;
        let mut shard = self.lock(index);
        let mut slot = shard.slot_mut(&self.digest_key, candidate.slot % SLOTS_PER_SHARD);
        // Since it was looked at, it may have been changed, or have been asked for.
        let may_go = |key: &[u8], held: Held<'_>| {
            !self.must_stay(key, candidate.hash)
                && (unacknowledged || !self.may_be_unacknowledged(index, key, held))
        };
        let heard_until = || self.memory.heard_until();
        slot.evict(candidate.hash, may_go, heard_until, |key, record, actors| {
            record.read(actors, |entry| {
                self.note_contributions(entry);
                if unacknowledged {
                    let until = entry.newest().time.bits();
                    self.memory.unacknowledged_until.fetch_max(until, Relaxed);
                }
                if let Some(disk) = self.disk().filter(|_| self.held.contains(candidate.slot)) {
                    // Other policies count no uses.
                    let was_used =
                        self.memory.limit.policy != EvictionPolicy::AllKeysLfu || record.access() & USES > 0;
                    disk.offer((key, candidate.hash), entry, was_used, &self.invalidations);
                }
                if let Some(tell) = self.memory.tell_evicted.get() {
                    tell(key);
                }
                if let Some(observer) = &self.observer {
                    observer.evicted(&self.node, key, entry, unacknowledged);
                }
            });
            self.memory.evicted.fetch_add(1, Relaxed);
            self.memory.absent.remove(candidate.hash);
        });
        // Where another thread was faster there is room as well.
        true
    }
}

#[cfg(test)]
mod tests;
