//! Delays the readiness of a node that joins a full cluster.
//!
//! Its peers cannot confirm their writes for it until they have repaired it, so they purge it of the keys that they
//! evict meanwhile. If the next node of a rolling restart stopped before those keys are fetched again, it could take
//! their last copies with it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_crdt::ActorId;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::{Job, Runtime};
use crate::peers::{Rpc, Serve, VERSION_4};
use crate::replica::NEW_OWNER_GRACE;
use crate::services::sync::Thoroughness;

/// A node that was just filled applies the debts to other owners too. The wait outlasts that period, with a margin for
/// writes that the next node to stop has not confirmed.
const SETTLE_MIN: Duration = NEW_OWNER_GRACE.saturating_add(Duration::from_secs(1));
/// An overloaded cluster always has a repair to do.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// A single round could miss a purge that is paid between two of its answers.
const CALM_ROUNDS: u32 = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a peer to repair and purge the sender without delay. The reply says whether it has nothing left to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Settle;

impl Rpc for Settle {
    const KIND: u8 = 121;
    const SINCE: u16 = VERSION_4;
    type Reply = bool;
}

impl Runtime {
    /// Withholds readiness until this node has settled with its peers, if any node has evicted.
    pub(super) fn begin_settling(self: &Arc<Self>) {
        if !self.replica.store.has_evicted_keys() {
            return;
        }
        self.replica.is_settling.store(true, SeqCst);
        let runtime = self.clone();
        self.peers.spawn(async move {
            if timeout(SETTLE_TIMEOUT, runtime.settle()).await.is_err() {
                tracing::warn!(
                    "ready before all repairs have ended: stopping another node now may lose keys that only it holds"
                );
            }
            runtime.replica.is_settling.store(false, SeqCst);
            runtime.peers.trace_progress(format_args!("has settled"));
        });
    }

    async fn settle(self: &Arc<Self>) {
        let (began, mut calm_rounds) = (Instant::now(), 0);
        while calm_rounds < CALM_ROUNDS || began.elapsed() < SETTLE_MIN {
            let (peers, mut asked) = (self.peers.track_owners(), Vec::new());
            if peers.is_empty() {
                return;
            }
            for peer in &peers {
                if Settle::is_supported_by(peer) {
                    asked.push(Settle.send(peer, REQUEST_TIMEOUT));
                }
            }
            // A peer that does not answer may be down, which must not block a restart.
            let mut is_calm = join_all(asked).await.into_iter().all(|reply| reply.unwrap_or(true));
            for peer in &peers {
                is_calm &= !self.sync_if_due(peer.info());
            }
            is_calm &= !(self.replica.store.is_far_from_full() && self.jobs.is_running(Job::RecallMissed));
            calm_rounds = if is_calm { calm_rounds + 1 } else { 0 };
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Starts a session with a peer that needs a repair or is owed a purge. Returns whether one is due.
    fn sync_if_due(self: &Arc<Self>, peer: &PeerInfo) -> bool {
        let owner = ActorId::new(peer.incarnation);
        let is_owed = self.replica.store.peers().debts.owes(owner);
        let care = match self.replica.needs_repair(owner) {
            true => Thoroughness::Everything,
            false if is_owed => Thoroughness::Settled,
            false => return false,
        };
        self.spawn_session(peer.node.clone(), care);
        true
    }
}

impl Serve<Settle> for Runtime {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, _: Settle) -> Result<bool, RequestRefused> {
        // The copies of an owner that has not caught up would be doubted during the next restart.
        let has_caught_up = self.replica.cluster.lock().has_caught_up();
        Ok(!self.sync_if_due(from) && has_caught_up)
    }
}
