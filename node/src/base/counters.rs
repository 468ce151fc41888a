//! The node's internal counters, for status and metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::base::operations::Operations;

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The hit and miss counts of one client. Only the task that serves the client updates them, so cores never
/// contend.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    /// The number of upcoming lookups to count.
    wanted: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    /// Whether the client is another node, which counts the lookups for their namespaces itself.
    is_peer: AtomicBool,
    /// Whether the client has left a tombstone for an absent key since it last had the chance to wait for room.
    has_deleted_absent: AtomicBool,
}

impl Lookups {
    pub(crate) fn note_absent_delete(&self) {
        self.has_deleted_absent.store(true, Relaxed);
    }

    /// Records a lookup. Returns whether it was a hit, or `None` if it does not count for its namespace.
    pub(crate) fn looked(&self, is_there: impl FnOnce() -> bool) -> Option<bool> {
        let wanted = self.wanted.load(Relaxed);
        if wanted == 0 {
            return None;
        }
        self.wanted.store(wanted - 1, Relaxed);
        let is_there = is_there();
        let counter = if is_there { &self.hits } else { &self.misses };
        counter.store(counter.load(Relaxed) + 1, Relaxed);
        (!self.is_peer.load(Relaxed)).then_some(is_there)
    }

    /// Marks the client as another node.
    pub(crate) fn set_peer(&self) {
        self.is_peer.store(true, Relaxed);
    }

    /// Returns whether the client has deleted an absent key since the previous call.
    #[inline]
    pub(crate) fn take_absent_delete(&self) -> bool {
        self.has_deleted_absent.load(Relaxed) && self.has_deleted_absent.swap(false, Relaxed)
    }

    /// Counts only the next `keys` lookups.
    pub(crate) fn count_next(&self, keys: usize) {
        self.wanted.store(keys as u64, Relaxed);
    }

    /// Returns the hits and misses since the previous call, and resets them.
    pub(crate) fn take(&self) -> (u64, u64) {
        let counts = (self.hits.load(Relaxed), self.misses.load(Relaxed));
        self.hits.store(0, Relaxed);
        self.misses.store(0, Relaxed);
        counts
    }
}

/// All counters of one node.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) operations: Operations,
    /// Entries sent to peers in replication batches and acknowledged by them.
    pub(crate) replication_sent: Counter,
    /// Entries received in replication batches and merged.
    pub(crate) replication_applied: Counter,
    /// Keys not queued for a peer because its queue was full. Sync delivers them instead.
    pub(crate) replication_overflowed: Counter,
    /// Local writes that a peer refused because of their timestamps.
    pub(crate) replication_refused: Counter,
    /// Parts of long batches sent to peers.
    pub(crate) replication_parts_sent: Counter,
    /// Parts of long batches received from peers.
    pub(crate) replication_parts_received: Counter,
    /// Entries not sent to a peer because they exceed the maximum size.
    pub(crate) replication_too_large: Counter,
    /// Sync sessions that this node started and completed.
    pub(crate) sync_sessions: Counter,
    /// Sync sessions that this node started and that failed.
    pub(crate) sync_failed: Counter,
    /// Entries received through sync that changed local state.
    pub(crate) sync_entries_received: Counter,
    /// Entries sent through sync.
    pub(crate) sync_entries_sent: Counter,
    /// Entries that sync handed over to replication because of their size.
    pub(crate) sync_entries_handed: Counter,
    /// Concurrent writes of which one lost.
    pub(crate) conflicts: Counter,
    /// Entries and clock readings refused for being too far in the future.
    pub(crate) refused_future: Counter,
    /// Tombstones removed because every owner had seen them.
    pub(crate) collected: Counter,
    /// Tombstones removed because there were too many.
    pub(crate) collected_forced: Counter,
    /// Entries refused because this node had already seen and collected their tombstones.
    pub(crate) collected_again: Counter,
    /// Records removed because a peer reported them as deleted.
    pub(crate) removed_gone: Counter,
    /// Former slots whose comparison with an owner has ended.
    pub(crate) former_slots_compared: Counter,
    /// Messages with entries that were refused for being too old.
    pub(crate) refused_stale: Counter,
    /// Writes refused because this node's clock was wrong.
    pub(crate) refused_clock: Counter,
    /// Evicted keys that were recalled from peers.
    pub(crate) recalled: Counter,
    /// Foreign keys fetched from their owners.
    pub(crate) fetched: Counter,
    /// Reads of foreign keys that were served from near copies instead.
    pub(crate) near_hits: Counter,
    /// Received journal entries that wait for a source which this node does not write to.
    pub(crate) stranded_writes: Counter,
    /// Recalls that were inconclusive because an owner did not respond.
    pub(crate) recalls_failed: Counter,
    /// Read requests sent to peers.
    pub(crate) recall_requests: Counter,
    /// Purges applied on this node. `purged` counts the keys that they dropped.
    pub(crate) purges: Counter,
    pub(crate) purged: Counter,
    /// Repairs (full comparisons) that this node started in a cluster that evicts.
    pub(crate) repairs: Counter,
    /// Slots listed in sync sessions that this node started.
    pub(crate) sync_slots_listed: Counter,
    /// Keys sent to owners that a read found to be out of date.
    pub(crate) read_repairs: Counter,
    /// Reads and writes that failed without effect because too few owners responded.
    pub(crate) no_quorum: Counter,
    /// Writes that too few owners acknowledged in time.
    pub(crate) unconfirmed: Counter,
    /// Quorum writes that were repeated because a write with a later timestamp existed or may have existed.
    pub(crate) overtaken: Counter,
    /// Batches from peers that exceeded the maximum size.
    pub(crate) refused_oversized: Counter,
    /// Connections refused because the peer belongs to a separately founded cluster.
    pub(crate) refused_clusters: Counter,
    /// Malformed messages from peers.
    pub(crate) refused_messages: Counter,
}
