//! Founds a cluster if the seeds lead to none, and keeps a node from serving until it has one.
//!
//! A node that served by itself would lose its deletes when it joins, and grant locks that its cluster holds.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::seeds::Seed;
use super::{Outcome, Runtime};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::configuration::{Founding, SeedRole};
use crate::protocols::peers::Rpc;
use crate::replica::error::NotReady;

/// How long founding waits for seeds that have not answered yet.
const FOUNDING_TIMEOUT: Duration = REPLY_TIMEOUT;
/// How long a start waits for seeds that have no cluster either. They may be about to found one.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const WAIT_TICK: Duration = Duration::from_millis(50);

impl Runtime {
    /// Waits until this node knows a cluster. Ends the wait of [`started`](Self::started) if that takes long.
    pub(super) async fn await_cluster(&self) {
        let began = Instant::now();
        loop {
            let changed = self.replica.progress_changed.notified();
            let is_decided = self.snapshots.is_start_decided();
            let awaits_seeds = self.poll_seed_wait();
            if is_decided && self.has_cluster() {
                return;
            }
            // A node that loads a snapshot is not waiting for anyone.
            let is_waiting = !self.has_cluster() && (is_decided || awaits_seeds);
            let is_joining = matches!(*self.outcome.borrow(), Outcome::Joining);
            if is_waiting && is_joining && began.elapsed() >= START_TIMEOUT && self.has_tried_seeds() {
                let failures = self.describe_dial_failures();
                tracing::warn!(failures, "not serving, because {}", NotReady::NoCluster);
                self.replica.phase.wait_for_cluster();
                self.advance_outcome(Outcome::Waiting);
            }
            let _ = timeout(WAIT_TICK, changed).await;
        }
    }

    pub(super) fn has_cluster(&self) -> bool {
        self.replica.cluster.lock().configuration().is_some()
    }

    fn choose_founding(&self) -> Founding {
        let roles = Vec::from_iter(self.addresses.seeds.iter().map(|seed| self.role_of(seed)));
        let founding = Founding::choose(self.bootstrap_expect.map(NonZeroUsize::get), &roles);
        let is_given_up = self.addresses.seed_wait.lock().is_given_up();
        if is_given_up { founding.among_present(1 + self.peers.met_owners().len()) } else { founding }
    }

    fn role_of(&self, seed: &Seed) -> SeedRole {
        let addrs = seed.addrs.lock().clone();
        // One host may have an address of each IP family.
        let ipv4 = addrs.iter().filter(|addr| addr.is_ipv4()).count();
        let own = addrs.iter().filter(|addr| self.addresses.own_addrs.lock().contains(addr)).count();
        if own < addrs.len() && (ipv4 > 1 || addrs.len() - ipv4 > 1) {
            SeedRole::Several
        } else if own == 0 {
            addrs.iter().find_map(|addr| self.met_node_at(*addr)).map_or(SeedRole::Silent, SeedRole::Answered)
        } else if seed.is_address() || addrs.iter().all(|addr| addr.ip().is_loopback()) {
            SeedRole::OwnAddress
        } else {
            SeedRole::OwnName
        }
    }

    /// Returns whether a seed may still lead to an existing cluster. If so, this node neither founds nor votes.
    pub(super) fn awaits_seeds(&self) -> bool {
        let seeds_known_at = self.addresses.seeds_known_at();
        if self.poll_seed_wait() || Instant::now() < seeds_known_at {
            return true;
        }
        !self.has_tried_seeds() && seeds_known_at.elapsed() < FOUNDING_TIMEOUT
    }

    /// If it is this node's turn, asks the nodes that have no configuration for consent to create the first
    /// one.
    pub(super) fn campaign(self: &Arc<Self>) {
        if self.awaits_seeds() || self.has_cluster() || self.replica.is_lite() {
            return;
        }
        let founding = self.choose_founding();
        if self.replica.cluster.lock().set_founding(founding) {
            self.broadcast_cluster_state();
        }
        let electors = self.replica.cluster.lock().electors();
        let Some((candidacy, electors)) = electors else { return };
        for elector in electors {
            let Some(peer) = self.peers.by_incarnation(elector.incarnation) else { continue };
            let runtime = self.clone();
            self.peers.spawn(async move {
                let Ok(yes) = candidacy.send(&peer, REPLY_TIMEOUT).await else { return };
                let now_ms = runtime.replica.clock.wall_ms();
                let outcome =
                    runtime.replica.cluster.lock().consented(candidacy, elector.incarnation, yes, now_ms);
                runtime.handle_configuration(outcome);
            });
        }
    }
}
