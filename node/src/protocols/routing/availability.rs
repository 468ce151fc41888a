//! Finds out whether this node's routed commands can be answered, for its readiness and status.
//!
//! Knowing a primary is not enough, because that node may be unable to lead. Failed commands are no guide either,
//! because an unready node receives none. Each node therefore asks the primary of all keys at intervals.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{HOLD_LIMIT, Mandate, Primary, RoutingService};
use crate::base::lite::is_lite;
use crate::base::route::Route;
use crate::base::timeouts::{LAG_LIMIT, SILENCE_LIMIT};
use crate::cluster::slot::SLOTS;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::protocols::reads::is_transferring;
use crate::replica::error::NotReady;

const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed check. It is short, so that readiness returns together with the primary.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Asks whether the primary of all keys would answer a write.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AvailabilityQuery {
    /// How many nodes may still pass the query on.
    hops: u8,
}

impl Rpc for AvailabilityQuery {
    const KIND: u8 = 214;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

#[derive(Default)]
pub(super) struct Availability {
    failing_since: Option<Instant>,
}

impl Availability {
    fn handle_check(&mut self, has_passed: bool, began: Instant) {
        self.failing_since = (!has_passed).then_some(self.failing_since.unwrap_or(began));
    }
}

impl RoutingService {
    /// If this node cannot answer routed commands, returns the members that may be the cause. There is at least one.
    pub(crate) fn outage(&self) -> Option<Vec<NodeId>> {
        let failing_since = self.availability.lock().failing_since;
        // Until commands begin to fail, they are held as in any handover or failover.
        let is_overdue = failing_since.is_some_and(|since| self.is_overdue(since));
        (is_overdue || self.is_cut_off()).then(|| self.suspects())
    }

    /// Fails during an outage, unless it affects only some slots, or the node answers most commands by itself.
    pub(crate) fn check_primary(&self) -> Result<(), NotReady> {
        let has_one_primary = self.state.read().primaries.has_one_primary();
        let needs_primary =
            self.needs_majority() || has_one_primary && self.peers.replica.route != Route::Local;
        match self.outage() {
            Some(nodes) if needs_primary => Err(NotReady::NoPrimary { nodes }),
            _ => Ok(()),
        }
    }

    fn suspects(&self) -> Vec<NodeId> {
        let mut suspects = BTreeSet::from_iter(self.slow_members());
        suspects.extend(self.peers.replica.cluster.lock().unreachable_members());
        // If all links are slow, no member is slower than the majority.
        let peers = self.state.read().connected.clone();
        let owners = peers.iter().filter(|peer| !is_lite(peer.info().incarnation));
        let distant = owners.filter(|peer| peer.rtt() > LAG_LIMIT || self.is_lagging(peer));
        suspects.extend(distant.map(|peer| peer.node().clone()));
        if suspects.is_empty() {
            let primary = self.state.read().primaries.primary_of_all().cloned();
            suspects.insert(primary.unwrap_or_else(|| self.peers.me.node.clone()));
        }
        Vec::from_iter(suspects)
    }

    /// Checks one slot after the other, and stays with a slot that fails.
    pub(super) async fn check_availability(self: Arc<Self>) {
        let replica = &self.peers.replica;
        let mut slot = 0;
        loop {
            let began = Instant::now();
            let is_needed = self.state.read().primaries.is_needed();
            let is_due = is_needed && replica.phase.is_serving() && replica.needs_primary();
            // Like a job, the query may pass through one relay.
            let has_passed = !is_due || self.is_available(slot, 2).await;
            self.availability.lock().handle_check(has_passed, began);
            if has_passed {
                slot = (slot + 1) % SLOTS as u16;
            }
            sleep(if has_passed { CHECK_PAUSE } else { RETRY_PAUSE }).await;
        }
    }

    /// Returns whether the primary of all keys would answer a write of this node now.
    pub(crate) async fn reaches_primary(self: &Arc<Self>) -> bool {
        self.is_available(0, 2).await
    }

    async fn is_available(self: &Arc<Self>, slot: u16, hops: u8) -> bool {
        let primary = match self.primary(slot) {
            Primary::Here(term) => return self.could_confirm(term.mandate),
            Primary::Other(primary) => primary,
            Primary::Undecided => return false,
        };
        // Where each slot has its own primary, that node reports its own outage.
        if !self.has_one_primary() {
            return true;
        }
        let Some(hops) = hops.checked_sub(1) else { return false };
        let query = AvailabilityQuery { hops };
        query.send(&primary, HOLD_LIMIT).await.unwrap_or(false)
    }

    /// Returns whether enough members acknowledge this node's writes.
    fn could_confirm(&self, mandate: Mandate) -> bool {
        let now = Instant::now();
        let acknowledges = |peer: &&Peer| {
            let lag = self.peers.replica.fanout.lag_of(peer.node(), now).unwrap_or_default();
            self.counts(peer) && (lag < HOLD_LIMIT || is_transferring(peer, SILENCE_LIMIT))
        };
        let peers = self.state.read().connected.clone();
        let holders = Vec::from_iter(peers.iter().filter(acknowledges).map(|peer| peer.info().incarnation));
        self.may_answer(mandate, &holders)
    }
}

impl Serve<AvailabilityQuery> for RoutingService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, query: AvailabilityQuery) -> Result<bool, RequestRefused> {
        Ok(self.is_available(0, query.hops.min(1)).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_dates_from_the_first_failed_check_and_ends_with_one_that_passes() {
        let mut availability = Availability::default();
        let began = Instant::now();
        availability.handle_check(false, began);
        availability.handle_check(false, began + CHECK_PAUSE);
        assert_eq!(availability.failing_since, Some(began));

        availability.handle_check(true, began + HOLD_LIMIT);
        assert_eq!(availability.failing_since, None);
    }
}
