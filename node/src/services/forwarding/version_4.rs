//! The requests with which nodes of wire version 4 forward commands. They execute only short ones.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::Peer;
use serde::{Deserialize, Serialize};

use super::messages::{Execute, Executed, ForwardedOutcome, Work};
use super::payload::Payload;
use crate::peers::{PeerError, Rpc, VERSION_4};

/// Sends a request in the form of version 4.
pub(super) async fn send(request: Execute, peer: &Peer, patience: Duration) -> Result<Executed, PeerError> {
    let Execute {
        clock,
        flushed,
        has_updates,
        work: Work::Short { resp3 },
        commands: Payload::Inline(commands),
        ..
    } = request
    else {
        return Err(PeerError::Unsupported(Execute::KIND));
    };
    let request = Forward { clock, flushed, resp3, commands };
    let (ForwardReply { clock, outcomes, replies }, written) = if has_updates {
        ForwardUpdates(request).send(peer, patience).await?
    } else {
        (request.send(peer, patience).await?, Hlc::ZERO)
    };
    Ok(Executed { clock, written, has_redis: true, outcomes, replies: Payload::Inline(replies) })
}

/// A request to run read-only, single-key commands on an owner that holds the keys completely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueryRequest {
    pub(crate) clock: Hlc,
    /// The sender's flush watermark. Data written before it must not be returned.
    pub(crate) flushed: Stamp,
    /// Whether the client speaks RESP3.
    pub(crate) resp3: bool,
    /// The commands, encoded as a Redis client sends them.
    pub(crate) commands: Vec<Bytes>,
}

impl Rpc for QueryRequest {
    const KIND: u8 = 12;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    const SPAN: &'static str = "query";
    type Reply = QueryReply;
}

/// The response to a [`QueryRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueryReply {
    pub(crate) clock: Hlc,
    /// The RESP-encoded reply to each command. `None` means that the sender must fetch the key instead.
    pub(crate) replies: Vec<Option<Bytes>>,
}

/// Like a [`QueryRequest`], for many short commands. The owner leaves out those that take long or have long
/// replies, so that they do not delay the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forward {
    pub(crate) clock: Hlc,
    /// The sender's flush watermark. Data written before it must not be returned.
    pub(crate) flushed: Stamp,
    /// Whether the clients speak RESP3.
    pub(crate) resp3: bool,
    /// The commands, as a Redis client sends them in a pipeline.
    pub(crate) commands: Bytes,
}

impl Rpc for Forward {
    const KIND: u8 = 34;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = ForwardReply;
}

/// Like a [`Forward`], with commands that may change their keys. A refusal means that none was executed. After a
/// command that the owner leaves out, it leaves out all later commands on the same key. The reply has a time
/// that covers the writes, or zero if there were none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardUpdates(pub(crate) Forward);

impl Rpc for ForwardUpdates {
    const KIND: u8 = 70;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = (ForwardReply, Hlc);
}

/// The response to a [`Forward`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardReply {
    pub(crate) clock: Hlc,
    /// The outcome of each command. `None` means that the sender must execute it in another way.
    pub(crate) outcomes: Vec<Option<ForwardedOutcome>>,
    /// The RESP-encoded replies, one after the other.
    pub(crate) replies: Bytes,
}
