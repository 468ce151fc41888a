//! Makes sessions wait for the [gates](super::gate) of both nodes. Sessions with version 4 peers never wait.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rumour_crdt::ActorId;
use rumour_crdt::reconcile::Position;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::gate::{BACKLOG_LAG, BACKLOG_PATIENCE, SessionFacts, SessionGate};
use super::sending::STEP_TIMEOUT;
use super::{SyncService, Thoroughness};
use crate::base::counters::Counter;
use crate::peers::{PeerError, Rpc, Serve, VERSION_5, actor_of, unavailable};
use crate::services::reads::is_transferring;

/// The reason why a session ends that should have waited.
pub(super) const DEFERRED: &str = "a log or a copy is delivering the differences";
/// Less data than this is cheaper to receive twice than to wait for.
const LARGE_BYTES: u64 = 256 * 1024;
/// The round-trip time from which a peer counts as being in another region.
const FAR: Duration = Duration::from_millis(30);
/// How long a fill waits for a member of its own zone to connect.
const CONNECT_PATIENCE: Duration = Duration::from_secs(1);
/// The bounds of the pause between two queries, which grows with the wait.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A backlog that ends sooner than this is not announced.
const NOTICE_DELAY: Duration = Duration::from_millis(100);
/// How long a node that has returned waits for writers to reconnect and announce their backlogs.
const NOTICE_PATIENCE: Duration = Duration::from_secs(2);
/// How long a fill waits for the keys that writers are sending. Its own source may be much faster.
const REQUESTED_PATIENCE: Duration = Duration::from_secs(30);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a session's large keys may make no progress. One may wait for another peer's copy, and then be decoded.
const ARRIVAL_STALL: Duration = Duration::from_secs(300);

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
    has_backlog: bool,
    /// Whether the log for the asker has a backlog, or an overflow that the replier will repair.
    sends_backlog: bool,
    overlaps_fill: bool,
    /// The offset that the log for the asker has delivered, if it is linked.
    delivered: Option<u64>,
    /// The offset at which the asker has the large keys of its sessions.
    handed_until: u64,
    /// The end of the log for the asker, if it is linked.
    logged: Option<u64>,
}

impl Rpc for TurnQuery {
    const KIND: u8 = 155;
    const SINCE: u16 = VERSION_5;
    const NEEDS_DATA: bool = true;
    type Reply = TurnReply;
}

/// Says whether the sender's log has a backlog for the receiver, which no other peer should send too.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BacklogNotice(bool);

impl Rpc for BacklogNotice {
    const KIND: u8 = 156;
    const SINCE: u16 = VERSION_5;
    type Reply = ();
}

/// The gate and the sessions that use it. No other lock is taken under its locks.
#[derive(Default)]
pub(super) struct Turns {
    gate: Mutex<SessionGate>,
    /// The peers with which a session waits for its turn or has it.
    requested: Mutex<BTreeSet<ActorId>>,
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
fn is_far(link: &Peer) -> bool {
    link.min_rtt() >= FAR
}

fn pause_since(began: Instant) -> Duration {
    (began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)
}

impl SyncService {
    /// Like [`request_sync`](Self::request_sync), for work that must not wait for a backlog.
    pub(crate) fn request_urgent_sync(&self, peer: &NodeId) {
        self.turns.gate.lock().handle_urgent_request(Instant::now());
        self.request_sync(peer);
    }

    /// Like [`sync_with`](Self::sync_with), but lets logs and copies deliver first.
    pub(crate) async fn sync_in_turn(self: &Arc<Self>, peer: &NodeId, care: Thoroughness) -> bool {
        let Some(link) = self.peers.by_name(peer).filter(TurnQuery::is_supported_by) else {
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

    /// Waits until a session over `link` would repeat no backlog, or until `may_wait` returns false.
    pub(crate) async fn await_backlogs(&self, link: &Peer, may_wait: impl Fn() -> bool) {
        if !self.facts(link).may_await_backlogs() {
            return;
        }
        let began = Instant::now();
        let mut until = began + NOTICE_PATIENCE;
        while Instant::now() < until && link.is_open() && may_wait() {
            let facts = self.facts(link);
            if began.elapsed() < BACKLOG_PATIENCE
                && self.turns.gate.lock().has_backlog(&facts, Instant::now())
            {
                until = Instant::now() + NOTICE_PATIENCE;
            }
            sleep(PAUSE_MIN).await;
        }
    }

    /// Waits while the peer's own log has a backlog for this node. A session would share the link with it, and could
    /// not overtake its units.
    pub(crate) async fn await_log_of(&self, link: &Peer) {
        let began = Instant::now();
        while self.facts(link).may_await_peer_log()
            && began.elapsed() < BACKLOG_PATIENCE
            && self.query(link).await.is_ok_and(|reply| reply.sends_backlog)
        {
            sleep(pause_since(began)).await;
        }
    }

    /// Returns whether a backlog is on its way to or from a peer.
    pub(crate) async fn is_peer_behind(&self, link: &Peer) -> bool {
        self.facts(link).may_leave_to_logs() && self.query(link).await.is_ok_and(|reply| reply.has_backlog)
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
                self.turns.gate.lock().end_copy(actor_of(link), false, Instant::now());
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
                self.turns.gate.lock().begin_copy(actor_of(link), Instant::now());
                return Some(Turn::Copy);
            }
            if reply.is_large {
                // A copy ignores the peer's own fill, or two nodes would wait for each other.
                let nearer = self.nearer_than(link, age < CONNECT_PATIENCE);
                self.request_copy(&nearer);
                let has_begun =
                    self.turns.gate.lock().try_begin_copy(actor_of(link), &nearer, Instant::now());
                return has_begun.then_some(Turn::Copy);
            }
            self.turns.gate.lock().pass_over(actor_of(link));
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
            let is_urgent = self.turns.gate.lock().is_urgent(&facts, Instant::now());
            let may_wait = is_first && !is_urgent && began.elapsed() < 2 * BACKLOG_LAG;
            if !is_arriving || !may_wait {
                return Ok(());
            }
            sleep(pause_since(began)).await;
            reply = self.query(link).await?;
        }
        Err(PeerError::Protocol(DEFERRED))
    }

    fn must_wait(&self, link: &Peer, reply: &TurnReply) -> bool {
        let overlaps_fill = reply.overlaps_fill || reply.is_large && self.overlaps_fill(link);
        let facts = self.facts(link);
        overlaps_fill || self.turns.gate.lock().must_await_backlog(&facts, reply.has_backlog, Instant::now())
    }

    /// Collects the inputs of the gate's decisions. Takes other locks, so call it before locking the gate.
    pub(super) fn facts(&self, link: &Peer) -> SessionFacts {
        let is_moving = {
            let cluster = self.replica.cluster.lock();
            !cluster.has_caught_up() || cluster.is_handing_over()
        };
        SessionFacts {
            peer: actor_of(link),
            takes_turns: TurnQuery::is_supported_by(link) && self.is_large(),
            is_far: is_far(link),
            is_moving,
            is_serving: self.replica.phase.is_serving(),
            has_evicted_keys: self.replica.store.has_evicted_keys(),
            lacks_unlogged: self.replica.fanout.lacks_unlogged(link.node()),
            undelivered: self.replica.fanout.undelivered(link.node()),
        }
    }

    async fn copy_from(self: &Arc<Self>, link: &Peer, care: Thoroughness) -> Result<(), PeerError> {
        let copy = async {
            let ended = self.try_session(link.node(), care, None).await;
            // A failed session may have handed over keys, which the next copy would request again.
            let unreported = u64::from(!self.replica.store.has_evicted_keys());
            self.await_arrival(link, ended.as_ref().map_or(unreported, |report| report.handed)).await?;
            ended.map(drop)
        };
        let watch = async {
            while link.is_open() {
                sleep(PAUSE_MAX).await;
                if self.query(link).await.is_ok() {
                    self.turns.gate.lock().handle_answer(actor_of(link), Instant::now());
                }
            }
        };
        tokio::select! {
            biased;
            ended = copy => ended,
            () = watch => Err(PeerError::Disconnected),
        }
    }

    /// Waits until the peer's log has delivered the large keys of a session, if that has `handed` over any.
    pub(super) async fn await_arrival(&self, link: &Peer, handed: u64) -> Result<(), PeerError> {
        if handed == 0 || !TurnQuery::is_supported_by(link) {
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

    async fn query(&self, link: &Peer) -> Result<TurnReply, PeerError> {
        let query = TurnQuery { is_large: self.is_large(), is_copying: self.is_copying() };
        query.send(link, STEP_TIMEOUT).await
    }

    /// Returns whether this node's fill makes progress.
    pub(crate) fn is_copying(&self) -> bool {
        self.turns.gate.lock().is_copying(Instant::now())
    }

    pub(super) fn is_copying_from(&self, link: &Peer) -> bool {
        self.turns.gate.lock().is_copying_from(actor_of(link))
    }

    /// Waits while a key that was requested from its writer `is_behind`, and a log may still be delivering it.
    pub(super) async fn await_requested(&self, at: Position, began: Instant, is_behind: impl Fn() -> bool) {
        while self.replica.handed.requested_at(at).is_some() && is_behind() {
            let has_backlog = self.turns.gate.lock().receives_backlog(Instant::now());
            let patience = if has_backlog { REQUESTED_PATIENCE } else { NOTICE_PATIENCE };
            if began.elapsed() >= patience {
                return self.replica.handed.forget_requested(at);
            }
            sleep(pause_since(began)).await;
        }
    }

    /// Returns a number that rises while peers are being filled, also by other nodes.
    pub(crate) fn peer_copy_reports(&self) -> u64 {
        self.turns.peer_copy_reports.get()
    }

    fn is_large(&self) -> bool {
        self.replica.store.memory_use().used_bytes >= LARGE_BYTES
    }

    /// Returns `None` unless this node is being filled.
    fn fill_age(&self) -> Option<Duration> {
        let slot_changes = self.replica.slot_changes();
        self.replica.is_filling().then(|| self.turns.gate.lock().follow_fill(slot_changes, Instant::now()))
    }

    fn overlaps_fill(&self, link: &Peer) -> bool {
        if self.fill_age().is_none() || self.facts(link).copies_in_parallel() {
            return false;
        }
        self.request_copy(&[actor_of(link)]);
        self.turns.gate.lock().overlaps_fill(actor_of(link), Instant::now())
    }

    /// Requests sessions with those `sources` that the fill still expects.
    fn request_copy(&self, sources: &[ActorId]) {
        for source in sources {
            let is_expected = self.turns.gate.lock().expects_copy_from(*source, Instant::now());
            let is_due = is_expected && !self.turns.requested.lock().contains(source);
            if is_due && let Some(link) = self.peers.by_incarnation(source.get()) {
                self.request_sync(link.node());
            }
        }
    }

    /// Returns the members that are better sources than `link`: by their zone first, then by their round trip.
    fn nearer_than(&self, link: &Peer, includes_unconnected: bool) -> Vec<ActorId> {
        let peers = self.peers.connected();
        let me = &self.peers.me.node;
        let cluster = self.replica.cluster.lock();
        let Some(configuration) = cluster.configuration() else { return Vec::new() };
        let zone_of = |node| cluster.share(node).map(|share| &share.zone);
        let distance = (zone_of(link.node()) != zone_of(me), is_far(link));
        let others = configuration.members().iter().filter(|it| it.node != *me && it.node != *link.node());
        let nearer = others.filter(|member| {
            let peer = peers.iter().find(|peer| peer.info().incarnation == member.incarnation);
            peer.map_or(includes_unconnected, TurnQuery::is_supported_by)
                && (Some(&member.zone) != zone_of(me), peer.is_some_and(is_far)) < distance
        });
        nearer.map(|member| ActorId::new(member.incarnation)).collect()
    }

    /// Returns whether a session is sending what the log has dropped. One that waits does not count, or two writers
    /// would wait for each other.
    fn is_repairing_overflow(&self, peer: &NodeId) -> bool {
        self.replica.fanout.overflowed(peer) && self.is_syncing(peer) && self.is_large()
    }

    fn backlog_age(&self, link: &Peer) -> Option<Duration> {
        let undelivered = self.replica.fanout.undelivered(link.node())?;
        self.turns.gate.lock().sample_log(actor_of(link), &undelivered, Instant::now())
    }

    /// Handles a new connection, which may be the first after a partition.
    pub(crate) fn handle_connected(&self) {
        self.turns.gate.lock().handle_connection(Instant::now());
        self.expect_returns();
    }

    fn expect_returns(&self) {
        let mut members = self.replica.cluster.lock().other_members();
        members.retain(|(member, is_dead)| !is_dead && self.peers.by_incarnation(*member).is_none());
        if !members.is_empty() && self.is_large() {
            let absent = Vec::from_iter(members.iter().map(|(member, _)| ActorId::new(*member)));
            self.turns.gate.lock().expect_returns(&absent, Instant::now());
        }
    }

    /// Notifies the peers for which this node has a backlog, or had one when they were `notified`. Returns the former.
    /// Must be called twice a second.
    pub(crate) fn announce_backlogs(&self, notified: &BTreeSet<ActorId>) -> BTreeSet<ActorId> {
        let peers = self.peers.met();
        let is_large = self.is_large();
        self.turns.gate.lock().tick(&peers.iter().map(actor_of).collect(), is_large, Instant::now());
        self.expect_returns();
        let mut behind = BTreeSet::new();
        for peer in peers.into_iter().filter(BacklogNotice::is_supported_by) {
            let has_backlog =
                self.backlog_age(&peer) >= Some(NOTICE_DELAY) || self.is_repairing_overflow(peer.node());
            if has_backlog {
                behind.insert(actor_of(&peer));
            }
            // The repair of an overflow follows the backlog. The last notice stays valid until that has begun.
            let has_more = is_large && self.replica.fanout.lacks_unlogged(peer.node());
            if has_backlog || notified.contains(&actor_of(&peer)) && !has_more {
                self.peers.spawn(async move {
                    let _ = BacklogNotice(has_backlog).send(&peer, NOTICE_TIMEOUT).await;
                });
            }
        }
        behind
    }
}

impl Serve<TurnQuery> for SyncService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, query: TurnQuery) -> Result<TurnReply, RequestRefused> {
        let link = self.peers.sender(from).map_err(unavailable)?;
        self.turns.peer_copy_reports.add(query.is_copying.into());
        let fanout = &self.replica.fanout;
        // The asker knows its own backlog better, and so gets the first turn after it.
        let has_others = self.turns.gate.lock().receives_backlog_besides(actor_of(&link), Instant::now());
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

impl Serve<BacklogNotice> for SyncService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, notice: BacklogNotice) -> Result<(), RequestRefused> {
        self.turns.gate.lock().handle_notice(ActorId::new(from.incarnation), notice.0, Instant::now());
        Ok(())
    }
}
