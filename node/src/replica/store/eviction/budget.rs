//! The memory limit, how much of it is used, and the state that all shards share about eviction.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, fence};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use rumour_crdt::{Entry, Expiry, Hlc, Stamp};

use super::growth::Growth;
use super::memory::{EvictionPolicy, MemoryLimit};
use super::moves::Moves;
use super::newcomers::NewcomerCounts;
use super::shares::ShareTable;
use super::state::Victims;
use crate::base::memory_plan::MemoryPlan;
use crate::replica::store::disk::DiskTier;
use crate::replica::store::garbage::GarbageQueue;
use crate::replica::store::layout::counts::ShardCounts;
use crate::replica::store::{MemoryStatus, SHARDS, Store};
use crate::replica::tracking::Cause;

/// A node that uses more than this share of its limit, in percent, does not ask repairs for the keys that it lacks.
const NEARLY_FULL_PERCENT: usize = 97;
/// The largest overshoot that counts, in percent of the limit. A node under 7/8 of its limit always has room.
const OVERSHOOT_PERCENT_MAX: usize = 9;
/// A limit is near from this far below its half, so that a small one always is.
const NEAR_MARGIN_BYTES: usize = 16 << 20;
/// Memory overhead of a dead record in its table and in the tombstone queue.
const DEAD_OVERHEAD_BYTES: usize = 64;
/// What a dead record may cost beyond that: a table of its own, and the spare capacity of the queue.
const DEAD_SLACK_BYTES: usize = 64;

/// Callbacks from the store into the rest of the node. All are called under a shard's lock, so they must not
/// block or call the store.
pub(crate) struct Hooks {
    /// Whether the latest change of a key, at this time, is still in flight to a connected peer. Such keys are evicted last.
    pub(crate) is_in_transit: TransitHook,
    /// Whether the namespace of a key has had a memory limit of its own.
    pub(crate) has_share: KeyHook<bool>,
    /// Whether a key's expiry was set by a node, and not chosen by a client.
    pub(crate) is_automatic_expiry: ExpiryHook,
    /// The latest time that this node has stamped, sent or received.
    pub(crate) clock: Box<dyn Fn() -> Hlc + Send + Sync>,
    pub(crate) evicted: KeyHook<()>,
}

type TransitHook = Box<dyn Fn(&[u8], Hlc) -> bool + Send + Sync>;
type ExpiryHook = Box<dyn Fn(&[u8], Expiry) -> bool + Send + Sync>;
type KeyHook<R> = Box<dyn Fn(&[u8]) -> R + Send + Sync>;
/// Callback for a key whose value has expired or was invalidated. If the old entry may be served as a stale
/// value, it is passed with the key's latest known stamp.
type ValueEndedHook = Box<dyn Fn(&[u8], Cause, Option<(&Entry, Stamp)>) + Send + Sync>;

/// The memory limit and the current usage.
#[derive(Default)]
pub(in crate::replica::store) struct Memory {
    pub(in crate::replica::store) policy: EvictionPolicy,
    /// The limit, or `usize::MAX` if the store never has one.
    limit: AtomicUsize,
    /// What one command or snapshot may hold besides the entries.
    command_bytes: AtomicUsize,
    /// See [`Memory::is_limit_near`].
    is_limit_near: AtomicBool,
    used: AtomicUsize,
    growth: Growth,
    pub(in crate::replica::store) garbage: GarbageQueue,
    dead_bytes: AtomicUsize,
    /// Number of dead records, and of those that the latest removal had to keep.
    pub(in crate::replica::store) dead: AtomicUsize,
    pub(in crate::replica::store) kept: AtomicUsize,
    /// Number of keys with a value.
    pub(in crate::replica::store) live: AtomicUsize,
    /// Number of those keys that are [state](super::state), and their bytes.
    state: AtomicUsize,
    state_bytes: AtomicUsize,
    /// Whether `live` has ever included a key outside database 0.
    has_other_databases: AtomicBool,
    pub(in crate::replica::store) newcomers: Arc<NewcomerCounts>,
    pub(super) moves: Moves,
    /// Entries of the disk index, and their bytes.
    on_disk: AtomicUsize,
    pub(in crate::replica::store) version_bytes: AtomicUsize,
    /// Whether any namespace has or has had its own memory limit.
    pub(in crate::replica::store) has_shares: AtomicBool,
    pub(in crate::replica::store) shares: ArcSwapOption<ShareTable>,
    /// Whether this node or a peer has evicted anything.
    pub(in crate::replica::store) has_evicted_keys: AtomicBool,
    /// Whether any shard may remember an eviction.
    pub(in crate::replica::store) has_recent: AtomicBool,
    /// Whether a delta was discarded for a key that this node may not evict. Only a repair restores that key.
    pub(in crate::replica::store) misses_unevictable: AtomicBool,
    pub(in crate::replica::store) is_alone: AtomicBool,
    /// The bits of the time up to which all owners have all writes.
    pub(in crate::replica::store) floor: AtomicU64,
    /// The latest contribution by this node that it has evicted.
    pub(in crate::replica::store) contributed_until: AtomicU64,
    /// The latest contribution by this node that an owner may lack although it has acknowledged all writes.
    pub(in crate::replica::store) undelivered_until: AtomicU64,
    pub(in crate::replica::store) evicted: AtomicU64,
    pub(in crate::replica::store) discarded: AtomicU64,
    unlisted: AtomicU64,
    /// Round-robin shard cursors for samples, newcomers, dead records and the disk index. They are separate,
    /// because cursors that move in step would always visit the same shards.
    pub(in crate::replica::store) hand: AtomicUsize,
    pub(in crate::replica::store) newcomer_hand: AtomicUsize,
    /// The bytes that the latest eviction freed beyond what was needed.
    overshoot: AtomicUsize,
    pub(in crate::replica::store) dead_hand: AtomicUsize,
    pub(in crate::replica::store) version_hand: AtomicUsize,
    pub(in crate::replica::store) hooks: OnceLock<Hooks>,
    pub(in crate::replica::store) disk: OnceLock<Arc<DiskTier>>,
    /// Notified of values that expire or are invalidated.
    pub(in crate::replica::store) on_value_ended: OnceLock<ValueEndedHook>,
    /// For each shard, the number of changes in progress that are not in the peers' queues yet.
    pub(in crate::replica::store) unqueued: Box<[AtomicUsize]>,
    /// Whether `unqueued` is maintained even if the store never drops an entry.
    pub(in crate::replica::store) counts_unqueued: AtomicBool,
}

/// The counts of a shard that the store adds up. Every change of a shard copies them.
#[derive(Clone, Copy)]
pub(in crate::replica::store) struct Summands {
    bytes: usize,
    dead_bytes: usize,
    dead: usize,
    on_disk: usize,
    version_bytes: usize,
    live: usize,
    state: usize,
    state_bytes: usize,
}

impl Summands {
    pub(in crate::replica::store) fn of(counts: &ShardCounts) -> Self {
        let ShardCounts { bytes, dead_bytes, dead, on_disk, version_bytes, live, state, state_bytes, .. } =
            *counts;
        Self { bytes, dead_bytes, dead, on_disk, version_bytes, live, state, state_bytes }
    }
}

/// Adds `after - before` to a total. A decrease is a wrapping addition.
fn follow(total: &AtomicUsize, before: usize, after: usize) {
    if before != after {
        total.fetch_add(after.wrapping_sub(before), Relaxed);
    }
}

impl Memory {
    pub(in crate::replica::store) fn new(limit: MemoryLimit, newcomers: Arc<NewcomerCounts>) -> Self {
        let memory = Self {
            policy: limit.policy,
            limit: limit.bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX).into(),
            command_bytes: MemoryPlan::default().command.into(),
            newcomers,
            unqueued: (0..SHARDS).map(|_| AtomicUsize::new(0)).collect(),
            ..Self::default()
        };
        memory.newcomers.is_idle.store(true, Relaxed);
        memory.check_distance();
        memory
    }

    /// Returns whether a limit has ever been near. Until then, writes skip the work that only serves eviction.
    #[inline]
    pub(in crate::replica::store) fn is_limit_near(&self) -> bool {
        self.is_limit_near.load(Relaxed)
    }

    #[inline]
    pub(super) fn check_distance(&self) {
        if !self.is_limit_near() && self.is_about_half_full() {
            self.note_limit_near();
        }
    }

    #[inline]
    pub(in crate::replica::store) fn is_about_half_full(&self) -> bool {
        self.used() + NEAR_MARGIN_BYTES >= self.bytes_limit() / 2
    }

    #[cold]
    pub(in crate::replica::store) fn note_limit_near(&self) {
        self.is_limit_near.store(true, Relaxed);
        self.newcomers.is_idle.store(false, Relaxed);
    }

    /// Updates the totals after a change of a shard's counts.
    pub(in crate::replica::store) fn moved(&self, before: &Summands, after: &ShardCounts) {
        self.grew(before.bytes, after.bytes);
        follow(&self.dead_bytes, before.dead_bytes, after.dead_bytes);
        follow(&self.dead, before.dead, after.dead);
        // Most shards have no disk index, other databases or state, and pay for one test.
        if (before.version_bytes
            | after.version_bytes
            | after.in_other_databases
            | before.state
            | after.state)
            != 0
        {
            follow(&self.state, before.state, after.state);
            follow(&self.state_bytes, before.state_bytes, after.state_bytes);
            follow(&self.on_disk, before.on_disk, after.on_disk);
            follow(&self.version_bytes, before.version_bytes, after.version_bytes);
            if after.in_other_databases > 0 && !self.has_other_databases.load(Relaxed) {
                self.has_other_databases.store(true, Relaxed);
            }
            // A thread that sees the new number of keys must see the flag too.
            fence(Release);
        }
        follow(&self.live, before.live, after.live);
    }

    /// Returns the number of keys with a value, if all of them are known to be in database 0.
    pub(in crate::replica::store) fn live_if_one_database(&self) -> Option<usize> {
        let live = self.live.load(Acquire);
        (!self.has_other_databases.load(Relaxed)).then_some(live)
    }

    /// Updates the total after a change of only a shard's bytes.
    pub(in crate::replica::store) fn grew(&self, before: usize, after: usize) {
        follow(&self.used, before, after);
        if after > before {
            self.growth.spend(after - before);
        }
    }

    /// Counts entries that were dropped from the disk index although their keys may still exist.
    pub(in crate::replica::store) fn note_unlisted(&self, entries: usize) {
        self.unlisted.fetch_add(entries as u64, Relaxed);
    }

    pub(in crate::replica::store) fn note_recent(&self) {
        if !self.has_recent.load(Relaxed) {
            self.has_recent.store(true, Relaxed);
        }
    }

    /// Returns whether a shard has a change in progress that is not in the peers' queues yet.
    pub(in crate::replica::store) fn is_changing(&self, shard: usize) -> bool {
        self.unqueued[shard].load(SeqCst) > 0
    }

    pub(in crate::replica::store) fn bytes_limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub(in crate::replica::store) fn limit(&self) -> Option<u64> {
        Some(self.bytes_limit()).filter(|bytes| *bytes < usize::MAX).map(|bytes| bytes as u64)
    }

    pub(in crate::replica::store) fn dead_bytes(&self) -> usize {
        self.dead_bytes.load(Relaxed) + self.dead.load(Relaxed) * DEAD_OVERHEAD_BYTES
    }

    /// Returns about the most memory that removing all dead records can free.
    pub(in crate::replica::store) fn dead_cost(&self) -> usize {
        self.dead_bytes() + self.dead.load(Relaxed) * DEAD_SLACK_BYTES
    }

    pub(in crate::replica::store) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(super) fn state_bytes(&self) -> usize {
        self.state_bytes.load(Relaxed)
    }

    /// Returns the keys that may be evicted while state takes `state_bytes`.
    pub(super) fn victims_at(&self, state_bytes: usize) -> Victims {
        if self.policy.evicts_any() { Victims::under(self.bytes_limit(), state_bytes) } else { Victims::All }
    }

    /// Returns the keys that may be evicted now.
    pub(super) fn victims(&self) -> Victims {
        self.victims_at(self.state_bytes())
    }

    /// Returns the memory of the state that is not among the `victims`.
    pub(super) fn kept_bytes(&self, victims: Victims) -> usize {
        if victims == Victims::All { 0 } else { self.state_bytes() }
    }

    /// Returns the number of the `victims`.
    pub(super) fn count_of(&self, victims: Victims) -> usize {
        let kept = if victims == Victims::All { 0 } else { self.state.load(Relaxed) };
        self.live.load(Relaxed).saturating_sub(kept)
    }

    /// Returns the memory of the `victims`.
    pub(super) fn bytes_of(&self, victims: Victims) -> usize {
        self.used()
            .saturating_sub(self.dead_bytes() + self.version_bytes.load(Relaxed) + self.kept_bytes(victims))
    }

    pub(in crate::replica::store) fn exceeded(&self) -> bool {
        self.used.load(Relaxed) > self.bytes_limit()
    }

    /// Records the room that an eviction has left.
    pub(super) fn note_overshoot(&self) {
        let limit = self.bytes_limit();
        let room = limit.saturating_sub(self.used());
        self.overshoot.store(room.min(limit / 100 * OVERSHOOT_PERCENT_MAX), Relaxed);
    }

    /// The room that a large victim has left does not count, or a repair would fetch all evicted keys again.
    pub(in crate::replica::store) fn is_nearly_full(&self) -> bool {
        self.used() + self.overshoot.load(Relaxed) > self.bytes_limit() / 100 * NEARLY_FULL_PERCENT
    }
}

impl Store {
    /// Returns memory statistics.
    pub(crate) fn memory_use(&self) -> MemoryStatus {
        MemoryStatus {
            used_bytes: self.memory.used.load(Relaxed) as u64,
            max_bytes: self.memory.limit().unwrap_or(0),
            policy: self.memory.policy,
            evicted: self.memory.evicted.load(Relaxed),
            stubs: self.memory.on_disk.load(Relaxed) as u64,
            stubs_dropped: self.memory.unlisted.load(Relaxed),
            // The layer above the store fills in these two counts.
            recalled: 0,
            recalls_failed: 0,
        }
    }

    /// Returns whether no node has evicted anything, and this one will not soon.
    pub(crate) fn is_far_from_limit(&self) -> bool {
        !self.memory.is_limit_near()
    }

    /// Changes the limit of a store that has one. The next write evicts the excess.
    pub(crate) fn set_bytes_limit(&self, bytes: u64) {
        self.memory.limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
        self.memory.check_distance();
    }

    /// Returns the memory that one command or snapshot may hold besides the entries.
    #[inline]
    pub(crate) fn command_bytes(&self) -> usize {
        self.memory.command_bytes.load(Relaxed)
    }

    pub(crate) fn set_command_bytes(&self, bytes: usize) {
        self.memory.command_bytes.store(bytes, Relaxed);
    }

    /// Returns whether the live entries exceed the limit by more than one command may add, even after evicting.
    #[inline]
    pub(crate) fn is_overdrawn(&self) -> bool {
        let is_beyond = || {
            let live = self.memory.used().saturating_sub(self.memory.dead_cost());
            live > self.memory.bytes_limit().saturating_add(self.command_bytes())
        };
        self.memory.exceeded() && is_beyond() && !self.has_room() && is_beyond()
    }

    #[inline]
    pub(crate) fn growth(&self) -> &Growth {
        &self.memory.growth
    }

    /// Returns whether this node is far from evicting, so that it should hold every key of its slots.
    pub(crate) fn is_far_from_full(&self) -> bool {
        self.memory.used() < self.memory.bytes_limit() / 8 * 7 && !self.memory.has_shares.load(Relaxed)
    }

    /// Returns how many entries from peers were discarded.
    pub(crate) fn discarded(&self) -> u64 {
        self.memory.discarded.load(Relaxed)
    }

    /// Whether a key that may not be evicted has turned out to be missing since the last call.
    pub(crate) fn take_missing_unevictable(&self) -> bool {
        self.memory.misses_unevictable.swap(false, Relaxed)
    }
}
