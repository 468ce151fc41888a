//! Timeouts that follow the progress of a large read or write.
//!
//! Only the sender of a value knows its size, and only the receiver sees it arrive, so the waiting node asks its peer.
//! A large value may be queued behind others on its connection, and their progress counts as its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use rumour_crdt::Entry;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{KEYS_LIMIT, ReadKey, ReadService, TRANSFER_GRACE, is_transferring};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{Rpc, Serve, VERSION_6, unavailable};
use crate::replica::config::Tuning;
use crate::replica::outbox::AckTracker;

/// The size above which an operation is large. The transport does not report the progress of smaller messages.
const LARGE_BYTES: usize = 64 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Each peer's latest report, which all waiting writes share.
pub(super) type Reports = BTreeMap<NodeId, Report>;

#[derive(Default)]
pub(super) struct Report {
    asked_at: Option<Instant>,
    moved_at: Option<Instant>,
}

/// Asks a peer about a transfer that is late.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferQuery {
    keys: Vec<Bytes>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferState {
    /// The total size of the keys at the replier.
    bytes: usize,
    /// The time since a large message last made progress between the two nodes.
    idle_ms: Option<u64>,
}

impl Rpc for TransferQuery {
    const KIND: u8 = 152;
    const SINCE: u16 = VERSION_6;
    type Reply = TransferState;
}

/// Completes when a read request should be given up: at `late_at` or later, once no large message makes progress.
/// Only large keys are awaited beyond `deadline`.
pub(super) async fn await_read_stall(peer: &Peer, keys: &[&ReadKey], late_at: Instant, deadline: Instant) {
    let is_moving = || is_transferring(peer, REPLY_TIMEOUT);
    while !is_moving() {
        if Instant::now() >= late_at {
            return;
        }
        sleep_until(late_at.min(Instant::now() + CHECK_INTERVAL)).await;
    }
    let query = TransferQuery { keys: keys.iter().map(|key| key.name.clone()).collect() };
    let state = query.send(peer, deadline - Instant::now()).await;
    let is_large = state.is_ok_and(|state| state.bytes > LARGE_BYTES);
    sleep_until(late_at).await;
    while is_moving() && (is_large || Instant::now() < deadline) {
        sleep(CHECK_INTERVAL).await;
    }
}

impl ReadService {
    /// Returns how long a large quorum operation may exceed its deadline. A deadline that the user has set is absolute.
    pub(super) fn quorum_grace(&self) -> Duration {
        let is_default = self.replica.consistency_patience == Tuning::default().consistency_patience;
        if is_default { TRANSFER_GRACE } else { Duration::ZERO }
    }

    /// Completes when a write should stop waiting for its acknowledgements.
    pub(crate) async fn write_timeout(&self, tracker: &AckTracker) {
        let patience = self.replica.consistency_patience;
        if self.quorum_grace().is_zero() {
            return sleep(patience).await;
        }
        let deadline = Instant::now() + patience;
        // Most writes are acknowledged by then, and so allocate nothing here.
        sleep(patience / 4).await;
        Box::pin(self.await_stall(tracker, tracker.bytes() > LARGE_BYTES, deadline, patience)).await;
    }

    /// Completes once the tracked large changes have made no progress towards any peer for `patience`.
    pub(super) async fn await_send_stall(&self, tracker: &AckTracker, patience: Duration) {
        let deadline = Instant::now() + patience;
        sleep(patience / 4).await;
        self.await_stall(tracker, true, deadline, patience).await;
    }

    /// Completes at `deadline`, or `patience` after the last progress if that is later. For small changes, progress
    /// counts only while their link sends a large entry.
    async fn await_stall(&self, tracker: &AckTracker, is_large: bool, deadline: Instant, patience: Duration) {
        let stalls = self.peers.met().into_iter().map(|peer| async move {
            let queue = self.replica.fanout.queue(peer.node());
            let mut until = deadline;
            loop {
                let is_delivering = {
                    let outbox = queue.outbox.lock();
                    (is_large || outbox.is_sending_large()) && outbox.is_delivering(tracker)
                };
                if is_delivering && let Some(moved_at) = self.query_progress(&peer, until).await {
                    until = until.max(moved_at + patience);
                }
                if Instant::now() >= until {
                    break;
                }
                sleep_until(until.min(Instant::now() + patience / 4)).await;
            }
        });
        _ = join(sleep_until(deadline), timeout(TRANSFER_GRACE, join_all(stalls))).await;
    }

    /// Returns when a peer last saw a large message make progress. Asks it at most once per [`CHECK_INTERVAL`].
    async fn query_progress(&self, peer: &Peer, deadline: Instant) -> Option<Instant> {
        if !peer.is_open() {
            return None;
        }
        let now = Instant::now();
        {
            let mut reports = self.transfers.lock();
            let report = reports.entry(peer.node().clone()).or_default();
            if now >= deadline || report.asked_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
                return report.moved_at;
            }
            report.asked_at = Some(now);
        }

        let query = TransferQuery { keys: Vec::new() };
        let idle_ms = query.send(peer, deadline - now).await.ok().and_then(|state| state.idle_ms);
        let moved_at = idle_ms.and_then(|ms| Instant::now().checked_sub(Duration::from_millis(ms)));

        let mut reports = self.transfers.lock();
        let report = reports.get_mut(peer.node())?;
        report.moved_at = report.moved_at.max(moved_at);
        report.moved_at
    }
}

impl Serve<TransferQuery> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        query: TransferQuery,
    ) -> Result<TransferState, RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        let now_ms = self.replica.clock.due_ms();
        let keys = query.keys.iter().take(KEYS_LIMIT);
        let bytes = keys.filter_map(|key| self.replica.store.peek(key, now_ms, Entry::payload_bytes)).sum();
        Ok(TransferState { bytes, idle_ms: peer.bulk_moved_at().map(|at| at.elapsed().as_millis() as u64) })
    }
}
