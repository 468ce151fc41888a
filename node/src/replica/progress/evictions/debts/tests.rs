use rumour_crdt::WriteSet;

use super::*;
use crate::replica::progress::confirmations::{Confirmed, OwnerView};

const DEBTOR: ActorId = ActorId::new(1);
const CREDITOR: ActorId = ActorId::new(2);
const THIRD: ActorId = ActorId::new(3);

fn at(time: u64) -> Hlc {
    Hlc::from_bits(time)
}

fn node(me: ActorId) -> (Debts, Confirmations) {
    let others = [DEBTOR, CREDITOR, THIRD].into_iter().filter(|actor| *actor != me);
    let owners = Vec::from_iter(others.map(|actor| OwnerView { actor, is_connected: true }));
    let mut confirmations = Confirmations::new(me);
    confirmations.track(&owners, at(1));
    (Debts::new(me), confirmations)
}

fn owe(debts: &mut Debts, hash: u64, time: u64) {
    debts.add(CREDITOR, 0, hash, THIRD, &EvictedWrite::until(at(time)), at(time));
}

#[test]
fn payment_does_not_cover_later_additions() {
    let (mut debts, confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 10);
    let first = debts.handovers(CREDITOR, false, &confirmations).remove(0);
    owe(&mut debts, 8, 11);
    debts.note_paid(CREDITOR, &first.debt, at(12));
    let lacking = |hash| debts.doubt(0, hash, &confirmations).map(|doubt| doubt.lacking);
    assert_eq!([lacking(7), lacking(8), lacking(9)], [Some(vec![]), Some(vec![CREDITOR]), None]);
    let second = debts.handovers(CREDITOR, false, &confirmations).remove(0);
    assert!(second.debt.keys.get(7).is_none(), "a paid key is not purged again");
}

#[test]
fn debt_is_cancelled_once_its_writes_are_confirmed() {
    let (mut debts, mut confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 10);
    for (confirmed, owes) in [(9, true), (10, false)] {
        confirmations.report(THIRD, &Confirmed([(CREDITOR, at(confirmed))].into()), at(20));
        debts.review(&confirmations, at(20));
        assert_eq!(debts.owes(CREDITOR), owes);
    }
}

#[test]
fn handed_over_debt_is_applied_once_and_does_not_circulate() {
    let ((mut debtor, of_debtor), (mut third, of_third)) = (node(DEBTOR), node(THIRD));
    let mut creditor = Debts::new(CREDITOR);
    owe(&mut debtor, 7, 10);
    let handover = debtor.handovers(THIRD, true, &of_debtor).remove(0);
    assert_eq!(third.take_over(&handover, at(11)), None);
    let passed_on = third.handovers(CREDITOR, false, &of_third).remove(0);
    assert_eq!(creditor.take_over(&passed_on, at(12)).map(|(_, until)| until), Some(Hlc::MAX));
    creditor.note_applied(&passed_on, Hlc::MAX, at(12));
    third.note_paid(CREDITOR, &passed_on.debt, at(13));
    assert_eq!(creditor.take_over(&handover, at(14)), None);
    third.take_over(&handover, at(15));
    assert!(!third.owes(CREDITOR));
}

#[test]
fn debt_that_the_creditor_has_inherited_does_not_cancel_the_debt_to_it() {
    let (mut debtor, of_debtor) = node(DEBTOR);
    let (mut creditor, of_creditor) = node(CREDITOR);
    owe(&mut debtor, 7, 1);
    debtor.add(THIRD, 0, 8, DEBTOR, &EvictedWrite::until(at(1)), at(2));
    let [own, inherited] = debtor.handovers(CREDITOR, true, &of_debtor).try_into().unwrap();

    // Only the debt to the third node arrives.
    creditor.note_applied(&inherited, at(3), at(4));
    let reported = creditor.handovers(DEBTOR, true, &of_creditor).remove(0);
    assert!(reported.is_paid && reported.creditor == CREDITOR);
    debtor.take_over(&reported, at(5));
    assert!(debtor.owes(CREDITOR));

    debtor.note_paid(CREDITOR, &own.debt, at(6));
    assert!(!debtor.owes(CREDITOR));
}

/// Returns an unpaid debt to the creditor, and the creditor's report of a later debt that it has inherited.
fn direct_and_reported() -> [Handover; 2] {
    let (mut debtor, of_debtor) = node(DEBTOR);
    let (mut creditor, of_creditor) = node(CREDITOR);
    owe(&mut debtor, 7, 1);
    debtor.add(THIRD, 0, 8, DEBTOR, &EvictedWrite::until(at(1)), at(2));
    let [direct, inherited] = debtor.handovers(CREDITOR, true, &of_debtor).try_into().unwrap();
    creditor.note_applied(&inherited, at(3), at(4));
    [direct, creditor.handovers(THIRD, true, &of_creditor).remove(0)]
}

#[test]
fn third_node_keeps_a_debt_whose_creditor_has_inherited_a_later_one() {
    let [direct, reported] = direct_and_reported();
    for [first, second] in [[&direct, &reported], [&reported, &direct]] {
        let (mut third, of_third) = node(THIRD);
        third.take_over(first, at(5));
        third.take_over(second, at(6));
        third.review(&of_third, at(6));
        assert_eq!(third.handovers(CREDITOR, false, &of_third).first(), Some(&direct));

        third.note_paid(CREDITOR, &direct.debt, at(7));
        third.take_over(&direct, at(8));
        assert!(!third.owes(CREDITOR));
    }
}

#[test]
fn filled_node_applies_each_debt_once_in_any_order() {
    let [direct, reported] = direct_and_reported();
    let paid = Handover { is_paid: true, ..direct.clone() };
    for order in [[&direct, &reported], [&reported, &direct], [&paid, &reported], [&reported, &paid]] {
        let mut third = Debts::new(THIRD);
        third.note_filling(&SlotSet::all(), at(30));
        for handover in order {
            assert!(!third.knows(handover));
            assert_eq!(third.take_over(handover, at(5)), Some((SlotSet::from_iter([0]), at(30))));
            assert_eq!(third.applied_part(handover, at(30), &Confirmations::new(THIRD)), None);
            third.note_applied(handover, at(30), at(5));
        }
        for handover in order {
            assert!(third.knows(handover));
            assert_eq!(third.take_over(handover, at(6)), None);
        }
    }
}

#[test]
fn reported_payment_ends_a_debt_whose_creditor_is_gone() {
    let [direct, reported] = direct_and_reported();
    let (mut third, mut of_third) = node(THIRD);
    third.take_over(&reported, at(5));
    third.take_over(&direct, at(6));
    of_third.track(&[OwnerView { actor: DEBTOR, is_connected: true }], at(7));
    third.review(&of_third, at(7));
    third.take_over(&direct, at(8));
    assert!(!third.owes(CREDITOR));
    assert!(third.doubt(0, 7, &of_third).is_some(), "other owners may have copied from the creditor");
}

#[test]
fn new_owner_is_doubted_and_sent_paid_debts_only_until_it_is_repaired() {
    let (mut debts, mut confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 1);
    let owed = debts.handovers(CREDITOR, false, &confirmations).remove(0);
    debts.note_paid(CREDITOR, &owed.debt, at(11));
    let mut is_suspect = |confirmations: &Confirmations| {
        let is_doubted = debts.doubt(0, 7, confirmations).is_some_and(|doubt| doubt.lacking.contains(&THIRD));
        [is_doubted, !debts.handovers(THIRD, true, confirmations).is_empty()]
    };
    assert_eq!(is_suspect(&confirmations), [true; 2]);
    confirmations.note_repaired(THIRD, at(20));
    confirmations.request_repairs(at(30));
    assert_eq!(is_suspect(&confirmations), [false; 2]);
    confirmations.request_repairs_if_gained(at(1), at(40));
    assert_eq!(is_suspect(&confirmations), [true; 2]);
}

#[test]
fn suspected_owner_is_trusted_from_the_time_when_it_has_applied_all_debts() {
    let (mut debts, mut confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 1);
    let doubt = |confirmations: &Confirmations| {
        debts.doubt(0, 7, confirmations).map(|doubt| (doubt.lacking.contains(&THIRD), doubt.settled))
    };
    confirmations.note_checked(THIRD, at(10), at(12));
    assert_eq!(doubt(&confirmations), Some((false, at(12))));
    confirmations.note_new_debt(at(15));
    confirmations.note_checked(THIRD, at(14), at(16));
    assert_eq!(doubt(&confirmations), Some((true, Hlc::ZERO)));
}

#[test]
fn node_that_was_filled_after_the_writes_applies_the_debts_of_others() {
    let (mut debtor, confirmations) = node(DEBTOR);
    owe(&mut debtor, 7, 10);
    let handover = debtor.handovers(THIRD, true, &confirmations).remove(0);
    for (copied, purged) in [(9, None), (30, Some(at(30)))] {
        let mut third = Debts::new(THIRD);
        third.note_filling(&SlotSet::all(), at(copied));
        assert_eq!(third.take_over(&handover, at(40)).map(|(_, until)| until), purged);
    }
}

#[test]
fn later_fill_does_not_expose_the_slots_of_an_earlier_one_to_new_debts() {
    for (written, is_purged) in [(20, true), (21, false)] {
        let (mut debtor, confirmations) = node(DEBTOR);
        owe(&mut debtor, 7, written);
        let handover = debtor.handovers(THIRD, true, &confirmations).remove(0);
        let mut third = Debts::new(THIRD);
        for (slot, until) in [(0, 20), (1, 30), (1, 35)] {
            third.note_filling(&SlotSet::from_iter([slot]), at(until));
        }
        assert_eq!(third.take_over(&handover, at(40)).map(|(slots, _)| slots.contains(0)), Some(is_purged));
    }
}

#[test]
fn inherited_debt_counts_as_partly_applied_only_for_additions_after_the_fill_and_a_connection() {
    let second = |count: u64| Hlc::from_parts(count * 1_000, 0);
    for (connected, expected) in [
        (Some(1), [false, false, false, true, true]),
        (Some(29), [false, false, false, false, true]),
        (None, [false; 5]),
    ] {
        let ((mut debtor, of_debtor), mut third) = (node(DEBTOR), Debts::new(THIRD));
        let mut of_third = Confirmations::new(THIRD);
        let view = |is_connected| [OwnerView { actor: DEBTOR, is_connected }];
        of_third.track(&view(false), second(1));
        of_third.track(&view(connected.is_some()), second(connected.unwrap_or(1)));
        let mut is_partly_applied = |added: u64, until: Hlc| {
            owe(&mut debtor, 7, second(added).bits());
            let handover = debtor.handovers(THIRD, true, &of_debtor).remove(0);
            let applied = third.applied_part(&handover, until, &of_third);
            third.note_applied(&handover, until, second(added));
            applied.is_some()
        };
        assert_eq!([10, 30, 31, 32, 33].map(|added| is_partly_applied(added, second(30))), expected);
        assert!(!is_partly_applied(34, second(31)), "another fill has ended");
        assert!(!is_partly_applied(35, Hlc::MAX) && !is_partly_applied(36, Hlc::MAX));
    }
}

#[test]
fn debt_covers_a_write_only_if_it_doubts_the_same_copies() {
    let (mut debts, confirmations) = node(DEBTOR);
    let write = |version| EvictedWrite { time: at(10), writes: WriteSet::of_version(version) };
    debts.add(CREDITOR, 0, 7, THIRD, &write(0), at(10));
    debts.add(CREDITOR, 0, 8, THIRD, &write(5), at(10));
    let debt = debts.handovers(CREDITOR, false, &confirmations).remove(0).debt;
    for (key, epoch, version, covers) in [
        ((0, 7), 10, 6, true),
        ((0, 7), 11, 6, false),
        ((1, 7), 10, 6, false),
        ((0, 8), 10, 5, true),
        ((0, 8), 10, 6, false),
        ((0, 8), 10, 0, false),
        ((0, 9), 10, 0, false),
    ] {
        assert_eq!(
            debt.covers(key.0, key.1, at(epoch), &write(version)),
            covers,
            "{key:?}, {epoch}, {version}"
        );
    }
}

#[test]
fn debt_is_handed_to_third_nodes_while_its_creditor_is_an_owner_and_forgotten_behind_the_floor() {
    let ((mut debtor, mut confirmations), mut third) = (node(DEBTOR), Debts::new(THIRD));
    [(7, 10), (8, 20)].into_iter().for_each(|(hash, time)| owe(&mut debtor, hash, time));
    assert!(debtor.handovers(THIRD, false, &confirmations).is_empty());
    let first = debtor.handovers(THIRD, true, &confirmations).remove(0);
    assert_eq!((first.debt.oldest(), first.debt.until(), third.knows(&first)), (at(10), at(20), false));
    third.take_over(&first, at(21));
    owe(&mut debtor, 9, 30);
    let second = debtor.handovers(THIRD, true, &confirmations).remove(0);
    assert!(third.knows(&first) && !third.knows(&second) && second.debt.is_well_formed());
    assert_eq!(debtor.creditors(&confirmations), 1);
    confirmations.track(&[OwnerView { actor: THIRD, is_connected: true }], at(30));
    assert!(
        debtor.creditors(&confirmations) == 0 && debtor.handovers(THIRD, true, &confirmations).is_empty()
    );
    for floor in [30, 31] {
        confirmations.raise_floor(at(floor));
        debtor.review(&confirmations, at(40));
        assert_eq!(debtor.has_any(), floor == 30);
    }
}

#[test]
fn inherited_debt_is_applied_again_only_if_more_slots_are_filled() {
    let ((mut debtor, of_debtor), (mut third, mut of_third)) = (node(DEBTOR), node(THIRD));
    owe(&mut debtor, 7, 10);
    let handover = debtor.handovers(THIRD, true, &of_debtor).remove(0);
    let (none, own) = (SlotSet::none(), SlotSet::from_iter([0]));
    for (filled, floor, purged) in [(1, 5, Some(none)), (1, 5, None), (0, 30, Some(own)), (2, 31, None)] {
        third.note_filling(&SlotSet::from_iter([filled]), at(30));
        of_third.raise_floor(at(floor));
        third.review(&of_third, at(40));
        assert_eq!(third.take_over(&handover, at(40)), purged.map(|slots| (slots, at(30))));
        third.note_applied(&handover, at(30), at(40));
    }
}

#[test]
fn large_debt_is_needed_again_only_if_it_has_changed_or_further_slots_are_filled() {
    let (mut debtor, of_debtor) = node(DEBTOR);
    let mut third = Debts::new(THIRD);
    (0..200).for_each(|hash| owe(&mut debtor, hash, 10));
    let handover = debtor.handovers(THIRD, true, &of_debtor).remove(0);
    let fingerprint = handover.fingerprint().unwrap();
    for slot in 0..3 {
        assert!(third.needs(CREDITOR, fingerprint, None));
        if let Some((_, until)) = third.take_over(&handover, at(11)) {
            third.note_applied(&handover, until, at(11));
        }
        third.note_received(&handover, fingerprint);
        assert!(!third.needs(CREDITOR, fingerprint, None));
        third.note_filling(&SlotSet::from_iter([slot]), at(20));
    }
    assert!(!third.needs(CREDITOR, fingerprint, Some(at(21))), "the creditor started after the fill");

    owe(&mut debtor, 200, 10);
    let grown = debtor.handovers(THIRD, true, &of_debtor).remove(0);
    assert!(third.needs(CREDITOR, grown.fingerprint().unwrap(), Some(at(21))));
}
