//! Tracks which of this node's writes a peer has certainly merged.
//!
//! [`ConfirmedTime`] alone also passes writes that a sync session was meant to deliver. That is not enough here,
//! because a session covers only the slots that both nodes hold.

use rumour_crdt::Hlc;

use super::mark_queue::{ConfirmedTime, Mark};
use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The mark through which the peer has acknowledged everything that was queued.
    pub(crate) acknowledged: ConfirmedTime,
    /// The slots whose writes go to the peer. `None` stands for all.
    routed: Option<SlotSet>,
    /// Since when every write to a slot has been queued.
    runs: SlotRuns,
    /// A number that rises with every change of `runs`.
    version: u64,
    /// Whether a write was dropped since the runs were last started.
    is_broken: bool,
    /// The local time at which a break was last noticed.
    pub(crate) broken_at: Hlc,
}

impl Delivery {
    pub(crate) fn route(&mut self, routed: Option<SlotSet>) {
        self.version += u64::from(routed.as_ref().is_some_and(|routed| self.runs.retain(routed)));
        self.routed = routed;
    }

    /// Records that the peer may miss a write.
    #[inline]
    pub(crate) fn interrupt(&mut self) {
        self.is_broken = true;
    }

    /// Offers a settled mark, and starts the missing runs after the write `minted`. `end` is the end of the
    /// log, or `None` while refused keys wait outside it.
    pub(crate) fn advance(&mut self, end: Option<u64>, mark: Mark, minted: u64, clock: Hlc) {
        if std::mem::take(&mut self.is_broken) {
            (self.runs, self.broken_at, self.version) = (SlotRuns::default(), clock, self.version + 1);
        }
        if self.runs.start(&self.routed.clone().unwrap_or_else(SlotSet::all), minted) {
            // An earlier queue for the same peer must not have used this version.
            self.version = clock.bits().max(self.version + 1);
        }
        self.acknowledged.advance(end, mark);
    }

    /// Returns the version of the runs, unless a write was dropped since they were started.
    pub(crate) fn version(&self) -> Option<u64> {
        (!self.is_broken).then_some(self.version)
    }

    /// Returns the mark through which this incarnation has acknowledged the runs, and the runs with their version
    /// unless it is `known`.
    pub(crate) fn report(&self, incarnation: u64, known: u64) -> Option<(Mark, Option<(u64, SlotRuns)>)> {
        let (_, mark) =
            self.acknowledged.until().filter(|(linked, _)| *linked == incarnation && !self.is_broken)?;
        Some((mark, (self.version != known).then(|| (self.version, self.runs.clone()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_exclude_the_writes_before_a_break_and_before_a_slot_was_routed() {
        let (mut delivery, slots) =
            (Delivery::default(), |slots: &[u16]| slots.iter().copied().collect::<SlotSet>());
        let mut all = SlotRuns::default();
        all.start(&SlotSet::all(), 0);
        let step = |delivery: &mut Delivery, seq| {
            delivery.advance(Some(0), Mark { at: Hlc::from_bits(seq), seq }, seq, Hlc::from_bits(seq));
            Vec::from_iter(delivery.report(7, 0).and_then(|(_, runs)| runs).unwrap().1.shared_with(&all))
        };
        delivery.acknowledged.link(7);
        delivery.route(Some(slots(&[1])));
        assert_eq!(step(&mut delivery, 10), [(slots(&[1]), 10)]);
        delivery.route(Some(slots(&[1, 2])));
        assert_eq!(step(&mut delivery, 20), [(slots(&[1]), 10), (slots(&[2]), 20)]);
        delivery.interrupt();
        assert!(delivery.report(7, 0).is_none() && delivery.report(8, 0).is_none());
        assert_eq!(step(&mut delivery, 30), [(slots(&[1, 2]), 30)]);
    }
}
