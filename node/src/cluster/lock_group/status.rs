//! Reports about the lock group, for operators.

use std::collections::BTreeMap;

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

/// One node's view of the group that keeps locks and strong keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockStatus {
    /// The generation, which starts at one and increases with each recovery. Zero if there is no group.
    pub generation: u64,
    /// The number of recoveries that discarded all locks, and may have lost changes of keys.
    pub incomplete_recoveries: u64,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The voters that the group is changing to.
    pub next_voters: Option<Vec<NodeId>>,
    /// The voters that this node cannot reach, and that are not known to be dead.
    pub unreachable: Vec<NodeId>,
    /// The leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// How long the group has been unable to commit, in milliseconds; 0 if it works.
    pub leaderless_ms: u64,
    /// The time until the quarantine of the Rust API's locks and elections ends, in milliseconds. Only voters
    /// know it.
    pub quarantine_ms: u64,
    /// The strong prefixes whose writes are in quarantine, each with the milliseconds that are left. Only voters
    /// know them.
    pub quarantined: BTreeMap<String, u64>,
    /// The size of the replicated state. Only voters know it.
    pub table: Option<LockTable>,
    /// The requests of this node since it started.
    pub usage: LockUsage,
    /// The strong prefixes that a member declares differently from this node, each with one such member.
    pub disputed: BTreeMap<String, NodeId>,
}

/// The size of the replicated state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockTable {
    /// The number of guards in the cluster.
    pub holders: u64,
    /// The number of requests that wait for a lock.
    pub waiters: u64,
    /// The number of registers and strong keys.
    pub keys: u64,
    /// The number of strong keys without an expiry in namespaces with a lease limit. If the group loses its state,
    /// no quarantine protects the holders of such locks.
    pub keys_without_expiry: u64,
    /// The bytes that count towards the limit of 64 MiB.
    pub bytes: u64,
}

/// Counters of one node's requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockUsage {
    /// Locks that were granted.
    pub acquired: u64,
    /// Requests that found their lock taken.
    pub contended: u64,
    /// The total time from requests to their results, in microseconds.
    pub waited_us: u64,
    /// Guards whose lease ended before they were released.
    pub lost: u64,
    /// Requests that were refused as deadlocks.
    pub deadlocks: u64,
    /// Changes of registers and strong keys that found another version.
    pub conflicts: u64,
}

/// The locks and elections of the cluster at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockList {
    /// The number of locks that are held, including those that are not listed.
    pub total: u64,
    /// At most 1,000 locks. Those with waiters come first.
    pub locks: Vec<LockInfo>,
}

/// A lock or an election that is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockInfo {
    /// The name, with bytes outside printable ASCII escaped.
    pub name: String,
    /// Whether this is an election.
    pub is_election: bool,
    /// The first 32 holders. A holder that has re-entered the lock is listed once for each guard.
    pub holders: Vec<ClaimInfo>,
    /// The first 32 waiters, in the order in which they will be served.
    pub waiters: Vec<ClaimInfo>,
    /// The number of all waiters.
    pub waiting: u64,
}

/// One guard or waiting request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClaimInfo {
    /// The node of the request.
    pub node: String,
    /// A number that identifies the request among all requests of the group.
    pub number: u64,
    /// Whether the request is for the read lock.
    pub is_shared: bool,
    /// The fencing token, if the request holds the lock.
    pub fence: Option<u64>,
    /// The time until the lease ends unless it is renewed, in milliseconds.
    pub remaining_ms: u64,
}
