//! The replication barrier, which waits until the connected members have everything that this node has queued.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::Stamp;
use rumour_transport::Peer;
use tokio::time::{Instant, sleep, timeout_at};

use super::jobs::REPLICATION_LIMIT;
use super::lag::Lags;
use super::{HOLD_LIMIT, Mandate, RoutingService};
use crate::base::lock_order::Mutex;
use crate::base::partition::Partition;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::reads::is_transferring;

/// The interval at which a write looks for a majority that includes members which lag.
const MAJORITY_CHECK: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct BarrierState {
    pub(super) lags: Mutex<Lags>,
    /// The latest flush watermark that a barrier has delivered.
    flushed: Mutex<Option<Stamp>>,
    /// The flush watermark, and the number of the last invalidation, that a majority is known to have.
    majority_removals: Mutex<Option<(Stamp, u64)>>,
}

impl BarrierState {
    /// Forgets which flushes and invalidations were delivered, because a rollback may have undone them.
    pub(super) fn forget_deliveries(&self) {
        *self.flushed.lock() = None;
        *self.majority_removals.lock() = None;
    }
}

impl RoutingService {
    /// Returns whether any key may show a change that the majority which this node asks for lacks, although no log
    /// holds that key.
    #[inline]
    pub(crate) fn may_outrun_majority(&self) -> bool {
        let replica = &self.peers.replica;
        let has_unconfirmed_removals = || {
            let (flushed, last) = self.barrier.majority_removals.lock().unwrap_or((Stamp::ZERO, 0));
            replica.store.flushed() > flushed || replica.store.invalidations().last() > last
        };
        replica.partition == Partition::Majority
            && (replica.fanout.do_most_lack_unlogged() || has_unconfirmed_removals() && self.needs_majority())
    }

    /// Waits until every write that this node has shown so far is in the logs, which the barrier waits for.
    pub(crate) async fn await_logged(&self) {
        self.peers.replica.await_logged().await;
    }

    /// Counts a batch of routed writes that this node has executed.
    pub(crate) fn count_writes(&self) {
        self.writes.fetch_add(1, Relaxed);
    }

    /// Like [`await_members`](Self::await_members), and also for the updates that owners have executed for this node.
    pub(crate) async fn barrier(self: &Arc<Self>) {
        self.forwarding.await_spread().await;
        self.await_members().await;
    }

    /// Like [`barrier`](Self::barrier), after this node has executed commands as a primary. Returns whether their
    /// replies may be sent. If not, another primary may have executed conflicting commands.
    pub(crate) async fn confirm(self: &Arc<Self>, mandate: Mandate) -> bool {
        self.forwarding.await_spread().await;
        let holders = self.await_members().await;
        let has_writes = self.may_answer(mandate, &holders) || Box::pin(self.await_majority(mandate)).await;
        has_writes
            && (self.peers.replica.partition != Partition::Majority || self.confirm_removals(mandate).await)
    }

    /// Waits until a majority has this node's flushes and invalidations, which acknowledged logs do not prove. Returns
    /// whether it has.
    async fn confirm_removals(&self, mandate: Mandate) -> bool {
        let replica = &self.peers.replica;
        let flushed = replica.shared_flush();
        let last = replica.store.invalidations().last();
        let confirmed = self.barrier.majority_removals.lock().unwrap_or((Stamp::ZERO, 0));
        let sends_flush = flushed > confirmed.0;
        if !sends_flush && last <= confirmed.1 || !self.needs_majority() {
            return true;
        }
        let peers = self.state.read().connected.clone();
        let mut holders = Vec::new();
        let mut deliveries = FuturesUnordered::new();
        for peer in peers.iter() {
            deliveries.push(self.deliver_removals(peer, sends_flush));
        }
        while !self.may_answer(mandate, &holders) {
            let Some(holder) = deliveries.next().await else { return false };
            holders.extend(holder);
        }
        // A concurrent call may have confirmed later ones. They are then only confirmed again.
        *self.barrier.majority_removals.lock() = Some((flushed, last));
        true
    }

    /// Returns the peer's incarnation once it has the invalidations, and the flush watermark if `sends_flush` is set.
    async fn deliver_removals(&self, peer: &Peer, sends_flush: bool) -> Option<u64> {
        let is_delivered = self.invalidation.bring_up_to_date(peer, Instant::now() + SILENCE_LIMIT).await
            && (!sends_flush || self.announce_to(peer, false).await.is_some());
        is_delivered.then_some(peer.info().incarnation)
    }

    /// Waits until the connected members that do not lag have this node's writes, invalidations and flushes. Returns
    /// the incarnations that count towards a majority for those writes, if this node asks for one.
    pub(crate) async fn await_members(self: &Arc<Self>) -> Vec<u64> {
        self.activate();
        let peers = self.state.read().connected.clone();
        let flushed = self.peers.replica.shared_flush();
        let sends_flush = flushed > self.barrier.flushed.lock().unwrap_or(Stamp::ZERO);
        let are_delivered = join_all(peers.iter().map(|peer| self.await_peer(peer, sends_flush))).await;
        if sends_flush {
            let mut delivered = self.barrier.flushed.lock();
            *delivered = (*delivered).max(Some(flushed));
        }
        let holders =
            peers.iter().zip(are_delivered).filter(|(peer, is_delivered)| *is_delivered && self.counts(peer));
        holders.map(|(peer, _)| peer.info().incarnation).collect()
    }

    /// Waits until a majority has this node's writes, however slow its members are. Returns whether it has.
    async fn await_majority(&self, mandate: Mandate) -> bool {
        let replica = &self.peers.replica;
        let began = Instant::now();
        let mut deadline = began + HOLD_LIMIT;
        let mut trackers = BTreeMap::new();
        while self.state.read().primaries.tenure.honours(mandate, replica.clock.steady_time())
            && Instant::now() < deadline
        {
            let peers = self.state.read().connected.clone();
            let mut holders = Vec::new();
            for peer in peers.iter() {
                let incarnation = peer.info().incarnation;
                let tracker =
                    trackers.entry(incarnation).or_insert_with(|| replica.fanout.track_queued(peer.node()));
                if tracker.as_ref().is_none_or(|it| it.is_held_by(incarnation)) && self.counts(peer) {
                    holders.push(incarnation);
                } else if self.counts(peer) && is_transferring(peer, SILENCE_LIMIT) {
                    deadline = (Instant::now() + HOLD_LIMIT).clamp(deadline, began + REPLICATION_LIMIT);
                }
            }
            if self.may_answer(mandate, &holders) {
                return true;
            }
            sleep(MAJORITY_CHECK).await;
        }
        false
    }

    pub(super) fn may_answer(&self, mandate: Mandate, holders: &[u64]) -> bool {
        self.state.read().primaries.may_answer(mandate, holders, self.peers.replica.clock.steady_time())
    }

    /// Returns whether an acknowledged log counts towards a majority. The log is cleared when the peer restarts.
    pub(super) fn counts(&self, peer: &Peer) -> bool {
        let replica = &self.peers.replica;
        replica.partition == Partition::Majority
            && peer.is_open()
            && !replica.fanout.lacks_unlogged(peer.node())
    }

    /// Returns whether the peer has acknowledged everything.
    async fn await_peer(self: &Arc<Self>, peer: &Peer, sends_flush: bool) -> bool {
        if self.is_lagging(peer) {
            return false;
        }
        let tracker = self.peers.replica.fanout.track_queued(peer.node());
        if tracker.is_none() && !sends_flush && self.invalidation.has_acked_all(peer) {
            return true;
        }
        let deadline = Instant::now() + self.lag_limit(peer);
        let delivered = pin!(async {
            let has_invalidations = self.invalidation.bring_up_to_date(peer, deadline).await;
            if sends_flush {
                let _ = timeout_at(deadline, self.announce_to(peer, false)).await;
            }
            let Some(tracker) = &tracker else { return has_invalidations };
            timeout_at(deadline, tracker.held_by(peer.info().incarnation)).await.is_ok() && has_invalidations
        });
        let is_delivered =
            matches!(select(delivered, pin!(self.await_closed(peer))).await, Either::Left((true, _)));
        if !is_delivered && peer.is_open() {
            self.note_lag(peer);
        }
        is_delivered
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
}
