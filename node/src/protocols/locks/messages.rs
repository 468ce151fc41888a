//! The requests that any node sends to the voters of the group.

use bytes::Bytes;
use rumour_transport::{NodeId, PeerInfo};
use serde::{Deserialize, Serialize};

use crate::cluster::lock_group::command::{Answer, Applied, Batch, Query};
use crate::cluster::lock_group::recovery::Sealed;
use crate::cluster::lock_group::{LeaseRange, Readings};
use crate::cluster::placement::HeritageId;
use crate::protocols::peers::{Rpc, VERSION_6};

/// A request for one incarnation in one generation of the group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GroupRequest {
    pub(super) group: u64,
    pub(super) to: u64,
    pub(super) ask: Ask,
}

impl Rpc for GroupRequest {
    const KIND: u8 = 36;
    const SINCE: u16 = VERSION_6;
    // Only nodes of this cluster know the group's number. `Ask::Found` has its own check.
    const MEMBERS_ONLY: bool = false;
    type Reply = Reply;
}

/// A request for the leader that goes through a voter, because its sender cannot reach the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayedRequest {
    pub(super) sender: Sender,
    pub(super) group: u64,
    pub(super) ask: Ask,
}

impl Rpc for RelayedRequest {
    const KIND: u8 = 39;
    const SINCE: u16 = VERSION_6 + 1;
    const MEMBERS_ONLY: bool = false;
    type Reply = Reply;
}

/// The node on whose behalf a request is answered.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sender {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
}

impl From<&PeerInfo> for Sender {
    fn from(peer: &PeerInfo) -> Self {
        Self { node: peer.node.clone(), incarnation: peer.incarnation }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Ask {
    /// Asks a member to propose a group, for a sender that is not a member yet.
    Found,
    Probe,
    /// Opens a session for the sender.
    Open,
    Submit(Batch),
    Read(Query),
    /// Waits briefly for grants to the sender with tokens above `after`.
    Poll {
        after: u64,
    },
    /// Announces that the sender is about to stop.
    Retire,
    /// Stops the generation permanently. `recoveries` counts those of the cluster configuration.
    Seal {
        recoveries: u64,
    },
    Heritage {
        id: HeritageId,
        index: usize,
    },
    /// Asks any voter for its timers.
    Timers(LeaseRange),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    /// The receiver does not lead this generation, or lacks what was asked for. Nothing was executed.
    Refused,
    /// The receiver has proposed the request, and does not know its result.
    Unknown,
    Probed(Probed),
    Applied(Applied),
    Answer(Answer),
    /// The number and the token of each granted claim.
    Grants(Vec<(u64, u64)>),
    Sealed(Sealed),
    /// The requested part, and the number of all parts.
    Part(Bytes, usize),
    Timers(Readings),
}

/// The state of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Probed {
    /// The voter leads a majority and serves requests.
    Leads,
    /// The voter leads a majority, and is still importing the state.
    Imports,
    Follows,
    Sealed,
}
