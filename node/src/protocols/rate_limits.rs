//! Sends this node's counts of rate-limited requests to all peers. Nothing is sent until a limiter is used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::base::lock_order::Mutex;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{PeerError, Peers, Rpc, Serve, VERSION_6};
use crate::replica::rate_limits::{
    BATCH_SHARES, Decision, KeyId, Quota, RateLimitShare, RateLimitStatus, RateTable,
};

/// The pause after a message, in which further changes gather. It is part of the documented overshoot.
const SEND_PAUSE: Duration = Duration::from_millis(5);
/// The time between two searches for new peers and ended windows.
const TICK: Duration = Duration::from_millis(100);
const KEYS_PER_TICK: usize = 2_000;

/// Shares of rate limiters' counters.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RateLimitCounts(Vec<(KeyId, RateLimitShare)>);

impl Rpc for RateLimitCounts {
    const KIND: u8 = 38;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

pub(crate) struct RateLimitService {
    peers: Arc<Peers>,
    table: Mutex<RateTable>,
    changed: Notify,
    /// The incarnations for which a task sends counts.
    receivers: Mutex<BTreeSet<u64>>,
}

impl RateLimitService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        let table = RateTable::new(peers.me.incarnation, peers.replica.store.memory_use().max_bytes);
        Self {
            peers: peers.clone(),
            table: Mutex::new(table),
            changed: Notify::new(),
            receivers: Mutex::default(),
        }
    }

    pub(crate) fn check(&self, key: KeyId, quota: Quota, cost: u64) -> Decision {
        let now_ms = self.now_ms();
        let decision = self.table.lock().check(key, quota, cost, now_ms);
        if decision.is_allowed {
            self.changed.notify_waiters();
        }
        decision
    }

    /// Like [`check`](Self::check), for a limit of the node's own, which the statistics of requests omit.
    #[cfg(feature = "tower")]
    pub(crate) fn check_internal(&self, key: KeyId, quota: Quota, cost: u64) -> bool {
        let now_ms = self.now_ms();
        let is_allowed = self.table.lock().check_internal(key, quota, cost, now_ms);
        self.changed.notify_waiters();
        is_allowed
    }

    pub(crate) fn status(&self) -> Option<RateLimitStatus> {
        Some(self.table.lock().status()).filter(|status| *status != RateLimitStatus::default())
    }

    fn now_ms(&self) -> u64 {
        self.peers.replica.clock.now_ms()
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            // The future receives notifications from the moment it is created.
            let changed = self.changed.notified();
            if self.table.lock().is_empty() {
                changed.await;
            }
            for peer in self.peers.met() {
                if self.receivers.lock().insert(peer.info().incarnation) {
                    self.peers.spawn(self.clone().serve_peer(peer));
                }
            }
            sleep(TICK).await;
            let now_ms = self.now_ms();
            self.table.lock().sweep(KEYS_PER_TICK, now_ms);
        }
    }

    async fn serve_peer(self: Arc<Self>, peer: Peer) {
        // After a failure, the next task begins with a copy of everything.
        if let Err(error) = self.send_counts(&peer).await {
            tracing::debug!(peer = %peer.node(), %error, "cannot send the counts of rate limiters");
        }
        self.receivers.lock().remove(&peer.info().incarnation);
    }

    async fn send_counts(&self, peer: &Peer) -> Result<(), PeerError> {
        let mut cursor = self.table.lock().cursor();
        while peer.is_open() {
            let changed = self.changed.notified();
            let now_ms = self.now_ms();
            let batch = self.table.lock().next_batch(&mut cursor, now_ms);
            if batch.is_empty() {
                // The timeout lets the task end with its connection.
                let _ = timeout(REPLY_TIMEOUT, changed).await;
                continue;
            }
            let is_full = batch.len() >= BATCH_SHARES;
            RateLimitCounts(batch).send(peer, REPLY_TIMEOUT).await?;
            if !is_full {
                sleep(SEND_PAUSE).await;
            }
        }
        Ok(())
    }
}

impl Serve<RateLimitCounts> for RateLimitService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        RateLimitCounts(shares): RateLimitCounts,
    ) -> Result<(), RequestRefused> {
        let now_ms = self.now_ms();
        let mut table = self.table.lock();
        let was_empty = table.is_empty();
        table.merge(&shares, now_ms);
        if was_empty {
            self.changed.notify_waiters();
        }
        Ok(())
    }
}
