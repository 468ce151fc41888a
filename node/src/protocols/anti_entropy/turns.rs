//! Makes sessions wait for the [gates](super::gate) of both nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::ActorId;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::gate::{BACKLOG_LAG, SessionFacts, SessionGate};
use super::{SyncService, Thoroughness};
use crate::base::counters::Counter;
use crate::base::lock_order::{Mutex, MutexGuard};
use crate::base::timeouts::{QUICK_REPLY_TIMEOUT, SYNC_STALL_TIMEOUT};
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, actor_of, unavailable};
use crate::protocols::reads::is_transferring;

/// The reason why a session ends that should have waited.
pub(super) const DEFERRED: &str = "a log or a copy is delivering the differences";
/// Less data than this is cheaper to receive twice than to wait for.
const LARGE_BYTES: u64 = 256 * 1024;
/// The round-trip time from which a peer counts as being in another region.
const FAR: Duration = Duration::from_millis(30);
/// How long a large fill waits for the other members to connect.
const CONNECT_PATIENCE: Duration = QUICK_REPLY_TIMEOUT;
/// The bounds of the pause between two queries, which grows with the wait.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(20);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a session's large keys may make no progress. One may wait for another peer's copy, and then be decoded.
const ARRIVAL_STALL: Duration = SYNC_STALL_TIMEOUT.saturating_mul(5);

/// Asks a peer what a session with it would have to wait for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TurnQuery {
    is_large: bool,
    /// Whether the sender is being filled, by any peer.
    is_copying: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TurnReply {
    is_large: bool,
    pub(super) has_backlog: bool,
    /// Whether the log for the asker has a backlog, or an overflow that the replier will repair.
    pub(super) sends_backlog: bool,
    overlaps_fill: bool,
    /// The offset that the log for the asker has delivered, if it is linked.
    delivered: Option<u64>,
    /// The offset at which the asker has the large keys of its sessions.
    handed_until: u64,
    /// The end of the log for the asker, if it is linked.
    logged: Option<u64>,
}

impl TurnReply {
    /// Returns whether the log for the asker has a backlog. May also be true during the repair of an overflow.
    pub(super) fn is_log_behind(&self) -> bool {
        self.has_backlog && self.sends_backlog
    }
}

impl Rpc for TurnQuery {
    const KIND: u8 = 155;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = TurnReply;
}

/// The gate and the sessions that use it.
#[derive(Default)]
pub(super) struct Turns {
    pub(super) gate: Mutex<SessionGate>,
    /// The peers with which a session waits for its turn or has it.
    pub(super) requested: Mutex<BTreeSet<ActorId>>,
    ended: Notify,
    peer_copy_reports: Counter,
}

/// Marks a session as requested, and ends its copy when it is dropped.
struct TurnGuard<'a> {
    turns: &'a Turns,
    peer: ActorId,
    is_complete: bool,
}

impl Drop for TurnGuard<'_> {
    fn drop(&mut self) {
        self.turns.gate.lock().end_copy(self.peer, self.is_complete, Instant::now());
        self.turns.requested.lock().remove(&self.peer);
        // A waiter would request a failed copy again without a pause.
        if self.is_complete {
            self.turns.ended.notify_waiters();
        }
    }
}

enum Turn {
    Copy,
    Comparison,
}

/// Returns whether a peer is in another region. The average round trip would also count overloaded neighbours.
pub(super) fn is_far(link: &Peer) -> bool {
    link.min_rtt() >= FAR
}

pub(super) fn pause_since(began: Instant) -> Duration {
    (began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)
}

impl SyncService {
    /// Locks the gate. The caller may be the first to run after a pause, so the gate is given the time.
    pub(super) fn gate(&self) -> MutexGuard<'_, SessionGate> {
        let time = self.replica.clock.steady_time();
        let mut gate = self.turns.gate.lock();
        gate.handle_time(time);
        gate
    }

    /// Like [`request_sync`](Self::request_sync), for work that must not wait for a backlog.
    pub(crate) fn request_urgent_sync(&self, peer: &NodeId) {
        self.gate().handle_urgent_request(Instant::now());
        self.request_sync(peer);
    }

    /// Returns whether a session with a peer is running or waits for its turn.
    pub(crate) fn has_session_with(&self, link: &Peer) -> bool {
        self.is_syncing(link.node()) || self.turns.requested.lock().contains(&actor_of(link))
    }

    /// Like [`sync_with`](Self::sync_with), but lets logs and copies deliver first.
    pub(crate) async fn sync_in_turn(self: &Arc<Self>, peer: &NodeId, care: Thoroughness) -> bool {
        let Some(link) = self.peers.by_name(peer) else {
            return self.sync_with(peer, care).await;
        };
        let actor = actor_of(&link);
        let is_repair = self.replica.store.has_evicted_keys() && self.replica.progress().needs_repair(actor);
        if care == Thoroughness::Settled && !is_repair {
            // A periodic session asks only if it finds differences, and the next one makes up for it.
            return self.try_session(peer, care, Some(Duration::ZERO)).await.is_ok();
        }
        if !self.peers.is_met(peer) || self.is_syncing(peer) || !self.turns.requested.lock().insert(actor) {
            return false;
        }
        let mut guard = TurnGuard { turns: &self.turns, peer: actor, is_complete: false };
        guard.is_complete = self.run_in_turn(&link, care).await.is_ok();
        guard.is_complete
    }

    async fn run_in_turn(self: &Arc<Self>, link: &Peer, care: Thoroughness) -> Result<(), PeerError> {
        // Other sessions give way to the repair of an overflow.
        let mut recheck = (!self.replica.fanout.overflowed(link.node())).then_some(PAUSE_MAX);
        loop {
            if matches!(self.await_turn(link).await?, Turn::Copy) {
                let ended = self.copy_from(link, care).await;
                if !matches!(ended, Err(PeerError::Protocol(DEFERRED))) {
                    return ended;
                }
                self.gate().end_copy(actor_of(link), false, Instant::now());
                continue;
            }
            // A session gives way only once, because its own traffic can cause a backlog.
            match self.try_session(link.node(), care, recheck.take()).await {
                Err(PeerError::Protocol(DEFERRED)) => {}
                ended => return ended.map(drop),
            }
        }
    }

    async fn await_turn(&self, link: &Peer) -> Result<Turn, PeerError> {
        let began = Instant::now();
        let mut known = None;
        loop {
            let reply = match known {
                Some(reply) => reply,
                None => self.query(link).await?,
            };
            let ended = self.turns.ended.notified();
            if let Some(turn) = self.try_turn(link, &reply) {
                return Ok(turn);
            }
            known = timeout(pause_since(began), ended).await.is_ok().then_some(reply);
        }
    }

    fn try_turn(&self, link: &Peer, reply: &TurnReply) -> Option<Turn> {
        if self.is_syncing(link.node()) {
            return None;
        }
        if let Some(age) = self.fill_age() {
            if reply.is_large && self.facts(link).copies_in_parallel() {
                self.gate().begin_copy(actor_of(link), Instant::now());
                return Some(Turn::Copy);
            }
            if reply.is_large {
                // An absent member may be a nearer source. It may also be editing a large string that it does not log for
                // this node yet, and would then have to send it whole again.
                if age < CONNECT_PATIENCE && !self.absent_members().is_empty() {
                    return None;
                }
                // A copy ignores the peer's own fill, or two nodes would wait for each other.
                let nearer = self.nearer_than(link);
                self.request_copy(&nearer);
                let has_begun = self.gate().try_begin_copy(actor_of(link), &nearer, Instant::now());
                return has_begun.then_some(Turn::Copy);
            }
            self.gate().pass_over(actor_of(link));
        }
        (!self.must_wait(link, reply)).then_some(Turn::Comparison)
    }

    /// Fails if a running session should give way.
    ///
    /// A backlog is recognised only after [`BACKLOG_LAG`], and one request can repeat a whole large value. A session's
    /// first check therefore waits until a large frame from the peer has arrived or counts as a backlog.
    pub(super) async fn check_turn(&self, link: &Peer, is_first: bool) -> Result<(), PeerError> {
        let began = Instant::now();
        let mut reply = self.query(link).await?;
        let logged = reply.logged;
        while !self.must_wait(link, &reply) {
            let is_arriving = reply.delivered < logged && is_transferring(link, BACKLOG_LAG);
            let facts = self.facts(link);
            let is_urgent = self.gate().is_urgent(&facts, Instant::now());
            let may_wait = is_first && !is_urgent && began.elapsed() < 2 * BACKLOG_LAG;
            if !is_arriving || !may_wait {
                return Ok(());
            }
            sleep(pause_since(began)).await;
            reply = self.query(link).await?;
        }
        Err(PeerError::Protocol(DEFERRED))
    }

    /// Returns whether the running session with a peer takes turns. Those of a stop or a failover do not.
    pub(super) fn may_await_logs(&self, link: &Peer) -> bool {
        let facts = self.facts(link);
        let is_requested = self.turns.requested.lock().contains(&facts.peer);
        (is_requested || self.gives_way(link.node())) && facts.may_await_backlogs()
    }

    fn must_wait(&self, link: &Peer, reply: &TurnReply) -> bool {
        let overlaps_fill = reply.overlaps_fill || reply.is_large && self.overlaps_fill(link);
        let facts = self.facts(link);
        overlaps_fill || self.gate().must_await_backlog(&facts, reply.has_backlog, Instant::now())
    }

    /// Collects the inputs of the gate's decisions. Takes other locks, so call it before locking the gate.
    pub(super) fn facts(&self, link: &Peer) -> SessionFacts {
        let is_moving = {
            let cluster = self.replica.cluster.lock();
            !cluster.has_caught_up() || cluster.is_handing_over()
        };
        SessionFacts {
            peer: actor_of(link),
            takes_turns: self.is_large(),
            is_far: is_far(link),
            is_moving,
            is_serving: self.replica.phase.is_serving(),
            has_evicted_keys: self.replica.store.has_evicted_keys(),
            lacks_unlogged: self.replica.fanout.lacks_unlogged(link.node()),
            undelivered: self.replica.fanout.undelivered(link.node()),
            handed_until: self.replica.fanout.handed_until(link.node()),
        }
    }

    /// Waits until the peer's log has delivered the large keys of a session, if that has `handed` over any.
    pub(super) async fn await_arrival(&self, link: &Peer, handed: u64) -> Result<(), PeerError> {
        if handed == 0 {
            return Ok(());
        }
        let began = Instant::now();
        let TurnReply { mut delivered, handed_until, .. } = self.query(link).await?;
        let parts = &self.replica.counters.replication_parts_received;
        let mut progress = (delivered, parts.get());
        let mut progressed_at = began;
        while delivered.ok_or(PeerError::Disconnected)? < handed_until {
            // A link that stalls may keep opening new channels instead of ending.
            let latest = (delivered, parts.get());
            if latest != progress {
                progress = latest;
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() >= ARRIVAL_STALL {
                return Err(PeerError::Timeout);
            }
            sleep(pause_since(began)).await;
            delivered = self.query(link).await?.delivered;
        }
        Ok(())
    }

    pub(super) async fn query(&self, link: &Peer) -> Result<TurnReply, PeerError> {
        let query = TurnQuery { is_large: self.is_large(), is_copying: self.is_copying() };
        query.send(link, SYNC_STALL_TIMEOUT).await
    }

    /// Returns a number that rises while peers are being filled, also by other nodes.
    pub(crate) fn peer_copy_reports(&self) -> u64 {
        self.turns.peer_copy_reports.get()
    }

    pub(super) fn is_large(&self) -> bool {
        self.replica.store.memory_use().used_bytes >= LARGE_BYTES
    }
}

impl Serve<TurnQuery> for SyncService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, query: TurnQuery) -> Result<TurnReply, RequestRefused> {
        let link = self.peers.sender(from).map_err(unavailable)?;
        self.turns.peer_copy_reports.add(query.is_copying.into());
        let fanout = &self.replica.fanout;
        // The asker knows its own backlog better, and so gets the first turn after it.
        let has_others = self.gate().receives_backlog_besides(actor_of(&link), Instant::now());
        let undelivered = fanout.undelivered(&from.node);
        let repairs_overflow =
            self.is_repairing_overflow(&from.node) || fanout.has_drained(&from.node) && !has_others;
        Ok(TurnReply {
            is_large: self.is_large(),
            has_backlog: self.backlog_age(&link).is_some() || has_others,
            sends_backlog: self.backlog_age(&link).is_some() || repairs_overflow,
            overlaps_fill: query.is_large && self.overlaps_fill(&link),
            delivered: undelivered.as_ref().map(|offsets| offsets.start),
            handed_until: fanout.handed_until(&from.node),
            logged: undelivered.map(|offsets| offsets.end),
        })
    }
}
