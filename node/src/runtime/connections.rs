//! Dials peers and sets up established connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{DialError, NodeId, Peer, PeerInfo, Refusal, RefusalCode, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Runtime;
use crate::base::lite::is_lite;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::configuration::ConfigOutcome;
use crate::cluster::gossip::Reported;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::protocols::replication;
use crate::replica::error::NodeError;
use crate::replica::progress::OwnerTable;

const DIAL_TICK: Duration = Duration::from_millis(250);
/// Pause before a connection whose replication channel broke is closed, so that a lasting fault does not spin.
const CHANNEL_PAUSE: Duration = Duration::from_secs(1);
/// How long a refused newcomer has to stop before it is treated as a twin, a running node with this node's
/// name.
const DUPLICATE_NAME_TIMEOUT: Duration = SILENCE_LIMIT;
/// Maximum number of members listed in a greeting.
const GREETING_MEMBERS_LIMIT: usize = 1024;
/// Maximum number of addresses that are named for one cause of failed dials.
const NAMED_ADDRESSES_LIMIT: usize = 3;

impl Runtime {
    /// Keeps dialing the nodes that should be connected but are not: seeds, members, and peers that the join
    /// waits for.
    pub(super) async fn dial_loop(self: Arc<Self>) {
        let mut tick = interval(DIAL_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            for addr in self.wanted_addrs() {
                self.dial(addr);
            }
            tokio::select! {
                biased;
                () = self.progress.notified() => {}
                _ = tick.tick() => {}
            }
        }
    }

    fn wanted_addrs(&self) -> Vec<SocketAddr> {
        let mut addrs = self.addresses.seed_addrs();
        addrs.extend(self.peers.view.lock().unconnected());
        addrs.extend(self.snapshots.former_members());
        addrs.retain(|addr| self.transport.peer_at(*addr).is_none() && !self.peers.is_banned_at(*addr));
        // The join waits for greetings, so also dial connected peers that have not sent one.
        addrs.extend(self.joining.lock().pending());
        let own = self.addresses.own_addrs.lock();
        addrs.retain(|addr| !own.contains(addr));
        addrs.sort_unstable();
        addrs.dedup();
        addrs
    }

    /// Describes why seeds and members are not connected, or returns `None` if no attempt has failed.
    pub(super) fn describe_dial_failures(&self) -> Option<String> {
        let mut by_cause: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for seed in
            self.addresses.seeds.iter().filter(|seed| !self.addresses.is_reached(seed, &self.transport))
        {
            if let Some(cause) = seed.error.lock().clone() {
                by_cause.entry(cause).or_default().push(seed.text.clone());
            }
        }
        for addr in self.wanted_addrs() {
            if let Some((_, cause)) = self.addresses.dial_plan.lock().trouble(addr) {
                by_cause.entry(cause).or_default().push(addr.to_string());
            }
        }

        let mut failures = Vec::new();
        for (cause, mut addrs) in by_cause {
            let others = if addrs.len() > NAMED_ADDRESSES_LIMIT { " and others" } else { "" };
            addrs.truncate(NAMED_ADDRESSES_LIMIT);
            failures.push(format!("cannot connect to {}{others} ({cause})", addrs.join(", ")));
        }
        (!failures.is_empty()).then(|| failures.join("; "))
    }

    /// Dials an address unless a dial is in progress or the address is in backoff after a failure.
    pub(super) fn dial(self: &Arc<Self>, addr: SocketAddr) {
        if !self.addresses.dial_plan.lock().begin(addr, Instant::now()) {
            return;
        }
        let runtime = self.clone();
        self.peers.spawn(async move {
            match runtime.transport.dial(addr).await {
                Ok(peer) => {
                    runtime.addresses.dial_plan.lock().succeeded(addr);
                    runtime.addresses.seed_wait.lock().handle_answer(addr, peer.node());
                    runtime.greet(addr, &peer).await;
                }
                Err(error) => runtime.dial_failed(addr, &error),
            }
            runtime.progress.notify_one();
        });
    }

    fn dial_failed(self: &Arc<Self>, addr: SocketAddr, error: &DialError) {
        if *error == DialError::Myself {
            self.joining.lock().is_own(addr);
            self.addresses.dial_plan.lock().succeeded(addr);
            self.addresses.own_addrs.lock().insert(addr);
            return;
        }
        self.joining.lock().unreachable(addr);
        let mut rng = self.peers.rng.lock();
        let is_new =
            self.addresses.dial_plan.lock().failed(addr, error.to_string(), Instant::now(), &mut *rng);
        drop(rng);
        if *error == DialError::Timeout {
            self.addresses.dial_plan.lock().skip_backoff(addr, Instant::now());
        }
        if *error == DialError::Timeout && self.transport.peer_at(addr).is_some() {
            // The peer has connected to this node meanwhile.
            self.addresses.dial_plan.lock().succeeded(addr);
        } else if is_new && !is_expected_at_stop(error) {
            tracing::warn!(%addr, "cannot connect to a peer: {error}");
        } else {
            tracing::debug!(%addr, "cannot connect to a peer: {error}");
        }
        match error {
            DialError::SameName(other) => self.resolve_duplicate_name(addr, other),
            DialError::Refused(Refusal { holder: Some(holder), .. }) => {
                self.resolve_duplicate_name(addr, holder);
            }
            _ => {}
        }
    }

    /// Handles a connection from a node with this node's name. A newcomer stops by itself, but a twin from
    /// the other side of a partition does not. The address is therefore dialed once a newcomer would have
    /// stopped.
    pub(super) fn watch_duplicate_name(self: &Arc<Self>, addr: SocketAddr) {
        let runtime = self.clone();
        self.peers.spawn(async move {
            sleep(DUPLICATE_NAME_TIMEOUT).await;
            runtime.dial(addr);
        });
    }

    /// Handles a dialed node's report that another live node has this node's name. If both serve, the one
    /// that started later stops. A node that has not served yet always stops.
    fn resolve_duplicate_name(self: &Arc<Self>, dialed: SocketAddr, other: &PeerInfo) {
        let later = (other.started_ms, other.incarnation) < (self.me.started_ms, self.me.incarnation);
        if later || !self.replica.phase.is_serving() {
            self.fail(&NodeError::NameTaken { name: self.me.node.clone(), addr: other.addr });
        } else if other.addr != dialed {
            // Dial the twin directly, so that it learns that it started later.
            self.dial(other.addr);
        }
    }

    /// Exchanges clocks with a peer that this node dialed. While this node joins, it reads the peer's wall clock first.
    async fn greet(self: &Arc<Self>, dialed: SocketAddr, peer: &Peer) {
        if !matches!(self.meet(peer).await, Ok(ConfigOutcome::News | ConfigOutcome::Nothing)) {
            // Ignore the data of a node from another cluster.
            self.joining.lock().unreachable(dialed);
            return;
        }
        if !self.replica.phase.is_serving() {
            self.clocks.measure_with_retries(peer).await;
        }
        match self.greeting(peer.info()).send(peer, SILENCE_LIMIT).await {
            Ok(greeting) => {
                self.handle_greeting(peer.info(), &greeting);
                let mut joining = self.joining.lock();
                joining.mark_clock_read(dialed);
                joining.mark_clock_read(peer.info().addr);
            }
            Err(error) => {
                tracing::debug!(peer = %peer.info().node, %error, "the handshake with a peer failed");
                self.joining.lock().unreachable(dialed);
            }
        }
    }

    /// Returns this node's greeting.
    fn greeting(&self, to: &PeerInfo) -> Greeting {
        // The join of an owner waits for every listed node.
        let mut members =
            if is_lite(to.incarnation) { self.peers.connected() } else { self.peers.connected_owners() };
        members.retain(|member| self.peers.shares_addresses_with(member.node()));
        let addr_of = |info: &PeerInfo| self.peers.view.lock().addr_of(info);
        let members = members.iter().map(Peer::info).map(|info| (info.node.clone(), addr_of(info)));
        let clock = self.replica.clock.send_time();
        let mut owners =
            self.replica.progress().publish_table(ActorId::new(to.incarnation), Instant::now(), clock);
        owners.held.clear();
        Greeting {
            clock,
            owners,
            flushed: self.replica.shared_flush(),
            serving: self.replica.phase.is_serving(),
            members: members.take(GREETING_MEMBERS_LIMIT).collect(),
        }
    }

    /// Processes a peer's greeting.
    fn handle_greeting(self: &Arc<Self>, peer: &PeerInfo, greeting: &Greeting) {
        self.replica.follow(greeting.clock, greeting.flushed);
        let clock = self.replica.clock.send_time();
        // The next sync session reveals which of these owners have stopped.
        let _ = self.replica.progress().merge_table(&greeting.owners, clock);
        if !self.replica.phase.is_serving() {
            let measured = self.replica.clock.knows(peer);
            let mut joining = self.joining.lock();
            joining.record_peer_clock(peer.addr, greeting.clock);
            if measured {
                joining.mark_clock_read(peer.addr);
            } else {
                joining.came(peer.addr);
            }
            let others = greeting.members.iter().filter(|(node, _)| *node != self.me.node);
            joining.learn(others.take(GREETING_MEMBERS_LIMIT).map(|(_, addr)| *addr));
        }
        if !is_lite(peer.incarnation) {
            self.serving_peers.lock().insert(peer.node.clone(), greeting.serving);
        }
        let reported = if greeting.serving { Reported::Ready } else { Reported::Joining };
        let events = self.peers.view.lock().reported(peer, reported, Instant::now());
        self.view_changed(events);
        self.progress.notify_one();
    }

    /// Handles a new connection: gossips with the peer and, if it belongs to this cluster, replicates to it
    /// and compares digests.
    pub(super) fn peer_connected(self: &Arc<Self>, peer: &Peer) {
        let info = peer.info();
        tracing::info!(peer = %info.node, addr = %info.addr, "connected");
        self.replica.conflicts.record_writer_name(ActorId::new(info.incarnation), &info.node);
        let events = self.peers.view.lock().connected(info, Instant::now());
        self.view_changed(events);
        if let Some(gossip) = self.gossip.get() {
            // Gossip runs until the node stops.
            let _ = gossip.gossip(info.addr);
        }
        let runtime = self.clone();
        let measured = peer.clone();
        self.peers.spawn(async move {
            runtime.clocks.measure(&measured).await;
        });
        let runtime = self.clone();
        let link = peer.clone();
        self.peers.spawn(async move {
            match runtime.meet(&link).await {
                Ok(ConfigOutcome::Foreign) => runtime.turn_away(&link),
                Ok(ConfigOutcome::News | ConfigOutcome::Nothing) => {
                    runtime.forward_maintenance(&link);
                    runtime.services.libraries.offer(&link);
                    runtime.services.routing.handle_members_changed();
                    runtime.services.pubsub.handle_connected(&link);
                    if !is_lite(link.info().incarnation) {
                        runtime.services.sync.handle_connected();
                    }
                    if runtime.peers.exchanges_data_with(&link) {
                        runtime.replicate_to(&link).await;
                    }
                }
                Ok(ConfigOutcome::Forgotten) => {}
                Err(error) => {
                    tracing::debug!(peer = %link.node(), %error, "a peer did not report its cluster");
                    sleep(CHANNEL_PAUSE).await;
                    link.close("the peer did not report its cluster");
                }
            }
        });
    }

    /// Sends the queued writes to a peer of this cluster and compares digests with it.
    async fn replicate_to(self: &Arc<Self>, link: &Peer) {
        if self.replica.is_lite() {
            self.peers.spawn(self.clone().watch_shortages(link.clone()));
        }
        // Send invalidations before any entries that they hide. If this fails, they are sent before the next
        // sync session.
        if let Err(error) = self.services.invalidation.send_all(link).await {
            tracing::debug!(peer = %link.node(), %error, "cannot send invalidations to a peer");
            self.replica.invalidated.notify_waiters();
        }
        self.sync_after_return(link.node());
        if let Err(error) = replication::send(&self.replica, link).await {
            tracing::debug!(peer = %link.node(), %error, "replication to a peer ended");
            // The channel can break while the connection is healthy, and only a new connection opens a new
            // channel.
            sleep(CHANNEL_PAUSE).await;
            link.close("the replication channel failed");
        }
    }

    /// Returns whether no known peer has reported that it serves.
    pub(super) fn nobody_serves(&self) -> bool {
        !self.serving_peers.lock().values().any(|serves| *serves)
    }

    /// Picks a random connected, serving peer to fill this node from. If no peer serves, picks any connected
    /// peer: one that started before this node may hold the data of nodes that served earlier.
    pub(super) fn pick_fill_peer(&self) -> Option<NodeId> {
        let peers = self.peers.connected_owners();
        let serving = self.serving_peers.lock();
        let nobody_serves = !serving.values().any(|serves| *serves);
        let nodes = peers.iter().map(|peer| &peer.info().node);
        let nodes = nodes.filter(|node| self.peers.is_met(node));
        let nodes = nodes.filter(|node| nobody_serves || serving.get(*node) == Some(&true));
        nodes.choose(&mut *self.peers.rng.lock()).cloned()
    }
}

/// Returns whether a dial may fail in this way only because one of the two nodes is stopping.
fn is_expected_at_stop(error: &DialError) -> bool {
    matches!(
        error,
        DialError::Closed
            | DialError::Broken(_)
            | DialError::Refused(Refusal { code: RefusalCode::Leaving, .. })
    )
}

/// The first message that two nodes exchange, with the sender's clock and the members that it knows to be
/// alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) clock: Hlc,
    pub(crate) flushed: Stamp,
    pub(crate) serving: bool,
    pub(crate) members: Vec<(NodeId, SocketAddr)>,
    pub(crate) owners: OwnerTable,
}

impl Rpc for Greeting {
    const KIND: u8 = 1;
    const SINCE: u16 = VERSION_6;
    type Reply = Self;
}

impl Serve<Greeting> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        greeting: Greeting,
    ) -> Result<Greeting, RequestRefused> {
        self.handle_greeting(from, &greeting);
        Ok(self.greeting(from))
    }
}
