//! The node as its owner holds it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::Entry;

use crate::builder::NodeBuilder;
use crate::cache::Cache;
use crate::cluster::membership::Member;
use crate::cluster::placement::Configuration;
use crate::config::{Config, Credentials};
use crate::engine::Engine;
use crate::env::Environment;
use crate::error::NodeError;
use crate::events::Events;
use crate::runtime::Runtime;
use crate::snapshot::{RestoreOptions, Restored, SnapshotError, SnapshotInfo};
use crate::status::Status;

/// A running node: one member of the cluster, in this process.
///
/// Keep it as long as the service needs the cache. End it with [`leave`](Self::leave) or [`stop`](Self::stop), which first bring the other
/// nodes what they lack. Dropping it stops it at once, as a crash would, and its latest writes may be lost.
pub struct Node {
    runtime: Arc<Runtime>,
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

    /// In a box, so that all tasks of a node are compiled with this crate and not again with each program that starts one.
    pub(crate) fn launch(
        config: Config,
        environment: Environment,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move { Ok(Self { runtime: Runtime::launch(config, environment).await? }) })
    }

    /// Waits until the node has joined its cluster and takes reads and writes.
    ///
    /// # Errors
    /// Why the node has stopped instead, for example [`NodeError::NameTaken`].
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.runtime.ready().await
    }

    /// Waits until the node stops because of an error, and returns that error. It never returns while the node works, so await it beside
    /// other work, and end or restart the service when it returns.
    pub async fn failed(&self) -> NodeError {
        self.runtime.failed().await
    }

    /// Returns a handle to the cache, with which the service reads and writes.
    #[must_use]
    pub fn cache(&self) -> Cache {
        Cache::new(self.engine())
    }

    /// Returns what a Redis or an admin door needs to serve this node's data; `run` of either door takes it.
    #[must_use]
    pub fn engine(&self) -> Engine {
        Engine::new(self.runtime.engine.clone())
    }

    /// Returns a stream of what happens in the cluster from now on. See [`Events`].
    #[must_use]
    pub fn events(&self) -> Events {
        self.runtime.events()
    }

    /// Returns the members of the cluster as this node sees them, itself included, in the order of their names.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.runtime.members()
    }

    /// Returns the latest configuration of the cluster that this node knows, that is the members that a majority has agreed on. `None`
    /// while it knows none. [`Table`](crate::placement::Table) tells from it which nodes own a key.
    #[must_use]
    pub fn configuration(&self) -> Option<Configuration> {
        self.engine().configuration()
    }

    /// Returns the node's report of itself and of its cluster, as the admin door and `rumour status` show it.
    #[must_use]
    pub fn status(&self) -> Status {
        self.engine().status()
    }

    /// Returns the address at which peers reach this node. Other nodes can use it as their seed.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.runtime.me.addr
    }

    /// Every entry this node holds, tombstones included, in key order. Copies the whole store: for tests and audits.
    #[doc(hidden)]
    #[must_use]
    pub fn export(&self) -> Vec<(Bytes, Entry)> {
        self.runtime.engine.export()
    }

    /// The fingerprint of everything this node holds: equal stores have equal digests.
    #[doc(hidden)]
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.runtime.engine.store.root_cell().fingerprint(0)
    }

    /// Of each slot in turn the fingerprint of what this node holds of it; `None` where it holds nothing for the cluster. Nodes that hold
    /// a slot and have come to rest have the same.
    #[doc(hidden)]
    #[must_use]
    pub fn slot_digests(&self) -> Vec<Option<u64>> {
        self.runtime.engine.store.slot_digests()
    }

    /// How many copies of keys are here that others own: a few while clients use them, or while their owners are away.
    #[doc(hidden)]
    #[must_use]
    pub fn foreign_copies(&self) -> usize {
        self.runtime.engine.store.foreign_len()
    }

    /// The former name of [`foreign_copies`](Self::foreign_copies).
    #[doc(hidden)]
    #[deprecated(note = "renamed to `foreign_copies`")]
    #[must_use]
    pub fn strays(&self) -> usize {
        self.foreign_copies()
    }

    /// Slot, key hash and version of everything that the digest is about, in order: entries, and what is kept of evicted ones.
    #[doc(hidden)]
    #[must_use]
    pub fn versions(&self) -> Vec<(u16, u64, u64)> {
        let versions = self.runtime.engine.store.all_versions(0).into_iter();
        versions.map(|item| (item.at.slot, item.at.hash, item.version)).collect()
    }

    /// Slots whose digest differs from one computed anew from their entries: none, unless there is a bug.
    #[doc(hidden)]
    #[must_use]
    pub fn audit(&self) -> Vec<u16> {
        self.runtime.engine.store.stale_cells()
    }

    /// Replaces the node's credentials, for instance by a renewed certificate. New connections to peers use them, and existing ones stay open unless the peer's key or authority is not accepted any more.
    ///
    /// They must name this node, and contain the cluster key that the node was started with or a [successor](crate::ClusterKey::successor), or begin with the same authority.
    ///
    /// # Errors
    /// [`NodeError::Config`] if they cannot be used. The node keeps the former ones then.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), NodeError> {
        self.runtime.renew(credentials)
    }

    /// Takes a snapshot of the whole cluster, with all that was written before at the nodes within reach. Clients go on meanwhile.
    ///
    /// # Errors
    /// See [`SnapshotError`]. It needs half of the owners of every key, and [settings](NodeBuilder::snapshots) at every node.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.engine().take_cluster_snapshot().await
    }

    /// Writes keys of a snapshot anew into the cluster. At a node that was [launched](NodeBuilder::launch) and waits for other members
    /// of its snapshot, founds the cluster without them.
    ///
    /// # Errors
    /// See [`SnapshotError`]. Keys that were written until then stay.
    pub async fn restore(&self, options: RestoreOptions) -> Result<Restored, SnapshotError> {
        self.engine().snapshotter()?.restore(options).await
    }

    /// Takes the node out of the cluster for good, and stops it.
    ///
    /// First the node sends the keys that it owns to the nodes that own them next, and serves until they have them. It gives up when
    /// nothing could be sent for 30 s. Then it refuses reads and writes, waits until its peers have its latest writes, for 20 s at most,
    /// and stops.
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
    /// [`NodeError::Unacknowledged`] if no peer has confirmed some of the latest writes, and [`NodeError::Unwritten`]. The node has stopped all the same.
    pub async fn leave(self) -> Result<(), NodeError> {
        self.leave_before(std::future::pending()).await
    }

    /// Leaves like [`leave`](Self::leave), but stops sending its keys to their next owners once `hurry` is ready, and then waits for 7 s at
    /// most for its peers. The other owners of these keys still have them. Use it where something ends the process after a time.
    ///
    /// # Errors
    /// The same as for [`leave`](Self::leave).
    pub async fn leave_before(self, hurry: impl Future<Output = ()> + Send) -> Result<(), NodeError> {
        self.runtime.leave(Box::pin(hurry)).await
    }

    /// Stops the node in order to start it again soon, for instance for an upgrade.
    ///
    /// The node refuses reads and writes from now on and waits until its peers have its latest writes, for 7 s at most, or 5 s if none gets
    /// through. The keys that it owns are not given to other nodes before it has been away for
    /// [`rebalance_after`](crate::Tuning::rebalance_after). The node starts again without data and fetches it from its peers.
    ///
    /// With [snapshots](NodeBuilder::snapshots) it takes one first, however long that takes, unless their settings say otherwise.
    ///
    /// # Errors
    /// [`NodeError::Unacknowledged`] if no peer has confirmed some of the latest writes, [`NodeError::Unwritten`] and [`NodeError::Snapshot`]. The node has stopped all the same.
    pub async fn stop(self) -> Result<(), NodeError> {
        self.runtime.stop(None).await
    }

    /// Stops like [`stop`](Self::stop), with a snapshot or without, whatever the settings of its snapshots say.
    ///
    /// # Errors
    /// The same as for [`stop`](Self::stop).
    pub async fn stop_saving(self, takes_snapshot: bool) -> Result<(), NodeError> {
        self.runtime.stop(Some(takes_snapshot)).await
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.abort();
    }
}
