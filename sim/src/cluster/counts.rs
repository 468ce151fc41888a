//! Statistics summed over all nodes.

use rumour::Status;
use rumour::internals::Engine;
use rumour::status::MemoryStatus;

use super::Cluster;
use crate::check::Removals;

impl Cluster {
    /// Returns the memory status of the running nodes, in node order.
    pub fn memory(&self) -> Vec<MemoryStatus> {
        self.engines().map(|engine| engine.memory()).collect()
    }

    /// Returns the number of keys that running nodes evicted.
    pub(crate) fn evicted(&self) -> u64 {
        self.engines().map(|engine| engine.memory().evicted).sum()
    }

    /// Returns how often nodes were started, including their first starts.
    pub(crate) fn starts(&self) -> u64 {
        self.shared.members.lock().iter().map(|member| u64::from(member.starts)).sum()
    }

    /// Returns the number of the latest configuration.
    pub(crate) fn configurations(&self) -> u64 {
        self.latest_epoch().map_or(0, |latest| latest.number)
    }

    /// Returns the number of entries that running nodes sent through sync.
    pub fn sync_entries_sent(&self) -> u64 {
        self.sum(|status| status.sync.entries_sent)
    }

    /// Returns the number of entries that running nodes passed to replication because they were too large for
    /// sync.
    pub fn entries_handed(&self) -> u64 {
        self.sum(|status| status.sync.entries_handed)
    }

    /// Returns the number of parts of long batches that running nodes received.
    pub fn parts_received(&self) -> u64 {
        self.sum(|status| status.replication.parts_received)
    }

    /// Returns the number of quorum writes that running nodes repeated with a later stamp because they found
    /// a later write.
    pub fn overtaken(&self) -> u64 {
        self.sum(|status| status.replication.overtaken)
    }

    /// Returns the number of requests that running nodes sent for recalls or quorum reads.
    pub(crate) fn recall_requests(&self) -> u64 {
        self.engines().map(|engine| engine.eviction().recall_requests).sum()
    }

    pub(crate) fn engines(&self) -> impl Iterator<Item = Engine> {
        self.running().into_iter().filter_map(|node| self.engine(node))
    }

    pub(super) fn sum(&self, count: impl Fn(&Status) -> u64) -> u64 {
        self.engines().map(|engine| count(&engine.status())).sum()
    }

    /// Returns the total number of entries that nodes held when they crashed or left without a complete
    /// handover.
    pub fn lost_entries(&self) -> u64 {
        *self.shared.lost_entries.lock()
    }

    /// Returns the number of concurrent writes that lost a conflict, as counted by all incarnations,
    /// including stopped ones.
    pub fn conflicts(&self) -> u64 {
        self.sum(|status| status.conflicts) + *self.shared.past_conflicts.lock()
    }

    /// Returns the number of entries and clock values that running nodes refused as too far in the future.
    pub fn refused_future(&self) -> u64 {
        self.sum(|status| status.refused.get("future_stamps").copied().unwrap_or(0))
    }

    /// Returns the number of dead records removed by all incarnations, including stopped ones.
    pub fn removals(&self) -> Removals {
        self.ledger().lock().removals()
    }

    /// Returns the number of entries that running nodes rejected because they had already collected them.
    pub fn collected_again(&self) -> u64 {
        self.sum(|status| status.collection.collected_again)
    }
}
