//! Exchanges messages about the cluster configuration with peers.

mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{NodeId, Peer, PeerInfo};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Runtime;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::agreement::Request;
use crate::cluster::configuration::{ClusterState, ConfigOutcome, SlotRelease};
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{PeerError, Rpc};
use crate::replica::error::NodeError;
use crate::replica::report::events::Event;
use crate::runtime::change_detector::{ChangeDetector, LaggingPeers};
pub(crate) use requests::{AsksForAll, Spanned};

const TICK: Duration = Duration::from_millis(250);
/// Number of ticks between resending this node's cluster state to a random peer, in case an earlier message was
/// lost.
const TICKS_PER_RESEND: u64 = 20;
/// Number of ticks between enquiries about the `replicas` setting of members that have not answered.
const TICKS_PER_ENQUIRY: u64 = 4;
/// How long a node of another cluster stays connected.
const FAREWELL: Duration = Duration::from_secs(1);

/// The reason for rejecting a peer from another cluster. Both nodes log it.
const FOREIGN: &str = "it belongs to a separately founded cluster: the first node of each cluster was \
    started without seeds; to make one cluster, restart the nodes of one with seeds in the other, \
    which discards the keys that those nodes hold";

impl Runtime {
    pub(super) async fn configuration_loop(self: Arc<Self>) {
        self.snapshots.start_decided().await;
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut change_detector = ChangeDetector::default();
        let mut queues = LaggingPeers::default();
        let mut informed = Vec::new();
        for ticks in 0_u64.. {
            tokio::select! {
            biased;
            _ = tick.tick() => {}
            () = self.services.locks.amended.notified() => {}
            }
            let alive = {
                let view = self.peers.view.lock();
                let alive = view.peers().filter(|member| member.state != MemberState::Down);
                alive.map(|member| member.incarnation).collect()
            };
            let now = Instant::now();
            let now_ms = self.replica.clock.wall_ms();
            let (requests, outcome) = {
                let has_old_peers = self.peers.has_version_6();
                let mut rng = self.peers.rng.lock();
                let mut cluster = self.replica.cluster.lock();
                cluster.has_old_peers = has_old_peers;
                cluster.tick(&alive, now, now_ms, &mut *rng)
            };
            self.handle_configuration(outcome);
            self.propose(requests);
            self.campaign();
            self.catch_up();
            self.fill();
            self.note_readiness();
            self.note_running_members();
            self.snapshots.record_completeness();
            self.renew_lease();
            self.drain_if_missing();
            self.report_notices();
            self.emit_changes(&mut change_detector, &mut queues);
            self.report_spanning(&mut informed);
            if ticks % TICKS_PER_ENQUIRY == 0 {
                self.enquire_replicas();
            }
            if ticks % TICKS_PER_RESEND == 0 {
                let peers = self.peers.connected_owners();
                if let Some(peer) = peers.into_iter().choose(&mut *self.peers.rng.lock()) {
                    informed.retain(|incarnation| *incarnation != peer.info().incarnation);
                    self.forward_maintenance(&peer);
                    self.services.libraries.offer(&peer);
                    self.send_cluster_state(peer);
                }
            }
        }
    }

    /// Exchanges cluster states with a peer.
    pub(super) async fn meet(self: &Arc<Self>, peer: &Peer) -> Result<ConfigOutcome, PeerError> {
        self.services.admit(peer).await?;
        let cluster_state = self.cluster_state(peer.node(), peer.info().incarnation);
        self.stands(peer, cluster_state.send(peer, REPLY_TIMEOUT).await?)
    }

    /// Returns the cluster state to send to an incarnation of a peer. The clock is read last, so that every write
    /// accepted before this node reached that state has an older timestamp.
    pub(super) fn cluster_state(&self, to: &NodeId, incarnation: u64) -> ClusterState {
        let cluster_state = self.replica.cluster.lock().cluster_state(to, incarnation);
        ClusterState { clock: self.replica.clock.send_time(), ..cluster_state }
    }

    /// Handles a peer's cluster state, received in a request or in a reply.
    pub(super) fn stands(
        self: &Arc<Self>,
        peer: &Peer,
        cluster_state: ClusterState,
    ) -> Result<ConfigOutcome, PeerError> {
        let info = peer.info();
        if (&cluster_state.share.node, cluster_state.share.incarnation) != (&info.node, info.incarnation) {
            return Err(PeerError::Protocol("the cluster state names a node other than its sender"));
        }
        if !cluster_state.share.is_valid() {
            return Err(PeerError::Protocol("the cluster state describes an invalid member"));
        }
        if !peer.is_open() {
            return Err(PeerError::Disconnected);
        }
        let cluster_state = if self.snapshots.awaits_snapshot() {
            ClusterState { configuration: None, caught_up: None, released: None, ..cluster_state }
        } else {
            cluster_state
        };
        let outcome = self.replica.cluster.lock().met(cluster_state, self.replica.clock.wall_ms());
        match outcome {
            ConfigOutcome::Forgotten => self.fail(&NodeError::Forgotten { by: info.node.clone() }),
            ConfigOutcome::Foreign => {}
            ConfigOutcome::News | ConfigOutcome::Nothing => {
                let events = self.peers.view.lock().readmit(info, Instant::now());
                self.view_changed(events);
            }
        }
        self.replica.apply_configuration(false);
        self.replica.progress_changed.notify_waiters();
        self.handle_configuration(outcome);
        self.update_locks();
        self.renew_lease();
        Ok(outcome)
    }

    /// Rejects a node of another cluster: it is sent no data and is not listed as a member. The connection
    /// stays open briefly so that the peer can detect the mismatch too.
    pub(super) fn turn_away(self: &Arc<Self>, peer: &Peer) {
        let info = peer.info();
        let error = format!("{} is refused: {FOREIGN}", info.node);
        let mut rng = self.peers.rng.lock();
        for addr in BTreeSet::from([info.addr, peer.remote_addr()]) {
            self.addresses.dial_plan.lock().estranged(addr, error.clone(), Instant::now(), &mut *rng);
        }
        drop(rng);
        self.serving_peers.lock().remove(&info.node);
        let events = self.peers.view.lock().dismiss(info);
        if !events.is_empty() {
            tracing::error!(peer = %info.node, addr = %info.addr, "refused a node: {FOREIGN}");
        }
        self.view_changed(events);
        self.replica.counters.refused_clusters.add(1);
        let peer = peer.clone();
        self.peers.spawn(async move {
            sleep(FAREWELL).await;
            peer.close(FOREIGN);
        });
    }

    /// Checks whether this node has caught up with the configuration, and requests a full sync with each
    /// member that it can catch up from.
    pub(super) fn catch_up(self: &Arc<Self>) {
        self.announce_if_caught_up();
        let given = self.given();
        let from = self.replica.cluster.lock().catch_up_sources(given);
        from.iter().for_each(|member| self.services.sync.request_sync(&member.node));
        self.release_slots();
    }

    /// Checks whether this node has just caught up with the configuration, and if so notifies all peers.
    pub(super) fn announce_if_caught_up(self: &Arc<Self>) {
        let given = self.given();
        let (has, known) = {
            let mut cluster = self.replica.cluster.lock();
            let is_first = cluster.is_joining();
            let has = cluster.catch_up(given);
            if has && is_first {
                // Under the lock, or the node would be ready for a moment.
                self.begin_settling();
            }
            (has, cluster.progress().known)
        };
        self.snapshots.check_cluster_survived(has);
        if has {
            self.peers.trace_progress(format_args!("has caught up"));
            self.report_notices();
            self.replica.apply_configuration(false);
            self.replica.handed.clear();
            tracing::info!(epoch = known.map(|(_, epoch)| epoch.number), "caught up with the configuration");
            self.replica.progress_changed.notify_waiters();
            self.broadcast_cluster_state();
        }
    }

    /// Starts serving slots without having caught up, if failures prevent catching up.
    fn fill(&self) {
        if !self.replica.phase.is_serving() {
            return;
        }
        let given = self.given();
        if self.replica.cluster.lock().fill(given, Instant::now()) {
            self.replica.apply_configuration(false);
        }
    }

    fn note_readiness(&self) {
        let age = |node: &PeerInfo| (node.started_ms, node.incarnation);
        let is_oldest = self.peers.met_owners().iter().all(|peer| age(peer.info()) > age(&self.me));
        self.replica.cluster.lock().note_readiness(is_oldest, Instant::now());
    }

    fn note_running_members(&self) {
        let given = self.given();
        // The founder of another cluster may have a slower clock than the member, and lacks this cluster's lead.
        let clock = &self.replica.clock;
        let skew_ms = 2 * clock.max_skew().as_millis() as u64 + clock.lead_ms();
        self.replica
            .cluster
            .lock()
            .note_running_members(|member| given(member).millis().saturating_sub(skew_ms));
    }

    /// Asks the members whether they want `replicas = all`, if this node does and the cluster has another value.
    fn enquire_replicas(self: &Arc<Self>) {
        let members = self.replica.cluster.lock().members_to_ask();
        let peers = members.into_iter().filter_map(|member| self.peers.by_incarnation(member));
        for peer in peers {
            let runtime = self.clone();
            self.peers.spawn(async move {
                if let Ok(asks) = AsksForAll.send(&peer, REPLY_TIMEOUT).await {
                    runtime.replica.cluster.lock().note_asks_for_all(peer.info().incarnation, asks);
                }
            });
        }
    }

    /// Reports a spanning command to the owners that are not `informed` yet, because any member may admit a new node.
    fn report_spanning(&self, informed: &mut Vec<u64>) {
        let Some(cluster) = self.replica.cluster.lock().spanned() else { return };
        let peers = self.peers.met_owners();
        let before = std::mem::replace(informed, peers.iter().map(|peer| peer.info().incarnation).collect());
        for peer in peers.into_iter().filter(|peer| !before.contains(&peer.info().incarnation)) {
            self.peers.spawn(async move { _ = Spanned(cluster).send(&peer, REPLY_TIMEOUT).await });
        }
    }

    /// Returns a function that maps an incarnation to the time on its clock up to which all its data was
    /// requested.
    fn given(&self) -> impl Fn(u64) -> Hlc + use<> {
        let asked = self.replica.progress().pulled_until();
        move |incarnation| asked.get(&ActorId::new(incarnation)).copied().unwrap_or_default()
    }

    /// Drops the slots that this node no longer owns, once it has synced all their data to the new owners.
    fn release_slots(self: &Arc<Self>) {
        let released = self.replica.cluster.lock().release_slots(Instant::now());
        match released {
            SlotRelease::NotNow => {}
            SlotRelease::Done { keeps_copies } => {
                self.peers.trace_progress(format_args!("releases its former slots"));
                self.replica.apply_configuration(!keeps_copies);
                self.broadcast_cluster_state();
            }
            SlotRelease::ShowFirst(to_show) => {
                to_show.iter().for_each(|owner| self.services.sync.request_sync(&owner.node));
            }
        }
    }

    pub(super) fn handle_configuration(self: &Arc<Self>, outcome: ConfigOutcome) {
        if outcome != ConfigOutcome::News {
            return;
        }
        self.replica.apply_configuration(false);
        self.replica.progress_changed.notify_waiters();
        self.update_locks();
        let change = self.replica.cluster.lock().take_change();
        if let Some(change) = change {
            tracing::info!(
                number = change.number,
                generation = change.generation,
                members = change.members.len(),
                "adopted a new configuration"
            );
            self.peers.trace_progress(format_args!(
                "adopts configuration {}.{} of {:?}",
                change.number, change.generation, change.members
            ));
            self.replica.emit(Event::Configured(change));
        }
        self.report_notices();
        self.fill();
        self.catch_up();
        self.broadcast_cluster_state();
    }

    fn update_locks(&self) {
        if let Some(event) = self.services.locks.handle_configuration() {
            self.replica.emit(event);
        }
    }

    pub(super) fn broadcast_cluster_state(self: &Arc<Self>) {
        for peer in self.peers.connected() {
            self.send_cluster_state(peer);
        }
    }

    fn send_cluster_state(self: &Arc<Self>, peer: Peer) {
        let runtime = self.clone();
        self.peers.spawn(async move {
            // A lost cluster state is resent soon.
            if matches!(runtime.meet(&peer).await, Ok(ConfigOutcome::Foreign)) {
                runtime.turn_away(&peer);
            }
        });
    }

    fn propose(self: &Arc<Self>, requests: Vec<Request>) {
        for request in requests {
            let Some(peer) = self.peers.by_incarnation(request.to) else { continue };
            let runtime = self.clone();
            self.peers.spawn(async move {
                let reply = request.send(&peer, REPLY_TIMEOUT).await;
                // An unanswered request is retried.
                let Ok(reply) = reply else { return };
                let now = Instant::now();
                let now_ms = runtime.replica.clock.wall_ms();
                let (next, outcome) = {
                    let mut rng = runtime.peers.rng.lock();
                    runtime.replica.cluster.lock().handle_reply(&request, reply, now, now_ms, &mut *rng)
                };
                runtime.handle_configuration(outcome);
                runtime.propose(next);
            });
        }
    }
}
