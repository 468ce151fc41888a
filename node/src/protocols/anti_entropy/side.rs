//! Tracks how much of one side's state the other side of a sync session has seen.

use rumour_crdt::{ActorId, Hlc};

/// The part of one side's state that the other side will have seen when the session ends.
#[derive(Default)]
pub(super) struct Side {
    /// The start of the session by this side's clock, lowered to just before the oldest entry that is left
    /// out.
    pub(super) until: Hlc,
    /// Like `until`, but large entries count as seen as soon as replication has delivered them.
    pub(super) asked: Hlc,
    /// The time up to which this side held each other node's writes when the session began.
    pub(super) held: Vec<(ActorId, Hlc)>,
}

impl Side {
    pub(super) fn new(clock: Hlc, held: Vec<(ActorId, Hlc)>) -> Self {
        Self { until: clock, asked: clock, held }
    }

    /// Records that an entry with this stamp is left out. No node held the entry before its own clock reached
    /// the stamp.
    pub(super) fn leave_out(&mut self, stamp: Hlc) {
        let before = Hlc::from_bits(stamp.bits().saturating_sub(1));
        self.until = self.until.min(before);
        self.asked = self.asked.min(before);
        self.held.iter_mut().for_each(|(_, held)| *held = (*held).min(before));
    }

    /// Records that an entry is handed to replication, which has delivered its state up to `brought`. The
    /// entry's oldest part may have any timestamp, and finding it is not worth the cost. The watermark
    /// advances in the next session instead.
    pub(super) fn hand_over(&mut self, brought: Hlc) {
        let asked = self.asked;
        self.leave_out(Hlc::ZERO);
        self.asked = asked.min(brought);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn side_counts_as_seen_only_before_what_it_has_left_out() {
        let at = Hlc::from_bits;
        let times = |side: &Side| [side.until, side.asked, side.held[0].1, side.held[1].1].map(Hlc::bits);
        let mut side = Side::new(at(100), vec![(ActorId::new(1), at(90)), (ActorId::new(2), at(10))]);
        side.leave_out(at(50));
        assert_eq!(times(&side), [49, 49, 49, 10]);
        side.hand_over(at(30));
        assert_eq!(times(&side), [0, 30, 0, 0]);
    }
}
