//! The backlog of a peer: the queued keys, and the writes that were left to sync.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::{AckTracker, BATCH_KEYS_LIMIT, Behind, HandoffStatus, Outbox};
use crate::replica::outbox::confirmed::Mark;

impl Outbox {
    /// Registers `tracker` to be acknowledged when the peer has acknowledged everything now queued or in
    /// flight.
    pub(crate) fn await_all(&mut self, tracker: &Arc<AckTracker>) -> Behind {
        if self.is_all_queued() { self.await_queued(tracker) } else { Behind::Unknown }
    }

    /// Like `await_all`, but ignores the writes that only sync can deliver.
    pub(crate) fn await_queued(&mut self, tracker: &Arc<AckTracker>) -> Behind {
        // Batches are acknowledged in order, so waiting for the last key is enough.
        if let Some(last) = self.waiting.last().cloned() {
            self.waiters.add(&last, None, AckTracker::EVERYTHING, tracker);
            return Behind::Awaited;
        }
        let mut flights = self.in_flight.iter().rev();
        let last = flights.find_map(|flight| Some((flight.keys.last()?.0.clone(), flight.batch)));
        let Some((last, from)) = last else { return Behind::Nothing };
        self.waiters.add(&last, Some(from), AckTracker::EVERYTHING, tracker);
        Behind::Awaited
    }

    /// Returns whether every write that the peer lacks is queued or in flight.
    pub(crate) fn is_all_queued(&self) -> bool {
        self.acquainted && !self.overflowed() && self.refused.is_empty()
    }

    /// Returns the timestamp after which the peer may lack writes that are not queued, or `None` if it lacks
    /// no such write.
    pub(crate) fn missed_after(&self) -> Option<Hlc> {
        (!self.is_all_queued()).then(|| self.confirmed.until().map_or(Hlc::ZERO, |(_, mark)| mark.at))
    }

    /// Returns whether the peer may lack the latest change of `key`: it is queued, in flight, refused, or may
    /// have been left to sync.
    pub(crate) fn is_queued(&self, key: &[u8]) -> bool {
        self.overflowed() || self.holds(key)
    }

    /// Returns whether `key` is queued, in flight or refused.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.waiting.contains(key)
            || self.refused.contains_key(key)
            || self.in_flight.iter().any(|flight| flight.holds(key))
    }

    /// Returns whether `key` is queued or in flight for a connected peer that keeps up, with a backlog of at
    /// most `keys_limit` keys or one batch. A key whose acknowledgement a client awaits counts behind any
    /// backlog, because its eviction would fail the request.
    pub(crate) fn is_in_transit(&self, key: &[u8], keys_limit: usize) -> bool {
        let keeps_up = !self.overflowed
            && !self.confirmed.is_stalled()
            && self.waiting.len() <= keys_limit.max(BATCH_KEYS_LIMIT);
        self.linked.is_some() && (keeps_up && self.holds(key) || self.waiters.is_awaited(key))
    }

    /// Returns the most recently linked incarnation and the timestamp through which it has acknowledged all
    /// writes. All writes up to `queued` must have been queued. Must be called regularly, as the interval
    /// sets the precision of the result.
    pub(crate) fn confirmed(&mut self, queued: Hlc) -> Option<(u64, Hlc)> {
        let pending = self.is_all_queued().then(|| self.len());
        let (incarnation, until) = self.confirmed.advance(pending, Mark { at: queued, seq: 0 })?;
        Some((incarnation, until.at))
    }

    /// Offers a mark before which all writes were queued. `minted` and `clock` must be read under this queue's lock.
    pub(in crate::replica::outbox) fn advance_mark(&mut self, mark: Mark, minted: u64, clock: Hlc) {
        let pending = self.refused.is_empty().then(|| self.len());
        self.delivery.advance(pending, mark, minted, clock);
    }

    /// Samples the queue for [`lag`](Self::lag). Must be called regularly.
    pub(crate) fn sample_lag(&mut self, now: Instant) {
        self.lag.look(self.len(), self.overflowed(), now);
    }

    /// Returns how long the oldest key that the peer lacks has waited, or `None` if the peer is not
    /// connected.
    pub(crate) fn lag(&self, now: Instant) -> Option<Duration> {
        self.linked
            .map(|_| if self.len() > 0 || self.overflowed() { self.lag.at(now) } else { Duration::ZERO })
    }

    /// Records that `key` was evicted before `batch` was sent. Its waiters are dropped unacknowledged, and
    /// only a sync session can repair the loss.
    pub(crate) fn lost(&mut self, batch: u64, key: &Bytes) {
        self.waiters.take(key, batch, |_, _| {});
        self.overflow();
    }

    /// Records that the peer may have missed writes that were never queued for it.
    pub(crate) fn mark_writes_missed(&mut self) {
        self.acquainted = false;
        self.interrupt_marks();
    }

    /// Records that sync has just handed a key to this queue. `is_queued` is false if the queue had no room
    /// for it.
    pub(crate) fn record_handoff(&mut self, is_queued: bool) {
        self.handed_until = self.confirmed.acknowledged() + self.len() as u64;
        self.has_dropped_handed |= !is_queued;
    }

    /// Returns the delivery status of the keys handed over by sync. A failure is reported once.
    pub(crate) fn take_handoff_status(&mut self) -> HandoffStatus {
        if self.len() == 0 {
            // Requeued keys may have been merged, so that fewer were acknowledged.
            self.handed_until = 0;
        }
        match std::mem::take(&mut self.has_dropped_handed) {
            true => HandoffStatus::Failed,
            false if self.confirmed.acknowledged() < self.handed_until => HandoffStatus::UnderWay,
            false => HandoffStatus::Done,
        }
    }

    /// Returns whether keys were left to sync and no session has repaired them yet.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed || self.making_up
    }

    /// Returns whether the queue is empty and keys were left to sync since the last session started.
    pub(crate) fn has_drained(&self) -> bool {
        self.overflowed && self.len() == 0
    }

    /// Records the start of a sync session, which repairs earlier overflows if it [succeeds](Self::finish_repair).
    pub(crate) fn begin_repair(&mut self) {
        self.making_up |= std::mem::take(&mut self.overflowed);
    }

    /// Records that the sync session succeeded. Keys left to sync since it started wait for the next session.
    pub(crate) fn finish_repair(&mut self) {
        (self.acquainted, self.making_up) = (true, false);
    }
}
