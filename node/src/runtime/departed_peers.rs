//! Releases what the node holds for closed connections and departed members.
//!
//! Services create their per-peer state on first use. A request that ends late can therefore create it again after
//! the peer has gone, and only a repeated sweep finds all of it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use super::Runtime;

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The resources that a node holds for its present and former peers.
#[derive(Debug, Clone, Copy)]
pub struct PeerResources {
    /// Connections in memory, including closed ones.
    pub connections: u64,
    /// Replication queues.
    pub queues: u64,
    /// The size of the list of all incarnations that gossip remembers.
    pub gossip_bytes: u64,
}

impl Runtime {
    pub(super) async fn departed_peers_loop(self: Arc<Self>) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            self.services.routing.drop_closed_connections();
            self.services.forwarding.drop_closed_connections();
            self.services.reads.drop_unused_latencies();
            self.replica.foreign_copies().drop_orphaned_queues();
        }
    }

    pub(crate) fn peer_resources(&self) -> PeerResources {
        PeerResources {
            connections: self.transport.held_connections(),
            queues: self.replica.fanout.queue_count() as u64,
            gossip_bytes: self.gossip_bytes.load(Relaxed) as u64,
        }
    }
}
