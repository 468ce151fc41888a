//! Spreads an operator's announcement that a member is in maintenance.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};

use super::Runtime;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::configuration::{MAINTENANCE_LIMIT, Maintenance};
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::error::MaintenanceError;

impl Runtime {
    pub(super) async fn start_maintenance(
        self: &Arc<Self>,
        node: NodeId,
        time: Duration,
    ) -> Result<u64, MaintenanceError> {
        if time > MAINTENANCE_LIMIT {
            return Err(MaintenanceError::TooLong);
        }
        if self.replica.cluster.lock().configuration().and_then(|known| known.incarnation_of(&node)).is_none()
        {
            return Err(MaintenanceError::Unknown(node));
        }
        tracing::warn!(member = %node, ?time, "keeping a member's place at an operator's request");
        let now_ms = self.replica.clock.wall_ms();
        let until_ms = now_ms + time.as_millis() as u64;
        self.replica.cluster.lock().maintenance.set_window(node.clone(), until_ms, now_ms);
        // Peers that are not healthy are notified when they return.
        let mut peers = self.peers.met_owners();
        peers.retain(|peer| self.peers.view.lock().state(peer.node()) == Some(MemberState::Healthy));
        let acknowledged = join_all(peers.iter().map(|peer| self.send_maintenance(peer))).await;
        match peers
            .iter()
            .zip(acknowledged)
            .find(|(peer, has_acknowledged)| !has_acknowledged && *peer.node() != node)
        {
            Some((peer, _)) => Err(MaintenanceError::Untold(peer.node().clone())),
            None => Ok(until_ms),
        }
    }

    /// Sends all maintenance windows to a peer. Returns whether it acknowledged them.
    async fn send_maintenance(&self, peer: &Peer) -> bool {
        let maintenance = self.replica.cluster.lock().maintenance.clone();
        maintenance.send(peer, REPLY_TIMEOUT).await.is_ok()
    }

    /// Forwards the maintenance windows to a peer. Any member may propose to remove another, so members that
    /// started later need them too.
    pub(super) fn forward_maintenance(self: &Arc<Self>, peer: &Peer) {
        let has_any = !self.replica.cluster.lock().maintenance.is_empty();
        if has_any && self.peers.is_met(peer.node()) {
            let runtime = self.clone();
            let peer = peer.clone();
            self.peers.spawn(async move {
                runtime.send_maintenance(&peer).await;
            });
        }
    }
}

impl Rpc for Maintenance {
    const KIND: u8 = 23;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

impl Serve<Maintenance> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, maintenance: Maintenance) -> Result<(), RequestRefused> {
        let is_new = self.replica.cluster.lock().maintenance.merge(maintenance, self.replica.clock.wall_ms());
        if is_new {
            self.peers.met().iter().for_each(|peer| self.forward_maintenance(peer));
        }
        Ok(())
    }
}
