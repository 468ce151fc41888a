//! Which entries a node must keep although other nodes evict.

use rumour::EvictionPolicy;
use rumour_crdt::Entry;

use super::is_journal;
use crate::cluster::TAGGED_PREFIX;

/// The limits under which one node may evict.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Protection {
    /// `None` if no node has a memory limit. There is then no need to track protected entries.
    pub(crate) policy: Option<EvictionPolicy>,
    /// Whether the keys with a hash tag have a limit of their own.
    pub(crate) has_share: bool,
}

impl Protection {
    /// Returns whether the node may not evict this entry.
    pub(crate) fn covers(self, key: &[u8], entry: &Entry) -> bool {
        let Some(policy) = self.policy else { return false };
        match policy {
            _ if self.has_share && key.starts_with(TAGGED_PREFIX.as_bytes()) => false,
            _ if is_journal(key) => true,
            EvictionPolicy::NoEviction => true,
            EvictionPolicy::VolatileTtl => entry.is_visible() && entry.expiry().at_ms.is_none(),
            _ => false,
        }
    }
}
