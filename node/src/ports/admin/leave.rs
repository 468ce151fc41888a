//! `PUT /api/v1/leave`: makes the node leave its cluster permanently, and streams the progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Sse;
use axum::response::sse::{Event as Sent, KeepAlive};
use futures_util::Stream;
use futures_util::stream::unfold;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::cluster::placement::Replicas;
use crate::engine::Engine;

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that shutdown waits for watching clients to receive the final report.
const FAREWELL: Duration = Duration::from_secs(1);

/// The progress of a leaving node, sent as JSON in server-sent events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveProgress {
    /// The node's name.
    pub node: NodeId,
    /// Slots that other nodes have not taken over yet.
    pub slots: u64,
    /// Keys that some peer has not acknowledged.
    pub queued: u64,
    /// Whether leaving has finished and the process is exiting.
    pub over: bool,
    /// The error, if leaving failed.
    pub error: Option<String>,
}

/// A handle through which the code that runs a node receives an operator's request to leave and reports the
/// result. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LeaveDesk {
    asked: CancellationToken,
    ended: Arc<watch::Sender<Option<Option<String>>>>,
}

impl LeaveDesk {
    /// Waits until an operator asks the node to leave.
    pub async fn asked(&self) {
        self.asked.cancelled().await;
    }

    /// Reports that the node has left, or the error with which leaving failed. Returns once all watching
    /// clients have been notified, or after one second.
    pub async fn ended(&self, error: Option<String>) {
        self.ended.send_replace(Some(error));
        let _ = timeout(FAREWELL, self.ended.closed()).await;
    }
}

/// Starts leaving and streams the progress. The route uses `PUT`, so that a web page cannot trigger it from a
/// browser.
pub(super) fn leave(
    engine: Engine,
    desk: &LeaveDesk,
) -> Sse<impl Stream<Item = Result<Sent, Infallible>> + use<>> {
    tracing::warn!("leaving the cluster at an operator's request");
    desk.asked.cancel();
    // The first report is sent immediately.
    let watching = Some((engine, desk.ended.subscribe(), Duration::ZERO));
    let updates = unfold(watching, async |watching| {
        let (engine, mut ended, pause) = watching?;
        let end = match timeout(pause, ended.wait_for(Option::is_some)).await {
            Ok(Ok(end)) => end.clone(),
            // The code that runs the node is gone, so the result is unknown.
            Ok(Err(_)) => return None,
            Err(_) => None,
        };
        let status = engine.status();
        // If every node holds every key, or none remains, there are no slots to hand over.
        let hands_over = engine.configuration().is_some_and(|known| known.replicas() != Replicas::All)
            && !engine.has_cluster_stopped();
        let progress = LeaveProgress {
            node: status.node,
            slots: if hands_over { status.slots.held } else { 0 },
            queued: status.replication.queued,
            over: end.is_some(),
            error: end.clone().flatten(),
        };
        // Serializing plain data cannot fail.
        let sent = Sent::default().json_data(&progress).ok()?;
        Some((Ok(sent), end.is_none().then_some((engine, ended, PROGRESS_INTERVAL))))
    });
    Sse::new(updates).keep_alive(KeepAlive::default())
}
