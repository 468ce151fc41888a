//! What operators ask of the running node through its engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::Runtime;
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::engine::NodeControl;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6};
use crate::replica::error::{ForgetError, MaintenanceError};
use crate::replica::report::status::{Figures, Status};
use crate::replica::snapshot::{
    Archive, RestoreOptions, Restored, SnapshotError, SnapshotInfo, SnapshotStatus,
};

impl NodeControl for Runtime {
    fn fill_status(&self, status: &mut Status) {
        self.report_status(status);
    }

    fn snapshot_status(&self) -> Option<SnapshotStatus> {
        self.snapshots.status()
    }

    #[cfg(feature = "admin")]
    fn dial_failures(&self) -> Option<String> {
        self.describe_dial_failures()
    }

    fn forget(self: Arc<Self>, node: &NodeId) -> Result<(), ForgetError> {
        self.forget_member(node)
    }

    fn silent_seeds(&self) -> Vec<String> {
        self.addresses.awaited_seeds()
    }

    fn forget_seed(&self, seed: &str) -> Result<(), ForgetError> {
        self.forget_silent_seed(seed)
    }

    fn maintain(
        self: Arc<Self>,
        node: NodeId,
        time: Duration,
    ) -> BoxFuture<'static, Result<u64, MaintenanceError>> {
        Box::pin(async move { self.start_maintenance(node, time).await })
    }

    fn figures(&self) -> BoxFuture<'static, BTreeMap<NodeId, Figures>> {
        let ask = |peer: Peer| async move {
            let figures = FiguresRequest.send(&peer, QUICK_REPLY_TIMEOUT).await.ok()?;
            Some((peer.node().clone(), figures))
        };
        let asked = join_all(self.peers.met().into_iter().map(ask));
        Box::pin(async move { asked.await.into_iter().flatten().collect() })
    }

    fn archive(&self) -> Result<&Archive, SnapshotError> {
        self.snapshots.archive()
    }

    fn take_snapshot(self: Arc<Self>) -> BoxFuture<'static, Result<SnapshotInfo, SnapshotError>> {
        self.snapshots.start_snapshot()
    }

    fn restore(
        self: Arc<Self>,
        options: RestoreOptions,
    ) -> BoxFuture<'static, Result<Restored, SnapshotError>> {
        self.snapshots.start_restore(options)
    }
}

/// Asks for a peer's figures. The reply is JSON, so that releases can add fields.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FiguresRequest;

impl Rpc for FiguresRequest {
    const KIND: u8 = 22;
    const SINCE: u16 = VERSION_6;
    type Reply = Figures;

    fn encode_reply(figures: &Figures) -> Result<Bytes, PeerError> {
        Ok(serde_json::to_vec(figures)?.into())
    }

    fn decode_reply(body: &[u8]) -> Result<Figures, PeerError> {
        Ok(serde_json::from_slice(body)?)
    }
}

impl Serve<FiguresRequest> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: FiguresRequest) -> Result<Figures, RequestRefused> {
        Ok(self.engine().status().into())
    }
}
