//! Schedules sync sessions: periodically with a random peer, and when a peer returns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::RngExt;
use rand::seq::index;
use rumour_transport::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::Runtime;
use crate::protocols::anti_entropy::{SessionRetries, Thoroughness};

/// Interval of the check for backlogs, failed first sessions, and queues that have overflowed and are empty again.
const OVERFLOW_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long replication must be idle before this node syncs with a peer that has returned.
const QUIET: Duration = Duration::from_secs(1);
/// Number of sessions started per interval if nodes hold different slots.
const SESSIONS_PER_ROUND: usize = 8;

impl Runtime {
    /// Syncs with a peer that has returned, after the writes queued on this and other nodes have been
    /// delivered, since sync would send them again. If the peer may lack writes that are not queued, the sync
    /// starts immediately.
    pub(super) fn sync_after_return(self: &Arc<Self>, peer: &NodeId) {
        let runtime = self.clone();
        let peer = peer.clone();
        self.peers.spawn(async move {
            let latest = Instant::now() + runtime.tuning.sync_interval;
            let queue = runtime.replica.fanout.queue(&peer);
            let arrived = &runtime.replica.counters.replication_applied;
            let mut before = arrived.get();
            while queue.outbox.lock().is_all_queued() && Instant::now() < latest {
                sleep(QUIET).await;
                if std::mem::replace(&mut before, arrived.get()) == before && queue.outbox.lock().is_empty() {
                    break;
                }
            }
            runtime.services.sync.request_sync(&peer);
        });
    }

    pub(super) async fn sync_loop(self: Arc<Self>, mut kicked: mpsc::Receiver<NodeId>) {
        let mut next = Instant::now() + self.jittered_interval();
        let mut look = interval(OVERFLOW_CHECK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut behind = BTreeSet::new();
        let mut retries = SessionRetries::default();
        loop {
            tokio::select! {
                biased;
                peer = kicked.recv() => match peer {
                    Some(peer) => self.spawn_session(peer, Thoroughness::Everything),
                    None => return,
                },
                _ = look.tick() => {
                    behind = self.services.sync.announce_backlogs(&behind);
                    // A burst of writes has ended, so sync the overflow without waiting for the next
                    // interval.
                    let peers = self.connected_peers().into_iter();
                    let drained = peers.filter(|peer| self.replica.fanout.has_drained(peer));
                    drained.for_each(|peer| self.spawn_session(peer, Thoroughness::Everything));
                    self.retry_first_sessions(&mut retries);
                }
                () = sleep_until(next) => {
                    next = Instant::now() + self.jittered_interval();
                    self.peers.timer("sync");
                    self.spawn_due_sessions();
                }
            }
        }
    }

    /// Starts sessions with the peers that have had no complete one. Both nodes must have caught up, or the session
    /// would compete with a fill.
    fn retry_first_sessions(self: &Arc<Self>, retries: &mut SessionRetries) {
        let mut peers = self.peers.connected_owners();
        peers.retain(|peer| self.replica.fanout.needs_first_session(peer.node()));
        peers.retain(|peer| {
            let cluster = self.replica.cluster.lock();
            cluster.has_caught_up() && cluster.is_caught_up(peer.info().incarnation)
        });
        retries.retain(|incarnation| peers.iter().any(|peer| peer.info().incarnation == incarnation));

        for peer in peers.iter().filter(|peer| !self.services.sync.has_session_with(peer)) {
            if retries.try_begin(peer.info().incarnation, Instant::now()) {
                self.spawn_session(peer.node().clone(), Thoroughness::Everything);
            }
        }
    }

    /// Starts sessions with a random peer and with the peers whose queues have overflowed. If nodes hold
    /// different keys, several random peers are chosen, because one peer's data does not arrive through the
    /// others.
    fn spawn_due_sessions(self: &Arc<Self>) {
        let peers = self.connected_peers();
        if peers.is_empty() {
            return;
        }
        let sessions = if self.replica.is_lite()
            || self.replica.store.has_evicted_keys()
            || self.replica.cluster.lock().is_partial()
        {
            SESSIONS_PER_ROUND
        } else {
            1
        };
        let chosen = index::sample(&mut *self.peers.rng.lock(), peers.len(), sessions.min(peers.len()));
        for (at, peer) in peers.into_iter().enumerate() {
            if self.replica.fanout.overflowed(&peer) {
                self.spawn_session(peer, Thoroughness::Everything);
            } else if chosen.iter().any(|chosen| chosen == at) {
                self.spawn_session(peer, Thoroughness::Settled);
            }
        }
    }

    /// Returns the names of the connected peers that are not lite.
    pub(super) fn connected_peers(&self) -> Vec<NodeId> {
        let peers = self.peers.connected_owners();
        peers.iter().map(|peer| peer.info().node.clone()).collect()
    }

    pub(super) fn spawn_session(self: &Arc<Self>, peer: NodeId, care: Thoroughness) {
        let runtime = self.clone();
        self.peers.spawn(async move {
            if runtime.sync_in_turn(&peer, care).await {
                if care == Thoroughness::Everything {
                    runtime.count_as_fill(&peer);
                }
                runtime.announce_if_caught_up();
            }
        });
    }

    /// Runs one session with a peer, unless this node may still start from a snapshot. Returns whether it
    /// succeeded. The future is safe to cancel.
    pub(super) async fn sync_with(&self, peer: &NodeId, care: Thoroughness) -> bool {
        self.run_sync(Box::pin(self.services.sync.sync_with(peer, care))).await
    }

    /// Like [`sync_with`](Self::sync_with), but lets logs and copies deliver first.
    pub(super) async fn sync_in_turn(&self, peer: &NodeId, care: Thoroughness) -> bool {
        self.run_sync(Box::pin(self.services.sync.sync_in_turn(peer, care))).await
    }

    async fn run_sync(&self, session: BoxFuture<'_, bool>) -> bool {
        let has_synced = !self.snapshots.awaits_snapshot() && session.await;
        if has_synced {
            self.progress.notify_one();
        }
        has_synced
    }

    fn jittered_interval(&self) -> Duration {
        self.tuning.sync_interval.mul_f64(self.peers.rng.lock().random_range(0.75..1.25))
    }
}
