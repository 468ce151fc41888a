use super::*;
use crate::store::coherence::confirmations::{Confirmed, OwnerView};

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
    debts.add(CREDITOR, (0, hash), (THIRD, EvictedWrite { time: at(time), version: 0 }), at(time));
}

#[test]
fn payment_does_not_cover_later_additions() {
    let (mut debts, confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 10);
    let first = debts.handovers(CREDITOR, false, &confirmations).remove(0);
    owe(&mut debts, 8, 11);
    debts.note_paid(CREDITOR, &first.debt, at(12));
    let lacking = |hash| debts.doubt(hash, &confirmations).map(|doubt| doubt.lacking);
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
    creditor.note_applied(&passed_on, at(12));
    third.note_paid(CREDITOR, &passed_on.debt, at(13));
    assert_eq!(creditor.take_over(&handover, at(14)), None);
    third.take_over(&handover, at(15));
    assert!(!third.owes(CREDITOR));
}

#[test]
fn new_owner_is_doubted_and_sent_paid_debts_only_until_it_is_repaired() {
    let (mut debts, mut confirmations) = node(DEBTOR);
    owe(&mut debts, 7, 1);
    let owed = debts.handovers(CREDITOR, false, &confirmations).remove(0);
    debts.note_paid(CREDITOR, &owed.debt, at(11));
    let mut is_suspect = |confirmations: &Confirmations| {
        let is_doubted = debts.doubt(7, confirmations).is_some_and(|doubt| doubt.lacking.contains(&THIRD));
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
        debts.doubt(7, confirmations).map(|doubt| (doubt.lacking.contains(&THIRD), doubt.settled))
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
fn key_that_the_debts_of_others_name_again_needs_one_repair_after_each_fill() {
    let mut debts = Debts::new(THIRD);
    for end in [30, 60] {
        debts.note_filling(&SlotSet::all(), at(end));
        let mut needs_repair = |hashes: &[u64], clock| debts.note_kept(hashes, at(end), at(clock));
        assert!(needs_repair(&[7], end) && needs_repair(&[7], end + 1));
        assert!(!needs_repair(&[7], end + 2) && !needs_repair(&[], end + 2));
        assert!(needs_repair(&[7, 8], end + 3) && !needs_repair(&[7, 8], end + 4));
    }
    assert!(debts.note_kept(&[7], Hlc::MAX, at(70)), "a debt to this node itself names a new write");
}
