//! Publish/subscribe, and waiting for keys.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Access, Engine};
use crate::protocols::pubsub::PubSubService;
use crate::protocols::waiting::{Waiter, WaitingService};
use crate::replica::waiters::Waiters;

impl Engine {
    pub(crate) fn pubsub(&self) -> &Arc<PubSubService> {
        &self.services().pubsub
    }

    /// Returns whether keyspace notifications are on.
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

    /// Returns the service of this node's blocked callers.
    pub(crate) fn waiting(&self) -> &Arc<WaitingService> {
        &self.services().waiting
    }

    /// Returns the queues of the keys whose primary this node is.
    #[inline]
    pub(crate) fn waiters(&self) -> &Arc<Waiters> {
        &self.inner.waiters
    }

    /// Returns whether a waiter may join without an attempt if this node's copy of a key has nothing for it. The copy
    /// has every answered routed write, and the primary calls the waiter at once if it has more. Without that
    /// attempt, the timeout does not depend on a primary that may have crashed.
    pub(crate) fn may_trust_copy(&self, key: &[u8]) -> bool {
        let is_plain = !self.asks_others() && !self.has_sources() && !self.inner.strong.contains(key);
        is_plain && !self.lacks(key, Access::Write) && self.waiting().can_queue_for(key)
    }

    /// Waits until a waiter's next attempt may succeed. Returns `false` at the deadline.
    pub(crate) async fn await_element(&self, waiter: &mut Waiter, deadline: Option<Instant>) -> bool {
        waiter.wait(deadline, |key| self.lacks(key, Access::Write)).await
    }
}
