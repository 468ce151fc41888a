//! What the Redis port and the lists of the embedding API need in order to route commands to primaries.

use std::sync::Arc;
#[cfg(feature = "redis")]
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::base::execution_lock::ExecutionLock;
use crate::base::route::Route;
use crate::engine::Engine;
use crate::protocols::routing::RoutingService;
use crate::replica::ChangeCause;
use crate::replica::tracking::{Notices, Reason};

impl Engine {
    pub(crate) fn routing(&self) -> &Arc<RoutingService> {
        &self.services().routing
    }

    /// Begins to move the role of the primary, as `SENTINEL FAILOVER` does. For the simulator.
    #[cfg(feature = "redis")]
    #[doc(hidden)]
    pub async fn move_primary(&self) -> Result<(), String> {
        self.routing().move_primary().await.map_err(|error| error.to_string())
    }

    /// Returns the lock that all Redis commands and list operations of this node take, including routed ones.
    pub(crate) fn execution_lock(&self) -> Arc<ExecutionLock> {
        self.services().execution_lock.clone()
    }

    /// Returns whether other nodes receive this node's writes.
    #[cfg(feature = "redis")]
    pub(crate) fn has_peers(&self) -> bool {
        self.inner.fanout.has_peers()
    }

    /// Returns the number that identifies this run of the node.
    pub(crate) fn incarnation(&self) -> u64 {
        self.inner.incarnation
    }

    /// Runs a task until it ends or the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.services().peers.spawn(task);
    }

    /// Returns whether routed commands need a primary.
    pub(crate) fn needs_primary(&self) -> bool {
        self.inner.needs_primary()
    }

    /// Returns whether a key may show a write that its writer has not queued for the other owners yet.
    pub(crate) fn has_unqueued_change(&self, key: &[u8]) -> bool {
        let is_buffered = || self.inner.fanout.is_buffered(key);
        // The record is often this thread's own.
        self.inner.store.has_unqueued_change(key)
            || is_buffered() && (!self.inner.append_buffered() || is_buffered())
    }

    /// Drops the near copies and pending fetches of keys that a primary may just have changed, and notifies the
    /// clients that track them.
    pub(crate) fn forget_copies<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let keys = self.notices_for_foreign(keys);
        if !keys.is_empty() {
            self.services().tracking.receive_changes(Notices::Keys(keys));
        }
    }

    /// Handles the writes that an owner or a primary may have executed for this node's clients, so that no load, fetch
    /// or near copy shows them an earlier state. Tracking clients are notified only when an owner reports the change.
    pub(crate) fn note_remote_writes<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let services = self.services();
        let has_copies = self.inner.tracked.has_listeners() || services.reads.has_fetches();
        let mut copied = Vec::new();
        for key in keys {
            self.inner.on_change(key, ChangeCause::RemoteWrite);
            if has_copies {
                copied.push(key);
            }
        }
        let notices = self.notices_for_foreign(copied.into_iter());
        if !notices.is_empty() {
            services.tracking.drop_near_copies(notices);
        }
    }

    /// Returns the route of a key, for connections that have not chosen one.
    pub(crate) fn route_of(&self, key: &[u8]) -> Route {
        self.inner.namespaces.now().route(key).unwrap_or(self.inner.route)
    }

    fn notices_for_foreign<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<(Bytes, Reason)> {
        let foreign = keys.filter(|key| !self.inner.store.serves(key));
        foreign.map(|key| (Bytes::copy_from_slice(key), Reason::default())).collect()
    }
}

#[cfg(feature = "redis")]
impl Engine {
    /// Calls `run`, whose writes each peer applies together.
    pub(crate) fn as_unit<R>(&self, run: impl FnOnce() -> R) -> R {
        self.inner.as_unit(run)
    }

    /// Returns the number of cached scripts, and their size in bytes.
    pub(crate) fn script_usage(&self) -> (usize, usize) {
        self.services().scripts.usage()
    }

    /// Returns the number of function libraries, and of the functions in them.
    pub(crate) fn count_libraries(&self) -> (usize, usize) {
        self.services().libraries.count()
    }

    /// Returns whether this node owns a key and has its slot's data.
    pub(crate) fn serves(&self, key: &[u8]) -> bool {
        self.inner.store.serves(key)
    }

    /// Returns whether the node or any namespace routes commands.
    #[inline]
    pub(crate) fn routes_any(&self) -> bool {
        self.inner.route != Route::Local || self.inner.namespaces.now().routes_any()
    }

    /// Returns whether another owner may lack this node's latest write of a key.
    pub(crate) fn is_replicating(&self, key: &[u8]) -> bool {
        self.inner.fanout.holds(key)
    }

    /// Logs, once, that a conditional command on `key` is decided by this node alone.
    pub(crate) fn suggest_routing(&self, key: &[u8]) {
        let has_suggested = &self.services().has_suggested_routing;
        if !has_suggested.load(Relaxed)
            && self.has_peers()
            && self.route_of(key) == Route::Local
            && !has_suggested.swap(true, Relaxed)
        {
            tracing::info!(
                "a client used a conditional write or WATCH: two nodes can both grant the same condition, unless \
                 you set --route decisions or --route all"
            );
        }
    }
}
