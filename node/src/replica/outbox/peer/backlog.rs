//! The backlog of a peer: the keys in its log, and the writes that were left to sync.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::{AckTracker, Behind, HandoffStatus, Outbox};
use crate::replica::progress::Mark;

/// The number of unsent records that a link may have although it keeps up.
const USUAL_BACKLOG: usize = 512;

impl Outbox {
    /// Registers `tracker` to be acknowledged when the peer has acknowledged everything now queued or in
    /// flight.
    pub(crate) fn await_all(&mut self, tracker: &Arc<AckTracker>) -> Behind {
        if !self.is_all_queued() {
            return Behind::Unknown;
        }
        self.all_awaited_until = self.log.end();
        self.await_queued(tracker)
    }

    /// Like `await_all`, but ignores the writes that only sync can deliver.
    pub(crate) fn await_queued(&mut self, tracker: &Arc<AckTracker>) -> Behind {
        if self.log.records() == 0 {
            return Behind::Nothing;
        }
        self.awaited.add(self.log.acknowledged()..self.log.end(), AckTracker::EVERYTHING, None, tracker);
        self.hurry();
        Behind::Awaited
    }

    /// Returns whether every write that the peer lacks is queued or in flight.
    pub(crate) fn is_all_queued(&self) -> bool {
        self.acquainted && !self.lacks_unlogged()
    }

    /// Returns whether the peer is linked, and may lack writes from before this log tracked them.
    pub(in crate::replica::outbox) fn needs_first_session(&self) -> bool {
        self.linked.is_some() && !self.acquainted
    }

    /// Returns whether the log has had every foreign copy that waits for another owner, so that the peer has those
    /// that are not in it.
    pub(crate) fn has_all_waiting(&self) -> bool {
        self.has_all_waiting
    }

    /// Returns whether the peer is connected, and has every waiting foreign copy that is not in the log.
    pub(in crate::replica::outbox) fn takes_copies(&self) -> bool {
        self.linked.is_some() && !self.overflowed() && self.has_all_waiting
    }

    /// Returns whether the connected peer may miss a change of a foreign copy for good. A change that has no room is
    /// offered again only for the sake of an owner.
    pub(in crate::replica::outbox) fn may_miss_copies(&self, is_owner: bool) -> bool {
        !self.has_all_waiting || !is_owner && self.has_lacked_room
    }

    /// Returns the number of the latest link, and whether it [takes copies](Self::takes_copies).
    pub(in crate::replica::outbox) fn link_state(&self) -> (u64, bool) {
        (self.link, self.takes_copies())
    }

    /// Records that every foreign copy that waits for another owner was logged, or will be offered again.
    pub(crate) fn mark_all_waiting(&mut self) {
        self.has_all_waiting = true;
    }

    /// Returns whether writes have left the log without reaching the peer.
    pub(crate) fn lacks_unlogged(&self) -> bool {
        self.overflowed() || !self.refused.is_empty()
    }

    /// Like [`lacks_unlogged`](Self::lacks_unlogged), and also while the large entries of a repair are under way. They
    /// are logged late, so an acknowledgement that was already awaited does not cover them.
    pub(in crate::replica::outbox) fn lacks_dropped(&self) -> bool {
        self.lacks_unlogged() || self.delivered() < self.made_up_until
    }

    /// Returns the timestamp after which the peer may lack writes that are not queued, or `None` if it lacks
    /// no such write.
    pub(crate) fn missed_after(&self) -> Option<Hlc> {
        (!self.is_all_queued()).then(|| self.progress.confirmed_until())
    }

    /// Returns whether the peer may lack the latest change of `key`: it is queued, in flight, refused, or may
    /// have been left to sync.
    pub(crate) fn is_queued(&mut self, key: &[u8]) -> bool {
        self.overflowed() || self.holds(key)
    }

    pub(in crate::replica::outbox) fn has_logged(&self) -> bool {
        self.log.end() > 0
    }

    /// Returns whether `key` is queued, in flight or refused.
    pub(crate) fn holds(&mut self, key: &[u8]) -> bool {
        self.keys.contains(&self.log, key) || self.refused.contains_key(key)
    }

    /// Appends the records that only the logs have to `records`. The caller must store them.
    pub(in crate::replica::outbox) fn take_unstored(&mut self, records: &mut Vec<u8>) {
        self.log.take_unstored(records);
    }

    /// Returns whether `key`, whose latest write has the time `newest`, may be queued or in flight for a connected
    /// peer that keeps up, with a backlog of at most `records_limit` or the usual one. A key whose acknowledgement a client
    /// awaits counts behind any backlog, because its eviction would fail the request.
    pub(crate) fn is_in_transit(&self, key: &[u8], newest: Hlc, records_limit: usize) -> bool {
        if self.linked.is_none() {
            return false;
        }
        let keeps_up = !self.overflowed
            && !self.progress.is_stalled()
            && self.log.unsent_records() <= records_limit.max(USUAL_BACKLOG);
        // Most keys are older than the whole log, which then needs no index.
        let is_held = self.whole.find(&self.log, key).is_some()
            || self.refused.contains_key(key)
            || newest >= self.log.oldest();
        is_held && (keeps_up || self.awaited.contains(key))
    }

    /// Returns a time such that no key whose latest write is earlier is [in transit](Self::is_in_transit).
    pub(in crate::replica::outbox) fn transit_from(&self) -> Hlc {
        let has_times = self.linked.is_some() && self.whole.is_empty() && self.refused.is_empty();
        if has_times { self.log.oldest() } else { Hlc::ZERO }
    }

    /// Returns whether more keys are queued than a link that keeps up would have.
    pub(crate) fn has_backlog(&mut self) -> bool {
        self.log.records() + self.refused.len() > USUAL_BACKLOG && self.len() > USUAL_BACKLOG
    }

    /// Returns whether the peer gets all of this node's writes without a repair.
    pub(crate) fn delivers_all_writes(&self) -> bool {
        (self.acquainted || self.is_from_start) && !self.lacks_unlogged()
    }

    /// Returns the most recently linked incarnation and the timestamp through which it has acknowledged all
    /// writes. All writes up to `queued` must have been queued. Must be called regularly, as the interval
    /// sets the precision of the result.
    pub(crate) fn confirmed(&mut self, queued: Hlc) -> Option<(u64, Hlc)> {
        let end = self.delivers_all_writes().then(|| self.log.end());
        self.progress.offer_time(end, queued);
        Some((self.progress.incarnation()?, self.progress.confirmed_until()))
    }

    /// Offers a mark before which all writes were queued. `minted` and `clock` must be read under this queue's lock.
    pub(in crate::replica::outbox) fn advance_mark(&mut self, mark: Mark, minted: u64, clock: Hlc) {
        let end = self.refused.is_empty().then(|| self.log.end());
        self.progress.offer_mark(end, mark, minted, clock);
    }

    /// Samples the queue for [`lag`](Self::lag). Must be called regularly.
    pub(crate) fn sample_lag(&mut self, now: Instant) {
        let bytes = (self.log.end() - self.log.acknowledged()) as usize;
        self.lag.look(bytes + self.refused.len(), self.overflowed(), now);
    }

    /// Returns how long the oldest key that the peer lacks has waited, or `None` if the peer is not
    /// connected.
    pub(crate) fn lag(&self, now: Instant) -> Option<Duration> {
        self.linked
            .map(|_| if !self.is_empty() || self.overflowed() { self.lag.at(now) } else { Duration::ZERO })
    }

    /// Returns about how long an acknowledgement takes, or `None` if the peer is not connected.
    pub(in crate::replica::outbox) fn delay(&self, now: Instant) -> Option<Duration> {
        self.lag(now).map(|lag| lag + self.rtt)
    }

    /// Records that the peer may have missed writes that were never queued for it.
    pub(crate) fn mark_writes_missed(&mut self) {
        self.acquainted = false;
        self.is_from_start = false;
        self.progress.handle_dropped_write();
    }

    /// Records that this node has not written yet, so that a linked peer cannot have missed its writes.
    pub(in crate::replica::outbox) fn note_no_writes(&mut self) {
        self.is_from_start |= self.linked.is_some();
    }

    /// Records that the peer has just become a member. It copies the earlier writes from the former owners, like any
    /// node that gains slots, so its confirmations need not wait for a repair.
    pub(in crate::replica::outbox) fn note_new_member(&mut self) {
        self.is_from_start = true;
    }

    /// Records that sync has just handed a key to this queue. `is_queued` is false if the queue had no room
    /// for it.
    pub(crate) fn record_handoff(&mut self, is_queued: bool) {
        self.handed_until = self.log.end();
        self.has_dropped_handed |= !is_queued;
    }

    /// Returns the offsets of the changes that the peer lacks.
    pub(crate) fn undelivered(&self) -> Range<u64> {
        self.delivered()..self.log.end()
    }

    /// Returns the offset at which the peer has every key that sync handed to this log.
    pub(crate) fn handed_until(&self) -> u64 {
        self.handed_until
    }

    /// Returns the delivery status of the keys handed over by sync. A failure is reported once.
    pub(crate) fn take_handoff_status(&mut self) -> HandoffStatus {
        if std::mem::take(&mut self.has_dropped_handed) {
            HandoffStatus::Failed
        } else if self.delivered() < self.handed_until {
            HandoffStatus::UnderWay
        } else {
            HandoffStatus::Done
        }
    }

    /// Returns whether keys were left to sync and no session has repaired them yet.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed || self.making_up
    }

    /// Returns whether the queue is empty and keys were left to sync since the last session started.
    pub(crate) fn has_drained(&self) -> bool {
        self.overflowed && self.is_empty()
    }

    /// Records the start of a sync session, which repairs earlier overflows if it [succeeds](Self::finish_repair).
    pub(crate) fn begin_repair(&mut self) {
        self.making_up |= std::mem::take(&mut self.overflowed);
    }

    /// Records that the sync session succeeded. Keys left to sync since it started wait for the next session.
    pub(crate) fn finish_repair(&mut self) {
        if self.making_up {
            self.made_up_until = self.handed_until;
        }
        self.acquainted = true;
        self.making_up = false;
        self.has_lacked_room &= self.overflowed;
    }
}
