//! Answers the nodes of wire version 5 that ask for the versions of members which they have never reached.
//!
//! Such a node keeps spent shares and the default size limits until it knows that no member runs 0.4.0.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::ActorId;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::RemovalService;
use crate::protocols::peers::{Rpc, Serve, VERSION_5};

/// Asks for the wire versions of the other members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VersionsRequest;

impl Rpc for VersionsRequest {
    const KIND: u8 = 130;
    const SINCE: u16 = VERSION_5;
    type Reply = BTreeMap<ActorId, Option<u16>>;
}

impl Serve<VersionsRequest> for RemovalService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        _: VersionsRequest,
    ) -> Result<BTreeMap<ActorId, Option<u16>>, RequestRefused> {
        // Every node that can share a cluster with this one speaks version 5.
        let members = self.replica.remover().data_holders().unwrap_or_default();
        Ok(members.into_iter().map(|member| (member, Some(VERSION_5))).collect())
    }
}
