//! Asks writers how far they have delivered their writes, and peers which writes they have merged.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::placement::Lineage;
use crate::peers::{Jobs, PeerError, Peers, Rpc, Serve, VERSION_4, actor_of};
use crate::progress::Layer;
use crate::progress::{DeliveryReport, DeliveryRequest};
use crate::replica::Replica;
use crate::services::invalidation::InvalidationService;
use crate::store::Evictable;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl Rpc for DeliveryRequest {
    const KIND: u8 = 51;
    const SINCE: u16 = VERSION_4;
    type Reply = DeliveryReport;
}

/// Asks for the writes that the receiver has merged. Carries the sender's cluster, and the keys that it may evict.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MergedRequest(Option<Lineage>, Evictable);

/// The reply has the receiver's clock after it read the layers. It has no layers if they are from another cluster, or
/// if the receiver may have evicted keys that the sender would take for deleted.
impl Rpc for MergedRequest {
    const KIND: u8 = 52;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    type Reply = (Hlc, Vec<Layer>);
}

impl MergedRequest {
    pub(crate) async fn ask(replica: &Replica, peer: &Peer) -> Result<(Hlc, Vec<Layer>), PeerError> {
        Self(replica.merged_lineage(), replica.evictable()).send(peer, REQUEST_TIMEOUT).await
    }
}

/// Exchanges the reports by which nodes remove tombstones.
pub(crate) struct RemovalService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    /// The requests in flight, at most one to a peer.
    asking: Jobs<ActorId>,
}

impl RemovalService {
    pub(super) fn new(peers: &Arc<Peers>, invalidation: Arc<InvalidationService>) -> Self {
        Self { peers: peers.clone(), replica: peers.replica.clone(), invalidation, asking: Jobs::default() }
    }

    /// Asks the peers whose reports are needed. An unanswered request is repeated in a later round.
    pub(crate) fn ask(self: &Arc<Self>, peers: &[Peer], is_waiting: bool) {
        for peer in peers {
            let writer = actor_of(peer);
            let Some(asked) = self.replica.delivery_request(writer, is_waiting) else { continue };
            let (service, peer) = (Arc::clone(self), peer.clone());
            self.asking.spawn(&self.peers, writer, async move {
                if service.replica.store.invalidations().is_full() {
                    service.invalidation.bring_up_to_date(&peer, Instant::now() + REQUEST_TIMEOUT).await;
                }
                if let Ok(report) = asked.0.send(&peer, REQUEST_TIMEOUT).await
                    && let Ok(clock) = service.peers.advance_clock_past(report.clock)
                {
                    service.replica.handle_delivery_report(writer, asked, report, clock);
                }
            });
        }
    }
}

impl Serve<DeliveryRequest> for RemovalService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: DeliveryRequest,
    ) -> Result<DeliveryReport, RequestRefused> {
        self.replica.follow(request.clock, Stamp::ZERO);
        self.peers.track_owners();
        Ok(self.replica.delivery_report((&from.node, ActorId::new(from.incarnation)), request))
    }
}

impl Serve<MergedRequest> for RemovalService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        MergedRequest(lineage, theirs): MergedRequest,
    ) -> Result<(Hlc, Vec<Layer>), RequestRefused> {
        let layers = self.replica.merged_for(lineage, theirs);
        Ok((self.replica.clock.send_time(), layers))
    }
}
