//! The memory limit and the eviction policies.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The action that a node takes when its memory is full.
///
/// Eviction is local and is not a delete: other nodes keep the value, and this node accepts its next version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// Refuses client writes that need memory. Writes from peers are still accepted, so only the peers'
    /// limits bound them.
    #[default]
    #[serde(rename = "noeviction")]
    NoEviction,
    /// Evicts the least recently used keys first.
    #[serde(rename = "allkeys-lru")]
    AllKeysLru,
    /// Evicts the least frequently used keys first. Older accesses count less.
    #[serde(rename = "allkeys-lfu")]
    AllKeysLfu,
    /// Evicts the key that would expire first. Writes are refused if no key has an expiry.
    VolatileTtl,
}

impl EvictionPolicy {
    /// Returns whether any key may be evicted, so that no write is refused for lack of memory.
    pub(crate) fn evicts_any(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::AllKeysLfu)
    }
}

/// The error for an unknown eviction policy name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown eviction policy {0:?}: use noeviction, allkeys-lru, allkeys-lfu or volatile-ttl")]
pub struct UnknownPolicy(String);

/// How much memory entries, tombstones and the disk index may take together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryLimit {
    /// The limit in bytes, as measured by the store, or `None` for no limit.
    pub bytes: Option<u64>,
    /// The policy that applies when the limit is reached.
    pub policy: EvictionPolicy,
}

impl EvictionPolicy {
    const ALL: [Self; 4] = [Self::NoEviction, Self::AllKeysLru, Self::AllKeysLfu, Self::VolatileTtl];

    /// Returns the policy's name in settings, which is the same as in Redis.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::VolatileTtl => "volatile-ttl",
        }
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for EvictionPolicy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownPolicy> {
        let found = Self::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(text));
        found.ok_or_else(|| UnknownPolicy(text.to_owned()))
    }
}
