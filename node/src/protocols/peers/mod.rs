//! The way to other nodes: who is connected, [typed requests](rpc), and tasks that end with the node.

mod fence;
mod jobs;
mod lite;
mod rpc;
pub(crate) mod send_queue;
pub(crate) mod version_6;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::rngs::SmallRng;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{NodeId, Peer, PeerInfo, Process, Transport};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::env::Observer;
use crate::base::lite::is_lite;
use crate::base::lock_order::{Mutex, rank};
use crate::base::worker;
use crate::cluster::gossip::{Member, MembershipView};
use crate::replica::Replica;

pub(crate) use jobs::Jobs;
#[cfg(fuzzing)]
pub(crate) use rpc::Traced;
pub(crate) use rpc::{Incoming, PeerError, Probe, Rpc, Serve, VERSION_6, malformed, unavailable};

const _: () = assert!(rumour_transport::PROTOCOL_VERSION - 1 == VERSION_6, "retire the oldest wire version");

/// What every service needs in order to talk to peers.
pub(crate) struct Peers {
    pub(crate) me: PeerInfo,
    /// The address at which peers reach this node now. That of `me` is the first one.
    addr: Mutex<SocketAddr>,
    pub(crate) replica: Arc<Replica>,
    /// The running node owns the transport. Once it is gone, no peer is connected.
    transport: Weak<Transport>,
    pub(crate) view: Mutex<MembershipView, rank::View>,
    pub(crate) rng: Mutex<SmallRng, rank::Rng>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) started: Instant,
    pub(crate) stop: CancellationToken,
    pub(crate) fences: fence::Fences,
    process: Process,
    /// Probes of the lite incarnations that have missed one. Each job ends with the first timely answer.
    silent: Jobs<u64>,
    /// The lite incarnations that may not connect for now.
    banned: Mutex<BTreeMap<u64, SocketAddr>>,
}

/// Returns the actor under which a peer writes.
pub(crate) fn actor_of(peer: &Peer) -> ActorId {
    ActorId::new(peer.info().incarnation)
}

impl Peers {
    pub(crate) fn new(
        me: PeerInfo,
        transport: Weak<Transport>,
        replica: Arc<Replica>,
        suspicion: Duration,
        rng: SmallRng,
        observer: Option<Arc<dyn Observer>>,
    ) -> Self {
        let view = Mutex::new(MembershipView::new(me.clone(), suspicion));
        let started = Instant::now();
        let stop = CancellationToken::new();
        let rng = Mutex::new(rng);
        let process = Process::current();
        let silent = Jobs::default();
        let banned = Mutex::default();
        let fences = fence::Fences::default();
        let addr = Mutex::new(me.addr);
        Self {
            me,
            addr,
            replica,
            transport,
            view,
            rng,
            observer,
            started,
            stop,
            fences,
            process,
            silent,
            banned,
        }
    }

    /// Returns all connected peers, including those that have not reported their cluster yet.
    pub(crate) fn connected(&self) -> Vec<Peer> {
        self.transport.upgrade().map_or_default(|transport| transport.peers())
    }

    /// Returns the connected peers that belong to this cluster.
    pub(crate) fn met(&self) -> Vec<Peer> {
        let mut peers = self.connected();
        peers.retain(|peer| self.is_met(peer.node()));
        peers
    }

    /// Like [`connected`](Self::connected), without the lite nodes.
    pub(crate) fn connected_owners(&self) -> Vec<Peer> {
        let mut peers = self.connected();
        peers.retain(|peer| !is_lite(peer.info().incarnation));
        peers
    }

    /// Like [`met`](Self::met), without the lite nodes.
    pub(crate) fn met_owners(&self) -> Vec<Peer> {
        let mut peers = self.connected_owners();
        peers.retain(|peer| self.is_met(peer.node()));
        peers
    }

    /// Returns whether this node reaches fewer owners, including itself, than the cluster has members.
    pub(crate) fn misses_members(&self) -> bool {
        let reached = self.met_owners().len() + usize::from(!self.replica.is_lite());
        self.replica.cluster.lock().configuration().is_some_and(|known| reached < known.members().len())
    }

    /// Returns `false` if both this node and the peer are lite, so that no entries travel between them.
    pub(crate) fn exchanges_data_with(&self, peer: &Peer) -> bool {
        !(self.replica.is_lite() && is_lite(peer.info().incarnation))
    }

    /// Returns whether this node may exchange the addresses of other nodes with a peer. Two clusters may merge once their
    /// members meet, so a lite node must not introduce them to each other.
    pub(crate) fn shares_addresses_with(&self, node: &NodeId) -> bool {
        !self.replica.is_lite() || self.is_met(node)
    }

    /// Returns whether a peer has reported that it belongs to this cluster. No data is sent to other peers.
    pub(crate) fn is_met(&self, node: &NodeId) -> bool {
        let cluster = self.replica.cluster.lock();
        cluster.is_met(node) || cluster.has_lite_peer(node)
    }

    pub(crate) fn by_name(&self, node: &NodeId) -> Option<Peer> {
        self.transport.upgrade()?.peer(node)
    }

    pub(crate) fn by_incarnation(&self, incarnation: u64) -> Option<Peer> {
        self.connected().into_iter().find(|peer| peer.info().incarnation == incarnation)
    }

    /// Returns the connection of the peer that sent a request.
    pub(crate) fn sender(&self, from: &PeerInfo) -> Result<Peer, PeerError> {
        let peer = self.by_name(&from.node).filter(|peer| peer.info().incarnation == from.incarnation);
        peer.ok_or(PeerError::Disconnected)
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        *self.addr.lock()
    }

    pub(crate) fn set_addr(&self, addr: SocketAddr) {
        *self.addr.lock() = addr;
    }

    /// Returns the members as this node sees them, including itself, ordered by name.
    pub(crate) fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = self.view.lock().peers().collect();
        for peer in self.connected() {
            let incarnation = peer.info().incarnation;
            if let Some(member) = members.iter_mut().find(|member| member.incarnation == incarnation) {
                let since = u64::try_from(peer.since().saturating_duration_since(self.started).as_millis());
                member.connected_ms = Some(self.me.started_ms.saturating_add(since.unwrap_or(u64::MAX)));
            }
        }
        members.push(Member {
            node: self.me.node.clone(),
            addr: self.addr(),
            incarnation: self.me.incarnation,
            started_ms: self.me.started_ms,
            state: self.replica.phase.state(),
            redis: self.replica.status.redis(self.addr().ip()),
            connected_ms: None,
        });
        members.sort_by(|a, b| a.node.cmp(&b.node));
        members
    }

    /// Brings the store's list of owners up to date. Returns the connected members.
    pub(crate) fn track_owners(&self) -> Vec<Peer> {
        let mut peers = self.connected();
        peers.retain(|peer| self.exchanges_data_with(peer));
        let lite = peers.iter().filter(|peer| is_lite(peer.info().incarnation) && self.is_met(peer.node()));
        let lite = Vec::from_iter(lite.map(actor_of));
        self.replica.progress().track_lite(&lite, self.replica.clock.latest());
        self.replica.track_owners(|actor| peers.iter().any(|peer| actor_of(peer) == actor));
        let clock = self.replica.clock.latest();
        for peer in peers.iter().filter(|peer| !is_lite(peer.info().incarnation)) {
            let both_ran_since_ms = peer.info().started_ms.max(self.me.started_ms);
            self.replica.progress().handle_connected(actor_of(peer), both_ran_since_ms, clock);
        }
        peers.retain(|peer| self.is_met(peer.node()));
        peers
    }

    /// Advances this node's clock past a peer's and returns the new time.
    pub(crate) fn advance_clock_past(&self, clock: Hlc) -> Result<Hlc, PeerError> {
        self.replica.clock.observe(clock).map_err(|_| PeerError::ClockAhead)?;
        Ok(self.replica.clock.send_time())
    }

    /// Runs a task until it ends or the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxing makes tokio's task code compile for one future type instead of for each task.
        tokio::spawn(worker::spawned(until(self.stop.clone(), self.process.adopt(Box::pin(task)))));
    }

    /// Adds a line to the simulator's trace.
    pub(crate) fn trace_progress(&self, what: std::fmt::Arguments<'_>) {
        if let Some(observer) = &self.observer {
            observer.progress(&self.me.node, what);
        }
    }

    /// Reports to the simulator that a timer has fired.
    pub(crate) fn timer(&self, name: &'static str) {
        if let Some(observer) = &self.observer {
            observer.timer(&self.me.node, name);
        }
    }
}

/// Runs `task` until it completes or `stop` is cancelled. `stop` is checked first, so a task that a timer
/// wakes at the same moment does not run.
async fn until(stop: CancellationToken, task: BoxFuture<'static, ()>) {
    tokio::select! {
        biased;
        () = stop.cancelled_owned() => {}
        () = task => {}
    }
}
