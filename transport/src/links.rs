//! The connection table, which holds at most one connection per peer.
//!
//! A pure function chooses between duplicate connections. The table applies that choice and notifies the node
//! of changes in order.

use crate::datagram::canonical;
use crate::handler::Handler;
use crate::hello::{Hello, PeerInfo};
use crate::id::NodeId;
use crate::peer::{Peer, close_code};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The properties of a connection that matter when choosing between duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) incarnation: u64,
    /// Whether this node dialed.
    pub(crate) dialed: bool,
}

/// Whether the dialer's greeting reported an existing connection between the two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PriorConnection {
    /// The dialer has no connection to the acceptor's current incarnation.
    Nothing,
    /// The dialer already has a connection to the acceptor's current incarnation.
    Existing,
}

impl PriorConnection {
    pub(crate) fn reported(hello: &Hello, acceptor: &PeerInfo) -> Self {
        if hello.holds == Some(acceptor.incarnation) { Self::Existing } else { Self::Nothing }
    }
}

/// Returns whether a new connection replaces the existing one. Both sides must reach the same result.
///
/// - A different incarnation always replaces, because the existing connection leads to a process that is
///   gone.
/// - If the dialer reported an existing connection, the acceptor keeps that connection if it still has it.
///   Otherwise the acceptor admits the new one, and the dialer replaces its old one.
/// - If the dialer reported none, but it also dialed the existing connection or that connection is older than
///   `race_window`, then the dialer has lost it and the new one replaces it.
/// - Otherwise both sides dialed simultaneously, and the connection dialed by the smaller name wins.
pub(crate) fn replaces(
    own: &NodeId,
    peer: &NodeId,
    existing: Link,
    existing_age: Duration,
    new: Link,
    reported_prior: PriorConnection,
    race_window: Duration,
) -> bool {
    if new.incarnation != existing.incarnation {
        return true;
    }
    match reported_prior {
        PriorConnection::Existing => new.dialed,
        PriorConnection::Nothing if new.dialed == existing.dialed => true,
        PriorConnection::Nothing if !new.dialed && existing_age > race_window => true,
        PriorConnection::Nothing => {
            let dialer = if new.dialed { own } else { peer };
            dialer == own.min(peer)
        }
    }
}

/// The peers of one transport.
pub(crate) struct Links {
    own: NodeId,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Held while notifying the node, so that the node sees changes in the order in which they happened.
    announcing: Mutex<()>,
    changes: watch::Sender<u64>,
    peers_max: usize,
    race_window: Duration,
}

/// The reason why a connection was not registered.
pub(crate) enum RegisterError {
    /// The peer is connected already.
    Duplicate(Peer),
    /// The maximum number of peers has been reached.
    Full,
}

impl Links {
    pub(crate) fn new(own: NodeId, peers_max: usize, race_window: Duration) -> Links {
        let (changes, _) = watch::channel(0);
        let peers = Mutex::default();
        Links { own, peers, announcing: Mutex::default(), changes, peers_max, race_window }
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<Peer> {
        self.peers.lock().get(node).filter(|peer| peer.is_open()).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Peer> {
        self.peers.lock().values().filter(|peer| peer.is_open()).cloned().collect()
    }

    /// Returns the connected peer whose remote or advertised address is `addr`.
    pub(crate) fn at(&self, addr: SocketAddr) -> Option<Peer> {
        let addr = canonical(addr);
        let peers = self.peers.lock();
        // Asking a connection takes its lock, so try the advertised addresses first.
        let advertised = peers.values().filter(|peer| canonical(peer.info().addr) == addr);
        let remote = peers.values().filter(|peer| peer.remote_addr() == addr);
        advertised.chain(remote).find(|peer| peer.is_open()).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.peers.lock().len()
    }

    /// Registers a connection and notifies the node, unless an existing connection wins or the table is full.
    pub(crate) fn register_connection(
        &self,
        peer: &Peer,
        reported_prior: PriorConnection,
        handler: &dyn Handler,
    ) -> Result<(), RegisterError> {
        let _order = self.announcing.lock();
        let replaced = {
            let mut peers = self.peers.lock();
            match peers.get(peer.node()) {
                Some(existing) if existing.is_open() && !self.replaces(existing, peer, reported_prior) => {
                    return Err(RegisterError::Duplicate(existing.clone()));
                }
                None if peers.len() >= self.peers_max => return Err(RegisterError::Full),
                _ => peers.insert(peer.node().clone(), peer.clone()),
            }
        };
        if let Some(old) = replaced {
            old.close_with(close_code::REPLACED, "replaced by a newer connection");
            handler.disconnected(old.info().clone(), "replaced by a newer connection".to_owned());
        }
        handler.connected(peer.clone());
        self.changes.send_modify(|version| *version += 1);
        Ok(())
    }

    /// Removes a closed connection and notifies the node. Does nothing if the connection was already
    /// replaced.
    pub(crate) fn drop_link(&self, peer: &Peer, reason: String, handler: &dyn Handler) {
        let _order = self.announcing.lock();
        {
            let mut peers = self.peers.lock();
            if !peers.get(peer.node()).is_some_and(|current| current.is(peer)) {
                return;
            }
            peers.remove(peer.node());
        }
        handler.disconnected(peer.info().clone(), reason);
        self.changes.send_modify(|version| *version += 1);
    }

    /// Removes and returns all connections without notifying the node.
    pub(crate) fn clear(&self) -> Vec<Peer> {
        std::mem::take(&mut *self.peers.lock()).into_values().collect()
    }

    /// Waits until there is an open connection with `node`.
    pub(crate) async fn wait_for(&self, node: &NodeId) -> Peer {
        let mut changes = self.changes.subscribe();
        loop {
            if let Some(peer) = self.get(node) {
                return peer;
            }
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn replaces(&self, existing: &Peer, new: &Peer, reported_prior: PriorConnection) -> bool {
        let link = |peer: &Peer| Link { incarnation: peer.info().incarnation, dialed: peer.dialed() };
        let age = Instant::now().duration_since(existing.since());
        replaces(&self.own, new.node(), link(existing), age, link(new), reported_prior, self.race_window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(5);
    const YOUNG: Duration = Duration::from_secs(1);
    const OLD: Duration = Duration::from_secs(60);

    fn link(incarnation: u64, dialed: bool) -> Link {
        Link { incarnation, dialed }
    }

    fn judged(
        own: &str,
        peer: &str,
        existing: Link,
        age: Duration,
        new: Link,
        reported_prior: PriorConnection,
    ) -> bool {
        replaces(&own.parse().unwrap(), &peer.parse().unwrap(), existing, age, new, reported_prior, WINDOW)
    }

    #[test]
    fn a_new_incarnation_always_replaces() {
        for dialed in [(false, false), (false, true), (true, false), (true, true)] {
            for reported_prior in [PriorConnection::Nothing, PriorConnection::Existing] {
                assert!(judged("a", "b", link(1, dialed.0), YOUNG, link(2, dialed.1), reported_prior));
                assert!(judged("b", "a", link(1, dialed.0), YOUNG, link(2, dialed.1), reported_prior));
            }
        }
    }

    #[test]
    fn simultaneous_dial_keeps_connection_dialed_by_smaller_name() {
        // Connection 1 was dialed by a, connection 2 by b; each end may see them in either order.
        let (one_at_a, two_at_a) = (link(1, true), link(1, false));
        let (one_at_b, two_at_b) = (link(1, false), link(1, true));
        assert!(!judged("a", "b", one_at_a, YOUNG, two_at_a, PriorConnection::Nothing));
        assert!(judged("a", "b", two_at_a, YOUNG, one_at_a, PriorConnection::Nothing));
        assert!(!judged("b", "a", one_at_b, YOUNG, two_at_b, PriorConnection::Nothing));
        assert!(judged("b", "a", two_at_b, YOUNG, one_at_b, PriorConnection::Nothing));
    }

    #[test]
    fn a_dialer_that_lost_its_connection_gets_a_new_one() {
        assert!(
            judged("a", "b", link(1, false), YOUNG, link(1, false), PriorConnection::Nothing),
            "it had dialed before"
        );
        assert!(
            judged("a", "b", link(1, true), OLD, link(1, false), PriorConnection::Nothing),
            "we had, long ago"
        );
        assert!(judged("a", "b", link(1, true), YOUNG, link(1, true), PriorConnection::Nothing), "we redial");
    }

    #[test]
    fn a_needless_second_connection_does_not_replace_the_first() {
        for dialed in [false, true] {
            for age in [YOUNG, OLD] {
                assert!(!judged("a", "b", link(1, dialed), age, link(1, false), PriorConnection::Existing));
                assert!(!judged("b", "a", link(1, dialed), age, link(1, false), PriorConnection::Existing));
            }
        }
    }

    #[test]
    fn admitted_dialer_replaces_the_connection_it_reported() {
        for dialed in [false, true] {
            assert!(judged("a", "b", link(1, dialed), OLD, link(1, true), PriorConnection::Existing));
            assert!(judged("b", "a", link(1, dialed), OLD, link(1, true), PriorConnection::Existing));
        }
    }
}
