//! Notices the pauses and handovers during which clients may have given up on their commands.
//!
//! Such a client has continued at another node, so its old command would undo newer ones. That is true of unrouted
//! commands too, so pauses are detected even if the node takes no part in the election.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Primary, RoutingService};
use crate::base::partition::Partition;

/// How long the choice of a cluster's first primaries may take before it counts as a handover.
const FIRST_ELECTION_LIMIT: Duration = Duration::from_secs(2);

impl RoutingService {
    pub(crate) async fn detect_pauses(self: Arc<Self>) {
        let replica = &self.peers.replica;
        // A lease lapses during an overload, as in a pause.
        let outlasts_overload = replica.partition != Partition::Majority;
        let has_others = || {
            replica.fanout.has_peers()
                || replica.cluster.lock().owners().is_some_and(|it| it.configuration().members().len() > 1)
        };
        replica.clock.keep_pulses(outlasts_overload, has_others).await;
    }

    /// Returns the steady time at which the latest pause ended, or 0. Pauses of a single node do not count.
    #[inline]
    pub(crate) fn resumed_ms(&self) -> u64 {
        self.peers.replica.clock.resumed_for_clients_ms()
    }

    /// Like [`resumed_ms`](Self::resumed_ms), for a caller that may run while the node is paused.
    #[inline]
    pub(crate) fn recorded_resumed_ms(&self) -> u64 {
        self.peers.replica.clock.client_pulse.resumed_ms()
    }

    /// Waits for the end of a pause after the one that ended at `resumed_ms`.
    pub(crate) async fn await_pause(&self, resumed_ms: u64) {
        loop {
            let resumed = self.peers.replica.clock.client_pulse.resumed.notified();
            if self.resumed_ms() > resumed_ms {
                return;
            }
            resumed.await;
        }
    }

    /// Returns whether a request of this age was sent before the latest pause ended.
    pub(super) fn predates_resumption(&self, age: Duration) -> bool {
        let resumed_ms = self.resumed_ms();
        let running_ms = self.peers.replica.clock.steady_ms().saturating_sub(resumed_ms);
        resumed_ms > 0 && age > Duration::from_millis(running_ms)
    }

    /// Returns whether a slot's commands wait although the cluster is healthy: it has only just begun to route, or a
    /// member has connected to their primary.
    pub(crate) fn is_routine_wait(&self, slot: u16) -> bool {
        self.first_election.get().is_none_or(|began| began.elapsed() < FIRST_ELECTION_LIMIT)
            || self.state.read().primaries.has_just_reclaimed(slot)
    }

    /// Holds a job that this node cannot execute yet, and returns whether to try it again. After a handover the job
    /// goes back to its sender instead, because only that node can see whether the client is still waiting.
    pub(crate) async fn hold_job(self: &Arc<Self>, slot: u16, deadline: Instant) -> bool {
        while self.await_claim(slot, deadline).await {
            if self.is_routine_wait(slot) {
                return true;
            }
            if matches!(self.primary(slot), Primary::Here(_)) {
                break;
            }
        }
        false
    }
}
