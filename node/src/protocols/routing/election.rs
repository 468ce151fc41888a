//! Exchanges candidacies and claims with the members, and hands slots over.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestError, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::primaries::{Connection, Primaries, PrimaryCandidacy, Surroundings};
use super::{RoutingService, poll_until};
use crate::base::lite::is_lite;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::peers::{PeerError, unavailable};

/// The interval at which the surroundings are read, and a failed round is repeated.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// How long a member delays its answer for a handover. It is below the limit for silence.
pub(super) const HANDOVER_LIMIT: Duration = Duration::from_secs(2);
/// Extra time beyond `HANDOVER_LIMIT`, so that the writes of a command that ends late still reach the claimant.
const DRAIN_RESERVE: Duration = Duration::from_millis(400);
const _: () = assert!(HANDOVER_LIMIT.as_millis() + DRAIN_RESERVE.as_millis() < SILENCE_LIMIT.as_millis());
/// How long a stopping node waits for its running commands. It exceeds the default time limit of a script.
pub(super) const TERM_LIMIT: Duration = Duration::from_secs(6);

/// A node's candidacy. The reply is the recipient's.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    clock: Hlc,
    flushed: Stamp,
    pub(super) candidacy: PrimaryCandidacy,
}

pub(super) fn connection_of(peer: &Peer) -> Connection {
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
                self.peers.spawn(self.clone().keep_time());
                self.peers.spawn(self.clone().check_availability());
            }
        }
    }

    /// Like [`activate`](Self::activate), and makes the cluster prepare for the failure of a primary.
    #[inline]
    pub(super) fn need_primary(self: &Arc<Self>) {
        if !self.is_needed.load(SeqCst) {
            self.activate();
            self.update(Primaries::handle_need);
            self.is_needed.store(true, SeqCst);
            self.wake.notify_one();
        }
    }

    /// Reacts to a member that has connected or disconnected.
    pub(crate) fn handle_members_changed(self: &Arc<Self>) {
        // A node must notice a pause even before its first routed command.
        if self.peers.replica.route != Route::Local || self.peers.replica.partition == Partition::Majority {
            self.need_primary();
        }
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
            self.announce().await;
            self.end_term(Instant::now() + TERM_LIMIT).await;
            if self.state.read().primaries.is_needed() {
                // Without the release, the successor would wait for the members' grants to expire.
                let is_released = || self.state.read().primaries.releasing().is_empty();
                poll_until(Instant::now() + HANDOVER_LIMIT, is_released).await;
                self.announce().await;
            }
        }
    }

    /// Waits for the replies to the jobs that this node has routed, before it closes its connections.
    pub(crate) async fn await_routed(&self) {
        let peers = self.state.read().connected.clone();
        poll_until(Instant::now() + HANDOVER_LIMIT, || !peers.iter().any(|peer| self.links.awaits(peer)))
            .await;
    }

    pub(super) fn refresh(&self) {
        let _refreshing = self.refreshing.lock();
        self.apply_surroundings();
    }

    fn apply_surroundings(&self) {
        let replica = &self.peers.replica;
        let mut peers = self.peers.met();
        peers.retain(|peer| self.peers.exchanges_data_with(peer));
        let is_serving = replica.phase.is_serving();
        let is_eligible = !self.has_resigned.load(SeqCst) && is_serving && replica.clock.check().is_ok();
        let servable = if is_eligible { replica.slot_state.lock().serves.clone() } else { SlotSet::none() };
        let (owners, voters) = {
            let cluster = replica.cluster.lock();
            (cluster.owners().cloned(), cluster.voters())
        };
        let connected = peers.iter().map(|peer| (peer.node().clone(), connection_of(peer))).collect();
        self.update_majority_round_trip(&peers, &voters);
        let evicts = replica.store.has_evicted_keys();
        let writes = self.writes.load(Relaxed);
        let surroundings = Surroundings { connected, owners, voters, servable, is_serving, evicts, writes };
        self.state.write().connected = peers.into();
        if self.update(|primaries| primaries.handle_surroundings(surroundings)) {
            self.changed.notify_waiters();
        }
    }

    /// Passes the time and then an input to the election, and applies its effects on the clock.
    pub(super) fn update<R>(&self, input: impl FnOnce(&mut Primaries) -> R) -> R {
        let replica = &self.peers.replica;
        let primaries = &mut self.state.write().primaries;
        let had_lease = primaries.tenure.has_lease();
        let has_changed = primaries.handle_time(replica.clock.steady_time());
        let result = input(primaries);
        replica.clock.hold_at(primaries.tenure.lease_end_ms());
        if let Some(end_ms) = primaries.poll_deposed_stamps_end_ms() {
            // A clock that is even further ahead is faulty, and its node refuses writes.
            let _ = replica.clock.observe(Hlc::from_parts(end_ms.saturating_add(1), u16::MAX));
        }
        replica.clock.origins.set_needs_majority(primaries.needs_majority());
        if had_lease != primaries.tenure.has_lease() {
            self.reigns.handle_lease_change();
        }
        if has_changed || had_lease != primaries.tenure.has_lease() {
            self.wake.notify_one();
            self.changed.notify_waiters();
        }
        result
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.refresh();
            self.start_sessions();
            self.receipts.expire();
            if let Some(is_claim) = self.update(Primaries::poll_round) {
                let kept = self.announce_round(is_claim).await;
                let is_complete = kept.is_some();
                let replica = &self.peers.replica;
                // The takeover is recorded under the lock, so that no command precedes it.
                self.update(|primaries| {
                    let taken = primaries.finish_round(kept);
                    self.receipts.handle_takeover(replica.incarnation, replica.clock.send_time(), taken);
                });
                self.changed.notify_waiters();
                // The answers may have made this node the first candidate.
                if is_complete && !is_claim {
                    continue;
                }
                self.start_sessions();
            }
            let _ = timeout(TICK, self.wake.notified()).await;
        }
    }

    fn start_sessions(self: &Arc<Self>) {
        let due = self.state.read().primaries.due_sessions();
        for session in due {
            let service = self.clone();
            self.sessions.spawn(&self.peers, session.incarnation, async move {
                let Some(link) = service.peers.by_name(&session.node) else { return };
                let may_wait = || service.state.read().primaries.may_defer_sync();
                service.sync.await_backlogs(&link, may_wait).await;
                // A new connection has its own backlog, for which the next attempt waits.
                if link.is_open() && service.catch_up_with(&session.node).await {
                    service.update(|primaries| primaries.handle_synced(&session));
                    service.wake.notify_one();
                }
            });
        }
    }

    /// Announces this node's candidacy, and waits for all connected peers.
    pub(super) async fn announce(&self) {
        let peers = self.state.read().connected.clone();
        join_all(peers.iter().map(|peer| self.peers.unless_silent(peer, self.announce_to(peer, false))))
            .await;
    }

    /// Announces this node's candidacy to all connected members. Returns the slots that they keep, or `None`
    /// if one of them did not answer. Lite nodes keep no slots, so they are not awaited. Neither are late members.
    async fn announce_round(self: &Arc<Self>, is_claim: bool) -> Option<SlotSet> {
        let peers = self.state.read().connected.clone();
        let answers = join_all(peers.iter().map(|peer| self.ask_for_kept(peer, is_claim))).await;
        answers.into_iter().try_fold(SlotSet::none(), |kept, keeps| Some(&kept | &keeps?))
    }

    async fn ask_for_kept(self: &Arc<Self>, peer: &Peer, is_claim: bool) -> Option<SlotSet> {
        let incarnation = peer.info().incarnation;
        if !is_lite(incarnation) {
            tokio::select! {
                biased;
                () = self.await_late(incarnation) => {}
                keeps = self.announce_to(peer, is_claim) => return keeps,
            }
        }
        // A claim would make a late member assume that the takeover includes its receipts.
        let is_claim = is_claim && is_lite(incarnation);
        let service = self.clone();
        let peer = peer.clone();
        self.peers.spawn(async move {
            if service.announce_to(&peer, is_claim).await.is_none() {
                service.update(Primaries::handle_missed_announcement);
            }
        });
        Some(SlotSet::none())
    }

    async fn await_late(&self, member: u64) {
        let is_late = || self.state.read().primaries.is_late(member);
        while !is_late() {
            sleep(TICK).await;
        }
    }

    pub(super) async fn announce_to(&self, peer: &Peer, is_claim: bool) -> Option<SlotSet> {
        let own = self.announcement(peer, is_claim);
        match own.exchange(peer).await {
            Ok(answer) => {
                let keeps = answer.candidacy.keeps.clone();
                self.receive(peer, answer);
                Some(if self.state.read().primaries.ignores(peer.node()) { SlotSet::none() } else { keeps })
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
        let replica = &self.peers.replica;
        let mut candidacy = self.update(|primaries| primaries.candidacy_for(to.node()));
        candidacy.is_claim = is_claim;
        Announcement { clock: replica.clock.send_time(), flushed: replica.shared_flush(), candidacy }
    }

    /// Returns whether the announcement is a reason for a round.
    fn receive(&self, from: &Peer, Announcement { clock, flushed, candidacy }: Announcement) -> bool {
        self.peers.replica.follow(clock, flushed);
        let is_news =
            self.update(|primaries| primaries.handle_candidacy(from.node(), connection_of(from), candidacy));
        self.changed.notify_waiters();
        is_news
    }

    /// Waits for the commands that began under an earlier choice of primaries. Returns whether they have ended.
    pub(super) async fn end_term(&self, deadline: Instant) -> bool {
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

    /// Waits until the claimant has everything that this node has queued for it. Returns whether it has.
    async fn drain_to(&self, claimant: &Peer, deadline: Instant) -> bool {
        // A batch of commands gives up its term before it appends its records.
        let _ = timeout_at(deadline, self.peers.replica.await_logged()).await;
        let Some(tracker) = self.peers.replica.fanout.track_queued(claimant.node()) else { return true };
        let lag = self.peers.replica.fanout.lag_of(claimant.node(), Instant::now()).unwrap_or_default();
        if !self.state.read().primaries.awaits_log(claimant.node(), lag) {
            return false;
        }
        let is_drained = timeout_at(deadline, tracker.held_by(claimant.info().incarnation)).await.is_ok();
        if !is_drained {
            self.update(|primaries| primaries.handle_missed_drain(claimant.node()));
        }
        is_drained
    }

    pub(super) async fn answer_announcement(
        self: &Arc<Self>,
        from: &PeerInfo,
        theirs: Announcement,
    ) -> Result<Announcement, RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        let is_claim = theirs.candidacy.is_claim;
        let deadline = Instant::now() + HANDOVER_LIMIT;
        let has_resigned = theirs.candidacy.offers.is_empty();
        self.activate();
        self.refresh();
        if is_claim {
            self.receipts.handle_takeover(from.incarnation, theirs.clock, theirs.candidacy.keeps.clone());
        }
        // Two nodes whose claims fail would otherwise wake each other without a pause.
        if self.receive(&peer, theirs) {
            self.wake.notify_one();
        }
        // The answer lets a stopping primary close its connections, so its replies must have arrived.
        poll_until(deadline, || !has_resigned || !self.links.awaits(&peer)).await;
        // Take the answer first: slots that this node gives up during the drain may have later writes.
        let mut answer = self.announcement(&peer, false);
        if is_claim {
            let has_ended = self.end_term(deadline).await;
            let is_drained = has_ended && self.drain_to(&peer, deadline + DRAIN_RESERVE).await;
            let needs_majority = self.needs_majority();
            if !has_ended || !is_drained && needs_majority {
                // A script or a transfer is still running, so the claimant must try again.
                answer.candidacy.keeps = SlotSet::all();
            } else if !needs_majority {
                let lacks_writes = !is_drained || self.peers.replica.fanout.lacks_unlogged(peer.node());
                answer.candidacy.is_undrained = lacks_writes && self.writes.load(Relaxed) > 0;
            }
        }
        Ok(answer)
    }
}
