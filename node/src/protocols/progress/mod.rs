//! Asks writers how far they have delivered their writes, and peers which writes they have merged.

mod confirmations;

use std::sync::Arc;

use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::base::lite::is_lite;
use crate::base::timeouts::SLOW_REPLY_TIMEOUT;
use crate::cluster::placement::Lineage;
use crate::protocols::invalidation::InvalidationService;
use crate::protocols::peers::{Jobs, PeerError, Peers, Rpc, Serve, VERSION_6, actor_of};
use crate::replica::Replica;
use crate::replica::progress::{DeliveryReport, DeliveryRequest, Layer, later};
use crate::replica::store::Evictable;
pub(crate) use confirmations::{Confirm, LastConfirmation};

/// How many late reports in a row get a lite writer banned. The connection of a dead one times out sooner.
const LATE_REPORTS_LIMIT: usize = 3;

impl Rpc for DeliveryRequest {
    const KIND: u8 = 51;
    const SINCE: u16 = VERSION_6;
    type Reply = DeliveryReport;
}

/// Asks for the writes that the receiver has merged. Carries the sender's cluster, and the keys that it may evict.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MergedRequest(Option<Lineage>, Evictable);

/// The reply has the receiver's clock after it read the layers. It has no layers if they are from another cluster, or
/// if the receiver may have evicted keys that the sender would take for deleted.
impl Rpc for MergedRequest {
    const KIND: u8 = 52;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = (Hlc, Vec<Layer>);
}

impl MergedRequest {
    pub(crate) async fn ask(replica: &Replica, peer: &Peer) -> Result<(Hlc, Vec<Layer>), PeerError> {
        Self(replica.remover().merged_lineage(), replica.evictable()).send(peer, SLOW_REPLY_TIMEOUT).await
    }
}

/// The reason for a poll, which decides who is asked, and for how much.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PollReason<'a> {
    /// Evictions wait for the `awaited` writers. They poll ten times a second, so they ask only for confirmations.
    Eviction { awaited: &'a [ActorId] },
    /// Removal needs full reports: from every writer if it `is_waiting`, and otherwise from those with new writes.
    Removal { is_waiting: bool },
}

/// Polls the writers for their reports, and answers such polls.
pub(crate) struct ProgressService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    /// The requests in flight, at most one of each kind to a peer.
    asking: Jobs<(ActorId, u8)>,
}

impl ProgressService {
    pub(super) fn new(peers: &Arc<Peers>, invalidation: Arc<InvalidationService>) -> Self {
        Self { peers: peers.clone(), replica: peers.replica.clone(), invalidation, asking: Jobs::default() }
    }

    /// Asks the peers whose reports are needed. An unanswered request is repeated by a later poll.
    pub(crate) fn poll(self: &Arc<Self>, peers: &[Peer], reason: PollReason<'_>) {
        for peer in peers {
            let writer = actor_of(peer);
            match reason {
                PollReason::Eviction { awaited } => {
                    if self.replica.progress().awaits_report(writer, awaited) {
                        let asking = self.clone().ask_for_confirmations(peer.clone());
                        self.asking.spawn(&self.peers, (writer, Confirm::KIND), asking);
                    }
                }
                PollReason::Removal { is_waiting } => {
                    if let Some((request, slot_changes)) =
                        self.replica.remover().delivery_request(writer, is_waiting)
                    {
                        let asking = self.clone().ask_for_report(peer.clone(), request, slot_changes);
                        self.asking.spawn(&self.peers, (writer, DeliveryRequest::KIND), asking);
                    }
                }
            }
        }
    }

    async fn ask_for_report(self: Arc<Self>, writer: Peer, request: DeliveryRequest, slot_changes: u64) {
        if self.replica.store.invalidations().is_full() {
            self.invalidation.bring_up_to_date(&writer, Instant::now() + SLOW_REPLY_TIMEOUT).await;
        }
        for _ in 0..LATE_REPORTS_LIMIT {
            let retry_at = Instant::now() + SLOW_REPLY_TIMEOUT;
            let keeps_up = self.fetch_report(&writer, request.clone(), slot_changes).await;
            // A new connection is excused, and so is a large transfer while tombstones have room.
            let excused_at = writer.bulk_moved_at().filter(|_| !request.is_pressed).unwrap_or(writer.since());
            if keeps_up
                || !is_lite(writer.info().incarnation)
                || !writer.is_open()
                || excused_at.elapsed() < SLOW_REPLY_TIMEOUT
            {
                return;
            }
            sleep_until(retry_at).await;
        }
        self.peers.ban(&writer).await;
    }

    /// Returns whether the writer has answered in time, and has delivered all but its latest writes.
    async fn fetch_report(&self, writer: &Peer, request: DeliveryRequest, slot_changes: u64) -> bool {
        let Ok(report) = request.send(writer, SLOW_REPLY_TIMEOUT).await else { return false };
        let keeps_up = report.settled.at <= later(report.delivered.at, SLOW_REPLY_TIMEOUT);
        if let Ok(clock) = self.peers.advance_clock_past(report.clock) {
            self.replica.remover().handle_delivery_report(
                actor_of(writer),
                request,
                slot_changes,
                report,
                clock,
            );
        }
        keeps_up
    }
}

impl Serve<DeliveryRequest> for ProgressService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: DeliveryRequest,
    ) -> Result<DeliveryReport, RequestRefused> {
        self.replica.follow(request.clock, Stamp::ZERO);
        self.peers.track_owners();
        Ok(self.replica.remover().delivery_report(&from.node, ActorId::new(from.incarnation), request))
    }
}

impl Serve<MergedRequest> for ProgressService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        MergedRequest(lineage, theirs): MergedRequest,
    ) -> Result<(Hlc, Vec<Layer>), RequestRefused> {
        let layers = self.replica.remover().merged_for(lineage, theirs);
        Ok((self.replica.clock.send_time(), layers))
    }
}
