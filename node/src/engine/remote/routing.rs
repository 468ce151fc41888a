//! What callers need in order to route commands to primaries.

use std::sync::Arc;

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
        let foreign = keys.filter(|key| !self.inner.store.slots.serves(key));
        foreign.map(|key| (Bytes::copy_from_slice(key), Reason::default())).collect()
    }
}
