//! Checks that a cluster without clients goes quiet.

use super::*;
use crate::cluster::QUIET;

/// The number of sync intervals within which the watermark of a healed cluster passes its faults.
const WATERMARK_SYNCS: u32 = 8;

/// Where keys may be evicted, a worker that has dropped a write for a server confirms nothing to that server until the
/// watermark has passed the write.
fn removal_bound(cluster: &Cluster, has_had_faults: bool) -> Duration {
    if has_had_faults && cluster.has_memory_limits() && cluster.ledger().lock().has_worker_writes() {
        6 * REMOVAL_BOUND + WATERMARK_SYNCS * cluster.tuning().sync_interval
    } else {
        REMOVAL_BOUND
    }
}

/// Checks that a converged cluster without clients transfers and repairs nothing, and reports no problem.
pub(in super::super) async fn check_quiet(cluster: &Cluster, has_had_faults: bool) -> Checked {
    const WORK: [Count; 8] = [
        Count::SyncSent,
        Count::Replicated,
        Count::FailedSessions,
        Count::Refusals,
        Count::ReadRequests,
        Count::Evicted,
        Count::Purges,
        Count::Repairs,
    ];
    // The last writes of the caller's checks must be acknowledged first.
    sleep(Duration::from_secs(1)).await;
    cluster.forget_the_dead(removal_bound(cluster, has_had_faults)).await;
    // Owners sweep spent shares at different times, and a sync session in between sends the key.
    cluster.check_shares_are_dropped().await;
    let meter = cluster.meter();
    sleep(2 * cluster.tuning().sync_interval).await;
    cluster.check_healthy();
    let work = meter.read();
    let late = if has_had_faults { late_invalidation_requests(cluster) } else { 0 };
    work.require(QUIET, Count::INVALIDATION_REQUESTS, 0..=late)?;
    work.require(QUIET, Count::ListedSlots, 0..=cluster.routinely_listed_slots())?;
    work.require_none(QUIET, &WORK)
}

/// Returns how many invalidation requests idle nodes may still send. A node that learns the retired invalidations
/// after it has connected sends them to each peer once, in its first session with that randomly chosen peer.
fn late_invalidation_requests(cluster: &Cluster) -> u64 {
    let nodes = cluster.all_running().len() as u64;
    nodes * nodes.saturating_sub(1)
}

/// Idle nodes keep comparing digests at the configured rate, and send little else.
pub(super) async fn probe(stage: &mut Stage) -> Checked {
    const ROUNDS: u32 = 4;
    if stage.has_had_faults {
        // After a fault, sync sessions keep sending purges of evicted keys for a few rounds.
        sleep(stage.setup.nodes as u32 * stage.cluster.tuning().sync_interval).await;
    }
    stage.cluster.check_shares_are_dropped().await;
    let (cluster, meter, began) = (&stage.cluster, stage.cluster.meter(), Instant::now());
    sleep((ROUNDS - 2) * cluster.tuning().sync_interval).await;
    check_quiet(cluster, stage.has_had_faults).await?;
    let (work, seconds) = (meter.read(), began.elapsed().as_secs());
    let (nodes, rounds) = (stage.setup.nodes as u64, u64::from(ROUNDS));
    let links = nodes * (nodes - 1);
    // Nodes that hold different keys sync with all their peers in each round.
    let per_round = if stage.is_full() || cluster.owners() < stage.setup.nodes { links } else { nodes };
    let rule = "sessions run at the sync interval";
    work.require(rule, Count::Sessions, per_round * (rounds - 1)..=links * (rounds + 2))?;
    let late = if stage.has_had_faults { late_invalidation_requests(cluster) } else { 0 };
    work.require_idle(seconds, late, stage.has_routed)?;
    stage.check_undisturbed(&meter)
}
