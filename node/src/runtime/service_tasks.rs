//! Runs the tasks of those services that depend on the node's start, its events or its engine.

use std::sync::Arc;

use bytes::Bytes;
use rumour_transport::NodeId;

use super::Runtime;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::eviction::EvictionHost;

impl Runtime {
    pub(super) async fn removal_loop(self: Arc<Self>) {
        self.snapshots.start_decided().await;
        self.services.removal.run_rounds(|event| self.replica.emit(event)).await;
    }

    pub(super) async fn spent_shares_loop(self: Arc<Self>) {
        self.snapshots.start_decided().await;
        self.services.removal.sweep_spent_shares().await;
    }
}

impl EvictionHost for Arc<Runtime> {
    fn start_session(&self, peer: NodeId, thoroughness: Thoroughness) {
        self.spawn_session(peer, thoroughness);
    }

    fn recall(&self, keys: Vec<Bytes>) -> impl Future<Output = ()> + Send + 'static {
        let engine = self.engine();
        async move { drop(engine.recall_existing(keys).await) }
    }
}
