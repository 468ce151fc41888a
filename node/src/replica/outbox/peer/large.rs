//! Keeps a frame with a large key in flight when its link breaks, so that the next link can resume it.
//!
//! The frame's records stay sent. Later writes are therefore logged behind it, not left to a key that was already read.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

use super::{AckTracker, Outbox};
use crate::replica::progress::Transfer;

/// Identifies one encoding of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchId {
    pub(crate) link: u64,
    pub(crate) end: u64,
    /// The sender's clock before it read the entries.
    pub(crate) read: Hlc,
}

/// An encoded frame, which can be resumed for as long as the task of some link holds it.
pub(crate) struct LargeBatch {
    pub(crate) id: BatchId,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) pieces: VecDeque<Bytes>,
    pub(crate) _tombstones: Option<Transfer>,
}

impl Outbox {
    /// Returns whether changes of `tracker` are queued or in flight.
    pub(crate) fn is_delivering(&self, tracker: &AckTracker) -> bool {
        self.awaited.has_tracker(tracker)
    }

    /// Records that the latest frame has a large entry.
    pub(crate) fn mark_large(&mut self, link: u64) {
        if let Some(frame) = self.latest_frame(link) {
            frame.has_large_entry = true;
        }
    }

    /// Returns whether a large entry is in flight, which delays all later changes.
    pub(crate) fn is_sending_large(&self) -> bool {
        self.frames.iter().any(|frame| frame.has_large_entry)
    }

    /// Records that the latest frame is sent as `batch`.
    pub(crate) fn mark_resumable(&mut self, link: u64, batch: &Arc<LargeBatch>) {
        if let Some(frame) = self.latest_frame(link) {
            frame.batch = Arc::downgrade(batch);
        }
    }

    /// Returns the batch of the oldest frame in flight. Do not drop it while the outbox is locked.
    pub(crate) fn resumable(&self, link: u64) -> Option<Arc<LargeBatch>> {
        self.frames.front().filter(|_| link == self.link)?.batch.upgrade()
    }

    /// Makes the frame that an earlier link has left in flight unsent. A new link must call this unless it resumes it.
    pub(crate) fn abandon_frame(&mut self, link: u64) {
        if link == self.link {
            self.rewind();
        }
    }

    /// Makes the records in flight unsent, except those of a resumable oldest frame.
    pub(super) fn interrupt(&mut self) {
        let kept = self.frames.pop_front_if(|frame| frame.batch.strong_count() > 0);
        self.rewind();
        if let Some(frame) = kept {
            while self.log.sent() < frame.end && self.log.take().is_some() {}
            self.frames.push_back(frame);
        }
    }

    /// Leaves a key to sync that the peer wants whole after the oldest frame. Returns `false` if the log must send it:
    /// a client may wait for it, it may belong to a unit, or it is already logged whole. The trackers of
    /// [`await_queued`](Self::await_queued) do not count, because they ignore the writes that are left to sync.
    pub(crate) fn omit_wanted(&mut self, link: u64, key: &[u8]) -> bool {
        let may_omit = link == self.link
            && !self.has_units()
            && !self.awaited.contains(key)
            && self.log.acknowledged() >= self.all_awaited_until
            && self.whole.find(&self.log, key).is_none();
        if may_omit {
            self.leave_to_sync();
        }
        may_omit
    }

    /// Leaves a key of the latest frame to sync, because the peer receives another node's copy. Returns
    /// `false` if the key must be sent anyway, because a client may wait for it.
    pub(crate) fn omit_copy(&mut self, link: u64) -> bool {
        let may_omit = link == self.link && self.awaited.is_empty();
        if may_omit {
            self.has_dropped_handed |= self.delivered() < self.handed_until;
            self.leave_to_sync();
        }
        may_omit
    }
}
