//! Delays the readiness of a node that joins a full cluster.
//!
//! Its peers cannot confirm their writes for it until they have repaired it, so they purge it of the keys that they
//! evict meanwhile. If the next node of a rolling restart stopped before those keys are fetched again, it could take
//! their last copies with it. The delay ends early if all earlier members go, because no node would be ready.
//!
//! A stopping node sends its final confirmations, or its peers would owe each other purges for its last writes. A
//! restarted node distrusts a peer's copies until that peer has its debts, so it sends them first.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_crdt::ActorId;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::Runtime;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::gossip::MemberState;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::NEW_OWNER_GRACE;

/// A node that was just filled applies the debts to other owners too. The wait outlasts that period, with a margin for
/// writes that the next node to stop has not confirmed.
const SETTLE_MIN: Duration = NEW_OWNER_GRACE.saturating_add(Duration::from_secs(1));
/// An overloaded cluster always has a repair to do.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// The pause after the timeout. A round starts sync sessions, which must not add much to an overload.
const LATE_ROUND_PAUSE: Duration = Duration::from_secs(10);
/// A single round could miss a purge that is paid between two of its answers.
const CALM_ROUNDS: u32 = 2;
const PREDECESSOR_TICK: Duration = Duration::from_millis(50);

/// Asks a peer to repair and purge the sender without delay. The reply says whether it has nothing left to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Settle;

impl Rpc for Settle {
    const KIND: u8 = 121;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

/// The result of asking all connected peers once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SettlingRound {
    Alone,
    Busy,
    /// No repair is known, but a peer has not answered.
    Unanswered,
    Calm,
}

/// Runs rounds until the repairs have ended. Calls `become_ready` then, or at the timeout.
async fn settle<F: Future<Output = SettlingRound>>(round: impl Fn() -> F, become_ready: impl FnOnce()) {
    let in_time = async {
        let began = Instant::now();
        let mut calm_rounds = 0;
        while calm_rounds < CALM_ROUNDS || began.elapsed() < SETTLE_MIN {
            calm_rounds = match round().await {
                SettlingRound::Alone => return,
                SettlingRound::Busy => 0,
                // A peer that does not answer may be down, which must not block a restart.
                SettlingRound::Unanswered | SettlingRound::Calm => calm_rounds + 1,
            };
            sleep(ROUND_PAUSE).await;
        }
    };
    if timeout(SETTLE_TIMEOUT, in_time).await.is_ok() {
        return become_ready();
    }
    tracing::warn!(
        "ready before all repairs have ended: stopping another node now may lose keys that only it holds"
    );
    become_ready();
    let mut calm_rounds = 0;
    while calm_rounds < CALM_ROUNDS {
        sleep(if calm_rounds == 0 { LATE_ROUND_PAUSE } else { ROUND_PAUSE }).await;
        calm_rounds = if round().await == SettlingRound::Calm { calm_rounds + 1 } else { 0 };
    }
    tracing::info!("the remaining repairs have ended: another node may be stopped");
}

impl Runtime {
    /// Withholds readiness until this node has settled with its peers, if any node has evicted.
    pub(super) fn begin_settling(self: &Arc<Self>) {
        if !self.replica.store.has_evicted_keys() {
            return;
        }
        self.replica.phase.is_settling.store(true, SeqCst);
        self.replica.phase.awaits_purges.store(true, SeqCst);
        self.peers.spawn(self.clone().watch_predecessors());
        let runtime = self.clone();
        self.peers.spawn(async move {
            let become_ready = || {
                runtime.replica.phase.is_settling.store(false, SeqCst);
                runtime.replica.phase.awaits_purges.store(false, SeqCst);
                runtime.peers.trace_progress(format_args!("has settled"));
            };
            settle(|| runtime.settle_round(), become_ready).await;
        });
    }

    /// Stops withholding readiness once none of the earlier members stays. The repairs continue.
    async fn watch_predecessors(self: Arc<Self>) {
        let predecessors = self.replica.cluster.lock().predecessors();
        while !predecessors.is_empty() && self.replica.phase.is_settling.load(SeqCst) {
            if !self.replica.cluster.lock().does_any_stay(&predecessors) {
                tracing::info!("not waiting for repairs to become ready, because no earlier member stays");
                self.replica.phase.is_settling.store(false, SeqCst);
            }
            sleep(PREDECESSOR_TICK).await;
        }
    }

    async fn settle_round(self: &Arc<Self>) -> SettlingRound {
        let peers = self.peers.track_owners();
        if peers.is_empty() {
            return SettlingRound::Alone;
        }
        let mut asked = Vec::new();
        for peer in &peers {
            asked.push(Settle.send(peer, REPLY_TIMEOUT));
        }
        let replies = join_all(asked).await;
        let mut is_busy = replies.iter().any(|reply| matches!(reply, Ok(false)));
        // The fill at the end of the join can cause further repairs.
        is_busy |= self.replica.phase.state() == MemberState::Joining;
        for peer in &peers {
            is_busy |= self.sync_if_due(peer.info());
        }
        if is_busy || self.replica.store.is_far_from_full() && self.services.eviction.is_recalling() {
            SettlingRound::Busy
        } else if replies.iter().any(Result::is_err) {
            SettlingRound::Unanswered
        } else {
            SettlingRound::Calm
        }
    }

    /// Starts a session with a peer that needs a repair or is owed a purge. Returns whether one is due.
    fn sync_if_due(self: &Arc<Self>, peer: &PeerInfo) -> bool {
        let owner = ActorId::new(peer.incarnation);
        let is_owed = self.replica.progress().owes_purge(owner);
        let care = if self.replica.progress().needs_repair(owner) {
            Thoroughness::Everything
        } else if is_owed {
            Thoroughness::Settled
        } else {
            return false;
        };
        self.spawn_session(peer.node.clone(), care);
        true
    }
}

impl Serve<Settle> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, _: Settle) -> Result<bool, RequestRefused> {
        // The copies of an owner that has not caught up would be doubted during the next restart.
        let must_catch_up = self.replica.cluster.lock().must_catch_up();
        Ok(!self.sync_if_due(from) && !must_catch_up)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    /// Returns the seconds until readiness and until the end, if repairs take `seconds`. After the timeout,
    /// their rounds end with `late`.
    async fn seconds_to_settle(late: SettlingRound, seconds: u64) -> (Option<u64>, u64) {
        let (began, ready_at) = (Instant::now(), Cell::new(None));
        let now = || began.elapsed().as_secs();
        let round = || {
            ready(match now() {
                now if now >= seconds => SettlingRound::Calm,
                now if now <= SETTLE_TIMEOUT.as_secs() => SettlingRound::Busy,
                _ => late,
            })
        };
        settle(round, || ready_at.set(Some(now()))).await;
        (ready_at.get(), now())
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_repairs_is_awaited_after_the_timeout() {
        assert_eq!(seconds_to_settle(SettlingRound::Busy, 20).await, (Some(20), 20));
        for late in [SettlingRound::Busy, SettlingRound::Unanswered, SettlingRound::Alone] {
            assert_eq!(seconds_to_settle(late, 95).await, (Some(30), 100), "{late:?}");
        }
    }
}
