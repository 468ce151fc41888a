//! The public handle to a running node.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::Entry;
use rumour_transport::NodeId;

use crate::api::cache::Cache;
use crate::base::env::Environment;
use crate::cluster::gossip::Member;
use crate::cluster::placement::Configuration;
use crate::engine::Engine;
use crate::replica::config::{Config, Credentials};
use crate::replica::error::{ForgetError, NodeError, NotReady};
use crate::replica::report::events::Events;
use crate::replica::report::status::Status;
use crate::replica::snapshot::{RestoreOptions, Restored, SnapshotError, SnapshotInfo};
use crate::runtime::Runtime;
use crate::runtime::builder::NodeBuilder;

/// A running node: one member of the cluster, in this process.
///
/// Keep it for as long as the service needs the cache. Shut it down with [`leave`](Self::leave) or
/// [`stop`](Self::stop), which first send pending writes to the other nodes. Dropping it stops the node
/// immediately, as a crash would, and its latest writes may be lost.
pub struct Node {
    pub(crate) runtime: Arc<Runtime>,
}

impl Node {
    /// Returns a builder for the settings of a new node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use rumour::{ClusterKey, Node};
    ///
    /// let key = ClusterKey::generate()?;
    /// let first = Node::builder().name("one").cluster_key(key.clone()).listen("127.0.0.1:0").start().await?;
    /// let seed = first.addr().to_string();
    /// let second = Node::builder().name("two").cluster_key(key).listen("127.0.0.1:0").seed(seed).start().await?;
    /// assert_eq!(second.members().len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }

    /// Starts a private node for development and tests. It listens only on loopback, has a new cluster key that
    /// nobody else knows, and has [loading](NodeBuilder::load_by_default) enabled. Each call gives a separate
    /// cache. [`NodeBuilder::local`] takes further settings.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = rumour::Node::local().await?;
    /// let greeting = node.cache().get_or_compute("greeting", async || "hello").await?;
    /// assert_eq!(greeting, Some("hello".into()));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`NodeError::Transport`] if no loopback port can be opened.
    pub async fn local() -> Result<Self, NodeError> {
        NodeBuilder::local().start().await
    }

    /// Starts a node. The future is boxed so that the node's tasks are compiled once in this crate, not in
    /// every program that uses it.
    pub(crate) fn launch(
        config: Config,
        environment: Environment,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move { Ok(Self { runtime: Runtime::launch(config, environment).await? }) })
    }

    /// Waits until the node serves, or has tried its seeds in vain.
    pub(crate) async fn started(self) -> Result<Self, NodeError> {
        self.runtime.started().await?;
        Ok(self)
    }

    /// Waits until the node has joined its cluster and accepts reads and writes. That takes as long as no seed leads to
    /// a cluster.
    ///
    /// # Errors
    /// The error that stopped the node instead, for example [`NodeError::NameTaken`].
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.runtime.ready().await
    }

    /// Checks what `/readyz` checks: that the node has its data, and that the cluster can afford to lose the node that
    /// it replaces. [`ready`](Self::ready) does not wait for that, so use this in the service's readiness probe.
    ///
    /// # Errors
    /// Returns the reason why the node is not ready.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        self.engine().check_ready()
    }

    /// Makes the cluster forget a member that is down and will not return, like `rumour forget`. The other nodes
    /// then go on without it, even if they are no majority. Never forget a member that may only be behind a
    /// partition: both sides would accept quorum writes and grant locks.
    ///
    /// # Errors
    /// See [`ForgetError`]. On error, nothing is forgotten.
    pub fn forget(&self, member: &NodeId) -> Result<(), ForgetError> {
        self.engine().forget(member)
    }

    /// Waits until the node stops because of an error, and returns that error. It never completes while the
    /// node is running, so await it concurrently with other work, and stop or restart the service when it
    /// completes.
    pub async fn failed(&self) -> NodeError {
        self.runtime.failed().await
    }

    /// Returns a handle for reading and writing the cache.
    #[must_use]
    pub fn cache(&self) -> Cache {
        Cache::new(self.engine())
    }

    /// Returns the engine that the Redis and admin ports need to serve this node's data. Pass it to their
    /// `run` methods.
    #[must_use]
    pub fn engine(&self) -> Engine {
        self.runtime.engine()
    }

    /// Sets how far this node's subscribers and Redis clients may fall behind, including the present ones.
    #[cfg(feature = "redis")]
    pub fn limit_subscribers(&self, limit: crate::ports::redis::OutputBufferLimit) {
        limit.apply_to(&self.engine());
    }

    /// Returns a stream of future cluster events. See [`Events`].
    #[must_use]
    pub fn events(&self) -> Events {
        self.runtime.replica.conflicts.events()
    }

    /// Returns the members of the cluster as this node sees them, including itself, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.runtime.peers.members()
    }

    /// Returns the latest configuration (the member list that a majority agreed on) that this node knows, or
    /// `None` if it knows none. [`Table`](crate::placement::Table) computes the owners of a key from it.
    #[must_use]
    pub fn configuration(&self) -> Option<Configuration> {
        self.engine().configuration()
    }

    /// Returns the status of the node and its cluster, as shown by the admin port and `rumour status`.
    #[must_use]
    pub fn status(&self) -> Status {
        self.engine().status()
    }

    /// Returns the address at which peers reach this node. Other nodes can use it as their seed.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.runtime.peers.addr()
    }

    /// Returns every entry on this node, including tombstones, in key order. Copies the whole store, so use
    /// it only in tests and audits.
    #[doc(hidden)]
    #[must_use]
    pub fn export(&self) -> Vec<(Bytes, Entry)> {
        self.runtime.replica.export()
    }

    /// Returns a fingerprint of all data on this node. Equal stores have equal digests.
    #[doc(hidden)]
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.runtime.replica.store.root_cell().fingerprint(0)
    }

    /// Returns the fingerprint of each slot in order, or `None` for a slot that this node does not hold.
    /// Replicas of a slot have equal fingerprints once they have converged.
    #[doc(hidden)]
    #[must_use]
    pub fn slot_digests(&self) -> Vec<Option<u64>> {
        self.runtime.replica.store.slot_digests()
    }

    /// Returns the number of local copies of keys that other nodes own. A few exist while clients use them or
    /// while their owners are unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn foreign_copies(&self) -> usize {
        self.runtime.replica.count_foreign_copies()
    }

    /// Returns what this node holds for its present and former peers.
    #[doc(hidden)]
    #[must_use]
    pub fn peer_resources(&self) -> crate::runtime::PeerResources {
        self.runtime.peer_resources()
    }

    /// Returns the slot, key hash and version of every item that the digest covers, in order: entries and the
    /// records of evicted entries.
    #[doc(hidden)]
    #[must_use]
    pub fn versions(&self) -> Vec<(u16, u64, u64)> {
        let versions = self.runtime.replica.store.all_versions(0).into_iter();
        versions.map(|item| (item.at.slot, item.at.hash, item.version)).collect()
    }

    /// Returns the slots whose stored digest differs from a recomputed one. The result is empty unless there
    /// is a bug.
    #[doc(hidden)]
    #[must_use]
    pub fn audit(&self) -> Vec<u16> {
        self.runtime.replica.store.stale_cells()
    }

    /// Replaces the node's credentials, for example with a renewed certificate. New peer connections use
    /// them. Existing connections stay open unless the peer's key or CA is no longer accepted.
    ///
    /// The credentials must name this node. They must contain the cluster key that the node started with or a
    /// [successor](crate::ClusterKey::successor), or else list the same CA first.
    ///
    /// # Errors
    /// [`NodeError::Config`] if the credentials are unusable. The node then keeps the old ones.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), NodeError> {
        self.runtime.renew(credentials)
    }

    /// Takes a snapshot of the whole cluster, which includes all earlier writes on the reachable nodes.
    /// Clients are not blocked.
    ///
    /// # Errors
    /// See [`SnapshotError`]. A snapshot needs half of the owners of every key, and
    /// [settings](NodeBuilder::snapshots) on every node.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.engine().take_cluster_snapshot().await
    }

    /// Writes the keys of a snapshot into the cluster as new writes. If this node was
    /// [launched](NodeBuilder::launch) and is waiting for other members of its snapshot, it founds the
    /// cluster without them.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Keys restored before the error remain.
    pub async fn restore(&self, options: RestoreOptions) -> Result<Restored, SnapshotError> {
        self.engine().snapshotter()?.restore(options).await
    }

    /// Removes the node from the cluster permanently and stops it. If routes share the node as an `Arc<Node>`, end
    /// their server first, and then get the node back with [`Arc::into_inner`](std::sync::Arc::into_inner).
    ///
    /// The node first hands its keys over to their new owners, and keeps serving until they have them. It
    /// gives up after 30 s without progress. It then refuses reads and writes, waits at most 20 s for its
    /// peers to receive its latest writes, and stops. Any number of nodes may leave together. If none remains, they
    /// end like nodes that all [`stop`](Self::stop).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// use rumour::NodeError;
    ///
    /// match node.leave().await {
    ///     Ok(()) => println!("other nodes have everything"),
    ///     Err(NodeError::Unacknowledged { keys }) => println!("{keys} keys may be lost"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`NodeError::Unacknowledged`] if no peer acknowledged some of the latest writes,
    /// [`NodeError::SlotsAbandoned`], [`NodeError::IncompleteHandover`], [`NodeError::Unwritten`], or
    /// [`NodeError::Snapshot`] if no node remains and the last snapshot fails. The node stops even on error.
    pub async fn leave(self) -> Result<(), NodeError> {
        self.leave_before(std::future::pending()).await
    }

    /// Leaves like [`leave`](Self::leave), but abandons the handover of keys when `hurry` completes, and then
    /// waits at most 7 s for its peers. Keys are lost if their other owners stop too. Use this when the
    /// process will be killed after a deadline.
    ///
    /// # Errors
    /// See [`leave`](Self::leave).
    pub async fn leave_before(self, hurry: impl Future<Output = ()> + Send) -> Result<(), NodeError> {
        self.runtime.leave(Box::pin(hurry), std::time::Duration::ZERO).await
    }

    /// Leaves like [`leave`](Self::leave), but from the moment that `signal` completes takes no longer than a
    /// [`stop`](Self::stop) may.
    ///
    /// # Errors
    /// See [`leave`](Self::leave).
    pub async fn leave_or_stop(self, signal: impl Future<Output = ()> + Send) -> Result<(), NodeError> {
        self.runtime.leave(Box::pin(signal), self.runtime.handover_timeout).await
    }

    /// Stops the node temporarily, for example for an upgrade.
    ///
    /// The node refuses further reads and writes, and waits for its peers to receive its latest writes: at
    /// most 7 s, or 5 s if no write gets through. While it is sending writes that no peer has, it waits up to
    /// [`handover_timeout`](NodeBuilder::handover_timeout). Its keys are not reassigned until it has been down for
    /// [`rebalance_after`](crate::Tuning::rebalance_after). The node restarts without data and fetches it
    /// from its peers.
    ///
    /// If the nodes that keep running would lack a copy or a majority, the node first hands its keys over, and
    /// serves meanwhile. That counts towards the same timeout.
    ///
    /// If [snapshots](NodeBuilder::snapshots) are configured, the node begins with one, without a timeout,
    /// unless the snapshot settings disable that. If all nodes stop, they take one after their last write.
    ///
    /// # Errors
    /// See [`leave`](Self::leave).
    pub async fn stop(self) -> Result<(), NodeError> {
        self.runtime.stop(None).await
    }

    /// Stops like [`stop`](Self::stop), but `takes_snapshot` overrides the snapshot settings.
    ///
    /// # Errors
    /// See [`stop`](Self::stop). If `takes_snapshot` is set, a failed snapshot is an error even if other nodes remain.
    pub async fn stop_saving(self, takes_snapshot: bool) -> Result<(), NodeError> {
        self.runtime.stop(Some(takes_snapshot)).await
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let me = &self.runtime.me;
        f.debug_struct("Node").field("name", &me.node).field("addr", &me.addr).finish_non_exhaustive()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.abort();
    }
}
