//! Node settings, passed to the [builder](crate::NodeBuilder).

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

#[doc(inline)]
pub use rumour_crdt::ExpiryPolicy;
use rumour_transport::{ClusterKey, ClusterName, NetworkOptions, NodeId};

use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::memory_plan::{MemoryPlan, MemorySettings};
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::timeouts::DEFAULT_SKEW;
use crate::base::traces::SpanSink;
use crate::cluster::configuration::LockSettings;
use crate::cluster::placement::Replicas;
#[cfg(feature = "redis")]
pub use crate::replica::namespace::InvalidRule;
pub use crate::replica::namespace::{DEFAULT_NAMESPACE, Namespace, NamespaceSettings};
use crate::replica::snapshot::SnapshotSettings;
use crate::replica::source::AttachedSource;
use crate::replica::store::disk::DiskSettings;
pub use crate::replica::store::{EvictionPolicy, MemoryLimit, UnknownPolicy};

/// The credentials that prove a node's membership. Pass them to
/// [`NodeBuilder::credentials`](crate::NodeBuilder::credentials).
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// The cluster's key, which all nodes share. Each node issues itself a certificate with it.
    ClusterKey(ClusterKey),
    /// Certificates from your own CA, in PEM format.
    Certificates {
        /// The node's certificate, followed by any intermediate certificates. Its first DNS name must be the
        /// node's name.
        certificate: String,
        /// The private key of the node's certificate.
        key: String,
        /// The trusted CAs, one of which must have issued each peer's certificate.
        ca: String,
    },
}

impl Credentials {
    /// Returns the admin tokens that follow from the key, the one for the key in use first.
    #[doc(hidden)]
    #[must_use]
    pub fn admin_tokens(&self) -> Vec<String> {
        match self {
            Self::ClusterKey(key) => key.admin_tokens(),
            Self::Certificates { key, .. } => vec![rumour_transport::admin_token(key.trim().as_bytes())],
        }
    }
}

/// Omits the private key.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ClusterKey(key) => key.fmt(f),
            Self::Certificates { .. } => f.debug_struct("Certificates").finish_non_exhaustive(),
        }
    }
}

/// The number of keys that can be queued for one peer in addition to [`Tuning::outbox_keys_limit`]. This room
/// is for keys that sync hands over to replication because they are too large for sync messages.
pub const HANDED_KEYS_LIMIT: usize = 256;

/// Timing and limits. Every setting has a default that suits a cluster in one data centre. Pass it to
/// [`NodeBuilder::tuning`](crate::NodeBuilder::tuning).
///
/// ```
/// use std::time::Duration;
/// use rumour::Tuning;
///
/// let patient = Tuning { suspicion: Duration::from_secs(10), ..Tuning::default() };
/// # let key = rumour::ClusterKey::generate().unwrap();
/// let node = rumour::Node::builder().name("checkout-1").cluster_key(key).tuning(patient);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Tuning {
    /// Interval between gossip rounds; must be greater than zero. A shorter interval detects failures sooner
    /// but sends more packets. Default 500 ms.
    pub gossip_interval: Duration,
    /// How long a peer may be silent before this node counts it as down. Until then it is suspect. Default 3 s.
    pub suspicion: Duration,
    /// Average interval between sync sessions, in which this node compares its data with a random peer's;
    /// must be greater than zero. Each interval has up to 25% random jitter in either direction. Default 10
    /// s.
    pub sync_interval: Duration,
    /// Bandwidth limit for the sync sessions that this node starts, in bytes per second for both directions
    /// combined; at least 100. A joining node fetches its data through sync, so lower the limit if that slows
    /// down the sending nodes. Default 256,000,000.
    pub sync_rate: usize,
    /// Maximum difference between this node's clock and the median of its peers' clocks. Beyond it, the node
    /// refuses writes. The node also refuses data from peers whose timestamp is more than this far ahead of
    /// its own clock. Use the same value on all nodes. A higher limit makes writes wait longer for a node that
    /// hangs, and keeps tombstones longer. The timeouts allow for at most 60 s. Default 500 ms.
    pub max_clock_skew: Duration,
    /// How long a member must be down before the majority removes it from the configuration and reassigns its
    /// keys. Default 30 s.
    pub rebalance_after: Duration,
    /// Maximum number of different keys whose changes are queued for one peer, not counting [`HANDED_KEYS_LIMIT`].
    /// Further keys reach the peer through sync, which is slower. Default 100,000.
    pub outbox_keys_limit: usize,
    /// Maximum number of tombstones (records of deleted and expired keys) kept while a member has not
    /// acknowledged them. Each uses about 130 bytes plus its key, and together they use at most a quarter of
    /// the memory limit. Beyond the limit they are removed without the unreachable members, which drop the
    /// deleted keys when they return. Default 1,000,000.
    pub tombstones_limit: usize,
    /// Maximum in-memory size of a key and its value that is sent in one message; from 1 byte to 12 MiB.
    /// Larger entries are sent in parts. Only tests need to lower it. Default 9 MiB.
    pub whole_entry_bytes: usize,
    /// How long a read or a write at a stronger consistency than [`One`](crate::Consistency::One) waits for other owners before it fails.
    /// With the default of 2 s, an operation on more than 64 KiB waits longer while its transfer makes progress.
    /// Any other value applies regardless of progress.
    pub consistency_patience: Duration,
    /// How long a starting node waits for its peers' clocks and data before it serves without them. If data
    /// is still arriving at that point, the node keeps waiting until it has all data or nothing has arrived
    /// for up to 10 s. Default 30 s.
    pub join_patience: Duration,
}

/// Upper bound of [`Tuning::whole_entry_bytes`]. It leaves headroom, because a message holds other entries
/// besides the largest and is longer than their in-memory size.
pub(crate) const WHOLE_ENTRY_BYTES_MAX: usize = 12 * 1024 * 1024;

impl Default for Tuning {
    fn default() -> Self {
        Self {
            gossip_interval: Duration::from_millis(500),
            suspicion: Duration::from_secs(3),
            sync_interval: Duration::from_secs(10),
            sync_rate: 256_000_000,
            max_clock_skew: DEFAULT_SKEW,
            rebalance_after: Duration::from_secs(30),
            outbox_keys_limit: 100_000,
            tombstones_limit: 1_000_000,
            whole_entry_bytes: 9 * 1024 * 1024,
            consistency_patience: Duration::from_secs(2),
            join_patience: Duration::from_secs(30),
        }
    }
}

/// Everything a node needs to start.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) name: NodeId,
    pub(crate) cluster: ClusterName,
    pub(crate) credentials: Credentials,
    pub(crate) listen: SocketAddr,
    pub(crate) advertise: Option<String>,
    pub(crate) network: NetworkOptions,
    pub(crate) seeds: Vec<String>,
    pub(crate) bootstrap_expect: Option<NonZeroUsize>,
    pub(crate) replicas: Replicas,
    pub(crate) route: Route,
    pub(crate) partition: Partition,
    pub(crate) keyspace_events: KeyspaceEvents,
    pub(crate) accept_loss_after: Option<Duration>,
    pub(crate) handover_timeout: Duration,
    pub(crate) locks: LockSettings,
    pub(crate) weight: NonZeroU16,
    pub(crate) owns_nothing: bool,
    pub(crate) zone: String,
    pub(crate) tuning: Tuning,
    pub(crate) memory: MemoryLimit,
    pub(crate) memory_settings: MemorySettings,
    /// The plan at the start.
    pub(crate) memory_plan: MemoryPlan,
    pub(crate) namespaces: Vec<NamespaceSettings>,
    pub(crate) near_bytes: u64,
    pub(crate) value_bytes: usize,
    pub(crate) collection_bytes: usize,
    pub(crate) sources: Vec<Arc<AttachedSource>>,
    pub(crate) disk: Option<DiskSettings>,
    pub(crate) snapshots: Option<SnapshotSettings>,
    /// The span sink and the fraction of Redis commands to trace.
    pub(crate) traces: Option<(Arc<dyn SpanSink>, f64)>,
}
