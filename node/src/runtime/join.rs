//! Joining a cluster: waits until there is one, reads the clocks of all reachable peers, fills the store, then starts serving.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Stamp;
use rumour_transport::NodeId;
use tokio::time::{Instant, sleep};

use super::{Outcome, Runtime};
use crate::base::timeouts::{SILENCE_LIMIT, STALL_TIMEOUT};
use crate::cluster::gossip::Reported;
use crate::protocols::anti_entropy::{Thoroughness, UnderWay};
use crate::replica::error::NodeError;
use crate::replica::report::events::Event;

/// How long a node waits for a seed's name to resolve. Name servers may start late too.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

/// How long nodes that have loaded a snapshot wait for each other before they serve.
const FOUNDERS_TIMEOUT: Duration = STALL_TIMEOUT;

/// Polling interval of the join task.
const JOIN_TICK: Duration = Duration::from_millis(50);

/// How long the join waits for a silent peer that has little data. Sync tracks the progress of all other copies.
const FILL_STALL_TIMEOUT: Duration = SILENCE_LIMIT;

impl Runtime {
    pub(super) async fn join_task(self: Arc<Self>) {
        self.await_cluster().await;
        // The wait does not count towards the join deadline.
        let peers = self.peers.met_owners().into_iter().map(|peer| peer.info().addr);
        self.joining.lock().resume(peers, Instant::now() + self.tuning.join_patience);
        if self.replica.is_lite() {
            self.await_links().await;
        }
        while !self.replica.is_lite() && !self.may_serve() {
            let has_all_clocks = {
                let joining = self.joining.lock();
                joining.has_all_clocks() && !joining.is_alone()
            };
            if has_all_clocks {
                self.initialize_clock();
                let filled = match self.pick_fill_peer() {
                    Some(peer) => tokio::select! {
                        filled = self.fill_from(&peer) => filled,
                        () = self.fill_timed_out() => {
                            // The remaining data arrives while this node serves.
                            self.services.sync.request_sync(&peer);
                            false
                        }
                    },
                    // No peer can be copied from now. Finish only if no serving peer is known. Otherwise keep
                    // waiting, because a broken connection to one is dialed again.
                    None => self.nobody_serves(),
                };
                if filled {
                    self.joining.lock().filled();
                    continue;
                }
            }
            sleep(JOIN_TICK).await;
        }
        let has_timed_out = {
            let joining = self.joining.lock();
            let is_complete = joining.has_all_clocks() && joining.is_filled();
            joining.is_overdue(Instant::now()) && !is_complete
        };
        if has_timed_out {
            tracing::warn!(
                "joining timed out: serving before all peers have responded or the store is filled"
            );
        }
        self.initialize_clock();
        let joined = Instant::now();
        while self.snapshots.awaits_founders() && joined.elapsed() < FOUNDERS_TIMEOUT {
            sleep(JOIN_TICK).await;
        }
        self.replica.phase.serve();
        self.report(Reported::Ready).await;
        self.advance_outcome(Outcome::Serving);
        tracing::info!(node = %self.me.node, addr = %self.me.addr, "serving");
        self.replica.emit(Event::Serving);
    }

    /// Sets the outcome of the start, unless the node has failed or stopped.
    pub(super) fn advance_outcome(&self, next: Outcome) {
        self.outcome.send_if_modified(|outcome| {
            let is_starting = matches!(outcome, Outcome::Joining | Outcome::Waiting);
            if is_starting {
                *outcome = next;
            }
            is_starting
        });
    }

    /// Lets a member of a cluster that evicts finish joining after any complete sync session with a serving peer.
    /// Such nodes hold different keys, so every session is long, and the join task's own session may be the last to run.
    pub(super) fn count_as_fill(&self, peer: &NodeId) {
        let replica = &self.replica;
        let is_member = replica.cluster.lock().is_member();
        let peer_serves = self.serving_peers.lock().get(peer) == Some(&true);
        let has_all_entries = !replica.handed.awaits(|_| true);
        if replica.store.has_evicted_keys() && is_member && peer_serves && has_all_entries {
            self.joining.lock().filled();
        }
    }

    /// Fetches all of a peer's data. Returns whether the fill completed.
    async fn fill_from(&self, peer: &NodeId) -> bool {
        let replica = &self.replica;
        let parts = &self.replica.counters.replication_parts_received;
        replica.handed.forget_awaited(|_| true);
        let mut filled = self.sync_in_turn(peer, Thoroughness::Everything).await;
        let mut arrived = parts.get();
        let mut since = Instant::now();
        while filled && replica.handed.awaits(|_| true) {
            if parts.get() != arrived {
                arrived = parts.get();
                since = Instant::now();
            }
            // If the connection broke or the peer's queue was full, the next session requests the entries
            // again. The arriving parts may belong to other entries, so only the join deadline bounds the
            // wait.
            filled = since.elapsed() < FILL_STALL_TIMEOUT && !self.joining.lock().is_overdue(Instant::now());
            sleep(JOIN_TICK).await;
        }
        replica.handed.forget_awaited(|_| true);
        filled
    }

    /// Checks this node's clock against the peer clocks received so far and advances past them. Later
    /// timestamps exceed all of those clocks, except the ones that are too far ahead of their own peers.
    fn initialize_clock(&self) {
        let changes = self.replica.clock.settle();
        self.clocks.clocks_changed(changes);
        let peer_clocks = self.joining.lock().take_peer_clocks();
        for clock in peer_clocks {
            self.replica.follow(clock, Stamp::ZERO);
        }
    }

    /// Returns whether the join is over. A fill that began before the join deadline is awaited as long as it
    /// makes progress.
    fn may_serve(&self) -> bool {
        let joining = self.joining.lock();
        let now = Instant::now();
        let is_fill = |session: &UnderWay| {
            let in_time = !joining.is_overdue(session.begun);
            session.care == Thoroughness::Everything
                && in_time
                && now - session.last_reply_at < FILL_STALL_TIMEOUT
        };
        let is_copying = !joining.is_filled() && self.services.sync.is_copying();
        let filling = joining.is_overdue(now) && (is_copying || self.services.sync.any_session(is_fill));
        joining.is_done(now) && !self.has_unresolved_seeds() && !filling
    }

    /// Whether a seed has no address yet, and may still get one.
    fn has_unresolved_seeds(&self) -> bool {
        !self.addresses.seeds_resolved() && self.peers.started.elapsed() < SEED_TIMEOUT
            || self.awaits_name_server()
    }

    /// Returns whether all seeds, and the members that they named, have answered or are unreachable.
    pub(super) fn has_tried_seeds(&self) -> bool {
        let joining = self.joining.lock();
        (joining.has_all_clocks() || joining.is_overdue(Instant::now())) && !self.has_unresolved_seeds()
    }

    /// Completes when this node should start serving, although the join's own session has not ended.
    async fn fill_timed_out(&self) {
        while !self.may_serve() {
            sleep(JOIN_TICK).await;
        }
    }

    /// Waits until the node serves, or has tried its seeds in vain.
    pub(crate) async fn started(&self) -> Result<(), NodeError> {
        self.await_outcome(|outcome| !matches!(outcome, Outcome::Joining)).await
    }

    pub(crate) async fn ready(&self) -> Result<(), NodeError> {
        self.await_outcome(|outcome| !matches!(outcome, Outcome::Joining | Outcome::Waiting)).await
    }

    async fn await_outcome(&self, is_reached: fn(&Outcome) -> bool) -> Result<(), NodeError> {
        let mut outcome = self.outcome.subscribe();
        let reached = outcome.wait_for(is_reached).await;
        match reached.as_deref() {
            Ok(Outcome::Waiting | Outcome::Serving) => Ok(()),
            Ok(Outcome::Failed(error)) => Err(error.clone()),
            _ => Err(NodeError::Stopped),
        }
    }

    pub(crate) async fn failed(&self) -> NodeError {
        let mut outcome = self.outcome.subscribe();
        let ended =
            outcome.wait_for(|outcome| matches!(outcome, Outcome::Failed(_) | Outcome::Stopped)).await;
        match ended.as_deref() {
            Ok(Outcome::Failed(error)) => error.clone(),
            _ => NodeError::Stopped,
        }
    }
}
