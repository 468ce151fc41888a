//! The writes that workers stamp themselves.
//!
//! A worker answers a write only once an owner has it. Until then the write may be lost with the worker or its links.
//! From then on it is as safe as a write of that owner, so the worker's crash excuses nothing.

use bytes::Bytes;
use rumour_crdt::{Body, Entry, Stamp};

use super::Ledger;
use crate::check::Face;

impl Ledger {
    /// Records that a worker has stamped a write, which it has not answered yet.
    pub(crate) fn await_answer(&mut self, key: &[u8], written: &Entry) {
        self.unanswered.entry(Bytes::copy_from_slice(key)).or_default().push(written.clone());
        self.history_mut(key).await_answer(written);
    }

    /// Records that a node has answered the write of this value.
    pub(crate) fn answer(&mut self, key: &[u8], value: &Bytes) {
        let is_answered = |written: &Entry| {
            written.stamp() == written.newest() && matches!(written.body(), Body::Value(own) if own == value)
        };
        if let Some(writes) = self.unanswered.get_mut(key) {
            writes.retain(|written| !is_answered(written));
        }
    }

    /// Returns whether any worker has stamped a write itself.
    pub(crate) fn has_worker_writes(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Returns the rank of the highest state of a key that a worker has stamped, and is not known to have answered.
    pub(super) fn unanswered_rank(&self, key: &[u8]) -> Option<(Stamp, Stamp)> {
        self.unanswered.get(key)?.iter().map(|written| Face::of(written).rank()).max()
    }

    /// Records that a worker has ended with a flush of its own, which it may not have answered.
    pub(crate) fn end_worker(&mut self, flushed: Stamp) {
        self.crashed_flush = self.crashed_flush.max(flushed);
    }
}
