//! What a store tells of itself in numbers.

use serde::{Deserialize, Serialize};

use super::EvictionPolicy;

/// Memory of entries in numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// Bytes that entries, tombstones and the disk index take, as far as the node can tell.
    pub used_bytes: u64,
    /// The limit; 0 for none.
    pub max_bytes: u64,
    /// What goes when it is reached.
    pub policy: EvictionPolicy,
    /// Keys that were evicted since the start.
    pub evicted: u64,
    /// Evicted keys that peers gave back when they were needed.
    pub recalled: u64,
    /// Recalls that found only stale copies while an owner did not answer.
    pub recalls_failed: u64,
    /// Entries in the index of the disk tier.
    pub stubs: u64,
    /// Entries that left the index of the disk tier because the disk had dropped them, or because the index was too large.
    pub stubs_dropped: u64,
}

/// What keeps the replicas of a full cache consistent, in numbers. Counts begin at zero when the node starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EvictionStatus {
    /// Owners that are still owed a purge: this node has evicted a write that they may lack.
    pub debts: u64,
    /// Purges that this node has applied.
    pub purges: u64,
    /// Keys that those purges have dropped.
    pub purged: u64,
    /// Entries from peers that were not stored, because they might be older than an evicted entry or a part of one.
    pub discarded: u64,
    /// Full comparisons that this node has begun since any node evicts.
    pub repairs: u64,
    /// Slots whose keys were listed in sessions that this node began.
    pub listed: u64,
    /// Requests that this node has sent to recall or fetch keys, or to read with a quorum.
    pub recall_requests: u64,
}

/// Expiry of keys in numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExpiryStatus {
    /// Keys with a value that expire.
    pub keys: u64,
    /// How long those have left on average, in milliseconds; 0 if there are none.
    pub mean_ttl_ms: u64,
    /// Keys that have expired on this node since the start.
    pub expired: u64,
}
