//! Tombstones are removed while members are absent, memory is short or loads are slow. These scenarios judge
//! only by what clients were told.

pub(super) mod absence;
pub(super) mod absent_owner;
pub(super) mod churn;
mod keys;
pub(super) mod late_expiry;
pub(super) mod only_owner;
pub(super) mod replacement;
pub(super) mod reuse;
pub(super) mod unseen;
pub(super) mod waiting_sweep;

use crate::harness::prelude::*;

/// Maximum time until the nodes have found that a member is unreachable, and have synced without it.
const DETECTION: Duration = Duration::from_secs(30);

/// Sends one command, whose words are separated by spaces.
async fn call(cluster: &Cluster, node: usize, level: Consistency, command: &str) -> Result<Reply, Failed> {
    let mut client = Client::connect_at(cluster, node, "LOCAL", level).await?;
    client.run(command).await
}

/// Sends a command, whose failure is a violation of `rule`. Returns whether it has succeeded.
async fn succeeds(cluster: &Cluster, node: usize, level: Consistency, command: &str, rule: &str) -> bool {
    let reply = call(cluster, node, level, command).await;
    ensure!(cluster, reply.is_ok(), rule, "{command:.60} at {}: {reply:?}", node_name(node));
    reply.is_ok()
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
    let rule = "removal needs no operator";
    eventually(cluster, rule, delay + REMOVAL_BOUND, async || nodes.iter().find_map(left)).await;
}
