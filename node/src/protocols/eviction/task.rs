//! The background work of a cache with a memory limit: confirmations, access hints, and starting the repairs that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::ActorId;
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep};

use super::{EvictionJob, EvictionService};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::actor_of;
use crate::protocols::progress::PollReason;

/// The time between two rounds of confirmations and hints.
const TICK: Duration = Duration::from_millis(100);
/// The time between two checks while no node has a memory limit.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// Writers that are asked for confirmations in one round, on average.
const WRITERS_PER_TICK: usize = 16;
/// An owner lags while its confirmed time is more than `LAG_MS` behind. It is repaired after lagging for
/// `SILENCE_LIMIT`.
const LAG_MS: u64 = 2_000;
/// Minimum time after a sync session with a peer before this task starts another one.
const SESSION_PAUSE: Duration = Duration::from_secs(3);

/// When a connected owner was last up to date, and when a sync session with it last ran.
struct Watched {
    kept_up: Instant,
    synced: Option<Instant>,
}

/// The operations of the running node that the task needs.
pub(crate) trait EvictionHost {
    fn start_session(&self, peer: NodeId, thoroughness: Thoroughness);

    /// Fetches evicted keys from the disk or from the other owners.
    fn recall(&self, keys: Vec<Bytes>) -> impl Future<Output = ()> + Send + 'static;
}

impl EvictionService {
    pub(crate) async fn run(self: Arc<Self>, host: impl EvictionHost) {
        let store = &self.replica.store;
        let mut sessions = BTreeMap::new();
        let mut asked_for_hints = BTreeSet::new();
        for round in 0..=usize::MAX {
            let is_needed = store.may_any_evict();
            sleep(if is_needed { TICK } else { IDLE_TICK }).await;
            if !is_needed {
                continue;
            }
            let peers = self.peers.track_owners();
            self.request_hints(&peers, &mut asked_for_hints);
            self.send_hints(&peers);
            if !store.has_evicted_keys() {
                store.review_deferred_debts();
                continue;
            }
            // Bookkeeping can grow without a write, for example when tombstones are queued.
            store.keep_within_limit();
            store
                .move_protection()
                .review_parked(self.replica.clock.send_time(), self.replica.clock.due_ms());
            let awaited = store.review_evictions(self.replica.clock.send_time(), None);
            if round.is_multiple_of(peers.len().div_ceil(WRITERS_PER_TICK).max(1)) {
                self.progress.poll(&peers, PollReason::Eviction { awaited: &awaited });
            }
            if store.take_missing_unevictable() {
                self.replica.request_repairs();
            }
            self.send_debts(&peers);
            self.start_due_sessions(&host, &peers, &mut sessions);
            self.recall_missed(&host);
        }
    }

    /// Sends a joining node's debts ahead of its repairs. Until a peer has them, this node's doubts keep every node
    /// from recalling that peer's copies.
    fn send_debts(&self, peers: &[Peer]) {
        let is_due = |peer: &&Peer| self.replica.progress().must_send_debts(actor_of(peer));
        for peer in peers.iter().filter(is_due) {
            let sync = Arc::clone(&self.sync);
            let link = peer.clone();
            let job = EvictionJob::SendDebts(actor_of(peer));
            self.jobs.spawn(&self.peers, job, async move { sync.send_debts(&link).await });
        }
    }

    /// Starts the sync sessions that settle debts, repair owners, or renew the recall filter.
    fn start_due_sessions(
        &self,
        host: &impl EvictionHost,
        peers: &[Peer],
        watched: &mut BTreeMap<ActorId, Watched>,
    ) {
        watched.retain(|owner, _| peers.iter().any(|peer| actor_of(peer) == *owner));
        let now = Instant::now();
        let now_ms = self.replica.clock.send_time().millis();
        for peer in peers.iter().filter(|_| self.replica.phase.is_serving()) {
            let owner = actor_of(peer);
            let watched = watched.entry(owner).or_insert(Watched { kept_up: now, synced: None });
            // An idle writer's report stays old until it is requested again, so a single check does not prove
            // lag.
            if self.replica.confirmed_for(owner).millis().saturating_add(LAG_MS) >= now_ms {
                watched.kept_up = now;
            }
            let is_syncing = self.sync.is_syncing(peer.node());
            if is_syncing {
                watched.synced = Some(now);
            }
            if watched.synced.is_some_and(|synced| now - synced < SESSION_PAUSE) {
                continue;
            }
            let care = if now - watched.kept_up > SILENCE_LIMIT || self.replica.progress().needs_repair(owner)
            {
                Thoroughness::Everything
            } else if self.replica.progress().owes_purge(owner)
                || self.replica.store.comparisons().is_comparison_due(owner, now)
            {
                Thoroughness::Settled
            } else {
                continue;
            };
            watched.synced = Some(now);
            host.start_session(peer.node().clone(), care);
        }
    }

    pub(crate) fn is_recalling(&self) -> bool {
        self.jobs.is_running(EvictionJob::RecallMissed)
    }

    /// Recalls keys that this node lacks and wants, and that keep changing on another owner.
    fn recall_missed(&self, host: &impl EvictionHost) {
        // A joining node may not serve its slots yet, so the keys wait.
        let is_joining = self.replica.cluster.lock().is_joining();
        if is_joining || self.is_recalling() {
            return;
        }
        let keys = self.replica.store.access_hints().take_missed();
        if !keys.is_empty() {
            self.jobs.spawn(&self.peers, EvictionJob::RecallMissed, host.recall(keys));
        }
    }
}
