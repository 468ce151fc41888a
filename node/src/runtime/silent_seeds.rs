//! Follows the seeds that have not answered a node that knows no cluster.
//!
//! With the preset, each of them keeps the node from founding a cluster or loading a snapshot. The node cannot distinguish a first start from a restart, in which that seed may have the only copy of the data.

use std::net::SocketAddr;
use std::sync::Arc;

use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Runtime;
use super::seeds::Seed;
use crate::base::timeouts::SLOW_REPLY_TIMEOUT;
use crate::cluster::gossip::{SilentNode, WaitState};
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::error::{ForgetError, NotReady};

impl Runtime {
    /// Updates the silent seeds, and returns whether this node must wait for all of them.
    pub(super) fn poll_seed_wait(&self) -> bool {
        let waits_for_all = self.replica.needs_latest_data();
        let limit = self.replica.cluster.lock().accept_loss_after().filter(|_| waits_for_all);
        let silent = if self.has_cluster() { Vec::new() } else { self.find_silent_nodes() };

        let mut wait = self.addresses.seed_wait.lock();
        if wait.update(silent, limit, Instant::now()) {
            match wait.state() {
                WaitState::Waiting(seeds) if waits_for_all => {
                    let reason = NotReady::SilentSeeds { seeds: seeds.clone() };
                    tracing::warn!("{reason}");
                }
                WaitState::TimedOut(seeds) => {
                    tracing::warn!(?seeds, "continuing without the silent seeds: their data may be lost");
                }
                WaitState::NotWaiting | WaitState::Connecting | WaitState::Waiting(_) => {}
            }
        }
        waits_for_all && wait.is_waiting()
    }

    /// Returns the seeds, and the members of the latest snapshot, that have not answered.
    pub(super) fn find_silent_nodes(&self) -> Vec<SilentNode> {
        let mut silent = Vec::new();
        if self.snapshots.is_snapshot_settled() {
            return silent;
        }
        for (node, addr) in self.snapshots.snapshot_members() {
            if node != self.me.node && !self.peers.is_met(&node) {
                silent.push(SilentNode { label: node.to_string(), addr });
            }
        }
        for seed in &self.addresses.seeds {
            let addrs = seed.addrs.lock().clone();
            if addrs.is_empty() {
                silent.push(SilentNode { label: seed.text.clone(), addr: None });
            }
            for addr in addrs {
                let is_listed = silent.iter().any(|node| node.addr == Some(addr));
                if !is_listed && !self.has_answer_from(addr) {
                    silent.push(SilentNode { label: addr.to_string(), addr: Some(addr) });
                }
            }
        }
        // Name servers rotate their answers, which must not count as a change.
        silent.sort_by(|one, other| one.label.cmp(&other.label));
        silent
    }

    /// Returns whether an address leads to this node, or to a connected one that has reported its cluster.
    fn has_answer_from(&self, addr: SocketAddr) -> bool {
        let is_own = addr == self.peers.addr() || self.addresses.own_addrs.lock().contains(&addr);
        is_own || self.met_node_at(addr).is_some()
    }

    /// Returns the connected node at an address, if it has reported its cluster.
    pub(super) fn met_node_at(&self, addr: SocketAddr) -> Option<NodeId> {
        let connected = self.transport.peer_at(addr).map(|peer| peer.node().clone());
        let dialed = self.addresses.seed_wait.lock().node_at(addr);
        connected.or(dialed).filter(|node| self.peers.is_met(node))
    }

    /// Ends the wait for a silent node, or for all addresses of a seed as it is written. Returns whether this node waited.
    fn end_wait_for(&self, alias: &str) -> bool {
        let written = self.addresses.seeds.iter().find(|seed| seed.text == alias);
        let was_silent = self.addresses.seed_wait.lock().forget(alias);
        // While other nodes are silent, an address that answers is a mistake.
        let is_meant = |seed: &&Seed| !seed.is_address() || !self.addresses.seed_wait.lock().is_waiting();
        let Some(seed) = written.filter(|seed| is_meant(seed) && !self.has_cluster()) else {
            return was_silent;
        };
        let addrs = seed.addrs.lock().clone();
        self.addresses.seed_wait.lock().forget_name(alias, &addrs);
        true
    }

    /// Ends the wait for a seed on this node and on all connected peers.
    pub(super) fn forget_silent_seed(&self, seed: &str) -> Result<(), ForgetError> {
        if !self.end_wait_for(seed) {
            return Err(ForgetError::UnknownSeed(seed.to_owned()));
        }
        tracing::warn!(seed, "forgetting a silent seed at an operator's request");
        for peer in self.peers.connected_owners() {
            let request = ForgetSeed(seed.to_owned());
            self.peers.spawn(async move {
                if let Err(error) = request.send(&peer, SLOW_REPLY_TIMEOUT).await {
                    tracing::warn!(peer = %peer.node(), %error, "cannot ask a peer to forget the seed");
                }
            });
        }
        Ok(())
    }
}

/// A seed whose data an operator has given up.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForgetSeed(String);

impl Rpc for ForgetSeed {
    const KIND: u8 = 211;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

impl Serve<ForgetSeed> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: ForgetSeed) -> Result<(), RequestRefused> {
        self.end_wait_for(&request.0);
        Ok(())
    }
}
