//! The snapshot at a stop beside nodes of wire version 4, which may be stopping too without announcing it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Outcome;
use crate::peers::VERSION_5;
use crate::runtime::Runtime;

/// How much later than this node a peer may have been stopped, and still needs it for its round.
const LINGER: Duration = Duration::from_millis(500);

impl Runtime {
    pub(in crate::runtime) fn may_peers_stop_unannounced(&self) -> bool {
        self.peers.met().iter().any(|peer| peer.protocol_version() < VERSION_5)
    }

    /// Saves this node's last writes. It must have closed.
    pub(in crate::runtime) async fn snapshot_beside_version_4(self: &Arc<Self>) -> Outcome<()> {
        let saved = self.snapshot_at_stop(Instant::now()).await;
        self.snapshots()?.round_ended().await;
        sleep(LINGER).await;
        self.snapshots()?.round_ended().await;
        saved
    }
}
