//! The snapshots of a node that stops.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Outcome, Snapshots};
use crate::replica::snapshot::{SnapshotError, SnapshotReason};

/// If a cluster keeps running this long after losing slots, it is assumed not to be in a node-by-node
/// shutdown.
const ROLLING_STOP_WINDOW: Duration = Duration::from_secs(600);

impl Snapshots {
    /// Returns whether a stop takes snapshots. If `wanted` is `None`, the settings decide.
    pub(in crate::runtime) fn saves_at_stop(&self, wanted: Option<bool>) -> bool {
        // A node that still dials its seeds may already have taken over the data.
        (self.replica.phase.is_serving() || self.replica.cluster.lock().is_established())
            && self.archive().is_ok_and(|archive| wanted.unwrap_or(archive.settings().at_stop))
    }

    /// Returns whether this node takes part in a snapshot.
    pub(in crate::runtime) fn is_saving(&self) -> bool {
        self.round.lock().is_some()
    }

    /// Takes a snapshot that has all writes from before `since`, unless another node does. It waits for a failing
    /// storage for `outage_limit`.
    pub(in crate::runtime) async fn snapshot_at_stop(
        self: &Arc<Self>,
        since: Instant,
        outage_limit: Duration,
    ) -> Outcome<()> {
        tracing::info!("taking a snapshot before the node stops");
        let snapshots = self.clone();
        self.detached(async move {
            snapshots.snapshot_after(since, SnapshotReason::Stop, outage_limit).await.map(drop)
        })
        .await
    }

    /// Takes the snapshot with which all connected nodes stop. This node has refused writes since `closed`.
    pub(in crate::runtime) async fn final_snapshot(
        self: &Arc<Self>,
        closed: Instant,
        outage_limit: Duration,
    ) -> Outcome<()> {
        let is_early = self.replica.cluster.lock().unclosed_member().is_some();
        self.snapshot_at_stop(closed, outage_limit).await?;
        if self.replica.cluster.lock().do_all_members_stop() {
            if let Some(late) = self.replica.cluster.lock().unclosed_member() {
                return Err(SnapshotError::Unavailable(format!(
                    "{late} did not stop in time, so the snapshot may lack its last writes: check its exit code"
                )));
            }
            if is_early {
                self.snapshot_at_stop(Instant::now(), outage_limit).await?;
            }
            self.mark_final().await;
        }
        Ok(())
    }

    /// Records that a member has stopped with the last copies of some slots.
    pub(in crate::runtime) fn record_lost_slots(&self) {
        *self.slots_lost.lock() = Some(Instant::now());
    }

    /// Refuses a snapshot at a stop if slots were recently lost. The remaining nodes take over lost slots
    /// empty, so their snapshots would soon replace all snapshots that still contain the keys.
    pub(super) fn check_no_slots_lost(&self) -> Outcome<()> {
        let lost = self.slots_lost.lock().filter(|lost| lost.elapsed() < ROLLING_STOP_WINDOW);
        let saved = self.latest_round.lock().map(|(joined, _)| joined);
        let latest = self.status.lock().latest.as_ref().map(|latest| latest.number);
        match latest.filter(|_| lost > saved) {
            Some(number) => Err(SnapshotError::Unavailable(format!(
                "all owners of some keys stopped before they had handed them over, so snapshot {number} stays the latest: raise --handover-timeout"
            ))),
            None => Ok(()),
        }
    }
}
