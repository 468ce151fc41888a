//! Reaches the Redis clients of other nodes, for `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::pubsub::BacklogLimits;
use crate::peers::{Peers, Rpc, Serve, VERSION_4};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The size at which a node's descriptions end, so that they fit into one message.
const LINES_BYTES_LIMIT: usize = 8 * 1024 * 1024;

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
    const SINCE: u16 = VERSION_4;
    type Reply = ClientReply;
}

/// The clients of one Redis port.
pub(crate) trait ClientPort: Send + Sync {
    fn apply(&self, request: &ClientRequest) -> ClientReply;
}

pub(crate) struct ClientService {
    peers: Arc<Peers>,
    ports: Mutex<Vec<Weak<dyn ClientPort>>>,
    /// The limits on the unread replies of a client that is neither a subscriber nor a monitor.
    pub(crate) reply_limits: Mutex<BacklogLimits>,
}

impl ClientService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), ports: Mutex::default(), reply_limits: Mutex::new(BacklogLimits::NONE) }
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
            peers.iter().map(|peer| self.peers.unless_silent(peer, request.send(peer, REQUEST_TIMEOUT))),
        )
        .await;
        replies.iter().flatten().flatten().for_each(|theirs| reply.add(theirs));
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
