//! The routed writes that a rollback has undone. Their primary never answered them, so they may take effect or not.

use bytes::Bytes;
use rumour_crdt::{Entry, Stamp};

use super::Ledger;
use crate::check::Face;

impl Ledger {
    /// Records that a node has undone routed writes in this state of a key.
    pub(crate) fn undo(&mut self, key: &[u8], before: &Entry) {
        let rank = Face::of(before).rank();
        let highest = self.undone.entry(Bytes::copy_from_slice(key)).or_insert(rank);
        *highest = rank.max(*highest);
        let history = self.history_mut(key);
        history.crash(before);
        history.is_unjudged = true;
    }

    /// Records that a node has undone a routed flush.
    pub(crate) fn undo_flush(&mut self, watermark: Stamp) {
        self.crashed_flush = self.crashed_flush.max(watermark);
    }
}
