//! Keeps the choice of a primary true as time passes: probes the primary, renews its lease, and releases its slots.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumour_transport::{NodeId, Peer, PeerInfo, RequestError, RequestRefused};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::election::{TERM_LIMIT, TICK};
use super::primaries::Heartbeat;
use super::{MoveError, RoutingService};
use crate::base::timeouts::LAG_LIMIT;
use crate::cluster::configuration::Voters;
use crate::protocols::peers::{PeerError, Probe, Rpc, Serve, VERSION_6};
use crate::replica::clock::PAUSE_MS;

/// The pause between two probes of one member. A tick may add to it.
const PROBE_PAUSE: Duration = Duration::from_millis(400);
/// A member gets a heartbeat in each period of this length, even if earlier ones are unanswered. A lease must outlast
/// a period, a tick and a round trip.
const BEAT_PERIOD_MS: u64 = 250;
/// How long a member may leave a probe or a heartbeat unanswered. A pause this long is noticed by the paused node.
const BEAT_TIMEOUT: Duration = LAG_LIMIT.saturating_add(Duration::from_millis(PAUSE_MS));

/// One node's knowledge of the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PrimaryView {
    /// The primary of all keys, or `None` during a handover and if each slot has its own.
    pub(crate) primary: Option<NodeId>,
    pub(crate) has_one_primary: bool,
    /// Whether the node needs a majority, and has had no primary for so long that its clients should leave.
    pub(crate) is_cut_off: bool,
}

impl Rpc for Heartbeat {
    const KIND: u8 = 82;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

impl RoutingService {
    /// Follows the primary. The cluster chooses and watches one from now on, even if it routes nothing.
    pub(crate) fn watch_primary(self: &Arc<Self>) -> watch::Receiver<PrimaryView> {
        self.need_primary();
        self.publish_view();
        self.view.subscribe()
    }

    /// Returns whether this node is connected to a majority of the members.
    pub(crate) fn has_majority(&self) -> bool {
        self.form_majority(&self.peers.met())
    }

    /// Returns whether these peers form a majority with this node.
    pub(super) fn form_majority(&self, peers: &[Peer]) -> bool {
        let voters = self.peers.replica.cluster.lock().voters();
        voters.is_majority(|voter| {
            voter == self.peers.me.incarnation || peers.iter().any(|peer| peer.info().incarnation == voter)
        })
    }

    /// Returns whether `Partition::Majority` is in force.
    pub(crate) fn needs_majority(&self) -> bool {
        self.state.read().primaries.needs_majority()
    }

    /// Returns whether routed commands should be refused at once.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.state.read().primaries.is_cut_off()
    }

    /// Returns whether this node reaches the primary of a slot only through another member.
    pub(crate) fn needs_relay(&self, slot: u16) -> bool {
        self.state.read().primaries.needs_relay(slot)
    }

    /// Begins to hand the role of the primary to the next member by name that is ready for it.
    pub(crate) async fn move_primary(self: &Arc<Self>) -> Result<(), MoveError> {
        self.need_primary();
        self.refresh();
        self.update(super::Primaries::handle_move)?;
        self.wake.notify_one();
        self.changed.notify_waiters();
        // The caller may ask another member next. The election task informs those that take longer.
        let _ = timeout(TICK, self.announce()).await;
        Ok(())
    }

    /// Returns the slow members of a cluster that needs a majority. They may include this node.
    pub(crate) fn slow_members(&self) -> Vec<NodeId> {
        self.state.read().primaries.slow_members()
    }

    /// Returns the round trip within which a majority answers, or all connected members if they are too few.
    pub(super) fn majority_round_trip(&self) -> Duration {
        Duration::from_micros(self.majority_round_trip_us.load(Relaxed))
    }

    /// Uses the transport's estimates, which rise with the load.
    pub(super) fn update_majority_round_trip(&self, connected: &[Peer], voters: &Voters) {
        let members = connected.iter().filter(|peer| voters.members.contains(&peer.info().incarnation));
        let mut round_trips = Vec::from_iter(members.map(Peer::rtt));
        if voters.members.contains(&self.peers.me.incarnation) {
            round_trips.push(Duration::ZERO);
        }
        round_trips.sort_unstable();
        round_trips.truncate(voters.members.len() / 2 + 1);
        let round_trip = round_trips.pop().unwrap_or_default();
        self.majority_round_trip_us.store(round_trip.as_micros() as u64, Relaxed);
    }

    /// Runs the timers. Unlike the election task, this one never waits for a member.
    pub(super) async fn keep_time(self: Arc<Self>) {
        loop {
            if self.state.read().primaries.is_needed() {
                self.first_election.get_or_init(Instant::now);
                self.refresh();
                self.start_release();
                self.start_reign();
                self.start_probes();
                self.start_heartbeats();
                self.publish_view();
            }
            let _ = timeout(TICK, self.changed.notified()).await;
        }
    }

    fn publish_view(&self) {
        let primaries = &self.state.read().primaries;
        let view = PrimaryView {
            primary: primaries.primary_of_all().cloned(),
            has_one_primary: primaries.has_one_primary(),
            is_cut_off: primaries.is_cut_off(),
        };
        self.view.send_if_modified(|published| std::mem::replace(published, view) != *published);
    }

    fn start_probes(self: &Arc<Self>) {
        let mut due = Vec::new();
        {
            let state = self.state.read();
            let watched = state.primaries.watched();
            for peer in state.connected.iter() {
                let is_watched = watched.contains(&peer.node());
                if is_watched || state.primaries.measures(peer.info().incarnation) {
                    due.push((peer.clone(), is_watched));
                }
            }
        }
        for (peer, is_watched) in due {
            let incarnation = peer.info().incarnation;
            self.probes.spawn(&self.peers, incarnation, self.clone().probe(peer, is_watched));
        }
    }

    async fn probe(self: Arc<Self>, peer: Peer, is_watched: bool) {
        let sent_ms = self.peers.replica.clock.steady_ms();
        let reply = if is_watched {
            ask_or_close(&peer, Probe).await
        } else {
            Probe.send(&peer, BEAT_TIMEOUT).await.ok()
        };
        if reply.is_some() {
            self.update(|primaries| primaries.handle_probe_reply(peer.info().incarnation, sent_ms));
        }
        sleep(PROBE_PAUSE).await;
    }

    fn start_heartbeats(self: &Arc<Self>) {
        let clock = &self.peers.replica.clock;
        let Some(heartbeat) = self.update(|primaries| primaries.poll_heartbeat(clock.now_ms())) else {
            return;
        };
        let peers = self.state.read().connected.clone();
        let period = clock.steady_ms() / BEAT_PERIOD_MS;
        let next = Instant::now() + Duration::from_millis(BEAT_PERIOD_MS);
        for peer in peers.iter() {
            let service = self.clone();
            let incarnation = peer.info().incarnation;
            let peer = peer.clone();
            self.heartbeats.spawn(&self.peers, (incarnation, period), async move {
                if ask_or_close(&peer, heartbeat).await == Some(true) {
                    service.update(|primaries| primaries.handle_grant(incarnation, &heartbeat));
                }
                // A successor asks at every tick, because the members' earlier grants may end at any moment.
                let has_lease = service.state.read().primaries.tenure.has_lease();
                if has_lease {
                    sleep_until(next).await;
                }
            });
        }
    }

    fn start_release(self: &Arc<Self>) {
        if !self.state.read().primaries.releasing().is_empty() {
            self.releases.spawn(&self.peers, (), self.clone().release());
        }
    }

    /// Lets go of the slots that this node has ceased to lead, once the members have its last writes.
    async fn release(self: Arc<Self>) {
        let slots = self.state.read().primaries.releasing().clone();
        let deadline = Instant::now() + TERM_LIMIT;
        if slots.is_empty()
            || !self.end_term(deadline).await
            || timeout_at(deadline, self.peers.replica.await_logged()).await.is_err()
        {
            return;
        }
        let mandate = {
            let primaries = &self.state.read().primaries;
            (!primaries.needs_majority() || primaries.tenure.has_lease()).then(|| primaries.tenure.mandate())
        };
        let is_replicated = match mandate {
            Some(mandate) => self.confirm(mandate).await,
            None => false,
        };
        self.update(|primaries| primaries.finish_release(&slots, is_replicated));
        self.wake.notify_one();
    }
}

/// Sends a request, and closes the connection if the member is silent.
async fn ask_or_close<R: Rpc>(peer: &Peer, request: R) -> Option<R::Reply> {
    let reply = request.send(peer, BEAT_TIMEOUT).await;
    if matches!(reply, Err(PeerError::Request(RequestError::Timeout { .. }))) && peer.is_open() {
        tracing::warn!(peer = %peer.node(), "a member is silent: routing continues without it");
        peer.close("it is silent");
    }
    reply.ok()
}

impl Serve<Heartbeat> for RoutingService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, heartbeat: Heartbeat) -> Result<bool, RequestRefused> {
        self.need_primary();
        // A grant must not rest on a configuration that this node knows to be outdated.
        self.refresh();
        Ok(self.update(|primaries| primaries.handle_heartbeat(from.incarnation, &heartbeat)))
    }
}
