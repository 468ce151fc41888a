//! The state of one other owner: its slots, and the repairs that it needs.

use rumour_crdt::{ActorId, Hlc};

use super::Capacity;
use crate::cluster::configuration::OwnerProgress;
use crate::cluster::slot_set::SlotSet;

/// Another owner, as the runtime sees it.
#[derive(Debug, Clone)]
pub(crate) struct OwnerView {
    pub(crate) actor: ActorId,
    pub(crate) is_connected: bool,
}

/// The slots of an owner, in a cluster where nodes do not hold all slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnerSlots {
    pub(crate) owned: SlotSet,
    /// Its slots in the previous configuration.
    pub(crate) former: SlotSet,
}

#[derive(Debug)]
pub(super) struct Owner {
    pub(super) is_connected: bool,
    /// The local time at which it was first seen connected.
    pub(super) first_connected: Option<Hlc>,
    /// Whether it is decided if it is owed the debts from before `met`.
    pub(super) are_earlier_debts_decided: bool,
    pub(super) slots: Option<OwnerSlots>,
    pub(super) progress: OwnerProgress,
    /// `None` until the first session.
    pub(super) capacity: Option<Capacity>,
    /// The local times at which this node first knew the owner, and at which the owner last gained slots.
    pub(super) met: Hlc,
    pub(super) gained: Hlc,
    /// The slots that it has gained after the time `gains_since`, or after it was met if that is later.
    gained_slots: SlotSet,
    gains_since: Hlc,
    /// The nodes that this owner copied from may have lacked writes after this time. `Hlc::MAX` once a repair
    /// has delivered them.
    pub(super) copied_until: Hlc,
    /// The value of `copied_until` before the latest gain, until that gain is dated.
    pub(super) copied_before_gain: Option<Hlc>,
    /// Every member has sent it the later writes to all its slots. `Hlc::MAX` until that is known.
    pub(super) routed_after: Hlc,
    /// Since this time it has known each configuration, or has been a member that the others wait for. `Hlc::MAX` while
    /// neither holds.
    pub(super) follows_since: Hlc,
    /// The writes held here that were never sent to this owner, and that no repair has delivered yet.
    pub(super) unrouted: Option<Unrouted>,
    /// The local times at which a repair last became necessary, and at which the latest complete one began.
    pub(super) repair_wanted: Hlc,
    pub(super) repaired: Hlc,
    /// When a repair last became necessary because the owner may lack writes that their writer will not send.
    pub(super) missed: Hlc,
    /// When a repair last became necessary because the owner may have copied values that a debt marks as stale.
    pub(super) suspected: Hlc,
    /// The slots in which the owner may have copied such stale values.
    pub(super) suspected_slots: SlotSet,
    /// When this node last suspected the owner, or took over a debt that the owner may not know.
    pub(super) debts_due: Hlc,
    /// The local time by which the owner has applied those debts, if they were sent ahead of a repair.
    pub(super) checked: Option<Hlc>,
    /// Just before the oldest write that sync has brought here since the latest repair, and that the owner may lack.
    pub(super) before_relayed: Hlc,
}

/// Writes that were routed by an earlier configuration.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unrouted {
    /// The time of the oldest one.
    oldest: Hlc,
    /// The local time at which the latest one was noticed.
    noticed: Hlc,
}

pub(super) fn just_before(time: Hlc) -> Hlc {
    Hlc::from_bits(time.bits().saturating_sub(1))
}

impl Owner {
    /// The owners that it may copy from had all writes up to `settled`.
    pub(super) fn new(clock: Hlc, settled: Hlc) -> Self {
        Self {
            is_connected: false,
            first_connected: None,
            are_earlier_debts_decided: false,
            slots: None,
            progress: OwnerProgress::default(),
            capacity: None,
            met: clock,
            gained: clock,
            gained_slots: SlotSet::none(),
            gains_since: clock,
            copied_until: settled,
            copied_before_gain: None,
            routed_after: Hlc::MAX,
            follows_since: Hlc::MAX,
            unrouted: None,
            repair_wanted: clock,
            repaired: Hlc::ZERO,
            missed: clock,
            suspected: clock,
            suspected_slots: SlotSet::all(),
            debts_due: clock,
            checked: None,
            before_relayed: Hlc::MAX,
        }
    }

    /// Whether it owns a slot or still hands it over.
    pub(super) fn holds(&self, slot: u16) -> bool {
        self.slots.as_ref().is_none_or(|slots| {
            slots.owned.contains(slot) || !self.progress.has_released && slots.former.contains(slot)
        })
    }

    /// Whether it was still gaining a slot at this time. It may then hold stale copies that no confirmation accounts for: its own
    /// from the time when it was no owner, and those of the owners that it copies from.
    pub(super) fn was_gaining(&self, slot: u16, time: Hlc) -> bool {
        time < self.progress.caught_up_at && !self.has_kept(slot)
    }

    /// Whether it had all of a slot before the latest move.
    pub(super) fn has_kept(&self, slot: u16) -> bool {
        self.progress.was_complete && self.slots.as_ref().is_none_or(|slots| slots.former.contains(slot))
    }

    /// Whether it may have copied values that a debt marks as stale, and no repair has covered that.
    pub(super) fn is_suspected(&self) -> bool {
        self.suspected >= self.repaired
    }

    /// Whether it may lack a write that its writer did not send to it.
    pub(super) fn may_have_missed(&self, slot: u16, time: Hlc) -> bool {
        time > self.copied_until && self.was_gaining(slot, time)
            || self.unrouted.is_some_and(|unrouted| time >= unrouted.oldest)
    }

    /// The time up to which it has missed no write through a move of slots.
    pub(super) fn complete_until(&self) -> Hlc {
        self.unrouted.map_or(Hlc::MAX, |unrouted| just_before(unrouted.oldest)).min(self.copied_until)
    }

    pub(super) fn note_unrouted(&mut self, time: Hlc, clock: Hlc) {
        let oldest = self.unrouted.map_or(time, |unrouted| unrouted.oldest.min(time));
        self.unrouted = Some(Unrouted { oldest, noticed: clock });
        self.note_missed(clock);
    }

    pub(super) fn note_missed(&mut self, clock: Hlc) {
        self.repair_wanted = clock;
        self.missed = clock;
    }

    pub(super) fn note_gained(&mut self, slots: &SlotSet, clock: Hlc, floor: Hlc, settled: Hlc) {
        if self.gained < floor {
            self.gains_since = self.gained;
            self.gained_slots = SlotSet::none();
        }
        self.gained = clock;
        self.gained_slots = &self.gained_slots | slots;
        self.routed_after = Hlc::MAX;
        self.note_missed(clock);
        self.note_suspected(slots, clock);
        self.copied_until = self.copied_until.min(settled.max(floor));
    }

    /// Returns the slots that the owner may have gained since `time`, or all slots if the record begins later.
    pub(super) fn gained_since(&self, time: Hlc) -> SlotSet {
        if time > self.gains_since.max(self.met) { self.gained_slots.clone() } else { SlotSet::all() }
    }

    pub(super) fn note_suspected(&mut self, slots: &SlotSet, clock: Hlc) {
        self.suspected_slots =
            if self.is_suspected() { &self.suspected_slots | slots } else { slots.clone() };
        self.repair_wanted = clock;
        self.suspected = clock;
        self.note_debts_due(clock);
    }

    pub(super) fn note_debts_due(&mut self, clock: Hlc) {
        self.debts_due = clock;
        self.checked = None;
    }

    pub(super) fn note_relayed(&mut self, time: Hlc, clock: Hlc) {
        self.repair_wanted = clock;
        self.before_relayed = self.before_relayed.min(just_before(time));
    }

    pub(super) fn note_repaired(&mut self, began: Hlc) {
        self.repaired = self.repaired.max(began);
        self.unrouted.take_if(|unrouted| began > unrouted.noticed);
        if began > self.gained {
            self.copied_until = Hlc::MAX;
        }
        if began > self.repair_wanted {
            self.before_relayed = Hlc::MAX;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: u64) -> Hlc {
        Hlc::from_bits(time)
    }

    /// Returns an owner that was met at 100 and caught up at 200. It has kept slot 1, gained slot 2 and lost slot 3.
    fn moving() -> Owner {
        let slots = OwnerSlots { owned: SlotSet::from_iter([1, 2]), former: SlotSet::from_iter([1, 3]) };
        let mut owner = Owner { slots: Some(slots), ..Owner::new(at(100), at(50)) };
        let progress = &mut owner.progress;
        (progress.was_complete, progress.caught_up_at, progress.has_released) = (true, at(200), false);
        owner
    }

    #[test]
    fn owner_holds_a_lost_slot_until_it_has_released_it() {
        let mut owner = moving();
        assert_eq!([1, 2, 3, 4].map(|slot| owner.holds(slot)), [true, true, true, false]);
        owner.progress.has_released = true;
        assert_eq!([1, 2, 3, 4].map(|slot| owner.holds(slot)), [true, true, false, false]);
    }

    #[test]
    fn writes_to_a_gained_slot_may_be_missed_until_a_later_repair() {
        let mut owner = moving();
        assert_eq!(
            [50, 51, 199, 200].map(|time| owner.may_have_missed(2, at(time))),
            [false, true, true, false]
        );
        assert!(!owner.may_have_missed(1, at(51)));
        owner.progress.was_complete = false;
        assert!(owner.may_have_missed(1, at(51)));
        for (began, until) in [(100, at(50)), (101, Hlc::MAX)] {
            owner.note_repaired(at(began));
            assert_eq!(owner.complete_until(), until);
        }
    }

    #[test]
    fn owner_is_suspected_only_in_the_slots_that_it_has_gained() {
        let mut owner = moving();
        owner.note_repaired(at(200));
        owner.note_gained(&SlotSet::from_iter([4]), at(300), at(50), at(50));
        owner.note_gained(&SlotSet::from_iter([5]), at(400), at(50), at(50));
        assert_eq!(owner.suspected_slots, SlotSet::from_iter([4, 5]));
        assert_eq!(owner.gained_since(at(101)), SlotSet::from_iter([4, 5]));
        assert_eq!(owner.gained_since(at(100)), SlotSet::all());

        owner.note_repaired(at(500));
        owner.note_gained(&SlotSet::from_iter([6]), at(600), at(500), at(500));
        assert_eq!(owner.suspected_slots, SlotSet::from_iter([6]));
        assert_eq!(owner.gained_since(at(401)), SlotSet::from_iter([6]));
        assert_eq!(owner.gained_since(at(400)), SlotSet::all());
    }

    #[test]
    fn only_a_repair_that_began_later_delivers_unrouted_and_relayed_writes() {
        let mut owner = moving();
        owner.note_relayed(at(240), at(290));
        owner.note_unrouted(at(250), at(300));
        owner.note_repaired(at(300));
        assert_eq!([249, 250].map(|time| owner.may_have_missed(1, at(time))), [false, true]);
        assert_eq!((owner.complete_until(), owner.before_relayed), (at(249), at(239)));
        owner.note_repaired(at(301));
        assert_eq!((owner.complete_until(), owner.before_relayed), (Hlc::MAX, Hlc::MAX));
    }
}
