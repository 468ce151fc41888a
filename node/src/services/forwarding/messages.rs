//! The requests with which a node lets an owner execute commands.

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use crate::peers::{Rpc, VERSION_4};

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

/// Asks whether the receiver has merged what each of these writers had logged for it at the given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HasMerged(pub(crate) Vec<(ActorId, Hlc)>);

impl Rpc for HasMerged {
    const KIND: u8 = 75;
    const SINCE: u16 = VERSION_4;
    type Reply = bool;
}

/// Asks an owner that has executed updates to reply once the connected members have its writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AwaitReplication;

impl Rpc for AwaitReplication {
    const KIND: u8 = 71;
    const SINCE: u16 = VERSION_4;
    type Reply = ();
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

/// The outcome of a forwarded command that the owner has executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedOutcome {
    pub(crate) reply_bytes: u32,
    /// Whether the key exists.
    pub(crate) is_hit: bool,
}
