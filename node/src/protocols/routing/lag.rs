//! Decides which members the barrier waits for.
//!
//! A member *lags* once it has missed a barrier's deadline. Trials in the background then measure it, so that no client
//! pays for finding out that it is still slow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join3};
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep_until};

use super::RoutingService;
use crate::base::timeouts::{LAG_LIMIT, SILENCE_LIMIT};
use crate::protocols::peers::{Probe, Rpc};

const TRIAL_INTERVAL: Duration = Duration::from_millis(100);
/// By how much a trial must beat the limit, so that a member near it does not alternate between both states.
const TRIAL_MARGIN: Duration = Duration::from_millis(50);
/// A member that lags again this soon after its recovery must pass trials for twice as long as before, provided that
/// a majority keeps the writes safe meanwhile.
const RELAPSE_WINDOW: Duration = Duration::from_secs(10);
const PROBATION_LIMIT: Duration = Duration::from_secs(15);
/// How long the lag of a disconnected member is remembered. A very slow member keeps losing its connection.
const ABSENCE_LIMIT: Duration = Duration::from_secs(60);

/// The incarnations that lag, or have recently recovered.
#[derive(Default)]
pub(super) struct Lags(BTreeMap<u64, Lag>);

struct Lag {
    /// For how long all trials must pass. A narrow link passes them whenever it is idle.
    probation: Duration,
    passing_since: Option<Instant>,
    recovered_at: Option<Instant>,
}

impl Lags {
    /// Records a missed deadline. Returns whether the member was awaited until now, so that trials must start.
    fn handle_miss(&mut self, member: u64, needs_majority: bool, now: Instant) -> bool {
        self.0.retain(|_, lag| lag.recovered_at.is_none_or(|at| now < at + RELAPSE_WINDOW));
        let probation = match self.0.get(&member) {
            Some(lag) if lag.recovered_at.is_none() => return false,
            Some(lag) if needs_majority => (lag.probation * 2).clamp(TRIAL_INTERVAL, PROBATION_LIMIT),
            _ => Duration::ZERO,
        };
        self.0.insert(member, Lag { probation, passing_since: None, recovered_at: None });
        true
    }

    /// Returns whether the member has recovered, which ends its trials.
    fn handle_trial(&mut self, member: u64, has_passed: bool, now: Instant) -> bool {
        let Some(lag) = self.0.get_mut(&member) else { return true };
        lag.passing_since = has_passed.then_some(lag.passing_since.unwrap_or(now));
        let has_recovered = lag.passing_since.is_some_and(|since| now >= since + lag.probation);
        lag.recovered_at = has_recovered.then_some(now);
        has_recovered
    }

    fn handle_departure(&mut self, member: u64) {
        self.0.remove(&member);
    }

    fn is_lagging(&self, member: u64) -> bool {
        self.0.get(&member).is_some_and(|lag| lag.recovered_at.is_none())
    }

    fn has_lagged_since(&self, member: u64, since: Instant) -> bool {
        self.0.get(&member).is_some_and(|lag| lag.recovered_at.is_none_or(|at| at >= since))
    }
}

impl RoutingService {
    /// Returns how long a member may take to acknowledge before it lags.
    pub(crate) fn lag_limit(&self, peer: &Peer) -> Duration {
        let primaries = &self.state.read().primaries;
        // Routed reads see only what the primary has, however far away it is.
        let is_primary = primaries.primary_of_all() == Some(peer.node());
        let round_trip = if !primaries.needs_majority() {
            // Only this wait gives an answered write a second copy, so distance alone must not end it.
            peer.rtt()
        } else if is_primary {
            self.majority_round_trip().max(peer.rtt())
        } else {
            self.majority_round_trip()
        };
        LAG_LIMIT + 3 * round_trip
    }

    pub(crate) fn is_lagging(&self, peer: &Peer) -> bool {
        self.barrier.lags.lock().is_lagging(peer.info().incarnation)
    }

    /// Returns whether a barrier that began after `since` may have passed without the member.
    pub(crate) fn has_lagged_since(&self, peer: &Peer, since: Instant) -> bool {
        self.barrier.lags.lock().has_lagged_since(peer.info().incarnation, since)
    }

    /// Stops waiting for a member that has missed a deadline.
    pub(crate) fn note_lag(self: &Arc<Self>, peer: &Peer) {
        let member = peer.info().incarnation;
        let needs_majority = self.needs_majority();
        let is_new = self.barrier.lags.lock().handle_miss(member, needs_majority, Instant::now());
        if is_new {
            tracing::warn!(peer = %peer.node(), "a member lags: routed commands do not wait for it until it keeps up");
            self.peers.spawn(self.clone().run_trials(member));
        }
    }

    /// Waits until a member that lags has this node's writes and invalidations, unless it is silent or far behind.
    pub(crate) async fn await_lagging(&self, peer: &Peer) {
        let deadline = Instant::now() + LAG_LIMIT + 3 * peer.rtt();
        join(self.forwarding.await_lagging(peer), self.invalidation.bring_up_to_date(peer, deadline)).await;
    }

    /// Returns the connected members that are not awaited, or whose missing writes only sync can deliver.
    pub(super) fn lagging_peers(&self) -> Vec<NodeId> {
        let peers = self.state.read().connected.clone();
        let fanout = &self.peers.replica.fanout;
        let lagging = peers.iter().filter(|peer| self.is_lagging(peer) || fanout.overflowed(peer.node()));
        lagging.map(|peer| peer.node().clone()).collect()
    }

    async fn run_trials(self: Arc<Self>, member: u64) {
        let mut seen_at = Instant::now();
        while seen_at.elapsed() < ABSENCE_LIMIT {
            let began = Instant::now();
            if let Some(peer) = self.peers.by_incarnation(member) {
                seen_at = began;
                let has_passed = self.passes_trial(&peer).await;
                if self.barrier.lags.lock().handle_trial(member, has_passed, Instant::now()) {
                    return;
                }
            }
            sleep_until(began + TRIAL_INTERVAL).await;
        }
        self.barrier.lags.lock().handle_departure(member);
    }

    /// Returns whether the member would have met a barrier's deadline. The probe measures it while nothing is queued.
    async fn passes_trial(&self, peer: &Peer) -> bool {
        let began = Instant::now();
        let (probed, has_writes, has_invalidations) = join3(
            Probe.send(peer, SILENCE_LIMIT),
            self.forwarding.deliver_log(peer, SILENCE_LIMIT),
            self.invalidation.bring_up_to_date(peer, began + SILENCE_LIMIT),
        )
        .await;
        probed.is_ok()
            && has_writes
            && has_invalidations
            && began.elapsed() + TRIAL_MARGIN <= self.lag_limit(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_lags_until_it_passes_a_trial() {
        let mut lags = Lags::default();
        let now = Instant::now();
        assert!(lags.handle_miss(1, true, now));
        assert!(!lags.handle_miss(1, true, now));
        assert!(!lags.handle_trial(1, false, now));
        assert!(lags.is_lagging(1) && !lags.is_lagging(2));

        assert!(lags.handle_trial(1, true, now));
        assert!(!lags.is_lagging(1));
        assert!(lags.has_lagged_since(1, now) && !lags.has_lagged_since(1, now + TRIAL_INTERVAL));
    }

    #[test]
    fn each_relapse_doubles_the_probation() {
        let mut lags = Lags::default();
        let mut now = Instant::now();
        let probations_ms = [0, 1, 1, 1, 10].map(|healthy_s| {
            now += Duration::from_secs(healthy_s);
            let missed_at = now;
            assert!(lags.handle_miss(1, true, now));
            while !lags.handle_trial(1, true, now) {
                now += TRIAL_INTERVAL;
            }
            (now - missed_at).as_millis()
        });
        assert_eq!(probations_ms, [0, 100, 200, 400, 0]);

        assert!(lags.handle_miss(1, false, now));
        assert!(lags.handle_trial(1, true, now), "only a cluster that needs a majority has probations");
    }
}
