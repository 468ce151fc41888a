//! Tombstones are removed while members are absent, memory is short or loads are slow. These scenarios judge
//! only by what clients were told.

mod absence;
mod absent_owner;
mod churn;
mod keys;
mod late_expiry;
mod only_owner;
mod replacement;
mod reuse;
mod unseen;
mod waiting_sweep;

use crate::harness::prelude::*;

pub(super) use absence::SCENARIO as LEFT_BEHIND;
pub(super) use absent_owner::SCENARIO as ABSENT_OWNER;
pub(super) use churn::SCENARIO as FULL_OF_TOMBSTONES;
pub(super) use late_expiry::SCENARIO as LATE_EXPIRY;
pub(super) use only_owner::SCENARIO as ONLY_OWNER;
pub(super) use replacement::SCENARIO as NEVER_BACK;
pub(super) use reuse::SCENARIO as PREVIOUS_LIFE;
pub(super) use unseen::SCENARIO as UNSEEN_WRITES;
pub(super) use waiting_sweep::SCENARIO as WAITING_SWEEP;

/// Sends one command, whose words are separated by spaces.
async fn call(cluster: &Cluster, node: usize, level: Consistency, command: &str) -> Result<Reply, Failed> {
    let mut client = Client::connect_at(cluster, node, "LOCAL", level).await?;
    client.call(&Vec::from_iter(command.split(' '))).await
}

/// Checks that `nodes` remove their tombstones once `delay` has passed, apart from those that they report as kept
/// for an absent writer.
async fn check_removal(cluster: &Cluster, nodes: &[usize], delay: Duration) {
    let left = |node: &usize| {
        let status = cluster.engine(*node)?.status();
        let (left, waiting) =
            (status.tombstones.saturating_sub(status.collection.kept), status.collection.waiting_for);
        (left > 0).then(|| format!("{} has {left} tombstones, and waits for {waiting:?}", node_name(*node)))
    };
    eventually(cluster, "removal needs no operator", delay + REMOVAL_BOUND, async || {
        nodes.iter().find_map(left)
    })
    .await;
}

/// Stops all nodes and returns the measurements.
async fn end(cluster: &Cluster, acked_writes: u64) -> Figures {
    let evicted = cluster.evicted();
    let collected_again = cluster.collected_again();
    cluster.end().await;
    let configurations = cluster.configurations();
    Figures {
        acked_writes,
        evicted,
        collected_again,
        configurations,
        removed: cluster.removals(),
        ..Figures::default()
    }
}
