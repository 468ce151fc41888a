//! Reads from other nodes. These modules all use one request, [`ReadRequest`], which a peer answers in
//! `respond`:
//!
//! - `fetch`: fetches the keys that a request at consistency `One` needs, using the next two modules,
//! - `evicted`: recalls keys that may have been evicted, from all owners,
//! - `owner`: fetches keys that other nodes own, from the first owner that answers; `search` picks the next
//!   node to ask,
//! - `quorum`: fetches the latest state that a quorum of the owners knows,
//! - `batch`: batches requests to the same peer.
//!
//! `forward` and `query` send whole commands to the owners of their keys: the first in shared batches, and the
//! second for large keys. `scan` iterates over the keys of all owners.

mod batch;
mod evicted;
mod fetch;
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "such a node forwards nothing"))]
mod forward;
mod large;
mod messages;
mod outcome;
mod owner;
#[cfg(feature = "redis")]
mod query;
mod quorum;
mod respond;
mod scan;
mod search;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use batch::Batches;
use bytes::Bytes;
use fetch::Fetches;
use large::Large;
use parking_lot::Mutex;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{NodeId, Peer};
use search::PeerLatencies;
use tokio::time::Instant;

use super::invalidation::InvalidationService;
use crate::base::lock_order::{Rank, Ranked, RankedMutex};
use crate::cluster::configuration::ConfigProgress;
use crate::peers::{Jobs, PeerError, Peers};
use crate::replica::Replica;
use crate::store::{Delivery, Doubt};

pub(crate) use messages::{
    Forward, ForwardReply, ForwardUpdates, KeyState, KeysReply, KeysRequest, QueryReply, QueryRequest,
    ReadReply, ReadRequest, RequestedKey, Spread, Wanted,
};
pub use outcome::Access;
pub(crate) use outcome::{Fetched, Intent, Listed, QuorumRead};
#[cfg(feature = "redis")]
pub(crate) use {
    forward::{Answer, COMMANDS_LIMIT, ForwardedCommands, UPDATE_AGE_LIMIT},
    messages::Outcome,
    query::Query,
};

/// Maximum number of keys in one request.
pub(super) const KEYS_LIMIT: usize = 1024;
/// No more keys are added to a request once its keys take this many bytes.
const REQUEST_BYTES_LIMIT: usize = 1024 * 1024;
/// How long a peer may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a check or a request is repeated.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Round-trip times are rounded down to a multiple of this before peers are compared, because load alone makes
/// them vary by this much.
const DISTANCE_UNIT: Duration = Duration::from_millis(5);

/// A peer's answer for the requested keys.
pub(super) struct Given {
    /// The peer's configuration progress when it sent its last reply.
    pub(super) progress: ConfigProgress,
    /// The peer's answer for each key.
    pub(super) held: Vec<KeyAnswer>,
    /// Keys that were too large to be sent.
    pub(super) large: BTreeSet<Bytes>,
}

/// A peer's answer for one key.
#[derive(Debug, Clone)]
pub(super) struct KeyAnswer {
    version: Option<u64>,
    /// Whether the peer counts towards a quorum for the key; see [`KeyState::whole`].
    whole: bool,
    /// Whether the peer may have a counter or collection, and this node now has all of it.
    has_contents: bool,
    /// The peer's clock before it read the key.
    read: Hlc,
    /// Present if the peer lacks the key and may have evicted it.
    doubts: Option<Vec<Doubt>>,
}

impl Given {
    /// Returns whether the peer counts towards a quorum for all keys.
    pub(super) fn is_whole(&self) -> bool {
        self.held.iter().all(|held| held.whole)
    }
}

/// Reads keys from other nodes, and answers their reads.
pub(crate) struct ReadService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    fetches: Mutex<Fetches>,
    batches: Mutex<Batches<Wanted>>,
    forwarded: forward::Forwarded,
    paces: RankedMutex<PeerLatencies>,
    large: Mutex<Large>,
    /// The owners that left a recall unanswered, and are skipped until they answer a probe.
    probes: Jobs<ActorId>,
}

impl ReadService {
    pub(super) fn new(peers: &Arc<Peers>, invalidation: Arc<InvalidationService>) -> Self {
        let (fetches, batches, paces, large, probes) = Default::default();
        let (peers, replica) = (peers.clone(), peers.replica.clone());
        Self {
            peers,
            replica,
            invalidation,
            fetches,
            batches,
            forwarded: forward::Forwarded::default(),
            paces,
            large,
            probes,
        }
    }

    /// Forgets the response times and the link of a peer whose connection has closed.
    pub(crate) fn disconnected(&self, peer: &NodeId) {
        self.paces.lock().forget(peer);
        self.drop_link(peer);
    }

    /// Orders peers from the best to ask to the worst: the nearest first, and last those that were recently late
    /// or may lack this node's writes. Among equals each node starts with its successor by name, which spreads
    /// the load and still lets a node's reads share their batches.
    fn sort_by_preference<T>(&self, peers: &mut [T], peer: impl Fn(&T) -> &Peer) {
        let (now, me) = (Instant::now(), &self.peers.me.node);
        peers.sort_by_cached_key(|one| {
            let (node, distance) =
                (peer(one).node(), peer(one).rtt().as_millis() / DISTANCE_UNIT.as_millis());
            let is_late = self.paces.lock().is_penalized(node, now);
            (is_late, self.may_lack_writes(node), distance, node < me)
        });
    }

    /// Returns whether a peer may lack writes of which this node has evicted its foreign copies. Clients would
    /// not read their own writes there.
    fn may_lack_writes(&self, peer: &NodeId) -> bool {
        self.replica.store.has_evicted_keys() && !self.replica.fanout.is_all_queued(peer)
    }

    /// Fetches a peer's state of these keys where it differs from this node's, and merges it.
    pub(super) async fn fetch_from_peer(
        &self,
        peer: &Peer,
        mut asked: VecDeque<RequestedKey>,
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Given, PeerError> {
        let (mut progress, mut held, mut large) = (None, Vec::with_capacity(asked.len()), BTreeSet::new());
        while !asked.is_empty() {
            let mut bytes = 0;
            let fits = |asked: &&RequestedKey| {
                let fits = bytes < REQUEST_BYTES_LIMIT;
                bytes += asked.key.len();
                fits
            };
            let keys: Vec<RequestedKey> = asked.iter().take(KEYS_LIMIT).take_while(fits).cloned().collect();
            let request = ReadRequest { clock: self.replica.clock.send_time(), keys: keys.clone(), wanted };
            let limit = ANSWER_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            self.replica.counters.recall_requests.add(1);
            let traced = self.replica.tracer.iter().flat_map(|_| &keys).map(|asked| asked.key.clone());
            let traced = Vec::from_iter(traced);
            let mut reply = self.peers.call_traced(peer, request, &traced, limit).await?;
            if !reply.evicted.is_empty() {
                self.replica.store.note_evictions();
            }
            let answered = reply.held.len();
            if answered == 0 || answered > keys.len() {
                return Err(PeerError::Protocol("the reply does not match the request"));
            }
            if self.replica.is_stale(reply.clock) {
                return Err(PeerError::Protocol("the reply was sent too long ago"));
            }
            self.replica.follow(reply.clock, Stamp::ZERO);
            let mut values = BTreeSet::new();
            for (key, entry) in reply.entries {
                values.extend(entry.contents().is_none().then(|| key.clone()));
                if self.replica.apply(&key, entry, Delivery::AsHeld).is_none() {
                    return Err(PeerError::ClockAhead);
                }
            }
            large.extend(reply.large);
            asked.drain(..answered);
            // Keep the progress that holds for all replies: `caught_up` from the first reply, and the rest
            // from the last.
            let first = *progress.get_or_insert(reply.progress);
            progress = Some(ConfigProgress { caught_up: first.caught_up, ..reply.progress });
            for (index, (KeyState { version, whole }, asked)) in reply.held.into_iter().zip(&keys).enumerate()
            {
                let doubts = reply.evicted.remove(&(index as u32));
                let is_merged = whole && version.is_some() && !large.contains(&asked.key);
                let has_contents = is_merged && !values.contains(&asked.key);
                held.push(KeyAnswer { version, whole, has_contents, read: reply.clock, doubts });
            }
        }
        Ok(Given { progress: progress.unwrap_or_default(), held, large })
    }
}

impl Ranked for PeerLatencies {
    const RANK: Rank = Rank::PeerLatencies;
}
