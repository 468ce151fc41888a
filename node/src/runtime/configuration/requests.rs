//! The requests with which nodes agree on the configuration, and their handlers.

use std::sync::Arc;

use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use crate::cluster::agreement::{Reply, Request};
use crate::cluster::configuration::{Candidacy, ClusterState, LeaseRequest};
use crate::cluster::placement::Lineage;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, malformed, unavailable};
use crate::runtime::Runtime;

impl Rpc for ClusterState {
    const KIND: u8 = 32;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = Self;
}

/// Replies even to a node of another cluster, so that it finds that out too.
impl Serve<ClusterState> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        theirs: ClusterState,
    ) -> Result<ClusterState, RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        self.services.admit(&peer).await.map_err(unavailable)?;
        self.stands(&peer, theirs).map_err(|error| match error {
            PeerError::Disconnected => unavailable(error),
            _ => malformed(error),
        })?;
        Ok(self.cluster_state(peer.node(), peer.info().incarnation))
    }
}

impl Rpc for Request {
    const KIND: u8 = 8;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    const NEEDS_DATA: bool = true;
    type Reply = Reply;
}

impl Serve<Request> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, request: Request) -> Result<Reply, RequestRefused> {
        let now_ms = self.replica.clock.wall_ms();
        let (reply, outcome) = self.replica.cluster.lock().answer(from.incarnation, &request, now_ms);
        self.handle_configuration(outcome);
        Ok(reply)
    }
}

/// The reply says whether the receiver consents.
impl Rpc for Candidacy {
    const KIND: u8 = 9;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    const NEEDS_DATA: bool = true;
    type Reply = bool;
}

impl Serve<Candidacy> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, candidacy: Candidacy) -> Result<bool, RequestRefused> {
        if candidacy.founder != from.incarnation {
            return Err(malformed("a node may propose only itself as the founder"));
        }
        Ok(!self.awaits_seeds() && self.replica.cluster.lock().consent(&from.node, candidacy))
    }
}

/// The reply says whether the lease is granted.
impl Rpc for LeaseRequest {
    const KIND: u8 = 33;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = bool;
}

impl Serve<LeaseRequest> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: LeaseRequest) -> Result<bool, RequestRefused> {
        Ok(self.replica.cluster.lock().grants_lease(request))
    }
}

/// Asks whether the receiver's settings have `replicas = all`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AsksForAll;

impl Rpc for AsksForAll {
    const KIND: u8 = 100;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

impl Serve<AsksForAll> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: AsksForAll) -> Result<bool, RequestRefused> {
        Ok(self.replica.cluster.lock().asks_for_all())
    }
}

/// Reports that a cluster has run an atomic command on keys with different hash tags.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Spanned(pub(super) Lineage);

impl Rpc for Spanned {
    const KIND: u8 = 213;
    const SINCE: u16 = VERSION_6 + 1;
    type Reply = ();
}

impl Serve<Spanned> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, Spanned(cluster): Spanned) -> Result<(), RequestRefused> {
        self.replica.cluster.lock().note_spanned(cluster);
        Ok(())
    }
}
