//! What the nodes count, over all of them.

use rumour::Status;
use rumour::internals::Engine;
use rumour::status::MemoryStatus;

use super::Cluster;
use crate::check::Removals;

impl Cluster {
    /// What running nodes say of the memory of their entries, by their number.
    pub fn memory(&self) -> Vec<MemoryStatus> {
        self.running().into_iter().filter_map(|node| Some(self.engine(node)?.memory())).collect()
    }

    /// Entries that sync has sent between running nodes.
    pub fn sync_entries_sent(&self) -> u64 {
        self.sum(|status| status.sync.entries_sent)
    }

    /// Entries too large for sync that running nodes left to replication.
    pub fn entries_handed(&self) -> u64 {
        self.sum(|status| status.sync.entries_handed)
    }

    /// Parts of long batches that running nodes received.
    pub fn parts_received(&self) -> u64 {
        self.sum(|status| status.replication.parts_received)
    }

    /// Quorum writes that running nodes made once more, above later ones.
    pub fn overtaken(&self) -> u64 {
        self.sum(|status| status.replication.overtaken)
    }

    /// Requests that running nodes sent to recall keys or to read with a quorum.
    pub(crate) fn recall_requests(&self) -> u64 {
        self.engines().map(|engine| engine.eviction().recall_requests).sum()
    }

    /// Purges that running nodes received.
    pub(crate) fn purges(&self) -> u64 {
        self.engines().map(|engine| engine.eviction().purges).sum()
    }

    pub(super) fn engines(&self) -> impl Iterator<Item = Engine> {
        self.running().into_iter().filter_map(|node| self.engine(node))
    }

    pub(super) fn sum(&self, count: impl Fn(&Status) -> u64) -> u64 {
        self.engines().map(|engine| count(&engine.status())).sum()
    }

    /// Entries that were in the memory of nodes when they crashed or left without handing all over, all crashes added.
    pub fn lost_entries(&self) -> u64 {
        *self.shared.lost_entries.lock()
    }

    /// Concurrent writes that lost, as counted by all nodes, past ones included.
    pub fn conflicts(&self) -> u64 {
        let members = self.shared.members.lock();
        let present = members.iter().filter_map(|member| member.running.as_ref());
        present.map(|running| running.node.status().conflicts).sum::<u64>()
            + *self.shared.past_conflicts.lock()
    }

    /// Entries and clocks that running nodes refused for lying too far in their future.
    pub fn refused_future(&self) -> u64 {
        let members = self.shared.members.lock();
        let running = members.iter().filter_map(|member| member.running.as_ref());
        running.filter_map(|running| running.node.status().refused.get("future_stamps").copied()).sum()
    }

    /// Dead records that all nodes removed so far, past ones included.
    pub fn removals(&self) -> Removals {
        self.ledger().lock().removals()
    }

    /// Entries that running nodes turned away because they had removed them before.
    pub fn collected_again(&self) -> u64 {
        let members = self.shared.members.lock();
        let running = members.iter().filter_map(|member| member.running.as_ref());
        running.map(|running| running.node.status().collection.collected_again).sum()
    }
}
