//! What goes wrong, and what it did to the data.

use std::net::SocketAddr;

use rumour_crdt::Kind;
use rumour_transport::NodeId;

use crate::cluster::membership::MemberState;
use crate::consistency::{Consistency, Tally};
use crate::snapshot::SnapshotError;
use crate::source::SourceError;

/// Why other nodes and clients should not rely on a node yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// It does not serve.
    #[error(transparent)]
    NotServing(#[from] CacheError),
    /// A majority of the cluster has not taken this start of it in.
    #[error(
        "this node is no member of the cluster yet: a majority of the members has to take it in, which they do once it has been up for 30 s"
    )]
    NoMember,
    /// It does not hold yet all that others acknowledged before it was a member.
    #[error("this node is catching up with the other members: it counts for no quorum yet")]
    CatchingUp,
    /// It knows of no cluster.
    #[error(
        "this node knows of no cluster: no seed answers that belongs to one; start the first node without seeds, \
         or all of them with --bootstrap-expect"
    )]
    NoCluster,
}

/// Why the cluster was not made to forget a member. Nothing has changed then.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForgetError {
    /// The member is this node itself.
    #[error("this node cannot forget itself; stop it instead, and it leaves in good order")]
    Myself,
    /// The member may be alive.
    #[error(
        "{node} is {state}, and only what is down can be forgotten; if it runs stop it, and it leaves by itself; if it is lost try again in some seconds"
    )]
    Alive {
        /// Its name.
        node: NodeId,
        /// Its state.
        state: MemberState,
    },
    /// No such member is known.
    #[error("{0} is no member that this node knows of; `rumour status` lists them")]
    Unknown(NodeId),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Why a member's place is not kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MaintenanceError {
    /// The time is over a day. Nothing has changed.
    #[error("a place is kept for a day at most; for longer have the node leave")]
    TooLong,
    /// It has no place. Nothing has changed.
    #[error("{0} owns no slots any more, or is no member; `rumour members` lists them")]
    Unknown(NodeId),
    /// Never returned, because nodes of 0.1.0 cannot join the cluster.
    #[error("{0} runs version 0.1.0, which has no maintenance mode: upgrade it first")]
    FormerRelease(NodeId),
    /// This member did not answer, and may take the other one out. Some know of it.
    #[error("{0} could not be told: say it again")]
    Untold(NodeId),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Why a read or a write of the cache failed.
///
/// The data is as it was before the operation, except after [`Unconfirmed`](Self::Unconfirmed): that write is stored on this node, and it may still
/// reach the others.
///
/// [`Joining`](Self::Joining), [`Unanswered`](Self::Unanswered), [`Evicted`](Self::Evicted), [`NoQuorum`](Self::NoQuorum) and
/// [`Unconfirmed`](Self::Unconfirmed) may pass by themselves, so a service can try again. New variants can be added at any time.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// use rumour::CacheError;
///
/// let cache = node.cache();
/// cache.set("name", "ada").await?;
/// match cache.counter("name").add(1).await {
///     Ok(total) => println!("{total}"),
///     Err(CacheError::NotAnInteger) => println!("that key holds text"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The node has just started: it still compares clocks with its peers or fetches data from them. Try again in a moment.
    /// [`Node::ready`](crate::Node::ready) waits for it.
    #[error("this node is still joining its cluster; try again in a moment")]
    Joining,
    /// The key is longer than [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT).
    #[error("the key has {bytes} bytes, and {limit} is the limit")]
    KeyTooLarge {
        /// Length of the key that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The name of a field or a member of a collection is longer than [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT).
    #[error("the name of the element has {bytes} bytes, and {limit} is the limit")]
    NameTooLarge {
        /// Length of the name that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The value is longer than [`VALUE_BYTES_LIMIT`](crate::values::VALUE_BYTES_LIMIT).
    #[error("the value has {bytes} bytes, and {limit} is the limit; split it over several keys")]
    ValueTooLarge {
        /// Length of the value that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The collection under the key would take more than [`PAYLOAD_BYTES_LIMIT`](crate::values::PAYLOAD_BYTES_LIMIT) of memory. Removing
    /// elements is still possible.
    #[error(
        "the key would take {bytes} bytes with this, and {limit} is the limit; remove some of it or use several keys"
    )]
    KeyFull {
        /// What the key would take in memory, in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The memory limit is reached and the [eviction policy](crate::EvictionPolicy) removes nothing. Delete keys, or raise
    /// [`max_memory`](crate::NodeBuilder::max_memory).
    #[error("command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// This node has evicted the value, and an owner that may still hold it does not answer. Changing the value now could undo what other nodes have
    /// written, so the change was refused. Setting or deleting the key works.
    #[error(
        "the value was evicted here and not every peer that may hold it answers; try again, or set the key anew"
    )]
    Evicted,
    /// An owner of the key did not answer in time, or none can be reached, so this node cannot tell what the key holds.
    #[error("no owner of the key answered in time, so it may have a value that is not here; try again")]
    Unanswered,
    /// A member that runs an older release cannot do its part of the operation.
    #[error("{node} runs an older release, which cannot do its part of this: upgrade it first")]
    Outdated {
        /// Its name.
        node: NodeId,
    },
    /// A value cannot have these tags.
    #[error("{problem}")]
    InvalidTags {
        /// Why not.
        problem: String,
    },
    /// What was to be invalidated was not.
    #[error("{problem}")]
    NotInvalidated {
        /// Why not.
        problem: String,
    },
    /// A namespace cannot have these rules, or not beside the others.
    #[error("{problem}")]
    InvalidNamespace {
        /// Why not.
        problem: String,
    },
    /// [`get_with`](crate::Cache::get_with) was called for a key whose namespace does not allow it.
    #[error(
        "the namespace {namespace:?} does not load: say on every node how long a load may take, by `load_within` in its settings"
    )]
    NotLoading {
        /// The namespace.
        namespace: String,
    },
    /// A value was to be [made from](crate::cache::SetRequest::made_from) a key whose namespace does not allow it.
    #[error(
        "nothing can be made from keys of the namespace {namespace:?}: say `cascade = true` in its settings on every node"
    )]
    NotCascading {
        /// The namespace.
        namespace: String,
    },
    /// The value was not in the cache and could not be loaded. Everybody who waited for it is told so.
    #[error("loading the value failed: {reason}")]
    LoadFailed {
        /// What the load said.
        reason: String,
    },
    /// The source did not take a write. After a [transient](SourceError::is_transient) error it may have it all the same.
    #[error("the source did not take the write: {0}")]
    SourceFailed(SourceError),
    /// The writes that wait for the source have reached the [queue limit](crate::source::Source::queue_limit), or their share of the memory limit.
    #[error("too many writes wait for the source of the namespace {namespace:?}; `rumour status` says why")]
    SourceBehind {
        /// The namespace.
        namespace: String,
    },
    /// The operation cannot be passed on to the source that writes of the key go to.
    #[error(
        "keys that are written to a source can only be set and deleted: without conditions, tags, transactions or keys that have no such source"
    )]
    NotForSource,
    /// A value cannot be written as JSON, which a [`TypedCache`](crate::cache::TypedCache) keeps.
    #[error("the value cannot be written as JSON: {problem}")]
    Unencodable {
        /// Why not.
        problem: String,
    },
    /// The key holds another type of value.
    #[error("the key does not hold a {wanted}")]
    WrongType {
        /// The type that was asked for.
        wanted: Kind,
    },
    /// The value is no whole number that fits in 64 bits, so nothing can be added to it.
    #[error("the value is not an integer or out of range")]
    NotAnInteger,
    /// The value is no number, so nothing can be added to it; or the given score is NaN.
    #[error("the value is not a number")]
    NotANumber,
    /// The sum would not fit in 64 bits.
    #[error("the number would overflow")]
    Overflow,
    /// The sum would be infinite or NaN.
    #[error("the number would become infinite")]
    NotFinite,
    /// This node's clock differs from its peers' by more than [`max_clock_skew`](crate::Tuning::max_clock_skew). The node refuses writes
    /// until the clock is right again, because wrong times would decide which write wins. Reads work.
    #[error("{}", clock_fault(*off_ms, *limit_ms, *peers))]
    ClockFault {
        /// How far the clock is ahead of the median of its peers' clocks, in milliseconds; behind it if negative.
        off_ms: i64,
        /// How far it may be off, in milliseconds.
        limit_ms: u64,
        /// How many peers' clocks were compared with.
        peers: usize,
    },
    /// This node wrote while its clock was ahead and no peer was there to compare with. Its peers would refuse what it writes now, so it
    /// takes no writes until their clocks have caught up. Reads work.
    #[error(
        "this node's latest stamps lie {ahead_ms} ms in its peers' future ({limit_ms} ms is the limit), left from when its clock \
         was wrong: it takes writes again once their clocks get there; use another node until then"
    )]
    StampsAhead {
        /// How far ahead of its peers' clocks its latest stamp lies, in milliseconds.
        ahead_ms: u64,
        /// How far it may, in milliseconds.
        limit_ms: u64,
    },
    /// The cluster was founded from a snapshot that lies in the future of this node's clock. Reads work.
    #[error(
        "this node's clock is {behind_ms} ms behind the time of the snapshot that it has loaded: set it right (NTP), writes are taken \
         once it has passed that time"
    )]
    BehindSnapshot {
        /// How far, in milliseconds.
        behind_ms: u64,
    },
    /// Fewer owners answered in time than the [consistency](crate::Consistency) asks for. Nothing was written.
    #[error("{level} was not reached: {tally}; nothing was written")]
    NoQuorum {
        /// What was asked for.
        level: Consistency,
        /// How many answered.
        tally: Tally,
    },
    /// The write is stored on this node, but fewer owners confirmed it in time than the [consistency](crate::Consistency) asks for. It may
    /// still reach the others. To be sure, write again.
    #[error("{level} was not reached: {tally}; the write may take effect all the same")]
    Unconfirmed {
        /// What was asked for.
        level: Consistency,
        /// How many acknowledged it.
        tally: Tally,
    },
    /// The node is leaving or has stopped. Use another node.
    #[error("this node is shutting down; use another one")]
    Closed,
}

fn clock_fault(off_ms: i64, limit_ms: u64, peers: usize) -> String {
    let by = off_ms.unsigned_abs();
    let side = if off_ms > 0 { "ahead of" } else { "behind" };
    if peers == 1 {
        return format!(
            "this node's clock is {by} ms {side} its only peer's ({limit_ms} ms is the limit), and nobody can tell which of the two is \
             wrong, so neither takes writes: set both clocks right (NTP)"
        );
    }
    format!(
        "this node's clock is {by} ms {side} the median of its {peers} peers' clocks ({limit_ms} ms is the limit): set it right (NTP), \
         writes are taken again then; use another node until then"
    )
}

/// Why a node did not start, or stopped by itself.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A setting is missing or not valid. The text says which one and what would be.
    #[error("{0}")]
    Config(String),
    /// Neither a cluster key nor certificates were given.
    #[error("no cluster key: make one with `rumour keygen > cluster.key` and give it to every node")]
    NoIdentity,
    /// The peer port could not be opened, or the certificates could not be used.
    #[error("{0}")]
    Transport(String),
    /// Another living node has this name; this one has stopped.
    #[error(
        "the name {name} is taken by a living node at {addr}: give this node another name, or stop that one"
    )]
    NameTaken {
        /// The name in question.
        name: NodeId,
        /// Where the other node is.
        addr: SocketAddr,
    },
    /// Gossip ended, which only a bug can cause; this node has stopped.
    #[error("gossip has stopped: {0}")]
    Gossip(String),
    /// An operator had the cluster forget this node while it was out of sight.
    #[error(
        "the cluster was told to forget this node, says {by}; start it anew, and it joins as if it had never been there"
    )]
    Forgotten {
        /// Who says so.
        by: NodeId,
    },
    /// The node left, but this many of its latest writes were not acknowledged by any peer in time.
    #[error(
        "left with {keys} keys that no peer had acknowledged: they are lost if this node was the only one to have them"
    )]
    Unacknowledged {
        /// Keys that the peer which has most of them lacks: queued, or refused by it for lying in its future.
        keys: usize,
    },
    /// The node has stopped, and sources have not taken all writes that it held.
    #[error(
        "stopped with {keys} keys that their sources lack: they are lost unless another node or a snapshot has them"
    )]
    Unwritten {
        /// How many.
        keys: usize,
    },
    /// The folder of the disk tier cannot be used.
    #[error("{0}")]
    Disk(String),
    /// The node could not load its snapshot, or has stopped without taking one. No snapshot was changed.
    #[error(transparent)]
    Snapshot(SnapshotError),
    /// The node was stopped while somebody waited for it.
    #[error("the node has stopped")]
    Stopped,
}
