//! Statistics that the store reports.

use serde::{Deserialize, Serialize};

use super::EvictionPolicy;

/// Memory usage statistics of the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// Estimated bytes used by entries, tombstones and the disk index.
    pub used_bytes: u64,
    /// The memory limit in bytes, or 0 if there is none.
    pub max_bytes: u64,
    /// The policy that selects keys to evict when the limit is reached.
    pub policy: EvictionPolicy,
    /// Keys evicted since the node started.
    pub evicted: u64,
    /// Evicted keys that were recalled from peers on demand.
    pub recalled: u64,
    /// Recalls that found only stale copies while an owner did not respond.
    pub recalls_failed: u64,
    /// Entries in the index of the disk tier.
    pub stubs: u64,
    /// Entries that left the index of the disk tier because the disk had dropped them, or because the index was too large.
    pub stubs_dropped: u64,
}

/// Statistics of the mechanisms that keep the replicas of a full cache consistent. Counts start at zero when
/// the node starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EvictionStatus {
    /// Owners that are still owed a purge: this node has evicted a write that they may lack.
    pub debts: u64,
    /// Purges that this node has applied.
    pub purges: u64,
    /// Keys dropped by purges.
    pub purged: u64,
    /// Entries from peers that were not stored, because they might be older than an evicted entry or only a
    /// fragment of one.
    pub discarded: u64,
    /// Full anti-entropy comparisons that this node has started since eviction began in the cluster.
    pub repairs: u64,
    /// Slots whose keys were listed in anti-entropy sessions that this node started.
    pub listed: u64,
    /// Requests that this node has sent to recall or fetch keys, or to read with a quorum.
    pub recall_requests: u64,
}

/// Key expiry statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExpiryStatus {
    /// Live keys that have an expiry.
    pub keys: u64,
    /// Mean remaining TTL of those keys in milliseconds, or 0 if there are none.
    pub mean_ttl_ms: u64,
    /// Keys that have expired on this node since it started.
    pub expired: u64,
}
