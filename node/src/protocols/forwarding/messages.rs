//! The requests with which a node lets an owner execute commands.

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc, Stamp};
use serde::{Deserialize, Serialize};

use super::payload::Payload;
use crate::base::traces::TraceParent;
use crate::protocols::peers::{Rpc, VERSION_6};

/// What the commands of a request are, and how they are encoded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Work {
    /// Redis commands of many clients, with one key each and at level `One`. The owner leaves out those that would
    /// delay the rest.
    Short { resp3: bool },
    /// Redis commands of one connection, whose state is the encoded job.
    Pipeline(Bytes),
    /// One Redis request or transaction, in the form of this encoded job.
    Job(Bytes),
    /// One call of the Rust API.
    Call,
}

impl Work {
    pub(crate) fn is_short(&self) -> bool {
        matches!(self, Self::Short { .. })
    }
}

/// Asks an owner to execute commands. A refusal means that none was executed. If it has updates and the owner leaves
/// a command out, it also leaves out the later ones on that key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Execute {
    pub(crate) clock: Hlc,
    /// The sender's flush watermark. Data written before it must not be returned.
    pub(super) flushed: Stamp,
    pub(crate) has_updates: bool,
    pub(crate) work: Work,
    /// The keys, if the sender tracks their changes or has a trace that follows them.
    pub(super) followed: Vec<Bytes>,
    pub(super) parents: Vec<TraceParent>,
    pub(super) commands: Payload,
}

impl Rpc for Execute {
    const KIND: u8 = 142;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    const SPAN: &'static str = "forward";
    type Reply = Executed;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Executed {
    pub(super) clock: Hlc,
    /// A time that covers the writes, or zero if there were none.
    pub(super) written: Hlc,
    /// Whether the owner was built with Redis commands.
    pub(super) has_redis: bool,
    /// The outcome of each command. One that has none was not executed.
    pub(super) outcomes: Vec<Option<ForwardedOutcome>>,
    /// The replies, one after the other.
    pub(super) replies: Payload,
}

/// The outcome of each command of a request, and all replies.
pub(crate) type Outcomes = (Vec<Option<ForwardedOutcome>>, Bytes);

/// The outcome of a forwarded command that the owner has executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedOutcome {
    pub(crate) reply_bytes: u32,
    /// Whether the key exists.
    pub(crate) is_hit: bool,
}

impl ForwardedOutcome {
    /// Returns the outcomes of a request with one command.
    pub(crate) fn single(reply: Bytes) -> Outcomes {
        (vec![Some(Self { reply_bytes: reply.len() as u32, is_hit: false })], reply)
    }
}

/// Asks an owner to reply once this incarnation has acknowledged its log. The reply is `false` if that one lags.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AwaitDelivery(pub(super) u64);

impl Rpc for AwaitDelivery {
    const KIND: u8 = 143;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

/// Asks whether the receiver has merged what each of these writers had logged for it at the given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HasMerged(pub(crate) Vec<(ActorId, Hlc)>);

impl Rpc for HasMerged {
    const KIND: u8 = 75;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

/// Asks an owner that has executed updates to reply once the connected members have its writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AwaitReplication;

impl Rpc for AwaitReplication {
    const KIND: u8 = 71;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}
