//! Counts routed commands, and reports the state of routing.

use std::sync::atomic::Ordering::SeqCst;

use tokio::time::Instant;

use super::RoutingService;
use super::jobs::Outcome;
use super::primaries::Choice;
use crate::base::counters::Counter;
use crate::base::lock_order::Mutex;
use crate::replica::report::status::RoutingStatus;

#[derive(Default)]
pub(super) struct Counts {
    forwarded: Counter,
    unanswered: Counter,
    spanning: Counter,
    spanning_last: Mutex<Option<Instant>>,
}

/// The reason why a request on keys in several slots cannot be atomic.
#[cfg(feature = "redis")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SeparatePrimaries {
    /// The members own different slots.
    ForGood,
    /// One node will be the primary of all keys, but has yet to receive some slots.
    WhileSlotsMove,
}

impl RoutingService {
    /// Counts the outcome of a job that this node routed for one of its clients.
    pub(crate) fn count_routed(&self, outcome: &Outcome) {
        match outcome {
            Ok(result) => self.counts.forwarded.add(result.executed.into()),
            Err(_) => self.counts.unanswered.add(1),
        }
    }

    /// Counts a request that this node executes as a primary, if any of its `slots` has another primary.
    pub(crate) fn count_if_spanning(&self, mut slots: impl Iterator<Item = u16>) {
        let primaries = &self.state.read().primaries;
        if !primaries.has_one_primary()
            && slots.any(|slot| matches!(primaries.choose(slot), Choice::Other(_)))
        {
            self.counts.spanning.add(1);
            *self.counts.spanning_last.lock() = Some(Instant::now());
        }
    }

    /// Checks that this node, as the primary of one of these slots, may use them all in one step.
    #[cfg(feature = "redis")]
    pub(crate) fn check_one_primary(
        &self,
        mut slots: impl Iterator<Item = u16>,
    ) -> Result<(), SeparatePrimaries> {
        let state = self.state.read();
        if state.primaries.has_one_primary() {
            // If no member has the Redis port or scripts, a worker executes the request without being a primary.
            let leads = state.primaries.leads();
            let is_moving = !leads.is_empty() && slots.any(|slot| !leads.contains(slot));
            return if is_moving { Err(SeparatePrimaries::WhileSlotsMove) } else { Ok(()) };
        }
        drop(state);
        // An upgrade may add a node for a while, and the cluster cannot raise its replicas until the upgrade is over.
        if self.peers.has_version_6() {
            return Ok(());
        }
        let will_move = self.peers.replica.cluster.lock().needs_all_keys();
        Err(if will_move { SeparatePrimaries::WhileSlotsMove } else { SeparatePrimaries::ForGood })
    }

    /// Returns the status, or `None` if no node has routed a command yet.
    pub(crate) fn status(&self) -> Option<RoutingStatus> {
        if !self.is_active.load(SeqCst) {
            return None;
        }
        let lagging = self.lagging_peers();
        let slow = self.slow_members();
        let waiting_for = self.outage().unwrap_or_default();
        let primaries = &self.state.read().primaries;
        let counts = &self.counts;
        let seconds_since = |time: Instant| time.elapsed().as_secs_f64();
        Some(RoutingStatus {
            route: self.peers.replica.route.to_string(),
            has_one_primary: primaries.has_one_primary(),
            primary: primaries.primary_of_all().cloned(),
            slots: primaries.leads().len() as u64,
            forwarded: counts.forwarded.get(),
            unanswered: counts.unanswered.get(),
            spanning: counts.spanning.get(),
            spanning_last_s: counts.spanning_last.lock().map(seconds_since),
            outgrown_s: primaries.outgrown_ms().map(|ms| ms as f64 / 1e3),
            partition: self.peers.replica.partition.to_string(),
            needs_majority: primaries.needs_majority(),
            continuing: primaries.continuing(),
            is_cut_off: primaries.is_cut_off(),
            relay: primaries.primary_of_all().and_then(|primary| primaries.relay_to(primary)).cloned(),
            interruptions: primaries.tenure.interruptions(),
            lagging,
            slow,
            waiting_for,
        })
    }
}
