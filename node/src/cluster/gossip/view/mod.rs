//! The membership view: the state of each peer as this node sees it.
//!
//! Does no I/O. The inputs are gossip snapshots, connection events and `now`, and the outputs are events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use rumour_transport::{NodeId, PeerInfo};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::redis_addr::RedisAddr;
use crate::base::lite::is_lite;

/// A node's state as users see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The node is reading its peers' clocks and syncing. It serves no data yet.
    Joining,
    /// The node is alive and serving.
    Healthy,
    /// The node is disconnected or its gossip heartbeats have stopped. It may come back.
    Suspect,
    /// The node has been silent for longer than the suspicion timeout.
    Down,
    /// The node has announced that it is leaving.
    Leaving,
}

impl std::fmt::Display for MemberState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Joining => "joining",
            Self::Healthy => "healthy",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Leaving => "leaving",
        })
    }
}

/// One peer as this node sees it, or the node itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's name.
    pub node: NodeId,
    /// The address of the node's peer port.
    pub addr: SocketAddr,
    /// The incarnation, which identifies one start of the node.
    pub incarnation: u64,
    /// The node's start time by its own clock, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// The node's state.
    pub state: MemberState,
    /// The node's Redis address. `None` if it has not advertised one yet or has no Redis port.
    pub redis: Option<RedisAddr>,
    /// When the connection to the node was established, in milliseconds since the Unix epoch. `None` while it
    /// is not connected.
    pub connected_ms: Option<u64>,
}

impl Member {
    /// Returns whether two members run on one machine: they have the same peer IP address, or one of them has a
    /// loopback address.
    pub(crate) fn shares_machine_with(&self, other: &Self) -> bool {
        let one = self.addr.ip();
        let other = other.addr.ip();
        one == other || one.is_loopback() || other.is_loopback()
    }
}

/// The state that a node reports for itself in gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reported {
    Joining,
    Ready,
    /// The node is stopping and may restart soon.
    Stopping,
    /// The node is leaving permanently.
    Leaving,
}

/// A snapshot of one node's gossip state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) info: PeerInfo,
    /// The current address of the peer port.
    pub(crate) addr: SocketAddr,
    pub(crate) alive: bool,
    pub(crate) reported: Reported,
    pub(crate) redis: Option<RedisAddr>,
    pub(crate) sentinel: Option<RedisAddr>,
}

/// A change in the view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ViewEvent {
    /// A peer was seen for the first time, or came back as a new incarnation.
    Joined { node: NodeId, replaces: Option<u64> },
    /// A peer's state changed.
    Changed { node: NodeId, from: MemberState, to: MemberState },
    /// A peer left on purpose and is no longer listed.
    Left { node: NodeId, incarnation: u64, for_good: bool },
    /// A peer belongs to another cluster or was forgotten, or it is a lite node that is down. It is no longer listed.
    Dismissed { node: NodeId, incarnation: u64 },
    /// Gossip shows another live node with this node's name.
    Twin { other: PeerInfo },
}

/// The maximum number of departed incarnations to remember, so that stale gossip does not list them again.
const DEPARTED_LIMIT: usize = 1024;
/// The maximum number of stopped peers that are dialed.
const STOPPED_LIMIT: usize = 8;

/// One node's view of its peers.
pub(crate) struct MembershipView {
    me: PeerInfo,
    peers: BTreeMap<NodeId, Peer>,
    departed: VecDeque<u64>,
    /// The stopped peers that keep their slots or have no seeds. They may find their cluster only if it dials them.
    stopped: VecDeque<PeerInfo>,
    suspicion: Duration,
}

struct Peer {
    info: PeerInfo,
    /// The address to dial and to show. Gossip keeps using the first one, which is in `info`.
    addr: SocketAddr,
    state: MemberState,
    alive: bool,
    /// Whether gossip has ever shown the peer as alive. That takes two heartbeats, and until then the
    /// connection alone decides liveness.
    seen_in_gossip: bool,
    reported: Reported,
    redis: Option<RedisAddr>,
    sentinel: Option<RedisAddr>,
    connected: bool,
    /// When the peer disconnected or its gossip heartbeats stopped.
    quiet_since: Option<Instant>,
}

impl MembershipView {
    /// Creates an empty view. `suspicion` is how long a silent peer stays suspect before it is down.
    pub(crate) fn new(me: PeerInfo, suspicion: Duration) -> Self {
        Self { me, peers: BTreeMap::new(), departed: VecDeque::new(), stopped: VecDeque::new(), suspicion }
    }

    /// Applies a gossip snapshot. Call this at least once a second, because it also advances the suspicion
    /// timers.
    pub(crate) fn observe(&mut self, seen: &[Seen], now: Instant) -> Vec<ViewEvent> {
        let mut events = Vec::new();
        for seen in seen {
            if seen.info.node == self.me.node {
                if seen.info.incarnation != self.me.incarnation && seen.alive {
                    events.push(ViewEvent::Twin { other: seen.info.clone() });
                }
                continue;
            }
            self.observe_peer(seen, &mut events);
        }
        let listed = |peer: &Peer| seen.iter().any(|seen| seen.info.incarnation == peer.info.incarnation);
        for peer in self.peers.values_mut() {
            if !listed(peer) {
                peer.alive = false;
            }
        }
        self.settle(now, &mut events);
        events
    }

    /// Records a connection to a peer. A connection is the best evidence of which incarnation is alive.
    pub(crate) fn connected(&mut self, info: &PeerInfo, now: Instant) -> Vec<ViewEvent> {
        let mut events = Vec::new();
        if self.departed.contains(&info.incarnation) {
            return events;
        }
        self.adopt(info, Reported::Joining, &mut events).connected = true;
        self.settle(now, &mut events);
        events
    }

    /// Records that the connection to a peer was lost.
    pub(crate) fn disconnected(&mut self, info: &PeerInfo, now: Instant) -> Vec<ViewEvent> {
        let mut events = Vec::new();
        if let Some(peer) = self.peers.get_mut(&info.node)
            && peer.info.incarnation == info.incarnation
        {
            peer.connected = false;
        }
        self.settle(now, &mut events);
        events
    }

    /// Returns the state of the named peer.
    pub(crate) fn state(&self, node: &NodeId) -> Option<MemberState> {
        self.peers.get(node).map(|peer| peer.state)
    }

    /// Returns the known incarnation of the named peer.
    pub(crate) fn incarnation(&self, node: &NodeId) -> Option<u64> {
        self.peers.get(node).map(|peer| peer.info.incarnation)
    }

    /// Returns the current address of an incarnation's peer port.
    pub(crate) fn addr_of(&self, info: &PeerInfo) -> SocketAddr {
        let peer = self.peers.get(&info.node).filter(|peer| peer.info.incarnation == info.incarnation);
        peer.map_or(info.addr, |peer| peer.addr)
    }

    /// Returns the address of the named peer's Sentinel port.
    pub(crate) fn sentinel(&self, node: &NodeId) -> Option<&RedisAddr> {
        self.peers.get(node)?.sentinel.as_ref()
    }

    /// Dismisses a peer if its incarnation is among those that an operator has declared dead.
    pub(crate) fn forget(&mut self, node: &NodeId, incarnations: &BTreeSet<u64>) -> Vec<ViewEvent> {
        self.stopped.retain(|info| info.node != *node);
        let listed = self.peers.get(node).map(|peer| peer.info.clone());
        let meant = listed.filter(|info| incarnations.contains(&info.incarnation));
        meant.map_or_default(|info| self.dismiss(&info))
    }

    /// Counts a stopping peer as [unconnected](Self::unconnected) until it has restarted or is forgotten.
    pub(crate) fn await_return(&mut self, info: &PeerInfo) {
        self.stopped.retain(|stopped| stopped.node != info.node);
        self.stopped.push_front(info.clone());
        self.stopped.truncate(STOPPED_LIMIT);
    }

    /// Removes a peer from the view, and ignores further gossip about this incarnation.
    pub(crate) fn dismiss(&mut self, info: &PeerInfo) -> Vec<ViewEvent> {
        let listed = self.peers.get(&info.node).is_some_and(|peer| peer.info.incarnation == info.incarnation);
        self.depart(info.incarnation);
        if !listed {
            return Vec::new();
        }
        self.peers.remove(&info.node);
        vec![ViewEvent::Dismissed { node: info.node.clone(), incarnation: info.incarnation }]
    }

    /// Lists a connected peer again if it was [dismissed](Self::dismiss) before.
    pub(crate) fn readmit(&mut self, info: &PeerInfo, now: Instant) -> Vec<ViewEvent> {
        if !self.departed.contains(&info.incarnation) {
            return Vec::new();
        }
        self.departed.retain(|departed| *departed != info.incarnation);
        self.connected(info, now)
    }

    fn depart(&mut self, incarnation: u64) {
        self.departed.push_back(incarnation);
        if self.departed.len() > DEPARTED_LIMIT {
            self.departed.pop_front();
        }
    }

    /// Records the state that a peer reported in a greeting or a goodbye.
    pub(crate) fn reported(&mut self, info: &PeerInfo, reported: Reported, now: Instant) -> Vec<ViewEvent> {
        let mut events = Vec::new();
        if let Some(peer) = self.peers.get_mut(&info.node)
            && peer.info.incarnation == info.incarnation
        {
            peer.report(reported);
        }
        self.settle(now, &mut events);
        events
    }

    /// Returns the named peer, whatever its state.
    #[cfg(test)]
    pub(crate) fn peer(&self, node: &NodeId) -> Option<Member> {
        self.peers.get(node).map(Peer::member)
    }

    /// Returns another incarnation that has the name of `newcomer` and is not down. Uses local state only,
    /// without probing that node.
    pub(crate) fn holder(&self, newcomer: &PeerInfo) -> Option<PeerInfo> {
        let peer = self.peers.get(&newcomer.node)?;
        let rival = peer.info.incarnation != newcomer.incarnation && peer.state != MemberState::Down;
        rival.then(|| peer.info.clone())
    }

    /// Returns all peers, ordered by name.
    pub(crate) fn peers(&self) -> impl Iterator<Item = Member> {
        self.peers.values().map(Peer::member)
    }

    /// Returns the addresses of the peers that should be connected but are not.
    pub(crate) fn unconnected(&self) -> impl Iterator<Item = SocketAddr> {
        let wanted = |peer: &&Peer| !peer.connected && peer.reported < Reported::Stopping;
        self.peers
            .values()
            .filter(wanted)
            .map(|peer| peer.addr)
            .chain(self.stopped.iter().map(|info| info.addr))
    }

    /// Returns whether gossip shows a peer as alive to which this node has had no connection for a while.
    pub(crate) fn has_broken_link(&self, now: Instant) -> bool {
        self.peers.values().any(|peer| {
            let quiet = peer.quiet_since.map(|since| now.saturating_duration_since(since));
            peer.alive && !peer.connected && quiet.is_some_and(|quiet| quiet >= BROKEN_LINK_MIN)
        })
    }

    /// Returns the addresses of connected peers that gossip has not shown yet. If the first gossip message
    /// between two nodes is lost, they do not discover each other on their own.
    pub(crate) fn unseen_in_gossip(&self) -> impl Iterator<Item = SocketAddr> {
        let unseen_in_gossip = |peer: &&Peer| peer.connected && !peer.seen_in_gossip;
        self.peers.values().filter(unseen_in_gossip).map(|peer| peer.info.addr)
    }

    fn observe_peer(&mut self, seen: &Seen, events: &mut Vec<ViewEvent>) {
        if self.departed.contains(&seen.info.incarnation) {
            return;
        }
        match self.peers.get(&seen.info.node) {
            None if !seen.alive => return,
            // Gossip remembers old incarnations for a while, and may report a new one before it connects.
            Some(peer) if peer.info.incarnation != seen.info.incarnation => {
                let newer = seen.alive && !peer.alive && !peer.connected;
                if !newer {
                    return;
                }
            }
            _ => {}
        }
        let peer = self.adopt(&seen.info, seen.reported, events);
        peer.addr = seen.addr;
        peer.alive = seen.alive;
        peer.report(seen.reported);
        peer.seen_in_gossip |= seen.alive;
        peer.redis.clone_from(&seen.redis);
        peer.sentinel.clone_from(&seen.sentinel);
    }

    fn adopt(&mut self, info: &PeerInfo, reported: Reported, events: &mut Vec<ViewEvent>) -> &mut Peer {
        let known = self.peers.get(&info.node).map(|peer| peer.info.incarnation);
        if known != Some(info.incarnation) {
            events.push(ViewEvent::Joined { node: info.node.clone(), replaces: known });
            self.peers.remove(&info.node);
            self.stopped.retain(|stopped| stopped.node != info.node && stopped.addr != info.addr);
        }
        self.peers.entry(info.node.clone()).or_insert_with(|| Peer::new(info.clone(), reported))
    }

    /// Recomputes the state of every peer, and drops the peers that have left.
    fn settle(&mut self, now: Instant, events: &mut Vec<ViewEvent>) {
        let mut left = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.quiet_since = peer.is_quiet().then(|| peer.quiet_since.unwrap_or(now));
            let to = peer.target_state(now, self.suspicion);
            if to == MemberState::Leaving && !peer.connected {
                left.push(node.clone());
                continue;
            }
            if to != peer.state {
                events.push(ViewEvent::Changed { node: node.clone(), from: peer.state, to });
                peer.state = to;
            }
        }
        // These do not count as departed, because they may only be partitioned.
        let is_lost =
            |_: &NodeId, peer: &mut Peer| peer.state == MemberState::Down && is_lite(peer.info.incarnation);
        for (node, peer) in self.peers.extract_if(.., is_lost) {
            events.push(ViewEvent::Dismissed { node, incarnation: peer.info.incarnation });
        }
        for node in left {
            let Some(peer) = self.peers.remove(&node) else { continue };
            let incarnation = peer.info.incarnation;
            let for_good = peer.reported == Reported::Leaving;
            self.depart(incarnation);
            if !for_good && !is_lite(incarnation) {
                self.await_return(&PeerInfo { addr: peer.addr, ..peer.info });
            }
            events.push(ViewEvent::Left { node, incarnation, for_good });
        }
    }
}

impl Peer {
    fn new(info: PeerInfo, reported: Reported) -> Self {
        Self {
            addr: info.addr,
            info,
            state: MemberState::Joining,
            alive: false,
            seen_in_gossip: false,
            reported,
            redis: None,
            sentinel: None,
            connected: false,
            quiet_since: None,
        }
    }

    /// The state only advances, from joining to ready to leaving, so a report of an earlier state is stale.
    fn report(&mut self, reported: Reported) {
        self.reported = self.reported.max(reported);
    }

    fn is_quiet(&self) -> bool {
        !self.connected || (self.seen_in_gossip && !self.alive)
    }

    fn target_state(&self, now: Instant, suspicion: Duration) -> MemberState {
        let quiet = self.quiet_since.map(|since| now.saturating_duration_since(since));
        match (self.reported, quiet) {
            (Reported::Stopping | Reported::Leaving, _) => MemberState::Leaving,
            (Reported::Joining, None) => MemberState::Joining,
            (Reported::Ready, None) => MemberState::Healthy,
            (_, Some(quiet)) if !self.connected && !self.alive && quiet >= suspicion => MemberState::Down,
            // A link that drops and reconnects immediately does not change the state.
            (_, Some(quiet)) if quiet < SILENCE_MIN => self.state,
            (_, Some(_)) => MemberState::Suspect,
        }
    }

    fn member(&self) -> Member {
        Member {
            node: self.info.node.clone(),
            addr: self.addr,
            incarnation: self.info.incarnation,
            started_ms: self.info.started_ms,
            state: self.state,
            redis: self.redis.clone(),
            connected_ms: None,
        }
    }
}

/// The minimum silence that changes a peer's state.
const SILENCE_MIN: Duration = Duration::from_secs(1);
/// The time without a connection after which a link counts as broken. Gossip notices a crash sooner.
const BROKEN_LINK_MIN: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
