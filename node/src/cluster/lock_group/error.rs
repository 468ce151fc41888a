//! The errors of locks, elections, registers and strong keys.

use std::time::Duration;

use bytes::Bytes;
use rumour_transport::NodeId;

use super::STATE_BYTES_LIMIT;

/// The reason why an operation on a lock, an election or a register failed.
///
/// The operation has changed nothing, except after [`Unconfirmed`](Self::Unconfirmed).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Others held the lock for the whole waiting time.
    #[error("the lock was not free within {waited:?}; try again, or wait longer")]
    Timeout {
        /// The waiting time of the request.
        waited: Duration,
    },
    /// Waiting would never end, because the holders wait for a lock of this owner.
    #[error("waiting would deadlock: {}; release your locks and try again", describe_cycle(cycle))]
    Deadlock {
        /// The requested lock first, and then the lock that a holder of the previous one waits for. This owner
        /// holds the last. Of a long cycle, only the first seven locks and the last are listed.
        cycle: Vec<Bytes>,
    },
    /// The owner holds the read lock and has asked for the write lock.
    #[error("a read lock cannot be upgraded: release it before you ask for the write lock")]
    Upgrade,
    /// Another request of the same owner is waiting.
    #[error("this owner already waits for a lock; use a separate owner for each task")]
    OwnerWaits,
    /// The guard's lease had ended, so another owner may have held the lock meanwhile.
    #[error("the lock was lost before it was released: another owner may hold it")]
    Lost,
    /// The lease is too short or too long.
    #[error(
        "a lease must last from {least:?} to {limit:?}, which is the node's lease limit, and not {lease:?}"
    )]
    InvalidLease {
        /// The lease that was refused.
        lease: Duration,
        /// The shortest lease.
        least: Duration,
        /// The longest lease.
        limit: Duration,
    },
    /// A name, a value or a whole request exceeds its limit.
    #[error("{what} has {bytes} bytes, and {limit} is the limit")]
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// Locks, registers and strong keys together have reached their limit of 64 MiB.
    #[error("locks and strong keys have reached their limit of {} MiB: delete or release some", STATE_BYTES_LIMIT >> 20)]
    Full,
    /// Too many requests on this node wait for their turn, or other nodes kept changing the keys.
    #[error("too many requests are competing; try again")]
    Contended,
    /// Leases of a lost or unknown state may still be running.
    #[error(
        "locks are in quarantine for another {} s, because the cluster is new or has lost its locks, and earlier \
         leases may still be running; try again then",
        remaining.as_millis().div_ceil(1_000)
    )]
    Quarantine {
        /// The time until the quarantine ends.
        remaining: Duration,
    },
    /// No majority of the voters responded in time.
    #[error(
        "no majority of the lock group answered, and nothing was changed; `rumour locks` shows its voters"
    )]
    NoQuorum,
    /// The change was sent, but no reply arrived. It takes effect at most once.
    #[error("the lock group did not confirm the change, which may still take effect later, at most once")]
    Unconfirmed,
    /// Too few of the nodes that can exist are members, so the others might form a second cluster.
    #[error(
        "only {members} of the {max_nodes} nodes that max_nodes allows are members: start more than half"
    )]
    TooFewMembers {
        /// The number of members.
        members: usize,
        /// The setting [`max_nodes`](crate::NodeBuilder::max_nodes).
        max_nodes: usize,
    },
    /// A member declares the key's strong namespace differently from this node.
    #[error(
        "this node and {node} disagree about the strong prefix {prefix:?}: use the same settings on every node"
    )]
    Disputed {
        /// The prefix.
        prefix: String,
        /// The member that disagrees.
        node: NodeId,
    },
    /// The node is leaving or has stopped.
    #[error("this node is shutting down; use another one")]
    Closed,
    /// The expiry of a strong key exceeds the [lease limit](crate::NamespaceSettings::lease_limit) of its namespace.
    #[error(
        "a lease must last at most {limit:?}, which is the lease_limit of the namespace {namespace:?}, and not {lease:?}"
    )]
    ExpiryTooLong {
        /// The expiry that was refused.
        lease: Duration,
        /// The longest expiry.
        limit: Duration,
        /// The name of the key's namespace.
        namespace: String,
    },
}

impl LockError {
    /// Fails if `what` has more than `limit` bytes.
    pub(crate) fn check_size(what: &'static str, bytes: usize, limit: usize) -> Result<(), Self> {
        if bytes > limit { Err(Self::TooLarge { what, bytes, limit }) } else { Ok(()) }
    }
}

fn describe_cycle(cycle: &[Bytes]) -> String {
    let names = Vec::from_iter(cycle.iter().map(|name| format!("\"{}\"", name.escape_ascii())));
    format!("you ask for {}, which you hold", names.join(", whose holder waits for "))
}
