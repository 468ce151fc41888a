//! The entries of the group's log, the queries of its state, and their results.

use bytes::Bytes;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::LockList;
use crate::cluster::placement::Origin;

/// The maximum length of the name of a lock, an election, a register or a strong key.
pub(crate) const NAME_BYTES_LIMIT: usize = 1024;
/// The maximum length of a candidate's information.
pub(crate) const INFO_BYTES_LIMIT: usize = 4096;
/// The maximum length of the value of a register or a strong key.
pub(crate) const VALUE_BYTES_LIMIT: usize = 1 << 20;
/// The maximum size of the keys and values of one read or one commit.
pub(crate) const REQUEST_BYTES_LIMIT: usize = 4 << 20;
/// The allowance for the fixed fields of an operation or a key, wherever sizes are limited.
pub(crate) const FIELDS_BYTES: usize = 64;

/// A log entry. Its result depends only on the state and on the entry itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// One of `count` parts of the state with which the generation begins.
    Import {
        origin: Origin,
        index: usize,
        count: usize,
        part: Bytes,
    },
    /// Opens a session for an incarnation, unless it has one.
    Open {
        node: u64,
        name: NodeId,
        now_us: u64,
    },
    Batch(LeaderStamp, Batch),
    /// Ends the leases with these numbers. A lease that was renewed meanwhile has another number.
    Expire {
        leases: Vec<(Leased, u64)>,
        now_us: u64,
    },
    /// Notes that the leader acts on this revision of the group's record.
    Revision(u64),
}

/// The result of a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Applied {
    Done,
    /// The entry had no effect: the state is not imported yet, the sender has given up on the batch, or a later
    /// revision is known.
    Ignored,
    Session(u64),
    /// The session has ended, so it is unknown whether an earlier copy of the batch took effect.
    NoSession,
    Outcomes(Vec<Outcome>),
}

/// What the leader knew when it proposed a batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderStamp {
    /// Microseconds since the Unix epoch.
    pub(crate) now_us: u64,
    /// How long ago the last lease that the state does not know can have been granted, at least.
    pub(crate) quiet_ms: u64,
    /// Whether every node that can exist is a member.
    pub(crate) has_all_nodes: bool,
}

/// Operations of one node. A node has one batch in flight, and each batch acknowledges the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) node: u64,
    pub(crate) session: u64,
    pub(crate) sequence: u64,
    pub(crate) operations: Vec<Operation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Creates the node's claim with this number.
    Acquire(u64, Acquire),
    Renew(u64),
    /// Removes a claim, whether it holds its lock or waits for it.
    Release(u64),
    Commit(Commit),
}

/// Locks and elections with the same key are independent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) is_election: bool,
    pub(crate) key: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acquire {
    pub(crate) name: Name,
    /// The number of the owner on its node.
    pub(crate) owner: u64,
    pub(crate) is_shared: bool,
    pub(crate) lease_ms: u64,
    pub(crate) may_wait: bool,
    pub(crate) info: Bytes,
    pub(crate) quarantine_ms: u64,
}

/// Writes that take effect together, provided that the keys have the expected versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) expected: Vec<(Bytes, u64)>,
    /// Each key appears once.
    pub(crate) writes: Vec<(Bytes, Write)>,
    pub(crate) quarantine_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Write {
    Delete,
    Set(Bytes, Expiry),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Expiry {
    Never,
    Keep,
    AfterMs(u64),
}

/// The result of an [`Operation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The claim holds its lock with this fencing token.
    Held(u64),
    Waiting,
    /// The claim does not exist.
    Gone,
    /// `is_contended` says whether a commit on one of these keys has failed since their last change.
    Committed {
        version: u64,
        is_contended: bool,
    },
    /// A key has another version.
    Conflict,
    /// The lock is taken, and the request may not wait.
    Taken,
    Deadlock(Vec<Bytes>),
    Upgrade,
    OwnerWaits,
    Full,
    Quarantine {
        remaining_ms: u64,
    },
}

/// Identifies a claim by the incarnation of its node, and its number there.
pub(crate) type ClaimId = (u64, u64);

/// Something that ends with a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Leased {
    Claim(ClaimId),
    Key(Bytes),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    Keys(Vec<Bytes>),
    Leader(Bytes),
    Locks,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Keys(Vec<KeyState>),
    /// The values have this many bytes, which is more than one reply may carry.
    TooLarge(usize),
    /// The leader's information and fencing token.
    Leader(Option<(Bytes, u64)>),
    Locks(LockList),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyState {
    pub(crate) value: Option<Bytes>,
    pub(crate) version: u64,
    pub(crate) ttl_ms: Option<u64>,
}

impl Command {
    /// Returns an upper estimate of the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        FIELDS_BYTES
            + match self {
                Self::Import { part, .. } => part.len(),
                Self::Open { .. } | Self::Revision(_) => FIELDS_BYTES,
                Self::Batch(_, batch) => batch.bytes(),
                Self::Expire { leases, .. } => leases.iter().map(|(leased, _)| leased.bytes()).sum(),
            }
    }
}

impl std::fmt::Display for Command {
    /// Omits names and values, because the Raft library logs entries.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a command of {} bytes", self.bytes())
    }
}

impl Batch {
    pub(crate) fn bytes(&self) -> usize {
        self.operations.iter().map(Operation::bytes).sum()
    }
}

impl Operation {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Acquire(_, acquire) => FIELDS_BYTES + acquire.name.key.len() + acquire.info.len(),
            Self::Renew(_) | Self::Release(_) => FIELDS_BYTES,
            Self::Commit(commit) => commit.bytes(),
        }
    }
}

impl Commit {
    pub(crate) fn bytes(&self) -> usize {
        let expected = self.expected.iter().map(|(key, _)| key.len());
        let written = self.writes.iter().map(|(key, write)| key.len() + write.value().map_or(0, Bytes::len));
        expected.chain(written).map(|bytes| FIELDS_BYTES + bytes).sum()
    }
}

impl Write {
    pub(crate) fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Delete => None,
            Self::Set(value, _) => Some(value),
        }
    }
}

impl Leased {
    fn bytes(&self) -> usize {
        match self {
            Self::Claim(_) => FIELDS_BYTES,
            Self::Key(key) => FIELDS_BYTES + key.len(),
        }
    }
}
