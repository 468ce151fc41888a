//! The snapshots of a node that stops.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Outcome, Snapshots};
use crate::runtime::Runtime;
use crate::snapshot::{SnapshotError, SnapshotReason};

const TICK: Duration = Duration::from_millis(250);
/// How long a node without peers writes to its sources before its snapshot at a stop.
const SOLO_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// If a cluster keeps running this long after losing slots, it is assumed not to be in a node-by-node
/// shutdown.
const ROLLING_STOP_WINDOW: Duration = Duration::from_secs(600);

impl Runtime {
    /// Closes the node for writes and takes a snapshot that contains all of them. `wanted` decides whether to
    /// do so; if it is `None`, the settings decide.
    pub(in crate::runtime) async fn snapshot_at_stop(self: &Arc<Self>, wanted: Option<bool>) -> Outcome<()> {
        let is_wanted =
            self.snapshots().is_ok_and(|snapshots| wanted.unwrap_or(snapshots.archive.settings().at_stop));
        if !is_wanted || !self.replica.phase.is_serving() {
            return Ok(());
        }
        self.replica.phase.close();
        let runtime = self.clone();
        let closed = Instant::now();
        tracing::info!("taking a snapshot before the node stops");
        // Flush first, because a cold start replays the queued writes in the snapshot even if the source has
        // changed since. The flush is short because peers that are also stopping do not wait long. The rest
        // is written later during the stop.
        let _ =
            timeout(if self.parties().len() > 1 { TICK } else { SOLO_FLUSH_TIMEOUT }, self.write_all_dirty())
                .await;
        // Wait briefly, so that nodes that are stopped together share one round.
        sleep_until(closed + TICK).await;
        let saved =
            self.detached(async move { runtime.snapshot_after(closed, SnapshotReason::Stop).await }).await;
        // A node that was stopped slightly later needs another round, in which this node must take part.
        if self.parties().len() > 1 {
            self.snapshots()?.round_ended().await;
            sleep(2 * TICK).await;
            self.snapshots()?.round_ended().await;
        }
        saved.map(drop)
    }

    /// Records the time if some slot has no live owner left. Call it when a member was stopped.
    pub(in crate::runtime) fn record_lost_slots(&self) {
        let Ok(snapshots) = self.snapshots() else { return };
        if self.replica.cluster.lock().has_lost_slots() {
            *snapshots.slots_lost.lock() = Some(Instant::now());
        }
    }

    /// Refuses a snapshot at a stop if slots were recently lost. The remaining nodes take over lost slots
    /// empty, so their snapshots would soon replace all snapshots that still contain the keys.
    pub(super) fn check_no_slots_lost(&self, snapshots: &Snapshots) -> Outcome<()> {
        let lost = snapshots.slots_lost.lock().filter(|lost| lost.elapsed() < ROLLING_STOP_WINDOW);
        let saved = snapshots.latest_round.lock().map(|(joined, _)| joined);
        let latest = snapshots.status.lock().latest.as_ref().map(|latest| latest.number);
        match latest.filter(|_| lost > saved && !self.replica.phase.is_serving()) {
            Some(number) => Err(SnapshotError::Unavailable(format!(
                "all owners of some keys were stopped before this node, so snapshot {number} stays the latest: stop all nodes at once next time"
            ))),
            None => Ok(()),
        }
    }
}
