//! Logs the receipt of a forwarded job with the job's changes.

use rumour_transport::codec;

use crate::engine::Engine;
use crate::protocols::routing::{RECEIPT_BYTES_LIMIT, Receipt};

impl Engine {
    /// Ends this thread's unit with the receipt of a job for `slot`. Returns whether the owners get it, which they do
    /// only if the unit has changes: a write that changes nothing needs no round trip.
    ///
    /// The caller must keep other writers from the job's keys. Otherwise another thread could build on the changes and
    /// log its own first, or the replies could show a write that follows them in the log.
    pub(crate) fn log_receipt(&self, receipt: Receipt, slot: u16) -> bool {
        let is_unconfirmed = self.is_unconfirmed();
        if receipt.replies.len() > RECEIPT_BYTES_LIMIT
            || is_unconfirmed && !self.is_confirmed_by_one_peer(slot)
        {
            return false;
        }
        let has_changes = !self.inner.append_buffered();
        if has_changes && let Ok(encoded) = codec::encode(&receipt) {
            let job_slot = [slot];
            self.inner.attach(if receipt.slots.is_empty() { &job_slot } else { &receipt.slots }, &encoded);
        }
        // This node's copy would not show that another owner has the changes.
        if !is_unconfirmed {
            self.routing().keep_receipt(receipt);
        }
        has_changes
    }

    /// Returns whether this thread has writes that cannot be logged before their unit ends. Logs any others.
    pub(crate) fn has_unfinished_unit(&self) -> bool {
        !self.inner.append_buffered()
    }

    /// Returns whether this handle's writes have their consistency level once one other owner has them.
    fn is_confirmed_by_one_peer(&self, slot: u16) -> bool {
        let level = self.tracker.as_ref().map_or_default(|tracker| tracker.level());
        let cluster = self.inner.cluster.lock();
        cluster.is_settled()
            && cluster.owners().is_some_and(|owners| level.needed(owners.now(slot).len()) <= 2)
    }
}
