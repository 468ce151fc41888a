//! The node builder: collects settings, then starts the node with [`NodeBuilder::start`].

mod validation;

use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{ClusterKey, Congestion, NetworkOptions};

use crate::base::env::Environment;
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::memory_plan::MaxMemory;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::traces::SpanSink;
use crate::cluster::placement::Replicas;
use crate::replica::config::{Credentials, Tuning};
use crate::replica::error::NodeError;
use crate::replica::namespace::NamespaceSettings;
use crate::replica::snapshot::SnapshotSettings;
use crate::replica::source::Source;
use crate::replica::state::limits::SizeLimits;
use crate::replica::store::EvictionPolicy;
use crate::replica::store::disk::DiskSettings;
use crate::runtime::node::Node;

/// A builder for a node. Create it with [`Node::builder`] and start the node with [`start`](Self::start).
///
/// A [`name`](Self::name) and a [`cluster_key`](Self::cluster_key) (or other [`credentials`](Self::credentials)) are required. Settings are
/// checked when the node starts.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use rumour::{ClusterKey, EvictionPolicy, Node};
///
/// // All nodes share one key: `rumour keygen` writes it.
/// let key: ClusterKey = std::fs::read_to_string("cluster.key")?.trim().parse()?;
/// let node = Node::builder()
///     .name("checkout-1")
///     .cluster_key(key)
///     .listen("0.0.0.0:7400")
///     .seed("10.0.0.2:7400")
///     .max_memory(512 * 1024 * 1024)
///     .eviction(EvictionPolicy::AllKeysLru)
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
#[must_use = "a builder does nothing until it is started"]
pub struct NodeBuilder {
    name: Option<String>,
    cluster: Option<String>,
    credentials: Option<Credentials>,
    /// Whether the node generates its own cluster key if it has no credentials.
    generates_key: bool,
    listen: Option<String>,
    advertise: Option<String>,
    network: NetworkOptions,
    seeds: Vec<String>,
    bootstrap_expect: Option<NonZeroUsize>,
    replicas: Option<Replicas>,
    route: Route,
    partition: Partition,
    keyspace_events: KeyspaceEvents,
    /// `Duration::MAX` means never.
    accept_loss_after: Option<Duration>,
    handover_timeout: Option<Duration>,
    lease_limit: Option<Duration>,
    max_nodes: Option<NonZeroUsize>,
    weight: Option<NonZeroU16>,
    owns_nothing: bool,
    zone: String,
    tuning: Tuning,
    max_memory: MaxMemory,
    near_bytes: Option<u64>,
    sizes: SizeLimits,
    eviction: Option<EvictionPolicy>,
    namespaces: Vec<NamespaceSettings>,
    loads_by_default: bool,
    sources: Vec<(String, Source)>,
    disk: Option<DiskSettings>,
    snapshots: Option<SnapshotSettings>,
    traces: Option<(Arc<dyn SpanSink>, f64)>,
    environment: Environment,
}

impl NodeBuilder {
    /// Returns the settings of [`Node::local`], to which a test can add its own.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), rumour::NodeError> {
    /// let node = rumour::NodeBuilder::local().max_memory(64 << 20).start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn local() -> Self {
        Self { generates_key: true, ..Self::default() }.name("local").listen("127.0.0.1:0").load_by_default()
    }

    /// Sets the node's name, which must be unique in the cluster and stable across restarts. It has 1 to 63
    /// characters of `a-z`, `0-9`, `-` and `.`, with a letter in the last label. Required.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the cluster's name: 1 to 48 characters of `a-z`, `0-9` and `-`. Nodes with different cluster names refuse each other. Default `rumour`.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = Some(name.into());
        self
    }

    /// Sets the key that nodes use to authenticate each other and secure their traffic. It must be the same
    /// on every node.
    pub fn cluster_key(mut self, key: ClusterKey) -> Self {
        self.credentials = Some(Credentials::ClusterKey(key));
        self
    }

    /// Sets the credentials that prove the node's membership, such as certificates from your own CA. Replaces
    /// the cluster key.
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Sets the UDP address and port on which the node listens for peers. Port 0 picks a free port, which
    /// [`Node::addr`] returns. Default `0.0.0.0:7400`.
    pub fn listen(mut self, addr: impl Into<String>) -> Self {
        self.listen = Some(addr.into());
        self
    }

    /// Sets the address or host name, and the port, at which peers reach this node, for example behind NAT. Defaults
    /// to the listen address or, if the node listens on all addresses, to that of the interface that leads to the seeds.
    pub fn advertise(mut self, addr: impl Into<String>) -> Self {
        self.advertise = Some(addr.into());
        self
    }

    /// Sets the congestion controller for the data that this node sends to its peers. Try [`Congestion::Bbr`] on
    /// long links that lose packets. Default [`Congestion::Cubic`].
    pub fn congestion_control(mut self, controller: Congestion) -> Self {
        self.network = self.network.congestion(controller);
        self
    }

    /// Sets whether the kernel may split large sends into UDP packets, which saves CPU time. Turn it off if
    /// connections stall behind a tunnel or NAT. On by default.
    pub fn segmentation_offload(mut self, is_on: bool) -> Self {
        self.network = self.network.segmentation_offload(is_on);
        self
    }

    /// Adds a seed: a peer, given as `host:port`, that the node contacts to find the cluster. Any member can
    /// be a seed, and several are safer than one. Nodes that list each other found a new cluster once a majority of
    /// the seeds has met. A node without seeds founds one by itself, unless a former peer contacts it first.
    pub fn seed(mut self, addr: impl Into<String>) -> Self {
        self.seeds.push(addr.into());
        self
    }

    /// Sets how many nodes, including this one, must be present before nodes that start with the same seeds
    /// found a cluster together. Use the same number on all of them. It must be more than half of the nodes,
    /// or they could found two clusters. Only a seed that is a DNS name for several nodes needs this setting. A node that finds an existing cluster joins it instead.
    pub fn bootstrap_expect(mut self, nodes: NonZeroUsize) -> Self {
        self.bootstrap_expect = Some(nodes);
        self
    }

    /// Sets how long slots that lost a majority of their owners refuse quorum operations, before the cluster
    /// gives up on writes that only those owners may hold. Must be at least two minutes; `None` waits for the
    /// owners or for `rumour forget`. Tombstones wait as long for an unreachable member. Use the same value on
    /// all nodes; if they differ, the longest applies. Default five minutes.
    ///
    /// With [`Partition::Majority`] and [`Route::All`], a node that finds no cluster waits as long for silent seeds
    /// before it serves, so start the nodes of a new cluster concurrently.
    pub fn accept_loss_after(mut self, time: Option<Duration>) -> Self {
        self.accept_loss_after = Some(time.unwrap_or(Duration::MAX));
        self
    }

    /// Sets how long a [stop](Node::stop) may hand over keys that the remaining nodes need. The time of its
    /// snapshot does not count. Default 25 s.
    pub fn handover_timeout(mut self, time: Duration) -> Self {
        self.handover_timeout = Some(time);
        self
    }

    /// Sets which commands of this node's Redis clients are executed by the primary of their keys. A namespace
    /// or a connection can override it. Rust calls follow it through
    /// [`Cache::routed`](crate::Cache::routed). Default [`Route::Local`].
    pub fn route(mut self, route: Route) -> Self {
        self.route = route;
        self
    }

    /// Sets which sides of a network partition execute routed commands and list operations.
    /// [`Partition::Majority`] needs [`Replicas::All`], and applies once all members have it. Default
    /// [`Partition::Continue`].
    pub fn partition(mut self, partition: Partition) -> Self {
        self.partition = partition;
        self
    }

    /// Sets the keyspace notifications that Redis commands cause. Give all nodes the same setting. `CONFIG SET`
    /// at any node overrides it. By default there are none.
    pub fn notify_keyspace_events(mut self, events: KeyspaceEvents) -> Self {
        self.keyspace_events = events;
        self
    }

    /// Sets the longest lease of a [lock](crate::Cache::lock), from one second to one hour. A cluster that is new
    /// or has lost most of its voters grants no lock for 1.03 times this long, because earlier leases may still
    /// be running. Use the same value on all nodes. Default 60 s.
    pub fn lease_limit(mut self, limit: Duration) -> Self {
        self.lease_limit = Some(limit);
        self
    }

    /// States how many nodes with this cluster key can run at the same time. A new cluster then grants
    /// [locks](crate::Cache::lock) as soon as that many are members, and none while at most half of them are.
    /// With too low a number, two clusters can grant the same lock. Use the same value on all nodes. Unset by
    /// default.
    pub fn max_nodes(mut self, nodes: NonZeroUsize) -> Self {
        self.max_nodes = Some(nodes);
        self
    }

    /// Sets how many nodes own (store) each key: a fixed number, or all nodes. The value of the node that
    /// founds the cluster applies, so use the same value on all nodes. Default 3.
    pub fn replicas(mut self, replicas: Replicas) -> Self {
        self.replicas = Some(replicas);
        self
    }

    /// Sets the node's relative share of the keys: a node with weight 2 owns twice as many as a node with
    /// weight 1. Default 1.
    pub fn weight(mut self, weight: NonZeroU16) -> Self {
        self.weight = Some(weight);
        self.owns_nothing = false;
        self
    }

    /// Makes this a *lite* node, like `--weight 0`: it has the whole API, but no keys and no vote. Use it for workers
    /// that come and go, because any number of them can start or die without affecting slots or quorums.
    ///
    /// A lite node answers a write only once an owner has it, and returns errors while it reaches no owner.
    /// [`near_memory`](Self::near_memory) limits its copies for reads. It needs a [`seed`](Self::seed), takes no
    /// [`snapshots`](Self::snapshots), and ignores [`bootstrap_expect`](Self::bootstrap_expect). A later call of
    /// [`weight`](Self::weight) undoes this one.
    pub fn own_nothing(mut self) -> Self {
        self.owns_nothing = true;
        self
    }

    /// Sets the node's failure domain, such as its rack or data centre. The name has at most 64 bytes. The
    /// owners of a key are placed in different zones if there are enough zones. Unset by default.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Adds a namespace: rules for all keys that begin with a prefix, as a [`Namespace`](crate::Namespace) or as [`NamespaceSettings`].
    pub fn namespace(mut self, namespace: impl Into<NamespaceSettings>) -> Self {
        self.namespaces.push(namespace.into());
        self
    }

    /// Enables [`get_with`](crate::Cache::get_with) for the keys outside all named namespaces. A load may take
    /// 30 s, unless a namespace `default` sets [another limit](NamespaceSettings::load_within). Every delete of
    /// such a key then writes a tombstone, even if the key did not exist. Use the same setting on every node.
    ///
    /// ```
    /// let node = rumour::Node::builder().name("checkout-1").load_by_default();
    /// ```
    pub fn load_by_default(mut self) -> Self {
        self.loads_by_default = true;
        self
    }

    /// Attaches a source to the named [namespace](Self::namespace). [`get`](crate::Cache::get) loads missing
    /// values from it. Configure the same source on every node.
    pub fn source(mut self, namespace: impl Into<String>, source: Source) -> Self {
        self.sources.push((namespace.into(), source));
        self
    }

    /// Sets timing and limits, all of which have defaults.
    pub fn tuning(mut self, tuning: Tuning) -> Self {
        self.tuning = tuning;
        self
    }

    /// Sets the memory limit for data, in bytes. Zero means no limit. The default is a quarter of the container or
    /// machine. The limit includes the metadata of deleted and evicted keys. It excludes buffers, connections and
    /// queues, so allow for a third more.
    pub fn max_memory(self, bytes: u64) -> Self {
        self.limit_memory(MaxMemory::Bytes(bytes))
    }

    /// Like [`max_memory`](Self::max_memory), for the settings of a server.
    #[doc(hidden)]
    pub fn limit_memory(mut self, max: MaxMemory) -> Self {
        self.max_memory = max;
        self
    }

    /// Sets the length of the longest string or element that clients may write, from 1 MiB to 512 MiB. Use the same
    /// value on all nodes. The default is 8 MiB. Published messages and the values of loaders and sources always
    /// have a limit of 8 MiB.
    pub fn max_value_size(mut self, bytes: u64) -> Self {
        self.sizes.value_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self
    }

    /// Sets the size to which clients may grow a collection, from 1 MiB to 4 GiB. Use the same value on all nodes.
    /// The default is 256 MiB. Merges and snapshots can exceed the limit.
    pub fn max_collection_size(mut self, bytes: u64) -> Self {
        self.sizes.collection_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self
    }

    /// Sets which keys the node evicts at the memory limit. The default evicts the least frequently used
    /// keys. With [`EvictionPolicy::NoEviction`] the node refuses writes instead.
    pub fn eviction(mut self, policy: EvictionPolicy) -> Self {
        self.eviction = Some(policy);
        self
    }

    /// Sets the size of the near cache, in bytes, on top of [`max_memory`](Self::max_memory). It holds copies
    /// of keys that other nodes own and that this node reads repeatedly. Reads at
    /// [`One`](crate::Consistency::One) then save a round trip, but may be up to 3 s staler. Default 0, or 32 MiB
    /// with [`own_nothing`](Self::own_nothing).
    pub fn near_memory(mut self, bytes: u64) -> Self {
        self.near_bytes = Some(bytes);
        self
    }

    /// Enables the disk tier, which keeps evicted keys readable on a local disk until the node stops.
    /// Each key on disk uses about 40 bytes of [`max_memory`](Self::max_memory).
    pub fn disk(mut self, settings: DiskSettings) -> Self {
        self.disk = Some(settings);
        self
    }

    /// Enables snapshots. The cluster restores the latest snapshot when all of its members start empty.
    /// Configure this on every node.
    ///
    /// A node that finds a snapshot but no running cluster waits, without a timeout, for most of that
    /// snapshot's members.
    pub fn snapshots(mut self, settings: SnapshotSettings) -> Self {
        self.snapshots = Some(settings);
        self
    }

    /// Replaces the clock, the network and the random number source, for the simulator. Not part of the
    /// public API.
    #[doc(hidden)]
    pub fn environment(mut self, environment: Environment) -> Self {
        self.environment = environment;
        self
    }

    /// Enables tracing. The node records spans for operations on [`Cache::traced`](crate::Cache::traced)
    /// handles, for the fraction `share` (0 to 1) of the commands on its Redis port, and for its part in
    /// other nodes' traces. By default it records no spans.
    pub fn traces(mut self, sink: Arc<dyn SpanSink>, share: f64) -> Self {
        self.traces = Some((sink, share));
        self
    }

    /// Opens the peer port and starts the node, without waiting for it to join its cluster. Until it has
    /// joined, cache operations fail with [`CacheError::Joining`](crate::CacheError::Joining). Use
    /// [`Node::ready`] to wait.
    ///
    /// # Errors
    /// [`NodeError::Config`] or [`NodeError::NoIdentity`] for invalid settings, [`NodeError::Disk`] for an
    /// unusable disk tier, and [`NodeError::Transport`] if the peer port cannot be opened. On error, nothing
    /// is left running.
    pub async fn launch(self) -> Result<Node, NodeError> {
        let (config, environment) = self.finish()?;
        Node::launch(config, environment).await
    }

    /// Starts the node and waits until it has joined its cluster and accepts reads and writes. This is
    /// usually quick. If the seeds lead to no cluster, it returns after about 10 s, and the node keeps trying them. Its
    /// operations then fail with [`CacheError::NoCluster`](crate::CacheError::NoCluster), and loaders run uncached.
    ///
    /// # Errors
    /// Any error of [`launch`](Self::launch), [`NodeError::NameTaken`] if another live node has the same
    /// name, or [`NodeError::Snapshot`]. On error, nothing is left running.
    pub async fn start(self) -> Result<Node, NodeError> {
        self.launch().await?.started().await
    }

    /// Validates the settings and the credentials without starting the node.
    ///
    /// # Errors
    /// [`NodeError::Config`] or [`NodeError::NoIdentity`], as [`launch`](Self::launch) would return them.
    pub fn check(self) -> Result<(), NodeError> {
        let (config, _) = self.finish()?;
        crate::runtime::identity(&config.credentials, &config.name, 0).map(drop)
    }
}
