//! Announces the backlogs of this node's logs, and lets a new primary wait for those of its peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::ActorId;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::SyncService;
use super::gate::{BACKLOG_PATIENCE, BACKLOG_WAIT_LIMIT};
use super::turns::{PAUSE_MIN, pause_since};
use crate::base::timeouts::{REPLY_TIMEOUT, SLOW_REPLY_TIMEOUT};
use crate::protocols::peers::{Rpc, Serve, VERSION_6, actor_of};

/// A backlog that ends sooner than this is not announced.
const NOTICE_DELAY: Duration = Duration::from_millis(100);
/// How long a node that has returned waits for writers to reconnect and announce their backlogs.
pub(super) const NOTICE_PATIENCE: Duration = REPLY_TIMEOUT;

/// Says whether the sender's log has a backlog for the receiver, which no other peer should send too.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BacklogNotice(bool);

impl Rpc for BacklogNotice {
    const KIND: u8 = 156;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

impl SyncService {
    /// Waits until a session over `link` would repeat no backlog, or until `may_wait` returns false.
    pub(crate) async fn await_backlogs(&self, link: &Peer, may_wait: impl Fn() -> bool) {
        if !self.facts(link).may_await_backlogs() {
            return;
        }
        let began = Instant::now();
        let mut until = began + NOTICE_PATIENCE;
        while Instant::now() < until && link.is_open() && may_wait() {
            let facts = self.facts(link);
            if began.elapsed() < BACKLOG_WAIT_LIMIT && self.gate().has_backlog(&facts, Instant::now()) {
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
            && began.elapsed() < BACKLOG_WAIT_LIMIT
            && self.query(link).await.is_ok_and(|reply| reply.sends_backlog)
        {
            sleep(pause_since(began)).await;
        }
    }

    /// Returns whether a backlog is on its way to or from a peer.
    pub(crate) async fn is_peer_behind(&self, link: &Peer) -> bool {
        // The peer's reply leaves out this node's own backlog.
        self.facts(link).may_leave_to_logs()
            && (self.backlog_age(link).is_some()
                || self.query(link).await.is_ok_and(|reply| reply.has_backlog))
    }

    /// Returns whether a session is sending what the log has dropped. One that waits does not count, or two writers
    /// would wait for each other. Nor does a long one, because its remaining size is unknown.
    pub(super) fn is_repairing_overflow(&self, peer: &NodeId) -> bool {
        self.replica.fanout.overflowed(peer)
            && self.session_age(peer).is_some_and(|age| age < BACKLOG_PATIENCE)
            && self.is_large()
    }

    pub(super) fn backlog_age(&self, link: &Peer) -> Option<Duration> {
        let undelivered = self.replica.fanout.undelivered(link.node())?;
        self.gate().sample_log(actor_of(link), &undelivered, Instant::now())
    }

    /// Handles a new connection, which may be the first after a partition.
    pub(crate) fn handle_connected(&self) {
        self.gate().handle_connection(Instant::now());
        self.expect_returns();
    }

    fn expect_returns(&self) {
        let absent = self.absent_members();
        if !absent.is_empty() && self.is_large() {
            self.gate().expect_returns(&absent, Instant::now());
        }
    }

    /// Returns the members that are neither connected nor known to be dead.
    pub(super) fn absent_members(&self) -> Vec<ActorId> {
        let mut members = self.replica.cluster.lock().other_members();
        members.retain(|(member, is_dead)| !is_dead && self.peers.by_incarnation(*member).is_none());
        members.into_iter().map(|(member, _)| ActorId::new(member)).collect()
    }

    /// Notifies the peers for which this node has a backlog, or had one when they were `notified`. Returns the former.
    /// Must be called twice a second.
    pub(crate) fn announce_backlogs(&self, notified: &BTreeSet<ActorId>) -> BTreeSet<ActorId> {
        let peers = self.peers.met();
        let is_large = self.is_large();
        self.gate().tick(&peers.iter().map(actor_of).collect(), is_large, Instant::now());
        self.expect_returns();
        let mut behind = BTreeSet::new();
        for peer in peers {
            let has_backlog =
                self.backlog_age(&peer) >= Some(NOTICE_DELAY) || self.is_repairing_overflow(peer.node());
            if has_backlog {
                behind.insert(actor_of(&peer));
            }
            // The repair of an overflow follows the backlog. The last notice stays valid until that has begun.
            let has_more = is_large && self.replica.fanout.lacks_unlogged(peer.node());
            if has_backlog || notified.contains(&actor_of(&peer)) && !has_more {
                self.peers.spawn(async move {
                    let _ = BacklogNotice(has_backlog).send(&peer, SLOW_REPLY_TIMEOUT).await;
                });
            }
        }
        behind
    }
}

impl Serve<BacklogNotice> for SyncService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, notice: BacklogNotice) -> Result<(), RequestRefused> {
        self.gate().handle_notice(ActorId::new(from.incarnation), notice.0, Instant::now());
        Ok(())
    }
}
