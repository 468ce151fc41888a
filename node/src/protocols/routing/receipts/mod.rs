//! Receipts give a forwarded write its real reply after its primary has failed.
//!
//! The primary logs a job's replies in the unit of its changes, so an owner has both or neither. A node that has got
//! no reply never sends the job again. It asks the next primary for the receipt.

mod lanes;
mod table;

use std::sync::Arc;

use rumour_crdt::Hlc;
use rumour_transport::{NodeId, PeerInfo, RequestRefused, codec};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::lanes::Lanes;
pub(crate) use self::lanes::{JobId, LaneGuard};
use self::table::{PassedReceipts, ReceiptTable, Takeover};
pub(crate) use self::table::{Receipt, ReceiptQuery};
use super::{CLAIM_PATIENCE, Job, JobKind, JobResult, Primary, RoutingService};
use crate::base::lock_order::Mutex;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::Replica;

/// The maximum size of a receipt's replies. A batch ends at 64 KiB, so any reply of that size fits behind the others.
pub(crate) const RECEIPT_BYTES_LIMIT: usize = 128 * 1024;

pub(super) struct Receipts {
    table: Arc<Mutex<ReceiptTable>>,
    lanes: Lanes,
}

/// Asks a member for its receipts, before the sender syncs with it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PassReceipts;

impl Rpc for PassReceipts {
    const KIND: u8 = 90;
    const SINCE: u16 = VERSION_6;
    type Reply = PassedReceipts;
}

impl Receipts {
    /// Starts to keep the receipts that arrive in the peers' logs.
    pub(super) fn new(replica: &Replica) -> Self {
        let table = Arc::<Mutex<ReceiptTable>>::default();
        let shared = table.clone();
        replica.on_attachment(Box::new(move |writer, attachment| {
            if let Ok(receipt) = codec::decode(attachment) {
                shared.lock().handle_receipt(receipt, writer.get(), Instant::now());
            }
        }));
        Self { table, lanes: Lanes::default() }
    }

    /// Records that a node claims `slots`, or that this one is about to lead them.
    pub(super) fn handle_takeover(&self, incarnation: u64, time: Hlc, slots: SlotSet) {
        if !slots.is_empty() {
            self.table.lock().handle_takeover(Takeover { incarnation, time, slots }, Instant::now());
        }
    }

    /// Drops all receipts, because a rollback may have undone their commands. The members pass the others on again.
    pub(super) fn forget_all(&self) {
        self.table.lock().forget_receipts();
    }

    /// Drops old receipts. Must be called regularly.
    pub(super) fn expire(&self) {
        self.table.lock().expire(Instant::now());
    }
}

impl RoutingService {
    /// Returns the ID for a job that may write. Keep the guard until the job's outcome is known.
    pub(crate) fn take_lane(&self) -> LaneGuard<'_> {
        let replica = &self.peers.replica;
        self.receipts.lanes.take(replica.incarnation, replica.clock.send_time())
    }

    /// Keeps the receipt of a job that this node has executed. Its sender may only have lost the connection.
    pub(crate) fn keep_receipt(&self, receipt: Receipt) {
        self.receipts.table.lock().handle_receipt(receipt, self.peers.replica.incarnation, Instant::now());
    }

    /// Waits for a primary of `slot`, and returns its receipt that may have the reply to a job's command `index`.
    pub(crate) async fn find_receipt(
        self: &Arc<Self>,
        job: &LaneGuard<'_>,
        index: u32,
        slot: u16,
    ) -> Option<Receipt> {
        let query = ReceiptQuery { id: job.id, index, sent: job.sent };
        let ask = async {
            loop {
                let outcome = if let Primary::Other(primary) = self.primary(slot) {
                    self.route(&primary, Job { kind: JobKind::Receipt(query), slot, ..Job::default() }).await
                } else {
                    Ok(self.answer_query(query, slot).await)
                };
                if let Ok(JobResult { executed: 1.., replies, .. }) = outcome {
                    return codec::decode::<Receipt>(&replies).ok();
                }
                self.await_change().await;
            }
        };
        tokio::select! {
            biased;
            receipt = ask => receipt.filter(|receipt| receipt.first <= index),
            () = self.await_overdue() => None,
        }
    }

    /// Executes a query if this node is the primary of `slot`. The result has the encoded receipt, or no bytes.
    pub(crate) async fn answer_query(self: &Arc<Self>, query: ReceiptQuery, slot: u16) -> JobResult {
        let deadline = Instant::now() + CLAIM_PATIENCE;
        let mandate = loop {
            if let Primary::Here(term) = self.primary(slot) {
                break term.mandate;
            }
            if !self.await_claim(slot, deadline).await {
                return JobResult::default();
            }
        };
        let replies = self.receipts.table.lock().find(query, slot).and_then(|it| codec::encode(it).ok());
        // If this node has executed the job, the members may still lack its changes.
        let is_answered = replies.is_none() || self.confirm(mandate).await;
        JobResult {
            executed: is_answered.into(),
            replies: replies.unwrap_or_default(),
            ..JobResult::default()
        }
    }

    /// Copies a member's writes with their receipts. Returns whether that succeeded.
    pub(super) async fn catch_up_with(&self, node: &NodeId) -> bool {
        let Some(member) = self.peers.by_name(node) else { return false };
        let may_only_fetch = self.state.read().primaries.may_only_fetch();
        let has_returned = may_only_fetch && self.state.read().primaries.will_sync(node);
        if has_returned {
            self.sync.await_log_of(&member).await;
        }
        let only_fetches =
            async { has_returned || may_only_fetch && self.sync.is_peer_behind(&member).await };
        // The receipts come first, so that the session covers all their writes.
        let (passed, only_fetches) = tokio::join!(PassReceipts.send(&member, SILENCE_LIMIT), only_fetches);
        let care = if only_fetches { Thoroughness::Inbound } else { Thoroughness::Everything };
        let has_synced = self.sync.sync_with(node, care).await;
        if let Ok(passed) = passed {
            self.receipts.table.lock().adopt(member.info().incarnation, passed, has_synced, Instant::now());
        }
        has_synced
    }
}

impl Serve<PassReceipts> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        _: PassReceipts,
    ) -> Result<PassedReceipts, RequestRefused> {
        let replica = &self.peers.replica;
        let held = replica.slot_state.lock().serves.clone();
        Ok(self.receipts.table.lock().pass(replica.incarnation, &held))
    }
}
