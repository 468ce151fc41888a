//! Publish/subscribe, and waiting for keys.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Access, Engine};
use crate::caching::waiters::{Interest, Waiter};
use crate::services::pubsub::PubSubService;

impl Engine {
    pub(crate) fn pubsub(&self) -> &Arc<PubSubService> {
        &self.services().pubsub
    }

    /// Returns whether keyspace notifications are on.
    #[cfg(feature = "redis")]
    #[inline]
    pub(crate) fn notifies(&self) -> bool {
        self.inner.signals.is_notifying()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.services().peers.stop.is_cancelled()
    }

    /// Awaits a future, or returns `None` once the node has stopped.
    pub(crate) async fn until_stopped<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        self.services().peers.stop.run_until_cancelled(future).await
    }

    /// Queues a caller that waits for an element in one of the keys.
    pub(crate) fn add_waiter(&self, keys: Vec<Bytes>, interest: Interest) -> Waiter {
        self.inner.waiters.register(keys, interest)
    }

    /// Waits until a waiter's next attempt may succeed. Returns `false` at the deadline.
    ///
    /// A key that this node knows to be absent is not tried. An idle waiter therefore has no request in flight
    /// whose outcome a crash of the primary could leave in doubt.
    pub(crate) async fn await_element(&self, waiter: &Waiter, deadline: Option<Instant>) -> bool {
        waiter.wait(deadline, |key| self.shows(key) || self.lacks(key, Access::Write)).await
    }
}
