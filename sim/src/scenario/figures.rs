//! The measurements that a run of a scenario reports.

use serde::Serialize;

use super::SideTally;
use crate::check::Removals;
use crate::workload::{LockTally, QuorumTally};

/// The measurements of a scenario.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Figures {
    /// Operations that changed something and were acknowledged.
    pub acked_writes: u64,
    /// Acknowledged writes during a partition.
    pub acked_writes_during_cut: u64,
    /// Acknowledged writes during a partition, by the side that the node was on.
    pub acked_writes_by_side: [u64; 2],
    /// Acknowledged writes to counters and collections.
    pub contributions: u64,
    /// Expiries that took effect, summed over all nodes.
    pub expired: u64,
    /// Writes refused by nodes that were not serving, or whose clock was wrong.
    pub refused_writes: u64,
    /// Writes refused because of the clock.
    pub refused_for_clock: u64,
    /// Checks in which a node correctly reported that a peer's clock was wrong.
    pub clock_faults_named: u64,
    /// Reads, each compared with what the node must hold.
    pub reads: u64,
    /// Concurrent writes that lost, as counted by all nodes.
    pub conflicts: u64,
    /// Entries and clock values that nodes refused as too far in the future. Counted by the final
    /// incarnations only.
    pub refused_future: u64,
    /// Entries in the memory of nodes when they crashed.
    pub lost_from_memory: u64,
    /// Evicted keys that were recalled from peers. Counted by the final incarnations only.
    pub recalled: u64,
    /// Values that nodes evicted. Counted by the final incarnations only.
    pub evicted: u64,
    /// Always 0: nodes keep versions of evicted values only for their disk tier.
    pub stubs: u64,
    /// Keys that, at the end of the run, one node served and another had evicted.
    pub evicted_elsewhere: u64,
    /// Parts of long batches that were received. Counted by the final incarnations only.
    pub parts_received: u64,
    /// Entries that nodes passed to replication because they were too large for sync. Counted by the final
    /// incarnations only.
    pub entries_handed: u64,
    /// Dead records that nodes removed.
    pub removed: Removals,
    /// Entries that nodes rejected because they had already collected them. Counted by the final incarnations
    /// only.
    pub collected_again: u64,
    /// The number of the latest configuration, or 0 if it was not measured.
    pub configurations: u64,
    /// New nodes that became members of a running cluster, or 0 if it was not measured.
    pub admissions: u64,
    /// How often surviving nodes recovered the cluster.
    pub recoveries: u64,
    /// Quorum writes that nodes repeated with a later stamp because they found a later write. Counted by the
    /// final incarnations only.
    pub overtaken: u64,
    /// The outcomes of quorum operations.
    pub quorum: QuorumTally,
    /// The outcomes of operations on locks and strong keys.
    pub locks: LockTally,
    /// The outcomes of operations on the two sides of a partition that leaves one side without quorums.
    pub sides: SideTally,
    /// Values that callers loaded.
    pub loads: u64,
    /// Loaded values that were already outdated when their load finished.
    pub loads_overtaken: u64,
    /// Stale values that were served in place of a load.
    pub stale_values: u64,
    /// Values that were invalidated.
    pub invalidated: u64,
    /// The number of faults that a swarm run drew. Each can be left out individually.
    pub faults: u32,
    /// The duration of the longest partition in virtual seconds. Only some scenarios measure it.
    pub cut_s_max: f64,
    /// Virtual seconds from healing until convergence. `None` if the nodes never converged, or the scenario does not measure it.
    pub converged_after_s: Option<f64>,
}
