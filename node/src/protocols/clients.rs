//! Reaches the Redis clients of other nodes, for `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`, and shares which
//! hosts are looking for a replica.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::pubsub::BacklogLimits;
use crate::base::lock_order::Mutex;
use crate::base::timeouts::{BRIEF_WAIT, QUICK_REPLY_TIMEOUT};
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6};

/// The size at which a node's descriptions end, so that they fit into one message.
const LINES_BYTES_LIMIT: usize = 8 * 1024 * 1024;
/// How long a client may take from asking for the replicas to checking the role of one.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(5);
/// How long that client waits for the members to confirm its lookup.
const LOOKUP_WAIT: Duration = BRIEF_WAIT;
const LOOKUPS_LIMIT: usize = 4096;

/// Acts on the clients that pass all filters.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClientRequest {
    pub(crate) filters: Vec<ClientFilter>,
    pub(crate) action: ClientAction,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ClientFilter {
    Ids(Vec<u64>),
    ExceptId(u64),
    Addr(Bytes),
    LocalAddr(Bytes),
    User(String),
    Subscribed(bool),
    /// The connection is at least this many seconds old.
    Age(i64),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum ClientAction {
    Describe,
    Kill,
    Unblock { with_error: bool },
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClientReply {
    /// The number of clients on which the action had an effect.
    pub(crate) count: usize,
    /// One line for each described client.
    pub(crate) lines: String,
}

impl ClientReply {
    fn add(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.lines += &other.lines;
    }
}

impl Rpc for ClientRequest {
    const KIND: u8 = 95;
    const SINCE: u16 = VERSION_6;
    type Reply = ClientReply;
}

/// Reports that a client at this address has asked the sender's Sentinel port for the replicas.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaLookup(IpAddr);

impl Rpc for ReplicaLookup {
    const KIND: u8 = 220;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

/// The hosts that have recently asked for the replicas, each with the time at which that expires, oldest first.
#[derive(Default)]
struct RecentLookups(VecDeque<(IpAddr, Instant)>);

impl RecentLookups {
    fn add(&mut self, host: IpAddr, now: Instant) {
        let host = host.to_canonical();
        self.0.retain(|(known, expires)| *known != host && *expires > now);
        if self.0.len() == LOOKUPS_LIMIT {
            self.0.pop_front();
        }
        self.0.push_back((host, now + LOOKUP_LIFETIME));
    }

    fn contains(&self, host: IpAddr, now: Instant) -> bool {
        let host = host.to_canonical();
        self.0.iter().any(|(known, expires)| *known == host && *expires > now)
    }
}

/// The clients of one Redis port.
pub(crate) trait ClientPort: Send + Sync {
    fn apply(&self, request: &ClientRequest) -> ClientReply;
}

pub(crate) struct ClientService {
    peers: Arc<Peers>,
    ports: Mutex<Vec<Weak<dyn ClientPort>>>,
    /// For each Redis port, whether it needs a secret now.
    guards: Mutex<Vec<Arc<dyn Fn() -> bool + Send + Sync>>>,
    /// The admin tokens that follow from the node's key.
    pub(crate) derived_tokens: Mutex<Vec<String>>,
    lookups: Mutex<RecentLookups>,
    /// The limits on the unread replies of a client that is neither a subscriber nor a monitor.
    pub(crate) reply_limits: Mutex<BacklogLimits>,
}

impl ClientService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self {
            peers: peers.clone(),
            ports: Mutex::default(),
            guards: Mutex::default(),
            derived_tokens: Mutex::default(),
            lookups: Mutex::default(),
            reply_limits: Mutex::new(BacklogLimits::NONE),
        }
    }

    pub(crate) fn add_guard(&self, needs_secret: impl Fn() -> bool + Send + Sync + 'static) {
        self.guards.lock().push(Arc::new(needs_secret));
    }

    /// Returns whether a Redis port needs a secret. No other port may then give out data without one.
    pub(crate) fn needs_secret(&self) -> bool {
        let guards = self.guards.lock().clone();
        guards.iter().any(|needs_secret| needs_secret())
    }

    pub(crate) fn add_port(&self, port: Weak<dyn ClientPort>) {
        let mut ports = self.ports.lock();
        ports.retain(|port| port.strong_count() > 0);
        ports.push(port);
    }

    /// Applies a request to the clients of this node.
    pub(crate) fn apply_here(&self, request: &ClientRequest) -> ClientReply {
        let ports = self.ports.lock().clone();
        let mut reply = ClientReply::default();
        ports.iter().filter_map(Weak::upgrade).for_each(|port| reply.add(&port.apply(request)));
        reply
    }

    /// Applies a request at the other members, and adds the replies that arrive in time to `reply`.
    pub(crate) async fn apply_elsewhere(&self, request: &ClientRequest, reply: &mut ClientReply) {
        let peers = self.peers.met();
        let replies = join_all(
            peers.iter().map(|peer| self.peers.unless_silent(peer, request.send(peer, QUICK_REPLY_TIMEOUT))),
        )
        .await;
        replies.iter().flatten().flatten().for_each(|theirs| reply.add(theirs));
    }

    /// Records at every member that a client at `host` is about to connect to a replica.
    pub(crate) async fn share_replica_lookup(&self, host: IpAddr) {
        // A client on this machine reaches the advertised ports from the machine's own address.
        let source = if host.to_canonical().is_loopback() { self.peers.addr().ip() } else { host };
        for address in [host, source] {
            self.lookups.lock().add(address, Instant::now());
        }
        let peers = self.peers.met();
        let (confirm, confirmed) = oneshot::channel();
        self.peers.spawn(async move {
            let lookup = ReplicaLookup(source);
            join_all(peers.iter().map(|peer| lookup.send(peer, QUICK_REPLY_TIMEOUT))).await;
            let _ = confirm.send(());
        });
        let _ = timeout(LOOKUP_WAIT, confirmed).await;
    }

    /// Returns whether a client at `host` has just asked any member for the replicas.
    pub(crate) fn expects_replica(&self, host: IpAddr) -> bool {
        self.lookups.lock().contains(host, Instant::now())
    }
}

impl Serve<ReplicaLookup> for ClientService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, lookup: ReplicaLookup) -> Result<(), RequestRefused> {
        self.lookups.lock().add(lookup.0, Instant::now());
        Ok(())
    }
}

impl Serve<ClientRequest> for ClientService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: ClientRequest,
    ) -> Result<ClientReply, RequestRefused> {
        let mut reply = self.apply_here(&request);
        if let Some(fitting) = reply.lines.as_bytes().get(..LINES_BYTES_LIMIT) {
            let end = fitting.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            reply.lines.truncate(end);
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_covers_one_host_for_a_short_time() {
        let host = IpAddr::from([10, 0, 0, 1]);
        let now = Instant::now();
        let mut lookups = RecentLookups::default();
        lookups.add("::ffff:10.0.0.1".parse().unwrap(), now);
        assert!(lookups.contains(host, now));
        assert!(!lookups.contains(IpAddr::from([10, 0, 0, 2]), now));
        assert!(!lookups.contains(host, now + LOOKUP_LIFETIME));
    }
}
