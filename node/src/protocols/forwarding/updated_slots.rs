//! Lets fetches and commands at other owners see the updates that this node has forwarded or routed.
//!
//! The owner that has executed them is asked first, unless it is late. Another owner is asked only once it confirms that it has them, or
//! the first one counts as failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use tokio::time::{Instant, sleep, timeout_at};

use super::links::Affinity;
use super::{
    AwaitDelivery, AwaitReplication, ForwardingService, HasMerged, SlotVisit, UNDECLARED_SLOT, lag_limit,
};
use crate::base::timeouts::{QUICK_REPLY_TIMEOUT, REPLY_TIMEOUT};
use crate::cluster::slot::slot_of;
use crate::protocols::peers::{Rpc, Serve};
use crate::protocols::reads::{ForwardedUpdates, RECHECK_INTERVAL, Search};

impl ForwardedUpdates for ForwardingService {
    fn prefer_updated_owners(&self, search: &mut Search, now: Instant) {
        if !self.gate.is_active() {
            return;
        }
        let links = self.links.lock();
        search.prefer(|key| {
            let slot = slot_of(key);
            let latest = links.latest_executor(slot, self.gate.executor_of(slot), now)?;
            let owner = links.all.iter().find(|link| link.incarnation == latest)?.peer.node();
            (!self.reads.paces.lock().is_penalized(owner, now)).then_some(owner)
        });
    }

    fn await_updates_at(self: Arc<Self>, source: &NodeId, keys: &[Bytes]) -> Option<BoxFuture<'static, ()>> {
        let source = self.peers.by_name(source).filter(|_| self.gate.is_active())?.info().incarnation;
        let updated = self.updated_elsewhere(keys, source);
        if updated.is_empty() {
            return None;
        }
        Some(Box::pin(async move { self.await_or_give_up(source, updated).await }))
    }
}

impl ForwardingService {
    /// Waits until `executor` has these updates. If that takes too long, later requests do not wait for them again.
    async fn await_or_give_up(&self, executor: u64, updated: BTreeMap<u16, Affinity>) {
        if !self.await_updates(executor, &updated, Instant::now() + REPLY_TIMEOUT).await {
            let mut links = self.links.lock();
            updated.into_iter().for_each(|(slot, affinity)| links.give_up(slot, affinity));
        }
    }

    fn updated_elsewhere(&self, keys: &[Bytes], executor: u64) -> BTreeMap<u16, Affinity> {
        self.links.lock().updated_elsewhere(keys.iter().map(|key| slot_of(key)), executor, Instant::now())
    }

    /// Returns whether an owner may have made this write of a key for one of this node's clients.
    pub(crate) fn may_have_forwarded(&self, key: &[u8], write: Stamp) -> bool {
        let latest = self.links.lock().affinity(slot_of(key), Instant::now());
        latest.is_some_and(|latest| latest.incarnation == write.actor.get() && write.time <= latest.written)
    }

    /// Waits until any quorum would show the updates of these keys that this node has forwarded.
    pub(crate) async fn await_spread_of(&self, keys: &[Bytes]) {
        if self.gate.is_active() && !self.updated_elsewhere(keys, self.replica.incarnation).is_empty() {
            self.await_spread().await;
        }
    }

    /// Waits until this node has received the earlier writes of a peer, unless that peer lags.
    pub(crate) async fn await_writes_of(&self, peer: &Peer) {
        let _ = AwaitDelivery(self.replica.incarnation).send(peer, 2 * lag_limit(peer)).await;
    }

    /// Waits until the members that do not lag have received the earlier writes of a peer.
    pub(crate) async fn await_spread_from(&self, peer: &Peer) {
        let _ = AwaitReplication.send(peer, QUICK_REPLY_TIMEOUT + lag_limit(peer)).await;
    }

    /// Waits until a primary has the updates that other owners have made to the visited slots. Their barriers do not
    /// wait for a primary that lags.
    pub(crate) async fn await_updates_at_primary(&self, primary: &Peer, visit: &SlotVisit) {
        let executor = primary.info().incarnation;
        let updated = self.links.lock().updated_elsewhere(visit.slots(), executor, Instant::now());
        if !updated.is_empty() {
            Box::pin(self.await_or_give_up(executor, updated)).await;
        }
    }

    /// Records that a primary has written to the visited slots. Its barrier has not waited for the owners that lag.
    pub(crate) fn note_routed_writes(&self, primary: &Peer, visit: &SlotVisit) {
        let is_forwarded = |slot: &u16| {
            *slot != UNDECLARED_SLOT && !self.replica.store.slots.serves_slot(usize::from(*slot))
        };
        for slot in visit.slots().filter(is_forwarded) {
            let affinity = Affinity {
                incarnation: primary.info().incarnation,
                // The reply has advanced this node's clock past the writes.
                written: self.replica.clock.latest(),
                answered_at: Instant::now(),
            };
            self.links.lock().set_affinity(slot, affinity);
        }
    }

    /// Waits until the incarnation `executor` has these updates, or their writers count as failed. Returns `false` if the
    /// deadline passes first.
    pub(super) async fn await_updates(
        &self,
        executor: u64,
        updated: &BTreeMap<u16, Affinity>,
        deadline: Instant,
    ) -> bool {
        let mut latest = BTreeMap::<u64, Hlc>::new();
        for affinity in updated.values() {
            let time = latest.entry(affinity.incarnation).or_default();
            *time = affinity.written.max(*time);
        }
        // Both nodes are asked: the writer may have failed, and the executor cannot know that a write was not meant for it.
        let confirmations = latest.into_iter().map(|(writer, written)| async move {
            tokio::select! {
                biased;
                () = self.await_merged(executor, writer, written) => {}
                true = self.await_delivery(executor, writer) => {}
            }
        });
        timeout_at(deadline, join_all(confirmations)).await.is_ok()
    }

    async fn await_delivery(&self, executor: u64, writer: u64) -> bool {
        let Some(peer) = self.peers.by_incarnation(writer) else { return false };
        AwaitDelivery(executor).send(&peer, REPLY_TIMEOUT).await.unwrap_or(false)
    }

    async fn await_merged(&self, executor: u64, writer: u64, written: Hlc) {
        let actor = ActorId::new(writer);
        while self.peers.by_incarnation(writer).is_some_and(|peer| !self.reads.is_suspect(&peer)) {
            let is_settled = if executor == self.replica.incarnation {
                self.replica.remover().log_merged_through(actor) >= written
            } else if let Some(peer) = self.peers.by_incarnation(executor) {
                HasMerged(vec![(actor, written)]).send(&peer, lag_limit(&peer)).await.unwrap_or(false)
            } else {
                // Nothing can be sent to that executor any more.
                true
            };
            if is_settled {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }
}

impl Serve<AwaitDelivery> for ForwardingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        AwaitDelivery(executor): AwaitDelivery,
    ) -> Result<bool, RequestRefused> {
        let Some(peer) = self.peers.by_incarnation(executor) else { return Ok(false) };
        Ok(self.deliver_log(&peer, lag_limit(&peer)).await && !self.replica.fanout.overflowed(peer.node()))
    }
}

impl Serve<HasMerged> for ForwardingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        HasMerged(writes): HasMerged,
    ) -> Result<bool, RequestRefused> {
        Ok(writes.into_iter().all(|(writer, time)| self.replica.remover().log_merged_through(writer) >= time))
    }
}
