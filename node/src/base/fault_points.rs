//! Marked points at which the simulator injects delays and failures, and limits that it lowers, so that rare
//! paths become common. A real node has no observer, so each point costs it one branch per message or step.

use std::time::Duration;

use super::env::Observer;

/// A place at which the node must tolerate a delay, and in some cases a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultPoint {
    /// A peer's request of this kind has arrived. A failure refuses it without effect.
    Request(u8),
    /// A peer's request has taken effect. It cannot fail, because a refusal promises that nothing has
    /// changed. A long delay makes the peer time out instead.
    Reply,
    /// A replication batch has arrived. A failure closes the channel before the batch is merged.
    Batch,
    /// A replication batch has been merged. A failure closes the channel before the batch is acknowledged.
    Acknowledgement,
    /// The sweeper is about to reclaim invalidated values. It cannot fail.
    Sweep,
}

/// A limit that affects only efficiency. The node must work with any value from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// The size at which a replication batch is closed.
    BatchBytes,
    /// The number of unacknowledged replication batches to one peer.
    BatchesInFlight,
    /// The size at which the reply to a read is closed.
    ReadReplyBytes,
    /// The size at which a sync message is closed.
    SyncMessageBytes,
    /// The number of versions that one sync message lists.
    SyncVersions,
    /// The number of keys that one sync message requests.
    SyncWantedKeys,
    /// The number of entries that one step of a sync session merges.
    SyncMergedEntries,
    /// The number of invalidations in one request.
    Invalidations,
    /// The number of tombstones that one step collects.
    CollectedTombstones,
    /// The size of the differences that a rollback applies together.
    RollbackBytes,
}

/// A failure that the simulator has injected.
#[derive(Debug, thiserror::Error)]
#[error("the simulator injected a failure")]
pub(crate) struct InjectedFailure;

/// The node's access to the fault points.
#[derive(Clone, Copy)]
pub(crate) struct FaultPoints<'a>(pub(crate) Option<&'a dyn Observer>);

impl FaultPoints<'_> {
    /// Returns the value to use for a limit whose normal value is `normal`.
    pub(crate) fn limit(self, limit: Limit, normal: usize) -> usize {
        self.0.and_then(|observer| observer.lowered(limit)).map_or(normal, |lowered| lowered.min(normal))
    }

    /// Waits for the delay that is injected at `point`, if any.
    pub(crate) async fn delay(self, point: FaultPoint) {
        let delay = self.0.map_or(Duration::ZERO, |observer| observer.delay_at(point));
        if !delay.is_zero() {
            // Boxed, so that the timer does not enlarge the callers' futures.
            Box::pin(tokio::time::sleep(delay)).await;
        }
    }

    /// Like [`delay`](Self::delay), and then returns the failure that is injected at `point`, if any.
    pub(crate) async fn pass(self, point: FaultPoint) -> Result<(), InjectedFailure> {
        self.delay(point).await;
        if self.0.is_some_and(|observer| observer.fails_at(point)) { Err(InjectedFailure) } else { Ok(()) }
    }
}
