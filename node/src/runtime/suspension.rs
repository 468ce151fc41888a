//! The network side of suspended slots: renewing the quorum lease, draining after a return, and reporting.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::Peer;
use tokio::time::{Instant, sleep, timeout};

use super::Runtime;
use crate::base::consistency::Consistency;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::base::worker;
use crate::cluster::configuration::Notice;
use crate::cluster::placement::RingEpoch;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::Rpc;
use crate::replica::config::HANDED_KEYS_LIMIT;
use crate::replica::outbox::{AckTracker, OutboundChange, Priority};
use crate::replica::report::events::Event;

/// Number of keys drained per batch. A batch fits even into a queue that is full of client writes.
const DRAIN_KEYS: usize = HANDED_KEYS_LIMIT / 2;
/// How long a batch may take to reach a quorum before it is resent.
const DRAIN_BATCH_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);
const RETRY: Duration = Duration::from_millis(250);

impl Runtime {
    pub(super) fn renew_lease(self: &Arc<Self>) {
        let asked_ms = self.replica.clock.steady_ms();
        let requests = self.replica.cluster.lock().lease_requests(asked_ms);
        for (member, request) in requests {
            let runtime = Arc::clone(self);
            let Some(peer) = self.peers.by_incarnation(member) else {
                continue;
            };
            self.peers.spawn(async move {
                // A request that fails is repeated.
                if matches!(request.send(&peer, STALL_TIMEOUT).await, Ok(true))
                    && runtime.replica.cluster.lock().lease_granted(member, request, asked_ms)
                {
                    runtime.replica.progress_changed.notify_waiters();
                }
            });
        }
    }

    /// Starts draining if the cluster waits for this node.
    pub(super) fn drain_if_missing(self: &Arc<Self>) {
        let due = self.replica.cluster.lock().pending_drain().map(|(epoch, slots)| (epoch, slots.clone()));
        let runtime = Arc::clone(self);
        let Some((epoch, slots)) = due else { return };
        self.draining.spawn(&self.peers, (), async move {
            if runtime.drain_slots(epoch, &slots).await.is_some() {
                tracing::info!(slots = slots.len(), "handed over this node's data for the suspended slots");
                runtime.replica.cluster.lock().note_drained(runtime.me.incarnation, epoch);
                runtime.replica.apply_configuration(false);
                runtime.broadcast_cluster_state();
            }
        });
    }

    /// Returns `None` if the configuration has changed in the meantime, or the members are unreachable.
    async fn drain_slots(&self, epoch: RingEpoch, slots: &SlotSet) -> Option<()> {
        let members = self.replica.cluster.lock().connected_majority()?;
        let peers = members
            .into_iter()
            .map(|member| self.peers.by_incarnation(member))
            .collect::<Option<Vec<Peer>>>()?;
        for peer in &peers {
            self.services.invalidation.send_all(peer).await.ok()?;
        }
        let mut keys = Vec::new();
        for slot in slots.iter() {
            keys.extend(self.replica.store.record_keys(slot));
            while keys.len() >= DRAIN_KEYS {
                self.write_to_quorum(epoch, &keys.split_off(keys.len() - DRAIN_KEYS)).await?;
            }
            tokio::task::consume_budget().await;
        }
        self.write_to_quorum(epoch, &keys).await?;
        // Writes that were evicted here survive as debts, which a repair hands over.
        for peer in peers.iter().filter(|_| self.replica.store.has_evicted_keys()) {
            while !self.sync_with(peer.node(), Thoroughness::Everything).await {
                sleep(RETRY).await;
                (peer.is_open() && self.is_draining(epoch)).then_some(())?;
            }
        }
        Some(())
    }

    async fn write_to_quorum(&self, epoch: RingEpoch, keys: &[Bytes]) -> Option<()> {
        loop {
            let tracker = Arc::<AckTracker>::default();
            let deadline = Instant::now() + DRAIN_BATCH_TIMEOUT;
            // A key that has left memory would never be acknowledged.
            let is_held =
                |key: &&Bytes| self.replica.store.peek(key, self.replica.clock.due_ms(), |_| ()).is_some();
            for key in keys.iter().filter(is_held) {
                self.replica.fanout.enqueue(key, &OutboundChange::Whole, Priority::Awaited, Some(&tracker));
            }
            worker::yield_between_steps().await;
            while Instant::now() < deadline {
                self.is_draining(epoch).then_some(())?;
                let is_held = |(slot, holders)| {
                    self.replica.cluster.lock().tally_copies(Consistency::Quorum, slot, &holders).is_reached()
                };
                let holders = tracker.holders(&self.replica.cluster.lock());
                if holders.into_iter().all(is_held) {
                    return Some(());
                }
                let _ = timeout(RETRY, tracker.news()).await;
            }
        }
    }

    fn is_draining(&self, epoch: RingEpoch) -> bool {
        self.replica.cluster.lock().pending_drain().is_some_and(|(due, _)| due == epoch)
    }

    /// Logs and publishes events about the membership and suspended slots.
    pub(super) fn report_notices(&self) {
        let notices = self.replica.cluster.lock().take_notices();
        for notice in notices {
            self.replica.emit(match notice {
                Notice::Blocked(blocker) => {
                    let reason = blocker.reason.as_str();
                    let nodes = &blocker.nodes;
                    // Nodes that were stopped gracefully are no longer listed.
                    if nodes.iter().any(|node| self.peers.view.lock().state(node).is_some()) {
                        tracing::warn!(reason, ?nodes, "membership changes are blocked");
                    } else {
                        tracing::info!(reason, ?nodes, "membership changes wait for nodes that have stopped");
                    }
                    Event::MembershipBlocked { reason: blocker.reason, nodes: blocker.nodes }
                }
                Notice::Unblocked => {
                    tracing::info!("membership changes are no longer blocked");
                    Event::MembershipUnblocked
                }
                Notice::Suspended { slots, missing } => {
                    tracing::warn!(
                        slots,
                        ?missing,
                        "slots refuse quorum operations until the missing nodes return"
                    );
                    Event::SlotsSuspended { slots, missing }
                }
                Notice::Resumed { slots } => {
                    tracing::info!(slots, "suspended slots accept quorum operations again");
                    Event::SlotsResumed { slots }
                }
                Notice::Lost { slots, nodes } => {
                    tracing::error!(
                        slots = slots.len(),
                        ?nodes,
                        "slots may have lost writes that a quorum acknowledged"
                    );
                    if let Some(observer) = &self.peers.observer {
                        observer.slots_lost(&self.me.node, &Vec::from_iter(slots.iter()));
                    }
                    Event::SlotsLost { slots: slots.len(), nodes }
                }
            });
        }
    }
}
