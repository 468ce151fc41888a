//! Timeouts that follow the progress of a large read or write.
//!
//! Only the sender of a value knows its size, and only the receiver sees it arrive, so the waiting node asks its peer.
//! A large value may be queued behind others on its connection, and their progress counts as its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt, join, join_all};
use rumour_crdt::Entry;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{ANSWER_TIMEOUT, KEYS_LIMIT, ReadKey, ReadService, TRANSFER_GRACE, is_transferring};
use crate::config::Tuning;
use crate::peers::{Rpc, Serve, VERSION_5, unavailable};
use crate::replica::outbox::AckTracker;

/// The size above which an operation is large. The transport does not report the progress of smaller messages.
const LARGE_BYTES: usize = 64 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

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
    const SINCE: u16 = VERSION_5;
    type Reply = TransferState;
}

/// Completes when a read request should be given up: at `late_at` or later, once no large message makes progress.
/// Only large keys are awaited beyond `deadline`.
pub(super) async fn await_read_stall(peer: &Peer, keys: &[&ReadKey], late_at: Instant, deadline: Instant) {
    let is_moving = || is_transferring(peer, ANSWER_TIMEOUT);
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

    /// Returns a future that completes when a write should stop waiting for its acknowledgements.
    pub(crate) fn write_timeout<'a>(&'a self, tracker: &'a AckTracker) -> impl Future<Output = ()> {
        let patience = self.replica.consistency_patience;
        if tracker.bytes() > LARGE_BYTES && !self.quorum_grace().is_zero() {
            self.await_send_stall(tracker, patience).boxed().left_future()
        } else {
            sleep(patience).right_future()
        }
    }

    /// Completes once the tracked changes have made no progress towards any peer for `patience`.
    pub(super) async fn await_send_stall(&self, tracker: &AckTracker, patience: Duration) {
        let stalls = self.peers.met().into_iter().map(|peer| async move {
            let queue = self.replica.fanout.queue(peer.node());
            let query = TransferQuery { keys: Vec::new() };
            let mut deadline = Instant::now() + patience;
            while Instant::now() < deadline {
                sleep_until(deadline.min(Instant::now() + patience / 4)).await;
                let is_delivering = queue.outbox.lock().is_delivering(tracker);
                if is_delivering
                    && let Ok(state) = query.send(&peer, deadline - Instant::now()).await
                    && let Some(idle) = state.idle_ms.map(Duration::from_millis)
                {
                    deadline = deadline.max(Instant::now() + patience.saturating_sub(idle));
                }
            }
        });
        _ = join(sleep(patience), timeout(TRANSFER_GRACE, join_all(stalls))).await;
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
