//! The waits before a request runs at an executor: at the [gate](super::gate), and for this node's earlier writes.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::Peer;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::prober::Prober;
use super::{ExecutingNode, ForwardingService, SlotVisit};
use crate::base::timeouts::{LAG_LIMIT, SILENCE_LIMIT};
use crate::protocols::reads::RECHECK_INTERVAL;

/// A peer counts as unreachable once a probe has been unanswered for this long, besides three round trips. Requests then
/// stop waiting for the writes that are in flight to it.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);

fn unreachable_after(peer: &Peer) -> Duration {
    UNREACHABLE_AFTER + 3 * peer.rtt()
}

impl ForwardingService {
    pub(crate) fn prober(&self, peer: &Peer) -> Arc<Prober> {
        let mut probers = self.probers.lock();
        probers.retain(|_, prober| prober.peer.is_open());
        let new = || Arc::new(Prober::new(&self.peers, peer));
        probers.entry(peer.info().incarnation).or_insert_with(new).clone()
    }

    /// Returns the incarnations of the connected members that leave a probe unanswered. Only the first call waits for them.
    pub(crate) async fn silent_peers(&self) -> Vec<u64> {
        let check = async |peer: Peer| {
            let responds = self.prober(&peer).responds(super::QUIET_LIMIT, super::lag_limit(&peer)).await;
            (!responds).then_some(peer.info().incarnation)
        };
        futures_util::future::join_all(self.peers.met().into_iter().map(check))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Enters the gate. The caller must hold no other visit.
    pub(crate) async fn enter(&self, slots: &mut [u16], executor: ExecutingNode) -> SlotVisit {
        slots.sort_unstable();
        let mut visit = SlotVisit::default();
        for slot in slots {
            self.enter_slot(&mut visit, *slot, executor).await;
        }
        visit
    }

    pub(super) async fn enter_slot(&self, visit: &mut SlotVisit, slot: u16, executor: ExecutingNode) {
        let Some(admitted) = self.gate.enter_or_queue(visit, slot, executor) else { return };
        match Box::pin(self.await_admission(slot, admitted)).await {
            Some(entered) => visit.append(entered),
            None => visit.skip(slot),
        }
    }

    async fn await_admission(
        &self,
        slot: u16,
        mut admitted: oneshot::Receiver<SlotVisit>,
    ) -> Option<SlotVisit> {
        let deadline = Instant::now() + self.replica.clock.timeouts.routed_timeout;
        while Instant::now() < deadline && !self.is_held_for_unreachable(slot) {
            if let Ok(entered) = timeout(RECHECK_INTERVAL, &mut admitted).await {
                return entered.ok();
            }
        }
        None
    }

    fn is_held_for_unreachable(&self, slot: u16) -> bool {
        let Some(ExecutingNode::Peer(incarnation)) = self.gate.executor_of(slot) else { return false };
        let Some(peer) = self.peers.by_incarnation(incarnation) else { return true };
        self.prober(&peer).silence(Instant::now()) >= Some(unreachable_after(&peer))
    }

    /// Waits up to `patience` until a peer has acknowledged all that this node has logged for it. Returns whether it has.
    pub(crate) async fn deliver_log(&self, peer: &Peer, patience: Duration) -> bool {
        let Some(tracker) = self.replica.fanout.track_queued(peer.node()) else { return true };
        timeout(patience, tracker.held_by(peer.info().incarnation)).await.is_ok()
    }

    /// Gives a peer that lags, but is reachable, more time to receive this node's writes.
    pub(crate) async fn await_lagging(&self, peer: &Peer) {
        let prober = self.prober(peer);
        tokio::select! {
            biased;
            _ = self.deliver_log(peer, SILENCE_LIMIT + 3 * peer.rtt()) => {}
            () = prober.await_silence(LAG_LIMIT, unreachable_after(peer)) => {}
        }
    }
}
