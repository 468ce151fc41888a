//! The end of a run: heals all faults, checks that the nodes converge, and stops them.

use super::prelude::*;
use crate::workload::Tally;

/// Maximum time until the nodes agree once all faults are healed, unless a scenario has a bound of its own.
pub(crate) const CONVERGENCE_BOUND: Duration = Duration::from_secs(90);

/// Maximum time for a write to reach every node of a healthy cluster. It is far shorter than the sync
/// interval.
const REPLICATION_BOUND: Duration = Duration::from_secs(1);

/// Maximum time until slots are held only by their owners, regardless of the sync interval. A member that was
/// removed and returns must first stay up for half a minute.
const MOVE_BOUND: Duration = Duration::from_secs(60);

/// Runs the second phase. Stops the clients, heals all faults, and checks that the nodes converge on the
/// expected state. Checks again after all TTLs have expired, and finally checks that no task outlives its
/// node.
///
/// Clocks may have been ahead of the true time by `clock_error_max`. Writes from that period are in the other
/// nodes' future for that long, and expire that much later.
pub(crate) async fn heal_and_check(
    cluster: &Cluster,
    workload: Workload,
    clock_error_max: Duration,
) -> Figures {
    heal(cluster, workload, clock_error_max).await.end(cluster).await
}

/// The result of [`heal`].
pub(crate) struct Healed {
    pub(crate) tally: Tally,
    pub(crate) converged: Option<Duration>,
}

/// Runs the second phase, but leaves the nodes running.
pub(crate) async fn heal(cluster: &Cluster, workload: Workload, clock_error_max: Duration) -> Healed {
    let round = cluster.tuning().sync_interval;
    let ttl_max = workload.ttl_max();
    let tally = workload.stop().await;
    cluster.inspect();
    cluster.heal();
    let healed = Instant::now();
    let bound = (round * 3).max(MOVE_BOUND) + clock_error_max;
    let converged = cluster.converge(bound).await;
    if converged.is_some() {
        cluster.check_outcome();
        // Wait until every expiry has taken effect everywhere and the nodes have synced once more.
        pass(cluster, ttl_max + clock_error_max + round * 2).await;
        // A node that returns to its slots late may still be transferring entries.
        cluster.converge(bound).await;
        cluster.check_configuration().await;
        pass(cluster, SLOW_LINK_FORGOTTEN.saturating_sub(healed.elapsed())).await;
        cluster.check_replication(REPLICATION_BOUND).await;
        cluster.check_quorums().await;
        cluster.check_outcome();
    }
    Healed { tally, converged }
}

/// Stops all nodes, and returns what they have counted. The caller adds what its own clients have counted.
pub(crate) async fn end(cluster: &Cluster) -> Figures {
    let figures = node_figures(cluster);
    cluster.end().await;
    Figures { removed: cluster.removals(), ..figures }
}

/// Returns what the running nodes have counted.
fn node_figures(cluster: &Cluster) -> Figures {
    let invalidated = cluster.ledger().lock().invalidated() as u64;
    Figures {
        collected_again: cluster.collected_again(),
        expired: cluster.expired(),
        conflicts: cluster.conflicts(),
        refused_future: cluster.refused_future(),
        lost_from_memory: cluster.lost_entries(),
        evicted: cluster.evicted(),
        invalidated,
        parts_received: cluster.parts_received(),
        entries_handed: cluster.entries_handed(),
        overtaken: cluster.overtaken(),
        configurations: cluster.configurations(),
        recoveries: cluster.latest_epoch().map_or(0, |latest| latest.generation),
        ..Figures::default()
    }
}

impl Healed {
    /// Returns what the workload and the running nodes have counted.
    pub(crate) fn measure(&self, cluster: &Cluster) -> Figures {
        self.add_to(&node_figures(cluster))
    }

    /// Stops all nodes, and returns what they and the workload have counted.
    pub(crate) async fn end(self, cluster: &Cluster) -> Figures {
        self.add_to(&end(cluster).await)
    }

    fn add_to(&self, figures: &Figures) -> Figures {
        let Self { tally, converged } = *self;
        Figures {
            acked_writes: tally.acked_writes,
            contributions: tally.contributions,
            acked_writes_during_cut: tally.acked_writes_by_side.iter().sum(),
            acked_writes_by_side: tally.acked_writes_by_side,
            refused_writes: tally.refused,
            refused_for_clock: tally.refused_for_clock,
            reads: tally.reads,
            converged_after_s: converged.map(|took| took.as_secs_f64()),
            ..*figures
        }
    }
}

/// Waits for the nodes to converge, and stops them.
pub(crate) async fn converge_and_end(cluster: &Cluster) -> Figures {
    let converged = cluster.converge(CONVERGENCE_BOUND).await;
    Figures { converged_after_s: converged.map(|took| took.as_secs_f64()), ..end(cluster).await }
}
