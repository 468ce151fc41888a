//! Tracks which of this node's writes one peer has. Each outbox has one tracker.
//!
//! The tracker has two results, which differ after the log has dropped a write. The *confirmed* time stops until a sync
//! session has repaired the peer, and then passes that write. The *acknowledged* mark goes on at once, but speaks only
//! for the *runs* of writes that were logged, because a session covers only the slots that both nodes hold.

use rumour_crdt::Hlc;

use super::Mark;
use super::mark_queue::MarkQueue;
use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;

/// A peer is stalled when a record has waited this long for its acknowledgement.
const STALL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct LogProgress {
    /// The incarnation that was linked last.
    incarnation: Option<u64>,
    /// The offset before which the peer has all records.
    delivered: u64,
    confirmed: MarkQueue,
    acknowledged: MarkQueue,
    is_stalled: bool,
    /// The slots whose writes go to the peer. `None` stands for all.
    routed: Option<SlotSet>,
    /// Since when every write to a slot has been logged.
    runs: SlotRuns,
    /// A number that rises with every change of `runs`.
    version: u64,
    /// Whether a write was dropped since the runs were last started.
    is_broken: bool,
    /// The local time at which a break was last noticed.
    broken_at: Hlc,
    /// The local time at which writes were last left to the peer's fellow owners. No repair by this node covers those.
    abandoned_at: Hlc,
}

impl LogProgress {
    /// Records a new link to `incarnation`. Returns whether it replaces a different incarnation.
    pub(crate) fn link(&mut self, incarnation: u64) -> bool {
        let is_other = self.incarnation.replace(incarnation).is_some_and(|before| before != incarnation);
        if is_other {
            self.confirmed = MarkQueue::default();
            self.acknowledged = MarkQueue::default();
            self.is_stalled = false;
            self.abandoned_at = Hlc::ZERO;
        }
        is_other
    }

    pub(crate) fn route(&mut self, routed: Option<SlotSet>) {
        self.version += u64::from(routed.as_ref().is_some_and(|routed| self.runs.retain(routed)));
        self.routed = routed;
    }

    /// Records that the peer has all records before the offset `delivered`.
    pub(crate) fn handle_delivered(&mut self, delivered: u64) {
        self.delivered = delivered;
        self.confirmed.deliver(delivered);
        self.acknowledged.deliver(delivered);
    }

    /// Records that the offsets will pass a record that the peer has not merged.
    pub(crate) fn handle_undelivered_record(&mut self) {
        self.confirmed.interrupt();
        self.acknowledged.interrupt();
    }

    /// Records that only a repair can bring the peer some write.
    pub(crate) fn handle_dropped_write(&mut self) {
        self.confirmed.interrupt();
        self.is_broken = true;
    }

    /// Records that this node will never deliver some of its writes up to `clock`, and leaves that to other owners.
    pub(crate) fn handle_abandoned_writes(&mut self, clock: Hlc) {
        self.abandoned_at = clock;
    }

    /// Returns the local time at which writes were last abandoned, or zero.
    pub(crate) fn abandoned_at(&self) -> Hlc {
        self.abandoned_at
    }

    /// Records that a write counts as sent although the peer may never merge it.
    pub(crate) fn handle_skipped_write(&mut self) {
        self.is_broken = true;
    }

    /// Offers a time up to which all writes were logged. `end` is the end of the log, or `None` while the peer lacks
    /// writes that are not in it.
    pub(crate) fn offer_time(&mut self, end: Option<u64>, logged: Hlc) {
        self.confirmed.offer(Mark { at: logged, seq: 0 }, end, self.delivered);
        let oldest = self.confirmed.oldest_waiting();
        self.is_stalled = oldest.is_some_and(|mark| mark.at.millis() + STALL_MS < logged.millis());
    }

    /// Offers a settled mark, and starts the missing runs after the write `minted`. `end` is the end of the
    /// log, or `None` while refused keys wait outside it.
    pub(crate) fn offer_mark(&mut self, end: Option<u64>, mark: Mark, minted: u64, clock: Hlc) {
        debug_assert!(mark.seq <= minted, "a new run must begin after the writes that the mark covers");
        if std::mem::take(&mut self.is_broken) {
            self.runs = SlotRuns::default();
            self.broken_at = clock;
            self.version += 1;
        }
        if self.runs.start(&self.routed.clone().unwrap_or_else(SlotSet::all), minted) {
            // An earlier queue for the same peer must not have used this version.
            self.version = clock.bits().max(self.version + 1);
        }
        self.acknowledged.offer(mark, end, self.delivered);
    }

    /// Returns the incarnation that was linked last.
    pub(crate) fn incarnation(&self) -> Option<u64> {
        self.incarnation
    }

    /// Returns the time through which the peer has all of this node's writes, from the log or from a repair.
    pub(crate) fn confirmed_until(&self) -> Hlc {
        self.incarnation.map_or(Hlc::ZERO, |_| self.confirmed.reached.at)
    }

    /// Returns the time through which the peer has acknowledged all that was logged.
    pub(crate) fn acknowledged_until(&self) -> Hlc {
        self.incarnation.map_or(Hlc::ZERO, |_| self.acknowledged.reached.at)
    }

    /// Returns whether the peer has stopped acknowledging. A dead peer's connection takes much longer to time out.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Returns the local time at which the log was last seen to have dropped a write, or zero.
    pub(crate) fn broken_at(&self) -> Hlc {
        self.broken_at
    }

    /// Returns the version of the runs, unless a write was dropped since they were started.
    pub(crate) fn runs_version(&self) -> Option<u64> {
        (!self.is_broken).then_some(self.version)
    }

    /// Returns the mark through which this incarnation has acknowledged the runs, and the runs with their version
    /// unless it is `known`.
    pub(crate) fn report(&self, incarnation: u64, known: u64) -> Option<(Mark, Option<(u64, SlotRuns)>)> {
        if self.incarnation != Some(incarnation) || self.is_broken {
            return None;
        }
        let runs = (self.version != known).then(|| (self.version, self.runs.clone()));
        Some((self.acknowledged.reached, runs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_exclude_the_writes_before_a_break_and_before_a_slot_was_routed() {
        let (mut log, slots) =
            (LogProgress::default(), |slots: &[u16]| slots.iter().copied().collect::<SlotSet>());
        let mut all = SlotRuns::default();
        all.start(&SlotSet::all(), 0);
        let step = |log: &mut LogProgress, seq| {
            log.offer_mark(Some(0), Mark { at: Hlc::from_bits(seq), seq }, seq, Hlc::from_bits(seq));
            Vec::from_iter(log.report(7, 0).and_then(|(_, runs)| runs).unwrap().1.shared_with(&all))
        };
        log.link(7);
        log.route(Some(slots(&[1])));
        assert_eq!(step(&mut log, 10), [(slots(&[1]), 10)]);
        log.route(Some(slots(&[1, 2])));
        assert_eq!(step(&mut log, 20), [(slots(&[1]), 10), (slots(&[2]), 20)]);
        log.handle_skipped_write();
        assert!(log.report(7, 0).is_none() && log.report(8, 0).is_none());
        assert_eq!(step(&mut log, 30), [(slots(&[1, 2]), 30)]);
    }

    #[test]
    fn time_advances_with_acknowledgements_and_stalls_while_writes_are_missing() {
        let mut log = LogProgress::default();
        log.link(7);
        let mut step = |delivered, end, time| {
            log.handle_delivered(delivered);
            log.offer_time(end, Hlc::from_bits(time));
            log.confirmed_until().bits()
        };
        assert_eq!([step(0, Some(0), 1), step(0, Some(10), 2), step(9, Some(19), 3)], [1, 1, 1]);
        assert_eq!(
            [step(10, Some(20), 4), step(10, None, 5), step(20, Some(21), 6), step(21, Some(21), 7)],
            [2, 2, 2, 7]
        );
        assert!(log.link(8));
        log.offer_time(None, Hlc::MAX);
        assert_eq!((log.incarnation(), log.confirmed_until()), (Some(8), Hlc::ZERO));
    }

    #[test]
    fn acknowledged_mark_passes_a_dropped_write_and_so_cannot_serve_as_a_confirmation() {
        let mut log = LogProgress::default();
        let after = Hlc::from_bits(10);
        log.link(7);
        log.handle_dropped_write();
        log.offer_time(None, after);
        log.offer_mark(Some(5), Mark { at: after, seq: 2 }, 2, after);
        log.handle_delivered(5);
        assert_eq!((log.acknowledged_until(), log.confirmed_until()), (after, Hlc::ZERO));
    }
}
