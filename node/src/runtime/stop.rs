//! Stops a node: gracefully, because of an error, or immediately.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, join3};
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::departure::{Departure, Release, WAIT_BUDGET};
use super::{Outcome, Runtime};
use crate::base::timeouts::{BRIEF_WAIT, LAG_LIMIT, QUICK_REPLY_TIMEOUT, SLOW_REPLY_TIMEOUT, STALL_TIMEOUT};
use crate::cluster::configuration::StopStage;
use crate::cluster::gossip::Reported;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::error::NodeError;

/// How long leaving waits for a peer to acknowledge more of what is queued for it.
const DRAIN_STALL: Duration = SLOW_REPLY_TIMEOUT;
/// Time limit for the rest of a drain, once the links have sent what was queued at its start.
const DRAIN_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);
/// Drain time limit in a hurried stop. A process that is asked to stop is expected to exit within ten
/// seconds, unless it has data that no other node has.
const DRAIN_LIMIT: Duration = Duration::from_secs(7);
/// How long stranded keys are counted again. The count is too high while the queues are being rerouted.
const RECOUNT_PATIENCE: Duration = Duration::from_millis(500);
/// How long a node writes to its sources before the final snapshot.
const SOURCE_FLUSH_LIMIT: Duration = Duration::from_secs(2);
const DRAIN_TICK: Duration = Duration::from_millis(20);
/// The longest wait for the answers to the last notice, and again for those to the goodbye.
const GOODBYE_TIMEOUT: Duration = QUICK_REPLY_TIMEOUT;
/// How long a stop waits for the replies to forwarded commands. It is shorter than `GOODBYE_TIMEOUT`.
const FORWARDED_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(2);
const _: () = assert!(FORWARDED_TIMEOUT.as_millis() < GOODBYE_TIMEOUT.as_millis());
const PAUSE_TIMEOUT: Duration = BRIEF_WAIT.saturating_mul(6);

impl Runtime {
    /// Stops the node because of `error`. Writes and gossip end, and waiters receive the error.
    pub(super) fn fail(&self, error: &NodeError) {
        if self.close_with(Outcome::Failed(error.clone())) {
            tracing::error!(%error, "the node is stopping");
            self.stop_tasks();
        }
    }

    /// Stops immediately without notifying peers.
    pub(crate) fn abort(&self) {
        self.close_with(Outcome::Stopped);
        self.stop_tasks();
    }

    /// Refuses further requests and publishes how the node ended. Returns whether it was still running.
    fn close_with(&self, ended: Outcome) -> bool {
        self.replica.phase.close();
        self.outcome.send_if_modified(|outcome| {
            let running = matches!(outcome, Outcome::Joining | Outcome::Waiting | Outcome::Serving);
            if running {
                *outcome = ended;
            }
            running
        })
    }

    /// Leaves the cluster permanently. Hands this node's slots to other nodes first, and serves until that is
    /// done. Once `hurry` completes, the handover goes on for at most `timeout`.
    pub(crate) fn leave<'a>(
        self: &'a Arc<Self>,
        hurry: BoxFuture<'a, ()>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), NodeError>> {
        Box::pin(self.depart(Departure { is_leave: true, hurry: hurry.shared(), timeout, saves: None }))
    }

    /// Stops gracefully for a restart. The node keeps its place for a while, if the others can do without it.
    /// `saves` says whether to take a snapshot; if it is `None`, the settings decide.
    pub(crate) fn stop(self: &Arc<Self>, saves: Option<bool>) -> BoxFuture<'_, Result<(), NodeError>> {
        let hurry = ready(()).boxed().shared();
        Box::pin(self.depart(Departure { is_leave: false, hurry, timeout: self.handover_timeout, saves }))
    }

    async fn depart(self: &Arc<Self>, departure: Departure<'_>) -> Result<(), NodeError> {
        match self.await_release(&departure).await {
            Release::OthersStay { saved, handover_ends } => {
                let ended = self.stop_alone(&departure, handover_ends).await;
                // Without the snapshot nothing is lost, because the others have the data.
                if departure.saves == Some(true) {
                    ended.and(saved.map_err(NodeError::Snapshot))
                } else {
                    ended
                }
            }
            Release::AllStop(waited) => self.stop_with_all(&departure, waited).await,
        }
    }

    async fn stop_alone(
        self: &Arc<Self>,
        departure: &Departure<'_>,
        handover_ends: Option<Instant>,
    ) -> Result<(), NodeError> {
        let slots = self.count_abandoned_slots();
        self.replica.cluster.lock().set_stop_stage(StopStage::Exiting { abandons_slots: slots > 0 });
        self.peers.trace_progress(format_args!("exits with the only copies of {slots} slots"));
        let saves = !self.peers.stop.is_cancelled() && self.snapshots.saves_at_stop(departure.saves);
        self.close().await;
        // The nodes that were to stay may have begun their final snapshot before this one closed.
        let is_late = self.replica.cluster.lock().peer_stop_stages().any(StopStage::is_final);
        let saved = if saves && is_late {
            self.snapshots.final_snapshot(Instant::now(), departure.timeout).await
        } else {
            Ok(())
        };
        let send = async {
            tokio::select! {
                biased;
                stranded = self.send_last_writes(departure, handover_ends) => stranded,
                () = self.await_end_of_cluster() => 0,
            }
        };
        match self.end(departure, GOODBYE_TIMEOUT, send).await {
            // The whole cluster stops without snapshots, so undelivered writes and deletes no longer matter.
            Err(NodeError::Unacknowledged { .. } | NodeError::IncompleteHandover { .. })
                if self.does_data_end() => {}
            ended => ended?,
        }
        check_handed_over(slots).and(saved.map_err(NodeError::Snapshot))
    }

    /// Returns whether the whole cluster stops without snapshots.
    fn does_data_end(&self) -> bool {
        self.snapshots.archive().is_err() && self.replica.cluster.lock().is_cluster_ending()
    }

    /// Completes soon after the nodes that were to stay have decided to stop too. Without snapshots, they need this
    /// node's last writes only in order to pass them on to sources.
    async fn await_end_of_cluster(&self) {
        let mut running_at = Instant::now();
        while running_at.elapsed() < GOODBYE_TIMEOUT {
            sleep(DRAIN_TICK).await;
            if !self.does_data_end() {
                running_at = Instant::now();
            }
        }
    }

    /// Stops together with all connected nodes, after one snapshot of everything that any of them has answered.
    async fn stop_with_all(
        self: &Arc<Self>,
        departure: &Departure<'_>,
        mut waited: Duration,
    ) -> Result<(), NodeError> {
        let saves = self.snapshots.saves_at_stop(departure.saves);
        self.peers.trace_progress(format_args!("stops with all connected nodes"));
        self.close().await;
        if saves {
            // A cold start replays the queued writes of the snapshot, even if their source has changed since. The rest is
            // written later during the stop.
            let _ = timeout(SOURCE_FLUSH_LIMIT, self.write_all_dirty()).await;
        }
        let closed = Instant::now();
        self.reach_together(StopStage::Closed, &mut waited).await;
        // No handover follows, so its time goes to the snapshot, which is the only copy of the last writes.
        let saved =
            if saves { self.snapshots.final_snapshot(closed, departure.timeout).await } else { Ok(()) };
        self.reach_together(StopStage::Saved, &mut waited).await;

        // The last writes, the goodbye and the closing of the connections share the rest of the budget.
        let patience = GOODBYE_TIMEOUT.min(WAIT_BUDGET.saturating_sub(waited) / 3);
        // No node stays, so there is no handover whose time the last writes could use.
        let last_writes = self.send_last_writes(departure, Some(Instant::now()));
        let is_whole_cluster = self.replica.cluster.lock().do_all_members_stop();
        let ended = if is_whole_cluster {
            // The peers need the last writes only in order to pass them on to sources.
            self.end(departure, patience, timeout(patience, last_writes).map(|_| 0)).await
        } else {
            let slots = if saves { 0 } else { self.count_abandoned_slots() };
            self.end(departure, patience, last_writes).await.and(check_handed_over(slots))
        };
        ended.and(saved.map_err(NodeError::Snapshot))
    }

    /// Ends this node's part in queues and routing. It must still be serving, or other nodes' clients get its refusals.
    async fn hand_over_commands(&self) {
        self.services.dropped_pops.drain().await;
        let peers = if self.services.routing.is_active() { self.peers.met() } else { Vec::new() };
        let pause_peers = async {
            let replies = join_all(
                peers.iter().map(|peer| self.peers.unless_silent(peer, PausePops.send(peer, PAUSE_TIMEOUT))),
            )
            .await;
            replies.into_iter().flatten().any(|has_workers| has_workers.unwrap_or(false))
        };
        self.services.waiting.close(pause_peers).await;
        self.services.routing.resign().await;
    }

    /// Returns the number of slots that no remaining node has, or zero if they are all empty.
    fn count_abandoned_slots(&self) -> usize {
        let slots = self.replica.cluster.lock().sole_slots();
        let now_ms = self.replica.clock.due_ms();
        let are_empty =
            slots.iter().all(|slot| self.replica.store.slot_versions(slot, 0, now_ms).next().is_none());
        if are_empty { 0 } else { slots.len() }
    }

    /// Stops answering clients and voting.
    async fn close(&self) {
        self.hand_over_commands().await;
        self.replica.phase.close();
        self.services.routing.await_routed().await;
        self.services.forwarding.drain_forwarded(None, FORWARDED_TIMEOUT).await;
        self.services.locks.retire().await;
        self.replica.cluster.lock().close();
    }

    /// Says goodbye once `send` has returned the number of stranded keys, and the sources have their writes.
    async fn end(
        self: &Arc<Self>,
        departure: &Departure<'_>,
        patience: Duration,
        send: impl Future<Output = usize>,
    ) -> Result<(), NodeError> {
        let now_ms = self.replica.clock.wall_ms();
        let for_good = departure.is_leave || {
            let cluster = self.replica.cluster.lock();
            !cluster.is_partial() && cluster.maintenance.until_ms(&self.me.node, now_ms).is_none()
        };
        self.report(if for_good { Reported::Leaving } else { Reported::Stopping }).await;
        let (stranded, unwritten, ()) =
            join3(send, self.write_all_dirty(), self.await_last_notice(patience)).await;
        self.services.locks.stop().await;
        let is_cluster_ending = self.replica.cluster.lock().is_cluster_ending();
        if !is_cluster_ending {
            self.services.progress.send_last_confirmation().await;
        }
        let needs_dials = !departure.is_leave && self.addresses.depends_on_dials();
        self.send_goodbye(for_good, needs_dials, patience).await;
        self.peers.stop.cancel();
        if is_cluster_ending {
            let _ = timeout(patience, self.transport.close()).await;
        } else {
            self.transport.close().await;
        }
        self.abort();
        let slots = self.replica.store.slots.count_former_slots();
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

    /// Sends the peers what they still lack. Returns a lower bound on the number of keys that none of them has.
    async fn send_last_writes(&self, departure: &Departure<'_>, handover_ends: Option<Instant>) -> usize {
        let invalidations = self.services.invalidation.flush_invalidations();
        let (stranded, (), ()) =
            join3(self.drain(departure, handover_ends), self.hand_over_orphans(), invalidations).await;
        stranded
    }

    /// Waits until connected peers have acknowledged their queued writes, as long as the queues shrink, and
    /// syncs the writes that did not fit into the queues. Returns a lower bound on the number of keys that no
    /// peer has. If data would be lost, a hurried node goes on until `handover_ends`, or for a whole handover if it has not
    /// begun one.
    async fn drain(&self, departure: &Departure<'_>, mut handover_ends: Option<Instant>) -> usize {
        let mut deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut hurried = false;
        let _ = timeout_at(Instant::now() + DRAIN_STALL, self.replica.await_logged()).await;
        let mut stalls = Instant::now() + DRAIN_STALL;
        let mut least = usize::MAX;
        let mut emptied_at = None;
        let counters = &self.replica.counters;
        // The number of queued keys does not fall while the many records of a few keys are sent.
        let progress = || {
            counters.replication_sent.get()
                + counters.replication_parts_sent.get()
                + counters.former_slots_compared.get()
        };
        let mut sent = progress();
        let mut synced = counters.sync_entries_sent.get();
        let log_end = |peer| self.replica.fanout.undelivered(&peer).map(|offsets| (peer, offsets.end));
        let log_ends = Vec::from_iter(self.connected_peers().into_iter().filter_map(log_end));
        loop {
            if !hurried && departure.hurry.clone().now_or_never().is_some() {
                handover_ends.get_or_insert(departure.handover_end(Instant::now()));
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
                if !hurried && log_ends.iter().any(|(peer, end)| fanout.is_sending(peer, *end)) {
                    deadline = Instant::now() + DRAIN_TIMEOUT;
                }
            }
            // Foreign copies that did not fit into the queues are added as the queues empty.
            while self.replica.foreign_copies().clear_foreign() {}
            let foreign_copies = self.replica.store.foreign_len();
            if most == 0 && foreign_copies == 0 && !self.replica.store.slots.has_former_slots() {
                // The connected peers may not be the ones that share this node's slots.
                let stranded = fanout.stranded(&peers);
                if stranded == 0 || emptied_at.get_or_insert_with(Instant::now).elapsed() >= RECOUNT_PATIENCE
                {
                    return stranded;
                }
            }
            let overflowed: Vec<&NodeId> = peers.iter().filter(|peer| fanout.overflowed(peer)).collect();
            if Instant::now() >= deadline || self.has_stalled(stalls) {
                // Nodes that stop together must not rely on each other's copies.
                let exiting = self.replica.cluster.lock().exiting_peers();
                let stranded = fanout
                    .stranded_without(&peers, &exiting)
                    .max(self.replica.foreign_copies().unsent_foreign());
                let may_lose = stranded > 0 || self.replica.store.slots.has_former_slots();
                let now = Instant::now();
                if counters.sync_entries_sent.get() > synced {
                    synced = counters.sync_entries_sent.get();
                    stalls = now + DRAIN_STALL;
                }
                match handover_ends {
                    Some(end) if may_lose && now < end && !self.has_stalled(stalls) => {
                        deadline = end.min(now + DRAIN_LIMIT);
                    }
                    _ => return stranded,
                }
            }
            for peer in overflowed {
                // A session that times out keeps the progress that it made.
                let _ = timeout_at(deadline, self.sync_with(peer, Thoroughness::Everything)).await;
            }
            sleep(DRAIN_TICK).await;
        }
    }

    /// Returns whether a drain has made no progress by the time that it `stalls`. One frame can take longer on a slow link, so
    /// it has not stalled while a log is being sent to a peer that answers and stays.
    fn has_stalled(&self, stalls: Instant) -> bool {
        let exiting = self.replica.cluster.lock().exiting_peers();
        let is_receiving = |peer: &Peer| {
            self.replica.fanout.undelivered(peer.node()).is_some_and(|offsets| !offsets.is_empty())
                && !exiting.contains(peer.node())
                && !self.services.reads.is_suspect(peer)
        };
        Instant::now() >= stalls && !self.peers.connected_owners().iter().any(is_receiving)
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

    async fn send_goodbye(&self, for_good: bool, needs_dials: bool, patience: Duration) {
        let mut goodbyes = tokio::task::JoinSet::new();
        for peer in self.peers.connected() {
            let peers = self.peers.clone();
            goodbyes.spawn(async move {
                if needs_dials {
                    let _ = peers.unless_silent(&peer, KeepDialing.send(&peer, GOODBYE_TIMEOUT)).await;
                }
                let goodbye = Goodbye { for_good };
                peers.unless_silent(&peer, goodbye.send(&peer, GOODBYE_TIMEOUT)).await
            });
        }
        // A peer that misses the goodbye finds out through gossip or failure detection.
        let _ = timeout(patience, goodbyes.join_all()).await;
    }

    fn stop_tasks(&self) {
        self.peers.stop.cancel();
        if let Some(gossip) = self.gossip.get() {
            gossip.abort();
        }
        self.transport.abort();
    }
}

fn check_handed_over(sole_slots: usize) -> Result<(), NodeError> {
    if sole_slots == 0 { Ok(()) } else { Err(NodeError::SlotsAbandoned { slots: sole_slots }) }
}

/// Announces that the sender has stopped.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Goodbye {
    /// Whether it leaves the cluster, instead of restarting.
    for_good: bool,
}

impl Rpc for Goodbye {
    const KIND: u8 = 4;
    const SINCE: u16 = VERSION_6;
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

/// Asks a peer to dial the sender after its stop, because it has no seeds with which to find its cluster again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeepDialing;

impl Rpc for KeepDialing {
    const KIND: u8 = 212;
    const SINCE: u16 = VERSION_6 + 1;
    type Reply = ();
}

impl Serve<KeepDialing> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, _: KeepDialing) -> Result<(), RequestRefused> {
        self.peers.view.lock().await_return(from);
        Ok(())
    }
}

/// Asks a peer to delay its blocking pops, because the sender is about to close its clients' connections. The reply
/// says whether the peer has clients that pop.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PausePops;

impl Rpc for PausePops {
    const KIND: u8 = 48;
    const SINCE: u16 = VERSION_6;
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
        runtime.replica.store.slots.set_former(&SlotSet::from_iter([1, 70]));
        let stopped = runtime.stop(None).await;
        assert!(matches!(stopped, Err(NodeError::IncompleteHandover { slots: 2 })), "{stopped:?}");
    }
}
