//! Starts sync sessions, chooses their scope and records their results.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leaky_bucket::RateLimiter;
use rand::RngExt;
use rumour_crdt::Hlc;
use rumour_transport::{NodeId, Peer};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep};

use super::large::OFFERS_LIMIT;
use super::messages::Stage;
use super::sizing::MessageSizes;
use super::turns::{DEFERRED, Turns};
use super::{Report, SyncScope, SyncSession};
use crate::base::lock_order::Mutex;
use crate::cluster::placement::Configuration;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::invalidation::InvalidationService;
use crate::protocols::peers::{PeerError, Peers, actor_of};
use crate::protocols::progress::MergedRequest;
use crate::protocols::reads::ReadService;
use crate::replica::Replica;

/// Interval at which a running session checks whether it should give way to a log or a copy.
const TURN_CHECK: Duration = Duration::from_secs(1);

/// Interval at which the comparison of former slots checks whether its large entries have arrived.
const ARRIVAL_CHECK: Duration = Duration::from_millis(50);

/// Maximum number of concurrent sessions started by this node. Further sessions wait.
const SESSIONS_LIMIT: usize = 4;

/// How thoroughly a session compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Thoroughness {
    /// Skips the entries that replication is delivering anyway.
    Settled,
    /// Compares everything, because replication may not know what the peer lacks.
    Everything,
    /// Like `Everything`, but need not send any entries, because the peer will fetch them itself.
    Inbound,
}

/// The sessions that this node has started, and the time of the last successful one.
#[derive(Default)]
struct SyncState {
    under_way: BTreeMap<NodeId, UnderWay>,
    last: Option<Instant>,
}

/// A session in progress.
pub(crate) struct UnderWay {
    pub(crate) care: Thoroughness,
    pub(crate) begun: Instant,
    /// When the peer last answered, or when the session began.
    pub(crate) last_reply_at: Instant,
    /// When the session next checks whether it should give way, if it ever does.
    check_at: Option<Instant>,
}

/// Returns a rate limiter for `bytes_a_second` that releases a hundredth of that every 10 ms.
fn pace(bytes_a_second: usize) -> RateLimiter {
    let share = bytes_a_second / 100;
    RateLimiter::builder().initial(share).refill(share).max(share).interval(Duration::from_millis(10)).build()
}

/// The sessions with peers, and their limits.
pub(crate) struct SyncService {
    pub(super) peers: Arc<Peers>,
    pub(super) replica: Arc<Replica>,
    pub(super) invalidation: Arc<InvalidationService>,
    pub(super) reads: Arc<ReadService>,
    pub(super) turns: Turns,
    pub(super) offers: Arc<Semaphore>,
    pub(super) sizes: MessageSizes,
    syncing: Mutex<SyncState>,
    /// The peers with which the scheduler is to start a session soon.
    kicks: mpsc::Sender<NodeId>,
    permits: Semaphore,
    /// Limits the bytes that sessions transfer.
    pub(super) pace: RateLimiter,
}

impl SyncService {
    pub(crate) fn new(
        peers: &Arc<Peers>,
        invalidation: Arc<InvalidationService>,
        reads: Arc<ReadService>,
        kicks: mpsc::Sender<NodeId>,
        bytes_a_second: usize,
    ) -> Self {
        let permits = Semaphore::new(SESSIONS_LIMIT);
        let pace = pace(bytes_a_second);
        let replica = peers.replica.clone();
        let peers = peers.clone();
        Self {
            peers,
            replica,
            invalidation,
            reads,
            turns: Turns::default(),
            offers: Arc::new(Semaphore::new(OFFERS_LIMIT)),
            sizes: MessageSizes::default(),
            syncing: Mutex::default(),
            kicks,
            permits,
            pace,
        }
    }

    pub(crate) fn is_syncing(&self, peer: &NodeId) -> bool {
        self.syncing.lock().under_way.contains_key(peer)
    }

    pub(super) fn session_age(&self, peer: &NodeId) -> Option<Duration> {
        self.syncing.lock().under_way.get(peer).map(|session| session.begun.elapsed())
    }

    pub(super) fn gives_way(&self, peer: &NodeId) -> bool {
        self.syncing.lock().under_way.get(peer).is_some_and(|session| session.check_at.is_some())
    }

    /// Returns whether any running session passes a test.
    pub(crate) fn any_session(&self, test: impl Fn(&UnderWay) -> bool) -> bool {
        self.syncing.lock().under_way.values().any(test)
    }

    /// Returns when the latest successful session ended.
    pub(crate) fn last_success(&self) -> Option<Instant> {
        self.syncing.lock().last
    }

    /// Requests a session with a peer soon. If the queue is full, the request is dropped and the next
    /// periodic sync makes up for it.
    pub(crate) fn request_sync(&self, peer: &NodeId) {
        let _ = self.kicks.try_send(peer.clone());
    }

    /// Runs one session with a peer, after waiting for a permit. Returns whether it succeeded. Only one
    /// session per peer runs at a time. The future is safe to cancel.
    pub(crate) async fn sync_with(self: &Arc<Self>, peer: &NodeId, care: Thoroughness) -> bool {
        self.try_session(peer, care, None).await.is_ok()
    }

    /// Like [`sync_with`](Self::sync_with). From `yields_after` on, the session gives way to logs and copies.
    pub(super) async fn try_session(
        self: &Arc<Self>,
        peer: &NodeId,
        care: Thoroughness,
        yields_after: Option<Duration>,
    ) -> Result<Report, PeerError> {
        if !self.peers.is_met(peer) {
            return Err(PeerError::Disconnected);
        }
        let _syncing = SessionGuard::begin(self, peer, care, yields_after)
            .ok_or(PeerError::Protocol("another session is running"))?;
        let _permit = self.permits.acquire().await.map_err(|_| PeerError::Stopping)?;
        let link = self.peers.by_name(peer).ok_or(PeerError::Disconnected)?;
        let session = pin!(self.session(&link, care));
        let ended = self.peers.fences.guard(link.info().incarnation, session).await;
        let ended = ended.unwrap_or(Err(PeerError::Disconnected));
        if self.count_session(peer, &ended) {
            self.syncing.lock().last = Some(Instant::now());
        }
        ended
    }

    /// Counts and logs the end of a session. Returns whether it succeeded.
    fn count_session(&self, peer: &NodeId, ended: &Result<Report, PeerError>) -> bool {
        let counters = &self.replica.counters;
        match ended {
            Err(PeerError::Protocol(DEFERRED)) => false,
            Ok(report) => {
                counters.sync_sessions.add(1);
                tracing::debug!(%peer, ?report, "sync session ended");
                true
            }
            Err(error) => {
                counters.sync_failed.add(1);
                tracing::debug!(%peer, %error, "sync session failed");
                false
            }
        }
    }

    async fn session(self: &Arc<Self>, link: &Peer, care: Thoroughness) -> Result<Report, PeerError> {
        let slot_changes = self.replica.remover().slot_changes();
        self.invalidation.send_all(link).await?;
        let salt = self.peers.rng.lock().random();
        let node = &link.info().node;
        let owner = actor_of(link);
        let epoch = self.replica.cluster.lock().configuration().map(Configuration::epoch);
        let scope = self.prepare_session(link, care).await?;
        let is_routine = matches!(scope, Some(SyncScope::Routine { .. }));
        // Other sessions can add to the merged writes too, but that matters only while records are kept for lack of them.
        let inherits = !is_routine
            && (care != Thoroughness::Settled || self.replica.store.collector().kept_tombstones() > 0);
        let merged = if inherits {
            Some((self.replica.remover().slot_changes(), MergedRequest::ask(&self.replica, link).await?))
        } else {
            None
        };
        // Slots that this node has gained since its turn may have a nearer source.
        if self.is_copying_from(link) && self.replica.remover().slot_changes() != slot_changes {
            return Err(PeerError::Protocol(DEFERRED));
        }
        let mut session = SyncSession::new(
            node.clone(),
            owner,
            salt,
            is_routine || scope.is_none() && care == Thoroughness::Settled,
        );
        if let Some(scope) = scope {
            session = session.with_scope(scope);
        } else if self.is_copying_from(link) {
            session.exchange.set_aside = Some(BTreeSet::new());
        } else if care == Thoroughness::Inbound {
            session.exchange.is_inbound = self.facts(link).may_leave_to_logs();
        }
        if !is_routine {
            // Keys that overflow from now on may come too late for this session.
            self.replica.fanout.begin_repair(node);
        }
        let began = self.replica.clock.send_time();
        let round = scope
            .is_some_and(SyncScope::compares)
            .then(|| self.replica.store.comparisons().begin_comparison(Instant::now()));
        let report = self.drive(&mut session, link, scope, began).await?;
        if let Some(round) = round {
            self.replica.store.comparisons().end_comparison(owner, round, Instant::now());
        }
        if let Some((changes, (clock, layers))) = merged {
            self.replica.remover().inherit_merged(owner, clock, layers, session.slots(), changes);
        }
        if scope.is_none() {
            self.finish_comparison(link, report, began);
        }
        if let Some(epoch) = epoch.filter(|_| report.shown) {
            self.replica.cluster.lock().showed(link.info().incarnation, epoch);
        }
        Ok(report)
    }

    /// Compares slots that this node has given up with an owner. Returns whether all differing entries have arrived.
    /// Large ones may take `patience` more than the peer reports.
    pub(crate) async fn compare_former(&self, link: &Peer, slots: &SlotSet, patience: Duration) -> bool {
        let salt = self.peers.rng.lock().random();
        let mut session = SyncSession::new(link.node().clone(), actor_of(link), salt, false)
            .over_former(&self.replica, slots);
        let compared = async {
            let report = self.drive(&mut session, link, Some(SyncScope::Former), Hlc::ZERO).await.ok()?;
            self.await_arrival(link, report.handed).await.ok()?;
            let is_awaited = || self.replica.handed.awaits(|slot| slots.contains(slot));
            let deadline = Instant::now() + patience;
            while is_awaited() {
                (Instant::now() < deadline).then_some(())?;
                sleep(ARRIVAL_CHECK).await;
            }
            Some(())
        };
        let is_complete = compared.await.is_some();
        self.replica.handed.forget_awaited(|slot| slots.contains(slot));
        is_complete
    }

    /// Returns whether a session must check its turn before its next bulk request.
    pub(super) fn is_turn_check_due(&self, link: &Peer, begins_exchange: bool) -> bool {
        let now = Instant::now();
        let mut syncing = self.syncing.lock();
        let check_at = syncing.under_way.get_mut(link.node()).and_then(|session| session.check_at.as_mut());
        let Some(check_at) = check_at.filter(|at| begins_exchange || **at <= now) else { return false };
        *check_at = now + TURN_CHECK + 4 * link.rtt();
        true
    }

    pub(super) fn note_reply(&self, link: &Peer) {
        if let Some(session) = self.syncing.lock().under_way.get_mut(&link.info().node) {
            session.last_reply_at = Instant::now();
        }
    }

    /// Settles with the peer if either may evict. Returns the scope of the session if any node has evicted.
    async fn prepare_session(&self, link: &Peer, care: Thoroughness) -> Result<Option<SyncScope>, PeerError> {
        let store = &self.replica.store;
        let owner = actor_of(link);
        if !store.is_eviction_enabled() && !store.has_evicted_keys() {
            self.peers.track_owners();
            return Ok(None);
        }
        let is_repair = || care != Thoroughness::Settled || self.replica.progress().needs_repair(owner);
        let is_routine = !is_repair() && {
            self.settle_with(link, Stage::Routine).await?;
            // A purge may have come meanwhile.
            !is_repair()
        };
        if !is_routine {
            self.settle_with(link, Stage::Repair).await?;
        }
        if !store.has_evicted_keys() {
            return Ok(None);
        }
        if is_routine {
            return Ok(Some(SyncScope::Routine {
                compares: store.comparisons().is_comparison_due(owner, Instant::now()),
            }));
        }
        self.replica.counters.repairs.add(1);
        Ok(Some(SyncScope::Full))
    }

    /// Like `note_repaired`, for a session that has not waited for its large entries. They count once they arrive.
    fn finish_comparison(self: &Arc<Self>, link: &Peer, report: Report, began: Hlc) {
        self.note_repaired(link, report, began);
        if report.handed > 0 && !report.left_out {
            let service = Arc::clone(self);
            let link = link.clone();
            self.peers.spawn(async move {
                if service.await_handover(&link).await.is_ok() {
                    service.replica.progress().handle_repaired(actor_of(&link), began);
                }
            });
        }
    }

    /// Records that a session that started at `began` has compared everything.
    pub(super) fn note_repaired(&self, link: &Peer, report: Report, began: Hlc) {
        if !report.left_out {
            self.replica.foreign_copies().finish_repair(link.node());
        }
        if !report.left_out && report.handed == 0 {
            self.peers.trace_progress(format_args!("has repaired {}", link.node()));
            self.replica.progress().handle_repaired(actor_of(link), began);
            self.replica.handed.forget(actor_of(link));
        }
    }
}

/// A guard that marks a session as in progress until it is dropped.
struct SessionGuard<'a> {
    service: &'a SyncService,
    peer: &'a NodeId,
}

impl<'a> SessionGuard<'a> {
    /// Returns `None` if another session with the peer is in progress.
    fn begin(
        service: &'a SyncService,
        peer: &'a NodeId,
        care: Thoroughness,
        yields_after: Option<Duration>,
    ) -> Option<Self> {
        let mut syncing = service.syncing.lock();
        let now = Instant::now();
        let Entry::Vacant(place) = syncing.under_way.entry(peer.clone()) else { return None };
        let check_at = yields_after.map(|delay| now + delay);
        place.insert(UnderWay { care, begun: now, last_reply_at: now, check_at });
        Some(Self { service, peer })
    }
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.service.syncing.lock().under_way.remove(self.peer);
    }
}
