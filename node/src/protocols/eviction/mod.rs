//! What nodes with a memory limit exchange besides sync and confirmations: access hints and hot keys.

mod task;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::ActorId;
use rumour_crdt::reconcile::Position;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::anti_entropy::SyncService;
use super::progress::ProgressService;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::base::worker;
use crate::protocols::peers::{Jobs, Peers, Rpc, Serve, VERSION_6, actor_of};
use crate::replica::Replica;
use crate::replica::store::{Hint, HotKeys};
pub(crate) use task::EvictionHost;

/// Reports reads to an owner, which replies with the positions of the keys that it wants. An empty report asks for
/// the receiver's reports.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadHints(Vec<Hint>);

impl Rpc for ReadHints {
    const KIND: u8 = 28;
    const SINCE: u16 = VERSION_6;
    type Reply = Vec<Position>;
}

/// Asks for the most used keys that fit into half of this memory limit. The reply is empty if all keys fit
/// into the limit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HotKeysRequest(pub(crate) u64);

impl Rpc for HotKeysRequest {
    const KIND: u8 = 21;
    const SINCE: u16 = VERSION_6;
    type Reply = Vec<Bytes>;
}

/// Keeps the owners consistent while they evict, and shares with the other owners which keys are read.
pub(crate) struct EvictionService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    progress: Arc<ProgressService>,
    sync: Arc<SyncService>,
    jobs: Jobs<EvictionJob>,
}

/// Background work of which only one instance runs at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionJob {
    SendHints(ActorId),
    SendDebts(ActorId),
    RecallMissed,
}

impl EvictionService {
    pub(super) fn new(peers: &Arc<Peers>, progress: Arc<ProgressService>, sync: Arc<SyncService>) -> Self {
        Self { peers: peers.clone(), replica: peers.replica.clone(), progress, sync, jobs: Jobs::default() }
    }

    /// Asks each peer once for its hints when this node nears its limit. A peer with more memory would otherwise send
    /// none until the first keys are evicted. `asked` holds the connected peers that were asked.
    fn request_hints(self: &Arc<Self>, peers: &[Peer], asked: &mut BTreeSet<ActorId>) {
        let store = &self.replica.store;
        if !store.is_eviction_enabled() || !store.is_near_eviction() || self.replica.is_lite() {
            return;
        }
        let before = std::mem::replace(asked, peers.iter().map(actor_of).collect());
        for peer in peers.iter().filter(|peer| !before.contains(&actor_of(peer))) {
            let peer = peer.clone();
            // If the request fails, the peer starts once it learns of an eviction.
            self.peers.spawn(async move { _ = ReadHints(Vec::new()).send(&peer, REPLY_TIMEOUT).await });
        }
    }

    fn send_hints(self: &Arc<Self>, peers: &[Peer]) {
        let store = &self.replica.store;
        let is_limited = |peer: &&Peer| store.progress().capacity_of(actor_of(peer)).is_limited;
        let limited: Vec<&Peer> = peers.iter().filter(is_limited).collect();
        store.access_hints().collect_hints(!limited.is_empty());
        let hints = store.access_hints().take_hints();
        for peer in limited.into_iter().filter(|_| !hints.is_empty()) {
            let mut owned = hints.clone();
            store.progress().retain_owned(actor_of(peer), &mut owned, |hint| hint.at.slot);
            if owned.is_empty() {
                continue;
            }
            let service = Arc::clone(self);
            let peer = peer.clone();
            self.jobs.spawn(&self.peers, EvictionJob::SendHints(actor_of(&peer)), async move {
                let hints = ReadHints(owned);
                let lacking = hints.send(&peer, REPLY_TIMEOUT).await.unwrap_or_default();
                let lacking = lacking.into_iter().take(hints.0.len());
                for key in lacking.filter_map(|at| service.replica.store.access_hints().hinted_key(at)) {
                    service.replica.fanout.offer_to(peer.node(), &key);
                }
            });
        }
    }
}

impl Serve<ReadHints> for EvictionService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        ReadHints(hints): ReadHints,
    ) -> Result<Vec<Position>, RequestRefused> {
        if hints.is_empty() {
            self.replica.store.access_hints().handle_request();
        }
        Ok(self.replica.store.access_hints().apply_hints(hints, self.replica.clock.now_ms()))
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
        let mut hot = HotKeys::new(max_bytes / 2);
        let mut next = 0;
        let now_ms = self.replica.clock.now_ms();
        while let Some(slot) = self.replica.store.find_hot(next, &mut hot, now_ms) {
            next = slot;
            worker::yield_between_steps().await;
        }
        Ok(hot.into_keys())
    }
}
