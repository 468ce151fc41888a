//! Reads from other nodes. These modules all use one request, [`ReadRequest`], which a peer answers in
//! `respond`:
//!
//! - `fetch`: fetches the keys that a request at consistency `One` needs, using the next two modules,
//! - `evicted`: recalls keys that may have been evicted, from all owners,
//! - `owner`: fetches keys that other nodes own, from the first owner that answers; `search` picks the next
//!   node to ask,
//! - `unseen`: asks all owners for keys whose first writes may still be on their way,
//! - `read_repair`: fetches the latest state that a quorum of the owners knows, and updates those that are behind,
//! - `holders`: chooses the nodes to ask,
//! - `batch` and `request`: batch the reads from one peer, and send them,
//! - `positions`: waits for replication to deliver the changes of a large key, instead of fetching it.
//!
//! `scan` iterates over the keys of all owners, and `export` over their entries.

mod batch;
mod completion;
mod evicted;
mod export;
mod fetch;
mod holders;
mod keys;
mod known_large_keys;
mod messages;
mod outcome;
mod owner;
mod positions;
mod read_repair;
mod request;
mod respond;
mod scan;
mod search;
mod transfers;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use batch::Batches;
use fetch::Fetches;
use known_large_keys::Large;
use request::{Given, KeyAnswer};
use rumour_crdt::ActorId;
use rumour_transport::{NodeId, Peer};
use search::PeerLatencies;
use tokio::time::Instant;

use super::invalidation::InvalidationService;
use crate::base::lock_order::{Mutex, rank};
use crate::protocols::peers::{Jobs, Peers};
use crate::replica::Replica;

pub(crate) use export::{ExportPage, ExportRequest, KeyCopy};
pub(crate) use keys::{ReadKey, ReadKeys};
pub(crate) use messages::{
    PositionsReply, PositionsRequest, ReadReply, ReadRequest, ReplierKeyState, RequestedKey, Wanted,
};
pub use outcome::Access;
pub(crate) use outcome::{Fetched, Intent, ListedPage, QuorumRead};
pub(super) use owner::ForwardedUpdates;
pub(crate) use positions::{DifferenceRequest, PeerCopy, Positions, Prompt, PullRequest};
pub(crate) use scan::{ListRequest, ScanScope};
pub(super) use search::Search;
pub(crate) use transfers::TransferQuery;

/// Maximum number of keys in one request.
pub(super) const KEYS_LIMIT: usize = 1024;
/// How long an operation may exceed its deadline while its large keys [make progress](transfers).
const TRANSFER_GRACE: Duration = Duration::from_secs(3600);
/// Delay before a check or a request is repeated.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Round-trip times are rounded down to a multiple of this before peers are compared, because load alone makes
/// them vary by this much.
const DISTANCE_UNIT: Duration = Duration::from_millis(5);

/// Reads keys from other nodes, and answers their reads.
pub(crate) struct ReadService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    fetches: Mutex<Fetches>,
    batches: Mutex<Batches>,
    forwarded: OnceLock<Weak<dyn ForwardedUpdates>>,
    pub(super) paces: Mutex<PeerLatencies, rank::PeerLatencies>,
    large: Mutex<Large>,
    /// The owners that left a recall unanswered, and are skipped until they answer a probe.
    probes: Jobs<ActorId>,
    /// The writers that are being asked for their positions.
    prompts: Jobs<ActorId>,
    turns: Mutex<positions::ComparisonLocks>,
    scans: scan::Scans,
    transfers: Mutex<transfers::Reports>,
}

impl ReadService {
    pub(super) fn new(peers: &Arc<Peers>, invalidation: Arc<InvalidationService>) -> Self {
        Self {
            peers: peers.clone(),
            replica: peers.replica.clone(),
            invalidation,
            fetches: Default::default(),
            batches: Default::default(),
            forwarded: OnceLock::new(),
            paces: Default::default(),
            large: Default::default(),
            probes: Default::default(),
            prompts: Default::default(),
            turns: Default::default(),
            scans: scan::Scans::default(),
            transfers: Mutex::default(),
        }
    }

    /// Forgets the response times of a peer whose connection has closed.
    pub(crate) fn disconnected(&self, peer: &NodeId) {
        self.paces.lock().retain(|other| other != peer);
        self.transfers.lock().remove(peer);
        // Positions no longer list its deltas, and it may miss writes that they leave out later.
        self.replica.store.compared.clear();
    }

    /// Drops the estimates of disconnected peers, which requests create again if they fail after the disconnection.
    pub(crate) fn drop_unused_latencies(&self) {
        let connected = self.peers.connected();
        self.paces.lock().retain(|node| connected.iter().any(|peer| peer.node() == node));
    }

    /// Orders peers from the best to ask to the worst: the nearest first, and last those that were recently late
    /// or may lack this node's writes. Among equals each node starts with its successor by name, which spreads
    /// the load and still lets a node's reads share their batches.
    pub(super) fn sort_by_preference<T>(&self, peers: &mut [T], peer: impl Fn(&T) -> &Peer) {
        let now = Instant::now();
        let me = &self.peers.me.node;
        peers.sort_by_cached_key(|one| {
            let node = peer(one).node();
            let distance = peer(one).rtt().as_millis() / DISTANCE_UNIT.as_millis();
            let is_late = self.paces.lock().is_penalized(node, now);
            (is_late, self.may_lack_writes(node), distance, node < me)
        });
    }

    /// Returns whether a peer may lack writes of which this node has evicted its foreign copies. Clients would
    /// not read their own writes there.
    fn may_lack_writes(&self, peer: &NodeId) -> bool {
        self.replica.store.has_evicted_keys() && !self.replica.fanout.is_all_queued(peer)
    }
}

/// Returns whether a large message to or from a peer has made progress `within` this time.
pub(crate) fn is_transferring(peer: &Peer, within: Duration) -> bool {
    peer.is_open() && peer.bulk_moved_at().is_some_and(|at| at.elapsed() < within)
}
