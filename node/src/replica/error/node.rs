//! The errors of starting, operating and stopping a node.

use std::net::SocketAddr;

use rumour_transport::NodeId;

use super::CacheError;
use crate::base::advice::bring_back;
use crate::cluster::gossip::MemberState;
use crate::replica::snapshot::SnapshotError;

/// The reason why other nodes and clients should not rely on a node yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node does not serve reads and writes.
    #[error(transparent)]
    NotServing(#[from] CacheError),
    /// A majority of the cluster has not yet admitted this incarnation of the node.
    #[error(
        "this node is not a member of the cluster yet: a majority of the members admits it, at the latest once \
         it has been up for 30 s"
    )]
    NoMember,
    /// The node does not yet hold all writes that were acknowledged before it became a member. A node with a new
    /// name also reports this while another member is catching up.
    #[error(
        "this node is catching up with the other members and does not count towards quorums yet, or it is new \
         and waits until they have caught up too"
    )]
    CatchingUp,
    /// The node does not know of any cluster.
    #[error(
        "this node has not joined a cluster: it is connected to no seed that belongs to one. A new cluster needs \
         a majority of the seeds to list each other, or --bootstrap-expect if a seed is a DNS name for several \
         nodes. To found one with the nodes that are present, run `rumour forget SEED` for each other seed"
    )]
    NoCluster,
    /// The group that keeps locks is about to make this node a voter.
    #[error("this node is becoming a voter of the lock group: do not stop another node yet")]
    NoVoter,
    /// The node has a new name, and cannot reach some members. Stopping another node could cost the majority.
    #[error(
        "this node is new, and waits for the unreachable members {}: a majority removes them within a minute, \
         so act only if this lasts. {}",
        Vec::from_iter(.nodes.iter().map(NodeId::as_str)).join(", "),
        bring_back(.nodes).trim_end_matches('.')
    )]
    MembersDown {
        /// The members' names.
        nodes: Vec<NodeId>,
    },
    /// The node is not connected to a majority of the members.
    #[error("this node does not reach a majority of the members")]
    NoMajority,
    /// The node has had no working primary for so long that its routed commands fail.
    #[error(
        "this node cannot answer routed commands, because it has no working primary: check the load and the \
         network of {}",
        Vec::from_iter(.nodes.iter().map(NodeId::as_str)).join(", ")
    )]
    NoPrimary {
        /// The members that are slow or unreachable, or else the one that should lead. This node may be among them.
        nodes: Vec<NodeId>,
    },
    /// The node knows no cluster, and waits for [silent seeds](crate::Status::silent_seeds).
    #[error(
        "this node waits for {}, which may have the cluster's data, for up to --accept-loss-after. {}",
        .seeds.join(", "),
        bring_back(.seeds).trim_end_matches('.')
    )]
    SilentSeeds {
        /// The addresses of the seeds, or their names if a snapshot lists them.
        seeds: Vec<String>,
    },
}

/// The reason why a request to forget a member failed. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForgetError {
    /// The member is this node itself.
    #[error("this node cannot forget itself; to take it out, run `rumour leave` on it")]
    Myself,
    /// The member may be alive.
    #[error(
        "{node} is {state}, and only a node that is down can be forgotten; if it is running, run `rumour leave` \
         on it while it is connected to the others; if it is dead, try again in a few seconds"
    )]
    Alive {
        /// The member's name.
        node: NodeId,
        /// The member's state.
        state: MemberState,
    },
    /// No such member is known.
    #[error("{0} is not a known member; `rumour status` lists the members")]
    Unknown(NodeId),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// This node does not wait for such a seed.
    #[error(
        "this node does not wait for the seed {0:?}; to forget a member, give its name, as `rumour status` \
         lists it"
    )]
    UnknownSeed(String),
}

/// The reason why a member could not be put into maintenance mode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MaintenanceError {
    /// The requested duration exceeds one day. Nothing has changed.
    #[error("maintenance can last at most one day; for a longer absence, use `rumour leave`")]
    TooLong,
    /// The node owns no slots or is not a member. Nothing has changed.
    #[error("{0} no longer owns slots, or is not a member; `rumour members` lists the members")]
    Unknown(NodeId),
    /// The named member did not acknowledge the request and may still remove the member under maintenance.
    /// Some members did record the request.
    #[error("{0} did not acknowledge the request: try again")]
    Untold(NodeId),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// The reason why a node failed to start or to stop cleanly, or stopped by itself.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A setting is missing or invalid. The message names the setting and its valid values.
    #[error("{0}")]
    Config(String),
    /// Neither a cluster key nor certificates were given.
    #[error("no cluster key: create one with `rumour keygen > cluster.key` and give it to every node")]
    NoIdentity,
    /// The peer port could not be opened, or the certificates could not be used.
    #[error("{0}")]
    Transport(String),
    /// Another live node has this name, so this node has stopped.
    #[error(
        "the name {name} is taken by a running node at {addr}: give this node another name, or stop that one"
    )]
    NameTaken {
        /// The duplicate name.
        name: NodeId,
        /// The address of the other node.
        addr: SocketAddr,
    },
    /// Gossip stopped, which indicates a bug. This node has stopped.
    #[error("gossip has stopped: {0}")]
    Gossip(String),
    /// An operator made the cluster forget this node while it was unreachable.
    #[error("{by} reports that the cluster was told to forget this node; restart it to join as a new member")]
    Forgotten {
        /// The peer that reported this.
        by: NodeId,
    },
    /// The node left, but some of its latest writes were not acknowledged by any peer in time.
    #[error(
        "the node left with {keys} keys that no peer had acknowledged: they are lost if no other node has \
         them"
    )]
    Unacknowledged {
        /// The number of keys missing on the most up-to-date peer: still queued, or refused because their
        /// timestamps are in that peer's future.
        keys: usize,
    },
    /// The node stopped before sources had accepted all of its pending writes.
    #[error(
        "the node stopped with {keys} keys not yet written to their sources: they are lost unless another \
         node or a snapshot has them"
    )]
    Unwritten {
        /// The number of unwritten keys.
        keys: usize,
    },
    /// The node stopped before it had compared slots that it gave up during a partition with their new owners.
    #[error(
        "the handover is incomplete: the node stopped before it had compared {slots} of its former slots with \
         their owners, so keys that it deleted during a partition may return; delete them again"
    )]
    IncompleteHandover {
        /// The number of slots that were not compared.
        slots: usize,
    },
    /// The folder of the disk tier cannot be used.
    #[error("{0}")]
    Disk(String),
    /// The node could not load its snapshot, or has stopped without taking one. No snapshot was changed.
    #[error(transparent)]
    Snapshot(SnapshotError),
    /// The node was stopped while the caller was waiting for it.
    #[error("the node has stopped")]
    Stopped,
    /// The node stopped before the nodes that keep running had a complete copy of some of its slots.
    #[error(
        "the node stopped before it had handed over {slots} slots that no remaining node has, so their keys may be \
         lost: run `rumour snapshot restore` if there are snapshots, and raise --handover-timeout"
    )]
    SlotsAbandoned {
        /// The number of such slots.
        slots: usize,
    },
}
