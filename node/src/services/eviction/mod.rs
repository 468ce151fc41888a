//! What nodes with a memory limit exchange besides sync: confirmations, access hints and hot keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::base::worker;
use crate::peers::{Jobs, Peers, Rpc, Serve, VERSION_4, actor_of, unavailable};
use crate::progress::Confirmed;
use crate::replica::Replica;
use crate::store::{Hint, HotKeys};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits for each of its last acknowledgements and the replies to its last report.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(300);
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Asks a writer how far the other owners have its writes. Carries the sender's clock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Confirm(Hlc);

impl Rpc for Confirm {
    const KIND: u8 = 27;
    const SINCE: u16 = VERSION_4;
    type Reply = Confirmation;
}

/// A report of how far the other owners have acknowledged the sender's writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) clock: Hlc,
    pub(crate) confirmed: Confirmed,
}

/// The report of a node that stops and will write nothing more. Without it, only a repair would confirm that the
/// other owners have its last writes, and that repair would purge them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastConfirmation(Confirmation);

impl Rpc for LastConfirmation {
    const KIND: u8 = 120;
    const SINCE: u16 = VERSION_4;
    type Reply = ();
}

/// Reports reads to another owner, which replies with the positions of the keys that it wants.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hints(Vec<Hint>);

impl Rpc for Hints {
    const KIND: u8 = 28;
    const SINCE: u16 = VERSION_4;
    type Reply = Vec<Position>;
}

/// Asks for the most used keys that fit into half of this memory limit. The reply is empty if all keys fit
/// into the limit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HotKeysRequest(pub(crate) u64);

impl Rpc for HotKeysRequest {
    const KIND: u8 = 21;
    const SINCE: u16 = VERSION_4;
    type Reply = Vec<Bytes>;
}

/// Requests confirmations from writers, and shares with the other owners which keys are read.
pub(crate) struct EvictionService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    /// The requests in flight, at most one of each type to a peer.
    confirming: Jobs<ActorId>,
    hinting: Jobs<ActorId>,
}

impl EvictionService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        let (confirming, hinting) = Default::default();
        Self { peers: peers.clone(), replica: peers.replica.clone(), confirming, hinting }
    }

    pub(crate) fn ask_for_confirmations(self: &Arc<Self>, peers: &[Peer], awaited: &[ActorId]) {
        for peer in peers {
            let writer = actor_of(peer);
            if !self.replica.progress().awaits_report(writer, awaited) {
                continue;
            }
            let (service, peer) = (Arc::clone(self), peer.clone());
            self.confirming.spawn(&self.peers, writer, async move {
                // An unanswered request is repeated in the next round.
                if let Ok(Confirmation { clock, confirmed }) =
                    Confirm(service.replica.clock.send_time()).send(&peer, REQUEST_TIMEOUT).await
                    && let Ok(clock) = service.peers.advance_clock_past(clock)
                {
                    service.replica.progress().handle_report(writer, &confirmed, clock);
                }
            });
        }
    }

    /// Sends this node's last report. It sends none if a background task still writes.
    pub(crate) async fn send_last_confirmation(&self) {
        let store = &self.replica.store;
        if !store.has_evicted_keys() {
            return;
        }
        let minted = self.replica.clock.minted();
        let (end, deadline) = (self.replica.clock.send_time(), Instant::now() + LAST_REPORT_TIMEOUT);
        let peers = loop {
            // Confirmations stay a moment behind the clock.
            sleep(RECHECK_INTERVAL).await;
            let peers = self.peers.track_owners();
            let is_confirmed =
                peers.iter().all(|peer| store.progress().acknowledged_until(actor_of(peer)) >= end);
            if is_confirmed || Instant::now() >= deadline {
                break peers;
            }
        };
        if self.replica.clock.minted() != minted {
            return;
        }
        let confirmed = store.progress().own_report().ended_at(end);
        let report = LastConfirmation(Confirmation { clock: self.replica.clock.send_time(), confirmed });
        let mut sent = Vec::new();
        for peer in &peers {
            sent.push(report.send(peer, LAST_REPORT_TIMEOUT));
        }
        // A peer that misses the report receives it from another one, or falls back on a repair.
        join_all(sent).await;
    }

    pub(crate) fn send_hints(self: &Arc<Self>, peers: &[Peer]) {
        let store = &self.replica.store;
        let is_limited = |peer: &&Peer| store.progress().capacity_of(actor_of(peer)).is_limited;
        let limited: Vec<&Peer> = peers.iter().filter(is_limited).collect();
        store.collect_hints(!limited.is_empty() && store.is_near_eviction());
        let hints = store.take_hints();
        for peer in limited.into_iter().filter(|_| !hints.is_empty()) {
            let is_owned = |hint: &&Hint| store.progress().receives_slot(actor_of(peer), hint.at.slot);
            let owned: Vec<Hint> = hints.iter().filter(is_owned).copied().collect();
            if owned.is_empty() {
                continue;
            }
            let (service, peer) = (Arc::clone(self), peer.clone());
            self.hinting.spawn(&self.peers, actor_of(&peer), async move {
                let hints = Hints(owned);
                let lacking = hints.send(&peer, REQUEST_TIMEOUT).await.unwrap_or_default();
                let lacking = lacking.into_iter().take(hints.0.len());
                for key in lacking.filter_map(|at| service.replica.store.hinted_key(at)) {
                    service.replica.fanout.offer_to(peer.node(), &key);
                }
            });
        }
    }
}

impl Serve<Confirm> for EvictionService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        Confirm(clock): Confirm,
    ) -> Result<Confirmation, RequestRefused> {
        self.replica.follow(clock, Stamp::ZERO);
        self.replica.store.note_evictions();
        let confirmed = self.replica.progress().own_report();
        Ok(Confirmation { clock: self.replica.clock.send_time(), confirmed })
    }
}

impl Serve<LastConfirmation> for EvictionService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        LastConfirmation(Confirmation { clock, confirmed }): LastConfirmation,
    ) -> Result<(), RequestRefused> {
        let clock = self.peers.advance_clock_past(clock).map_err(unavailable)?;
        self.replica.progress().handle_report(ActorId::new(from.incarnation), &confirmed, clock);
        Ok(())
    }
}

impl Serve<Hints> for EvictionService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        Hints(hints): Hints,
    ) -> Result<Vec<Position>, RequestRefused> {
        Ok(self.replica.store.apply_hints(hints, self.replica.clock.now_ms()))
    }
}

impl Serve<HotKeysRequest> for EvictionService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        HotKeysRequest(max_bytes): HotKeysRequest,
    ) -> Result<Vec<Bytes>, RequestRefused> {
        if !self.replica.store.has_evicted_keys() && self.replica.store.memory_use().used_bytes <= max_bytes {
            return Ok(Vec::new());
        }
        let (mut hot, mut next, now_ms) = (HotKeys::new(max_bytes / 2), 0, self.replica.clock.now_ms());
        while let Some(slot) = self.replica.store.find_hot(next, &mut hot, now_ms) {
            next = slot;
            worker::yield_between_steps().await;
        }
        Ok(hot.into_keys())
    }
}
