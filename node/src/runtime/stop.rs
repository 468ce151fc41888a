//! Stops a node: gracefully, because of an error, or immediately.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, join_all, join4};
use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Outcome, Runtime};
use crate::cluster::membership::Reported;
use crate::error::NodeError;
use crate::peers::{Rpc, Serve, VERSION_4};
use crate::services::sync::Thoroughness;

/// How long a leaving node waits while its handover makes no progress.
const HAND_OVER_STALL: Duration = Duration::from_secs(30);
/// How long leaving waits for a peer to acknowledge more of what is queued for it.
const DRAIN_STALL: Duration = Duration::from_secs(5);
/// Total time limit for draining the queues, regardless of progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Drain time limit in a hurried stop. A process that is asked to stop is expected to exit within ten
/// seconds.
const DRAIN_LIMIT: Duration = Duration::from_secs(7);
const DRAIN_TICK: Duration = Duration::from_millis(20);
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stop waits for the replies to forwarded commands. It is shorter than `GOODBYE_TIMEOUT`.
const FORWARDED_TIMEOUT: Duration = Duration::from_millis(500);
const _: () = assert!(FORWARDED_TIMEOUT.as_millis() < GOODBYE_TIMEOUT.as_millis());
const PAUSE_TIMEOUT: Duration = Duration::from_millis(300);

/// A future that completes when the node must stop quickly.
type StopDeadline<'a> = Shared<BoxFuture<'a, ()>>;

impl Runtime {
    /// Stops the node because of `error`. Writes and gossip end, and waiters receive the error.
    pub(super) fn fail(&self, error: &NodeError) {
        self.replica.phase.close();
        let first = self.outcome.send_if_modified(|outcome| {
            let running = matches!(outcome, Outcome::Joining | Outcome::Serving);
            if running {
                *outcome = Outcome::Failed(error.clone());
            }
            running
        });
        if first {
            tracing::error!(%error, "the node is stopping");
            self.stop_tasks();
        }
    }

    /// Stops immediately without notifying peers.
    pub(crate) fn abort(&self) {
        self.replica.phase.close();
        self.outcome.send_if_modified(|outcome| {
            let running = matches!(outcome, Outcome::Joining | Outcome::Serving);
            if running {
                *outcome = Outcome::Stopped;
            }
            running
        });
        self.stop_tasks();
    }

    /// Leaves the cluster permanently. Hands this node's slots to other nodes first, and serves until that is
    /// done or `hurry` completes.
    pub(crate) fn leave<'a>(
        self: &'a Arc<Self>,
        hurry: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), NodeError>> {
        Box::pin(self.leave_before(hurry.shared()))
    }

    async fn leave_before(self: &Arc<Self>, hurry: StopDeadline<'_>) -> Result<(), NodeError> {
        let departs = self.replica.cluster.lock().depart();
        if departs {
            tracing::info!("handing over this node's slots before leaving");
            self.broadcast_standing();
            tokio::select! {
                biased;
                () = hurry.clone() => {}
                () = self.hand_over() => {}
            }
        }
        self.hand_over_commands().await;
        self.end(true, hurry).await
    }

    /// Ends this node's part in queues and routing. It must still be serving, or other nodes' clients get its refusals.
    async fn hand_over_commands(&self) {
        self.services.dropped_pops.drain().await;
        let peers = if self.services.routing.is_active() { self.peers.met() } else { Vec::new() };
        let pause_peers = async {
            let replies = join_all(peers.iter().map(|peer| PausePops.send(peer, PAUSE_TIMEOUT))).await;
            replies.into_iter().any(|has_workers| has_workers.unwrap_or(false))
        };
        self.services.waiting.close(pause_peers).await;
        self.services.routing.resign().await;
    }

    /// Stops gracefully for a restart. If nodes own different slots, the cluster keeps this node's place for
    /// a while. `snapshot` says whether to take a snapshot first; if it is `None`, the settings decide.
    pub(crate) fn stop(self: &Arc<Self>, snapshot: Option<bool>) -> BoxFuture<'_, Result<(), NodeError>> {
        Box::pin(async move {
            self.hand_over_commands().await;
            let saved = self.snapshot_at_stop(snapshot).await;
            let now_ms = self.replica.clock.wall_ms();
            let for_good = {
                let cluster = self.replica.cluster.lock();
                !cluster.is_partial() && cluster.maintenance.until_ms(&self.me.node, now_ms).is_none()
            };
            let ended = self.end(for_good, ready(()).boxed().shared()).await;
            ended.and(saved.map_err(NodeError::Snapshot))
        })
    }

    /// Waits until other nodes hold all of this node's slots, or the handover stalls.
    async fn hand_over(&self) {
        let counters = &self.replica.counters;
        let mut before = None;
        let mut stalls = Instant::now();
        loop {
            let (epoch, left, is_handing_over) = {
                let cluster = self.replica.cluster.lock();
                (cluster.progress().known, cluster.slot_state().holds.len(), cluster.is_handing_over())
            };
            // Slots move by sync. Replication is no progress, because clients can keep it busy forever.
            let synced = counters.sync_entries_sent.get() + counters.sync_entries_handed.get();
            let moved = (epoch, left, is_handing_over.then_some(synced));
            if before != Some(moved) {
                before = Some(moved);
                stalls = Instant::now() + HAND_OVER_STALL;
            }
            if left == 0 {
                return;
            }
            if Instant::now() >= stalls {
                tracing::warn!(
                    slots = left,
                    "no node took over these slots: leaving without handing them over"
                );
                return;
            }
            sleep(DRAIN_TICK).await;
        }
    }

    async fn end(self: &Arc<Self>, for_good: bool, hurry: StopDeadline<'_>) -> Result<(), NodeError> {
        self.replica.phase.close();
        #[cfg(feature = "redis")]
        self.services.routing.await_routed().await;
        self.services.forwarding.drain_forwarded(None, FORWARDED_TIMEOUT).await;
        self.services.locks.retire().await;
        self.replica.cluster.lock().close();
        self.report(if for_good { Reported::Leaving } else { Reported::Stopping }).await;
        let (stranded, (), (), unwritten) = join4(
            self.drain(hurry),
            self.hand_over_orphans(),
            self.services.invalidation.flush_invalidations(),
            self.write_all_dirty(),
        )
        .await;
        self.services.locks.stop().await;
        self.services.progress.send_last_confirmation().await;
        self.send_goodbye(for_good).await;
        self.peers.stop.cancel();
        self.transport.close().await;
        self.abort();
        let slots = self.replica.store.count_former_slots();
        if slots > 0 {
            tracing::warn!(
                slots,
                "stopping before former slots were compared with their owners: deleted keys may return"
            );
        }
        match stranded {
            _ if unwritten > 0 => Err(NodeError::Unwritten { keys: unwritten }),
            0 if slots > 0 => Err(NodeError::IncompleteHandover { slots }),
            0 => Ok(()),
            keys => Err(NodeError::Unacknowledged { keys }),
        }
    }

    /// Waits until connected peers have acknowledged their queued writes, as long as the queues shrink, and
    /// syncs the writes that did not fit into the queues. Returns a lower bound on the number of keys that no
    /// peer has.
    async fn drain(&self, hurry: StopDeadline<'_>) -> usize {
        let mut deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut hurried = false;
        let _ = timeout_at(Instant::now() + DRAIN_STALL, self.replica.await_logged()).await;
        let mut stalls = Instant::now() + DRAIN_STALL;
        let mut least = usize::MAX;
        let counters = &self.replica.counters;
        // The number of queued keys does not fall while the many records of a few keys are sent.
        let progress = || {
            counters.replication_sent.get()
                + counters.replication_parts_sent.get()
                + counters.former_slots_compared.get()
        };
        let mut sent = progress();
        loop {
            if !hurried && hurry.clone().now_or_never().is_some() {
                deadline = deadline.min(Instant::now() + DRAIN_LIMIT);
                hurried = true;
            }
            let peers = self.connected_peers();
            let fanout = &self.replica.fanout;
            // A connection that broke just now may come back.
            let most = fanout.max_missing_keys(&peers);
            if fanout.queued() < least || progress() > sent {
                least = least.min(fanout.queued());
                sent = progress();
                stalls = Instant::now() + DRAIN_STALL;
            }
            // Foreign copies that did not fit into the queues are added as the queues empty.
            while self.replica.clear_foreign() {}
            let foreign_copies = self.replica.store.foreign_len();
            if most == 0 && foreign_copies == 0 && !self.replica.store.has_former_slots() {
                // The connected peers may not be the ones that share this node's slots.
                return fanout.stranded(&peers);
            }
            let overflowed: Vec<&NodeId> = peers.iter().filter(|peer| fanout.overflowed(peer)).collect();
            if Instant::now() >= deadline.min(stalls) {
                return fanout.stranded(&peers).max(self.replica.unsent_foreign());
            }
            for peer in overflowed {
                // A session that times out keeps the progress that it made.
                let _ = timeout_at(deadline, self.sync_with(peer, Thoroughness::Everything)).await;
            }
            sleep(DRAIN_TICK).await;
        }
    }

    /// Syncs with each peer if this node may hold the only copy of a lost member's writes or of a debt.
    /// Neither is in a queue.
    async fn hand_over_orphans(&self) {
        if self.replica.progress().creditors() == 0 && !self.replica.progress().may_have_orphans() {
            return;
        }
        let sessions = self.connected_peers().into_iter().map(|peer| async move {
            while self.services.sync.is_syncing(&peer) {
                sleep(DRAIN_TICK).await;
            }
            self.sync_with(&peer, Thoroughness::Everything).await;
        });
        // A session that times out keeps the progress that it made.
        if timeout(DRAIN_STALL, join_all(sessions)).await.is_err() {
            tracing::warn!(
                "stopping before the last sync has ended: peers may lack writes of an absent member"
            );
        }
    }

    async fn send_goodbye(&self, for_good: bool) {
        let peers = self.peers.connected();
        let mut goodbyes = tokio::task::JoinSet::new();
        for peer in peers {
            goodbyes.spawn(async move { Goodbye { for_good }.send(&peer, GOODBYE_TIMEOUT).await });
        }
        // A peer that misses the goodbye finds out through gossip or failure detection.
        let _ = timeout(GOODBYE_TIMEOUT, goodbyes.join_all()).await;
    }

    fn stop_tasks(&self) {
        self.peers.stop.cancel();
        if let Some(gossip) = self.gossip.get() {
            gossip.abort();
        }
        self.transport.abort();
    }
}

/// Announces that the sender stops.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Goodbye {
    /// Whether it leaves the cluster, instead of restarting.
    for_good: bool,
}

impl Rpc for Goodbye {
    const KIND: u8 = 4;
    const SINCE: u16 = VERSION_4;
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

impl Serve<Goodbye> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        Goodbye { for_good }: Goodbye,
    ) -> Result<(), RequestRefused> {
        self.member_left(from.incarnation, for_good);
        self.serving_peers.lock().remove(&from.node);
        let reported = if for_good { Reported::Leaving } else { Reported::Stopping };
        let events = self.peers.view.lock().reported(from, reported, Instant::now());
        self.view_changed(events);
        // The peer closes the connection after this reply, which would leave updates in doubt.
        self.services.forwarding.drain_forwarded(Some(from.incarnation), FORWARDED_TIMEOUT).await;
        Ok(())
    }
}

/// Asks a peer to delay its blocking pops, because the sender is about to close its clients' connections. The reply
/// says whether the peer has clients that pop.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PausePops;

impl Rpc for PausePops {
    const KIND: u8 = 48;
    const SINCE: u16 = VERSION_4;
    type Reply = bool;
}

impl Serve<PausePops> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: PausePops) -> Result<bool, RequestRefused> {
        Ok(self.services.waiting.pause(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slot_set::SlotSet;
    use crate::{ClusterKey, Node};

    async fn launch() -> Arc<Runtime> {
        let key = ClusterKey::generate().expect("the system has random numbers");
        let node = Node::builder().name("a").cluster_key(key).listen("127.0.0.1:0");
        let (config, environment) = node.finish().expect("the settings are valid");
        Runtime::launch(config, environment).await.expect("it starts")
    }

    #[tokio::test]
    async fn stop_waits_for_the_elements_of_dropped_pops() {
        let runtime = launch().await;
        tokio::time::pause();
        let returning = runtime.services.dropped_pops.begin_return();
        let mut stop = runtime.stop(None);
        assert!(timeout(Duration::from_secs(4), &mut stop).await.is_err());
        assert!(!runtime.peers.stop.is_cancelled());
        drop(returning);
        stop.await.expect("it stops");
    }

    /// The node has no peer, so the comparison makes no progress.
    #[tokio::test]
    async fn stop_reports_former_slots_that_were_not_compared() {
        let runtime = launch().await;
        runtime.replica.store.set_former(&SlotSet::from_iter([1, 70]));
        let stopped = runtime.stop(None).await;
        assert!(matches!(stopped, Err(NodeError::IncompleteHandover { slots: 2 })), "{stopped:?}");
    }
}
