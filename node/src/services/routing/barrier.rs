//! The replication barrier, which waits until the connected members have everything that this node has queued.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use parking_lot::Mutex;
use rumour_crdt::Stamp;
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, timeout_at};

use super::RoutingService;
use crate::replica::outbox::AckTracker;

/// How long a member may take to acknowledge, besides three round trips.
const LAG_LIMIT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct BarrierState {
    /// The members that were too slow, each with the writes that it must acknowledge to be awaited again.
    lagging: Mutex<BTreeMap<NodeId, Option<Arc<AckTracker>>>>,
    /// The latest flush watermark that a barrier has delivered.
    flushed: Mutex<Option<Stamp>>,
}

impl RoutingService {
    /// Counts a batch of routed writes that this node has executed.
    pub(crate) fn count_writes(&self) {
        self.writes.fetch_add(1, Relaxed);
    }

    /// Like [`await_members`](Self::await_members), and also for the updates that owners have executed for this node.
    pub(crate) async fn barrier(self: &Arc<Self>) {
        self.reads.await_spread().await;
        self.await_members().await;
    }

    /// Waits until the connected members that do not lag have this node's writes, invalidations and flushes.
    pub(crate) async fn await_members(self: &Arc<Self>) {
        self.activate();
        let (peers, flushed) = (self.state.read().connected.clone(), self.peers.replica.store.flushed());
        let sends_flush = flushed > self.barrier.flushed.lock().unwrap_or(Stamp::ZERO);
        join_all(
            peers.iter().filter(|peer| !self.is_lagging(peer)).map(|peer| self.await_peer(peer, sends_flush)),
        )
        .await;
        if sends_flush {
            let mut delivered = self.barrier.flushed.lock();
            *delivered = (*delivered).max(Some(flushed));
        }
    }

    async fn await_peer(&self, peer: &Peer, sends_flush: bool) {
        let tracker = self.peers.replica.fanout.track_queued(peer.node());
        if tracker.is_none() && !sends_flush && self.invalidation.has_acked_all(peer) {
            return;
        }
        let deadline = Instant::now() + LAG_LIMIT + 3 * peer.rtt();
        let delivered = pin!(async {
            let has_invalidations = self.invalidation.bring_up_to_date(peer, deadline).await;
            if sends_flush {
                let _ = timeout_at(deadline, self.announce_to(peer, false)).await;
            }
            let Some(tracker) = &tracker else { return has_invalidations };
            timeout_at(deadline, tracker.held_by(peer.info().incarnation)).await.is_ok() && has_invalidations
        });
        let is_late =
            matches!(select(delivered, pin!(self.await_closed(peer))).await, Either::Left((false, _)));
        if is_late
            && peer.is_open()
            && self.barrier.lagging.lock().insert(peer.node().clone(), tracker.clone()).is_none()
        {
            tracing::warn!(peer = %peer.node(), "a member lags: routed commands do not wait for it until it catches up");
        }
    }

    async fn await_closed(&self, peer: &Peer) {
        loop {
            let changed = self.changed.notified();
            if !peer.is_open() {
                return;
            }
            changed.await;
        }
    }

    fn is_lagging(&self, peer: &Peer) -> bool {
        let mut lagging = self.barrier.lagging.lock();
        let Some(tracker) = lagging.get(peer.node()) else { return false };
        // The outbox drops its reference when the writes are acknowledged, or when it is cleared.
        let lacks_writes = tracker.as_ref().is_some_and(|tracker| Arc::weak_count(tracker) > 0);
        let is_lagging = lacks_writes || !self.invalidation.has_acked_all(peer);
        if !is_lagging {
            lagging.remove(peer.node());
        }
        is_lagging
    }

    /// Forgets the lag of members that are no longer connected. One that returns is awaited again.
    pub(super) fn retain_lagging(&self, connected: &[Peer]) {
        self.barrier.lagging.lock().retain(|node, _| connected.iter().any(|peer| peer.node() == node));
    }

    /// Returns the connected members that are not awaited, or whose missing writes only sync can deliver.
    pub(super) fn lagging_peers(&self) -> Vec<NodeId> {
        let (peers, fanout) = (self.state.read().connected.clone(), &self.peers.replica.fanout);
        let lagging = peers.iter().filter(|peer| self.is_lagging(peer) || fanout.overflowed(peer.node()));
        lagging.map(|peer| peer.node().clone()).collect()
    }
}
