//! The results of `rumour inspect` and `rumour verify`. They contain keys, but no values.

use std::collections::BTreeMap;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

/// The outcome of a comparison between owners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Agreement {
    /// All owners have answered, and have the same data apart from evictions.
    Agree,
    /// At least two owners have different data.
    Differ,
    /// No difference was found, but an owner could not be compared, or a member is absent.
    #[default]
    Unknown,
}

/// The state of one key at each of its owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// The key.
    #[serde(flatten)]
    pub name: KeyName,
    /// Whether the copies agree.
    pub agreement: Agreement,
    /// The copies of the owners that have answered.
    pub copies: BTreeMap<NodeId, KeyCopy>,
    /// The other owners and the absent members, each with the reason why it was not compared.
    pub unchecked: BTreeMap<NodeId, String>,
}

/// A key as its clients know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyName {
    /// The key, with bytes that are not printable ASCII escaped as in `\x00`.
    pub key: String,
    /// The number of its database.
    pub database: u8,
    /// Its slot.
    pub slot: u16,
}

/// One owner's copy of a key. It is also a message between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The owner's entry, which may be a tombstone.
    pub entry: Option<EntrySummary>,
    /// Whether the owner has no entry, and may have evicted it.
    pub may_be_evicted: bool,
    /// Whether the owner may evict the key even if it has no expiry.
    pub evicts_persistent: bool,
}

/// The metadata of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySummary {
    /// The type of the value, or else `deleted` or `expired`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Whether clients see a value.
    pub is_live: bool,
    /// The size of the value. It is approximate for counters and collections.
    pub bytes: u64,
    /// The expiry, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// The timestamp of the latest write, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
    /// The node that made that write, or its incarnation if the owner has never met it.
    pub writer: String,
    /// The entry's fingerprint, in hexadecimal.
    pub version: String,
    /// The vector clock: writers with the numbers of their latest writes. Each run of a node is another writer.
    pub clock: Vec<(String, u64)>,
}

/// The result of comparing all slots between their owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// Whether the owners agree.
    pub agreement: Agreement,
    /// The number of slots whose digests differed, so that their keys had to be compared.
    pub unequal_slots: usize,
    /// The number of keys that differed at first, and then agreed.
    pub in_flight: u64,
    /// The number of keys that kept changing at every owner, and were never seen to be equal.
    pub changing: u64,
    /// The number of keys that some owners have evicted, and on which the others agree.
    pub evicted: u64,
    /// The keys with lasting differences.
    pub differences: Vec<KeyName>,
    /// Whether the comparison ended early, because the list of differences was full.
    pub is_truncated: bool,
    /// The owners that were not compared and the absent members, each with the reason.
    pub unchecked: BTreeMap<NodeId, String>,
}
