//! Exchanges candidacies and claims with the members, and hands slots over.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestError, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::primaries::{Candidacy, Connection, Surroundings};
use super::{RoutingService, SILENCE_LIMIT, poll_until};
use crate::cluster::slot_set::SlotSet;
use crate::peers::{PeerError, Rpc, Serve, VERSION_3, unavailable};
use crate::replica::outbox::AckTracker;
use crate::services::sync::Thoroughness;

/// The interval at which the surroundings are read, and a failed round is repeated.
const TICK: Duration = Duration::from_millis(100);
/// How long a member delays its answer for a handover. It is below the limit for silence.
const HANDOVER_LIMIT: Duration = Duration::from_secs(2);
/// Extra time beyond `HANDOVER_LIMIT`, so that the writes of a command that ends late still reach the claimant.
const DRAIN_RESERVE: Duration = Duration::from_millis(400);
/// How long a stopping node waits for its running commands. It exceeds the time limit of a script.
const TERM_LIMIT: Duration = Duration::from_secs(6);

/// A node's candidacy. The reply is the recipient's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    clock: Hlc,
    flushed: Stamp,
    candidacy: Candidacy,
    /// Whether the sender claims slots. The recipient then delivers its queued writes before it replies.
    is_claim: bool,
}

impl Rpc for Announcement {
    const KIND: u8 = 39;
    const SINCE: u16 = VERSION_3;
    type Reply = Self;
}

fn connection_of(peer: &Peer) -> Connection {
    (peer.info().incarnation, peer.since())
}

impl RoutingService {
    /// Starts taking part in the election, unless the node already does.
    pub(super) fn activate(self: &Arc<Self>) {
        if !self.is_active.load(SeqCst) {
            let _refreshing = self.refreshing.lock();
            self.peers.replica.store.count_unqueued_changes();
            self.apply_surroundings();
            if !self.is_active.swap(true, SeqCst) {
                self.peers.spawn(self.clone().run());
            }
        }
    }

    /// Reacts to a member that has connected or disconnected.
    pub(crate) fn handle_members_changed(&self) {
        if self.is_active.load(SeqCst) {
            self.refresh();
            self.wake.notify_one();
        }
    }

    /// Returns whether any node has routed a command since this one joined.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    /// Hands this node's slots to the next candidates, before it stops.
    pub(crate) async fn resign(&self) {
        self.has_resigned.store(true, SeqCst);
        if self.is_active.load(SeqCst) {
            self.refresh();
            self.announce(false).await;
            self.end_term(Instant::now() + TERM_LIMIT).await;
        }
    }

    /// Waits for the replies to the jobs that this node has routed, before it closes its connections.
    #[cfg(feature = "redis")]
    pub(crate) async fn await_routed(&self) {
        let peers = self.state.read().connected.clone();
        poll_until(Instant::now() + HANDOVER_LIMIT, || !peers.iter().any(|peer| self.links.awaits(peer)))
            .await;
    }

    fn refresh(&self) {
        let _refreshing = self.refreshing.lock();
        self.apply_surroundings();
    }

    fn apply_surroundings(&self) {
        let (replica, peers) = (&self.peers.replica, self.peers.met());
        let is_eligible =
            !self.has_resigned.load(SeqCst) && replica.phase.is_serving() && replica.clock.check().is_ok();
        let eligible = if is_eligible { replica.slot_state.lock().serves.clone() } else { SlotSet::none() };
        let owners = replica.cluster.lock().owners().cloned();
        let connected = peers.iter().map(|peer| (peer.node().clone(), connection_of(peer))).collect();
        let surroundings = Surroundings { connected, owners, eligible, writes: self.writes.load(Relaxed) };
        self.retain_lagging(&peers);
        let mut state = self.state.write();
        state.connected = peers.into();
        if state.primaries.handle_surroundings(surroundings, Instant::now()) {
            self.changed.notify_waiters();
        }
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.refresh();
            self.start_sessions();
            let round = self.state.write().primaries.poll_round();
            if let Some(is_claim) = round {
                let kept = self.announce(is_claim).await;
                let is_complete = kept.is_some();
                self.state.write().primaries.finish_round(kept);
                self.changed.notify_waiters();
                // The answers may have made this node the first candidate.
                if is_complete && !is_claim {
                    continue;
                }
            }
            let _ = timeout(TICK, self.wake.notified()).await;
        }
    }

    fn start_sessions(self: &Arc<Self>) {
        let unsynced = self.state.read().primaries.unsynced();
        for (node, incarnation) in unsynced {
            let service = self.clone();
            self.sessions.spawn(&self.peers, incarnation, async move {
                if service.sync.sync_with(&node, Thoroughness::Everything).await {
                    service.state.write().primaries.handle_synced(&node);
                    service.wake.notify_one();
                }
            });
        }
    }

    /// Announces this node's candidacy to all connected members. Returns the slots that they keep, or `None`
    /// if one of them did not answer.
    async fn announce(&self, is_claim: bool) -> Option<SlotSet> {
        let peers = self.state.read().connected.clone();
        let answers = join_all(peers.iter().map(|peer| self.announce_to(peer, is_claim))).await;
        answers.into_iter().try_fold(SlotSet::none(), |kept, keeps| Some(&kept | &keeps?))
    }

    pub(super) async fn announce_to(&self, peer: &Peer, is_claim: bool) -> Option<SlotSet> {
        match self.announcement(peer, is_claim).send(peer, SILENCE_LIMIT).await {
            Ok(answer) => {
                let keeps = answer.candidacy.keeps.clone();
                self.receive(peer, answer);
                Some(keeps)
            }
            Err(PeerError::Request(RequestError::Timeout { .. })) => {
                peer.close("it did not answer during the choice of a primary");
                None
            }
            Err(error) => {
                tracing::debug!(peer = %peer.node(), %error, "a member did not accept a candidacy");
                None
            }
        }
    }

    fn announcement(&self, to: &Peer, is_claim: bool) -> Announcement {
        let (replica, candidacy) =
            (&self.peers.replica, self.state.write().primaries.candidacy_for(to.node()));
        Announcement {
            clock: replica.clock.send_time(),
            flushed: replica.store.flushed(),
            candidacy,
            is_claim,
        }
    }

    fn receive(&self, from: &Peer, Announcement { clock, flushed, candidacy, .. }: Announcement) {
        self.peers.replica.follow(clock, flushed);
        self.state.write().primaries.handle_candidacy(
            from.node(),
            connection_of(from),
            candidacy,
            Instant::now(),
        );
        self.changed.notify_waiters();
    }

    /// Waits for the commands that began under an earlier choice of primaries. Returns whether they have ended.
    async fn end_term(&self, deadline: Instant) -> bool {
        let ending = {
            let mut state = self.state.write();
            let term = Arc::downgrade(&std::mem::take(&mut state.term));
            state.ending.push(term);
            state.ending.retain(|term| term.strong_count() > 0);
            state.ending.clone()
        };
        let has_ended = || ending.iter().all(|term| term.strong_count() == 0);
        poll_until(deadline, has_ended).await;
        has_ended()
    }

    /// Waits until the claimant has everything that this node has written.
    async fn drain_to(&self, claimant: &Peer, deadline: Instant) {
        // A batch of commands gives up its term before it appends its records.
        let _ = timeout_at(deadline, self.peers.replica.await_logged()).await;
        let tracker: Option<Arc<AckTracker>> = self.peers.replica.fanout.track_queued(claimant.node());
        if let Some(tracker) = tracker
            && timeout_at(deadline, tracker.held_by(claimant.info().incarnation)).await.is_err()
        {
            tracing::warn!(peer = %claimant.node(), "a new primary takes over before it has all writes of this node");
        }
    }
}

impl Serve<Announcement> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        theirs: Announcement,
    ) -> Result<Announcement, RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        let (is_claim, deadline) = (theirs.is_claim, Instant::now() + HANDOVER_LIMIT);
        let has_resigned = theirs.candidacy.offers.is_empty();
        self.activate();
        self.refresh();
        self.receive(&peer, theirs);
        self.wake.notify_one();
        // The answer lets a stopping primary close its connections, so its replies must have arrived.
        poll_until(deadline, || !has_resigned || !self.links.awaits(&peer)).await;
        // Take the answer first: slots that this node gives up during the drain may have later writes.
        let mut answer = self.announcement(&peer, false);
        if is_claim {
            if self.end_term(deadline).await {
                self.drain_to(&peer, deadline + DRAIN_RESERVE).await;
            } else {
                // A script is still running, so the claimant must try again.
                answer.candidacy.keeps = SlotSet::all();
            }
        }
        Ok(answer)
    }
}
