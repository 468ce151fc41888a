//! Follows the slots that the other owners gain, and which earlier writes their copies may lack.
//!
//! At first this node must assume that a move began a notice delay before it learned of it. In a busy cache, the writes of
//! that time fill large debts. The members' reports usually date the move far more exactly.

use rumour_crdt::{ActorId, Hlc};

use super::{Confirmations, OwnerSlots};
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::later;

impl Confirmations {
    /// Sets the slots of each owner; `None` stands for all slots.
    pub(crate) fn assign(&mut self, slots_of: impl Fn(ActorId) -> Option<OwnerSlots>, clock: Hlc) {
        self.assigned = clock;
        let is_in_touch = self.is_in_touch(clock);
        for (actor, owner) in &mut self.owners {
            let slots = slots_of(*actor);
            // The reports that arrive from now on may date a later configuration.
            owner.copied_before_gain = None;
            match (&owner.slots, &slots) {
                (Some(before), Some(now))
                    if !(&(&now.owned | &now.former) & &!&before.owned).is_empty() && before != now =>
                {
                    // Any slot may be new if the owner was still copying earlier ones, or if this node has missed a
                    // configuration.
                    let has_kept_former = owner.progress.was_complete && before.owned == now.former;
                    let gained = if has_kept_former { &now.owned & &!&now.former } else { SlotSet::all() };
                    owner.copied_before_gain = is_in_touch.then_some(owner.copied_until);
                    owner.note_gained(&gained, clock, self.floor, self.settled.get());
                }
                // A node without slots has copied nothing, unless it stands in for an absent member.
                (None, Some(now)) if is_in_touch && now.owned.is_empty() && now.former.is_empty() => {
                    owner.copied_until = Hlc::MAX;
                }
                _ => {}
            }
            owner.slots = slots;
        }
    }

    /// Dates the latest move, once every member has reported it. No node can have copied a slot before the first of them
    /// knew of the move, and a connected member reports that at once.
    pub(super) fn date_move(&mut self) {
        let informed =
            self.owners.values().map(|owner| owner.progress.informed_at).filter(|at| *at > Hlc::ZERO);
        if informed.clone().any(|at| at == Hlc::MAX) {
            return;
        }
        let first_report = informed.min().unwrap_or(Hlc::ZERO);
        let is_in_touch = self.is_in_touch(self.assigned);
        for owner in self.owners.values_mut() {
            if let Some(earlier) = owner.copied_before_gain.take().filter(|_| is_in_touch) {
                let settled = self.settled.before(first_report.min(owner.gained));
                owner.copied_until = owner.copied_until.max(earlier.min(settled));
            }
        }
    }

    /// Returns whether this member has been connected to all others since a notice delay before `time`.
    fn is_in_touch(&self, time: Hlc) -> bool {
        !self.is_joining
            && later(self.outage_at, self.notice_delay) < time
            && self.owners.values().all(|owner| owner.is_connected)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Confirmed, OwnerView};
    use super::*;
    use crate::cluster::configuration::OwnerProgress;

    const ME: ActorId = ActorId::new(1);
    const FORMER: ActorId = ActorId::new(2);
    const NEW: ActorId = ActorId::new(3);

    fn at(ms: u64) -> Hlc {
        Hlc::from_parts(ms, 0)
    }

    /// A new node connects at 9 s, and this node learns of its slots at 10 s. Every write is confirmed at once. Returns
    /// the time of the earliest write that the new node may lack.
    fn earliest_doubted_ms(first_report_ms: u64, outage_ms: u64) -> Option<u64> {
        let mut confirmations = Confirmations::new(ME);
        let slots = |owned: bool, former: bool| {
            let [owned, former] =
                [owned, former].map(|has| if has { SlotSet::all() } else { SlotSet::none() });
            Some(OwnerSlots { owned, former })
        };
        confirmations.note_outage(at(outage_ms));
        for now_ms in (4_000..=10_000).step_by(250) {
            let owners = if now_ms < 9_000 { &[FORMER][..] } else { &[FORMER, NEW] };
            let views = Vec::from_iter(owners.iter().map(|&actor| OwnerView { actor, is_connected: true }));
            confirmations.sample_settled(at(now_ms));
            confirmations.track(&views, at(now_ms));
            confirmations.note_repaired(FORMER, at(now_ms + 1));
            let confirmed = Confirmed(owners.iter().map(|owner| (*owner, at(now_ms + 250))).collect());
            confirmations.report(ME, &confirmed, at(now_ms));
            let has_moved = now_ms == 10_000;
            confirmations.assign(|owner| slots(owner == FORMER || has_moved, owner == FORMER), at(now_ms));
        }
        for (owner, informed_at) in [(FORMER, at(first_report_ms)), (NEW, at(10_100))] {
            let was_complete = owner == FORMER;
            let progress =
                OwnerProgress { was_complete, caught_up_at: Hlc::MAX, has_released: false, informed_at };
            confirmations.set_progress(owner, progress);
        }
        confirmations.finish_tracking(false);
        (4_000..10_000).find(|ms| confirmations.lacking(0, ME, at(*ms)).any(|owner| owner == NEW))
    }

    #[test]
    fn first_report_dates_a_move_unless_a_member_was_out_of_reach() {
        assert_eq!(earliest_doubted_ms(9_900, 0), Some(9_751));
        assert_eq!(earliest_doubted_ms(9_000, 0), Some(8_751));
        assert_eq!(earliest_doubted_ms(9_900, 8_500), Some(7_001));
    }
}
