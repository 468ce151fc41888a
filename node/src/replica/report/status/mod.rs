//! A node's status report, as also shown by the admin port and the command line.

mod figures;
pub(crate) mod routing;
pub(crate) mod warnings;

use std::collections::BTreeMap;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

pub use crate::base::operations::{BUCKET_BOUNDS_US, Durations, Fault, OperationGroup, OperationsStatus};
pub use crate::base::process::resident_bytes;
#[cfg(feature = "admin")]
pub use crate::cluster::configuration::Margins;
pub use crate::cluster::configuration::{BlockReason, Blocker, Coverage, MembershipStatus, SuspensionStatus};
use crate::cluster::gossip::MemberState;
pub use crate::cluster::lock_group::{LockStatus, LockTable, LockUsage};
pub use crate::replica::namespace::NamespaceStats;
pub use crate::replica::rate_limits::RateLimitStatus;
use crate::replica::snapshot::SnapshotStatus;
use crate::replica::source::SourceStatus;
use crate::replica::store::disk::DiskStatus;
pub use crate::replica::store::{EvictionStatus, ExpiryStatus, MemoryStatus};
pub(crate) use figures::Figures;
pub use routing::RoutingStatus;
pub use warnings::Warning;

/// The status of a node and its view of the cluster, as returned by [`Node::status`](crate::Node::status).
///
/// The types in this module are constructed only by rumour, and future releases may add fields. Counters
/// start at zero when the node starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The node's name.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// Version of the software.
    pub version: String,
    /// The node's own state.
    pub state: MemberState,
    /// Seconds since the node started.
    pub uptime_s: f64,
    /// Keys with a value.
    pub keys: u64,
    /// Tombstones and expired entries kept.
    pub tombstones: u64,
    /// Memory used by entries.
    pub memory: MemoryStatus,
    /// Statistics of expiring keys.
    pub expiry: ExpiryStatus,
    /// Garbage collection of tombstones and expired entries.
    pub collection: CollectionStatus,
    /// All members, including this node, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The latest configuration that this node knows; `None` while it knows none.
    pub configuration: Option<ConfigurationStatus>,
    /// The slots of this node.
    pub slots: SlotsStatus,
    /// The seeds and their connection state.
    pub seeds: Vec<SeedStatus>,
    /// The seeds and snapshot members that this node's start waits for, because they may have the cluster's data.
    /// Only a node that requires a majority and routes all commands waits.
    pub silent_seeds: Vec<String>,
    /// Replication to and from peers.
    pub replication: ReplicationStatus,
    /// Anti-entropy.
    pub sync: SyncStatus,
    /// This node's clock compared with its peers' clocks.
    pub clock: ClockStatus,
    /// The node's certificate, if it was issued by an operator's own CA.
    pub certificate: Option<CertificateStatus>,
    /// The number of concurrent writes that this node saw lose a conflict.
    pub conflicts: u64,
    /// The number of conflicts by namespace. Namespaces without conflicts are omitted.
    pub conflicts_by_namespace: BTreeMap<String, u64>,
    /// This node's key statistics by namespace. With more than 31 namespaces besides `default`, the first 30
    /// are listed and the rest are summed as `other`.
    pub namespaces: BTreeMap<String, NamespaceStats>,
    /// The sources, by namespace.
    pub sources: BTreeMap<String, SourceStatus>,
    /// The disk tier, if the node has one.
    pub disk: Option<DiskStatus>,
    /// The snapshot status, if snapshots are configured.
    pub snapshots: Option<SnapshotStatus>,
    /// The number of refusals, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Statistics of the commands on the Redis port.
    pub operations: Vec<OperationsStatus>,
    /// The open ports, by name: `redis` and `admin`.
    pub doors: BTreeMap<String, DoorStatus>,
    /// Blocked membership changes, and the slots that refuse quorum operations.
    pub membership: MembershipStatus,
    /// The group that keeps locks and strong keys; `None` until a request has needed it.
    pub locks: Option<LockStatus>,
    /// The counts of rate limiters; `None` until any node has used one.
    pub rate_limits: Option<RateLimitStatus>,
    /// The routing of commands to primaries; `None` until any node has routed one.
    pub routing: Option<RoutingStatus>,
    /// Problems on this node that need an operator's attention.
    pub warnings: Vec<Warning>,
}

/// A TCP port of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DoorStatus {
    /// The listen address.
    pub addr: String,
    /// The number of open connections.
    pub connections: u64,
    /// Whether the port serves other machines without requiring a password, a token or a client certificate.
    pub is_unprotected: bool,
    /// The port's certificate, if it uses TLS.
    pub certificate: Option<CertificateStatus>,
}

/// The slot statistics of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotsStatus {
    /// Slots that the node owns in the latest configuration.
    pub owned: u64,
    /// Slots for which the node accepts writes: those it owns and those it is still handing over.
    pub held: u64,
    /// Slots that the node holds completely and can serve without contacting other nodes.
    pub served: u64,
    /// Whether the node is still taking over or handing over slots.
    pub moving: bool,
    /// Local copies of keys that other nodes own. A few exist while clients use them or while their owners
    /// are unreachable.
    pub strays: u64,
    /// Fetches of keys from their owners, for clients of this node.
    pub fetched: u64,
    /// Near copies of keys that other nodes own.
    pub near_copies: u64,
    /// Reads served from near copies.
    pub near_hits: u64,
}

/// One member as the reporting node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's name.
    pub node: NodeId,
    /// The member's peer address.
    pub addr: String,
    /// The member's state.
    pub state: MemberState,
    /// The ID of the member's current incarnation, as 16 hexadecimal digits.
    pub incarnation: String,
    /// Keys queued for the member and not yet acknowledged.
    pub queued: u64,
    /// The offset of the member's clock from the median of all other known clocks, in milliseconds; positive
    /// if it is ahead. `None` until it has been measured.
    pub clock_off_ms: Option<i64>,
    /// Whether the offset is so large that the member refuses writes.
    pub clock_fault: bool,
    /// The member's failure domain; empty if none is set.
    pub zone: String,
    /// The member's relative share of the keys; `None` until this node has connected to it.
    pub weight: Option<u16>,
    /// The number of slots that the member owns.
    pub slots: u64,
    /// The member's Redis address. A loopback address works only for clients on the member's own machine.
    pub redis: Option<String>,
    /// The time until which the member keeps its slots while it is down, in milliseconds since the Unix
    /// epoch; `None` unless it is in maintenance mode.
    pub maintenance_until_ms: Option<u64>,
    /// The connection from this node to the member; `None` if there is none.
    pub link: Option<LinkStatus>,
}

/// The connection to a peer. Its counters start at zero with each new connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The smoothed round-trip time, in microseconds.
    pub round_trip_us: u64,
    /// Packets sent to the peer.
    pub sent_packets: u64,
    /// Packets lost on the way to the peer.
    pub lost_packets: u64,
    /// The age of the oldest write that the peer has not acknowledged, in milliseconds.
    pub lag_ms: u64,
}

/// The member list that a majority of the cluster agreed on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationStatus {
    /// The configuration's number.
    pub number: u64,
    /// The number of times that the surviving members had recovered the cluster as of this configuration.
    pub generation: u64,
    /// When the cluster was founded, in milliseconds since the Unix epoch by its founder's clock.
    pub founded_ms: u64,
    /// How many members own each key: a number, or `all`.
    pub replicas: String,
    /// The names of the members.
    pub members: Vec<NodeId>,
    /// Whether the node's current incarnation is a member.
    pub is_member: bool,
    /// Whether the node holds all previously acknowledged writes, and therefore counts towards quorums.
    pub caught_up: bool,
}

/// One seed address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedStatus {
    /// The seed as configured.
    pub seed: String,
    /// Whether the seed is connected or is this node itself.
    pub reached: bool,
    /// The number of consecutive failed attempts.
    pub failures: u32,
    /// The error of the last failed attempt.
    pub error: Option<String>,
}

/// Replication statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// Keys queued for peers and not acknowledged.
    pub queued: u64,
    /// The age of the oldest key queued for a connected peer, in milliseconds.
    pub lag_ms: u64,
    /// Entries that peers have acknowledged.
    pub sent: u64,
    /// Entries from peers that were merged.
    pub applied: u64,
    /// Keys left to sync because a queue was full.
    pub overflowed: u64,
    /// Local writes that a peer refused because their timestamps were too far ahead of its clock.
    pub refused: u64,
    /// Parts of long batches sent to peers.
    pub parts_sent: u64,
    /// Parts of long batches received from peers.
    pub parts_received: u64,
    /// Entries not sent to a peer because they exceeded the maximum size.
    pub too_large: u64,
    /// Keys sent to owners that a read found to be out of date.
    pub read_repairs: u64,
    /// Reads and writes that failed without effect because too few owners responded.
    pub no_quorum: u64,
    /// Writes that too few owners acknowledged in time.
    pub unconfirmed: u64,
    /// Quorum writes that were repeated because a write with a later timestamp existed or may have existed.
    pub overtaken: u64,
}

/// Anti-entropy statistics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SyncStatus {
    /// Sessions that this node started and completed.
    pub sessions: u64,
    /// Sessions that this node started and that failed.
    pub failed: u64,
    /// Entries received through sync that changed local state.
    pub entries_received: u64,
    /// Entries sent through sync.
    pub entries_sent: u64,
    /// Entries that this node handed over to replication because they were too large for a session.
    pub entries_handed: u64,
    /// Seconds since a session started by this node last succeeded; `None` before the first.
    pub last_s: Option<f64>,
}

/// Garbage collection statistics for tombstones and expired entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionStatus {
    /// The time up to which every member knows of all deletions and expirations, in milliseconds since the
    /// Unix epoch; 0 until a time is agreed.
    pub agreed_ms: u64,
    /// The members that prevent `agreed_ms` from advancing: those that are unreachable, or else those that lag or are
    /// running a slow load, snapshot or slot copy.
    pub waiting_for: Vec<NodeId>,
    /// Records that stay for the members in `waiting_for`, because those may hold writes that the records have removed.
    pub kept: u64,
    /// Records removed because every member knew of them.
    pub collected: u64,
    /// Records removed although not every member knew of them, because it was away too long or there were too many.
    pub forced: u64,
    /// The time up to which records were forced out, in milliseconds since the Unix epoch; 0 if none were.
    /// Members that were unreachable at that time are instructed to drop their copies of the deleted keys.
    pub forced_ms: u64,
    /// Entries refused because their tombstones had already been collected.
    pub collected_again: u64,
    /// Entries removed because a peer reported them as deleted or expired.
    pub gone: u64,
    /// Invalidations that are kept until every member has received them.
    pub invalidations: u64,
}

/// This node's clock compared with its peers' clocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// The offset from the median of the peers' clocks, in milliseconds; positive if ahead. `None` while no
    /// peer clock is known.
    pub off_ms: Option<i64>,
    /// Peers whose clocks are known.
    pub peers: u64,
    /// The reason why the node refuses writes, if it does.
    pub fault: Option<String>,
}

/// A certificate that has to be renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// The expiry time, after which new connections fail, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}
