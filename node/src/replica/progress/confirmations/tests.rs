use super::*;
use crate::base::lite::new_incarnation;

const ME: ActorId = ActorId::new(1);
const WRITER: ActorId = ActorId::new(2);
const OWNER: ActorId = ActorId::new(3);
const NEW: ActorId = ActorId::new(4);

fn at(time: u64) -> Hlc {
    Hlc::from_bits(time)
}

fn connected(owners: &[ActorId]) -> Vec<OwnerView> {
    owners.iter().map(|actor| OwnerView { actor: *actor, is_connected: true }).collect()
}

fn confirmed(times: &[(ActorId, u64)]) -> Confirmed {
    Confirmed(times.iter().map(|(owner, time)| (*owner, at(*time))).collect())
}

fn lacking(confirmations: &Confirmations, time: u64) -> Vec<ActorId> {
    confirmations.lacking(0, WRITER, at(time)).collect()
}

fn of_three() -> Confirmations {
    let mut confirmations = Confirmations::new(ME);
    confirmations.track(&connected(&[WRITER, OWNER]), at(1));
    confirmations.report(ME, &confirmed(&[(WRITER, 100), (OWNER, 100)]), at(100));
    confirmations.report(WRITER, &confirmed(&[(ME, 90), (OWNER, 50)]), at(100));
    confirmations
}

#[test]
fn write_is_lacking_at_owners_that_its_writer_has_not_confirmed() {
    let mut confirmations = of_three();
    assert_eq!((lacking(&confirmations, 50), lacking(&confirmations, 51)), (vec![], vec![OWNER]));
    confirmations.report(WRITER, &confirmed(&[(ME, 10), (OWNER, 10)]), at(101));
    assert_eq!(lacking(&confirmations, 50), [], "an older report takes nothing back");
    confirmations.raise_floor(at(70));
    assert_eq!(lacking(&confirmations, 70), []);
}

#[test]
fn new_owner_inherits_only_what_all_previous_owners_had() {
    let mut confirmations = of_three();
    confirmations.track(&connected(&[WRITER, OWNER, NEW]), at(120));
    assert_eq!((confirmations.until(WRITER, NEW), confirmations.until(ME, NEW)), (at(50), at(100)));
    confirmations.report(WRITER, &confirmed(&[(ME, 200), (OWNER, 200)]), at(200));
    assert_eq!(confirmations.until(WRITER, NEW), at(120), "the writer sends it nothing");
}

#[test]
fn new_owner_inherits_nothing_from_a_worker() {
    let worker = ActorId::new(new_incarnation(5, true));
    let mut confirmations = Confirmations::new(ME);
    confirmations.track(&connected(&[worker]), at(1));
    confirmations.report(ME, &confirmed(&[(worker, 100)]), at(100));
    confirmations.track(&connected(&[worker, NEW]), at(120));
    assert_eq!(confirmations.until(ME, NEW), Hlc::ZERO);
    confirmations.report(WRITER, &confirmed(&[(worker, 100)]).ended_at(at(100)), at(120));
    assert_eq!(confirmations.until(WRITER, NEW), Hlc::ZERO, "a last report is no exception");
}

#[test]
fn owner_that_was_met_before_the_clock_was_set_inherits_confirmations() {
    let (mut confirmations, now) = (Confirmations::new(ME), Hlc::from_parts(1_000, 0));
    confirmations.track(&connected(&[NEW]), Hlc::ZERO);
    confirmations.date_first_owners(now);
    confirmations.report(WRITER, &confirmed(&[(OWNER, 50)]), now);
    assert_eq!(
        (confirmations.until(WRITER, NEW), confirmations.has_gained_since(NEW, at(50))),
        (at(50), true)
    );
}

#[test]
fn lost_writer_blocks_owner_progress_until_repair() {
    let mut confirmations = of_three();
    confirmations.note_repaired(OWNER, at(10));
    confirmations.note_received(WRITER, at(80));
    assert_eq!(confirmations.has_all_until(OWNER), at(50));
    confirmations.request_repairs(at(85));
    assert_eq!((confirmations.needs_repair(OWNER), confirmations.has_all_until(OWNER)), (true, at(10)));
    confirmations.note_repaired(OWNER, at(86));
    assert_eq!((confirmations.needs_repair(OWNER), confirmations.has_all_until(OWNER)), (false, at(100)));
}

#[test]
fn owner_that_is_gaining_a_slot_lacks_whatever_any_other_owner_lacks() {
    let mut confirmations = of_three();
    confirmations.track(&connected(&[WRITER, OWNER, NEW]), at(60));
    confirmations.report(WRITER, &confirmed(&[(OWNER, 50), (NEW, 90)]), at(100));
    confirmations.set_progress(NEW, OwnerProgress { caught_up_at: at(70), ..OwnerProgress::default() });
    assert_eq!(
        [50, 65, 75].map(|time| lacking(&confirmations, time)),
        [vec![], vec![OWNER, NEW], vec![OWNER]]
    );
}

/// An owner is added at 60 and catches up at 70. The writer learns of it at 80, and has since confirmed everything.
fn with_late_writer() -> Confirmations {
    let mut confirmations = of_three();
    confirmations.raise_floor(at(20));
    confirmations.track(&connected(&[WRITER, OWNER, NEW]), at(60));
    confirmations.set_progress(NEW, OwnerProgress { caught_up_at: at(70), ..OwnerProgress::default() });
    confirmations.set_progress(WRITER, OwnerProgress { informed_at: at(80), ..OwnerProgress::default() });
    confirmations.report(WRITER, &confirmed(&[(OWNER, 90), (NEW, 90)]), at(100));
    confirmations
}

/// It may have copied the key from an owner that received the write only later.
#[test]
fn new_owner_lacks_writes_that_were_not_sent_to_it_until_it_is_repaired() {
    let mut confirmations = with_late_writer();
    assert_eq!([20, 55, 85].map(|time| lacking(&confirmations, time)), [vec![], vec![NEW], vec![]]);
    assert!(confirmations.confirmed_by_all_until(WRITER) < at(55));
    confirmations.note_repaired(NEW, at(110));
    assert_eq!(lacking(&confirmations, 55), []);
}

#[test]
fn write_of_an_earlier_configuration_that_arrives_after_the_repair_needs_another() {
    let mut confirmations = with_late_writer();
    confirmations.note_repaired(NEW, at(110));
    confirmations.note_replicated(WRITER, at(85), at(120));
    assert!(!confirmations.needs_repair(NEW));
    confirmations.note_replicated(WRITER, at(75), at(120));
    confirmations.note_repaired(NEW, at(115));
    assert_eq!((confirmations.needs_repair(NEW), lacking(&confirmations, 75)), (true, vec![NEW]));
    confirmations.note_repaired(NEW, at(125));
    assert_eq!((confirmations.needs_repair(NEW), lacking(&confirmations, 75)), (false, vec![]));
}

#[test]
fn first_repair_confirms_writes_for_new_owner() {
    let mut confirmations = of_three();
    confirmations.track(&connected(&[WRITER, OWNER, NEW]), at(60));
    confirmations.report(WRITER, &confirmed(&[(NEW, 90)]), at(100));
    assert!(!confirmations.has_received(NEW, WRITER, at(55)));
    confirmations.note_repaired(NEW, at(110));
    assert!(confirmations.has_received(NEW, WRITER, at(55)));
}

#[test]
fn only_a_lost_link_holds_back_the_writes_of_a_writer_that_is_gone() {
    let mut confirmations = of_three();
    confirmations.note_received(WRITER, at(80));
    confirmations.track(&connected(&[OWNER]), at(81));
    confirmations.note_repaired(OWNER, at(70));
    confirmations.note_lost_link(WRITER, at(82));
    assert_eq!(confirmations.until(ANY_WRITER, OWNER), at(70));
    confirmations.note_repaired(OWNER, at(85));
    confirmations.request_repairs(at(90));
    assert_eq!(
        (confirmations.until(ANY_WRITER, OWNER), confirmations.has_all_until(OWNER)),
        (at(100), at(85))
    );
}

#[test]
fn stopped_writer_holds_back_only_the_owners_that_lack_its_last_writes() {
    for (acknowledged, expected) in [(59, 59), (60, 100)] {
        let mut confirmations = of_three();
        confirmations.report(
            WRITER,
            &confirmed(&[(ME, 60), (OWNER, acknowledged)]).ended_at(at(60)),
            at(100),
        );
        // A peer relays an earlier report.
        confirmations.report(WRITER, &confirmed(&[(ME, 10), (OWNER, 10)]), at(100));
        assert_eq!(confirmations.until(ANY_WRITER, OWNER), at(expected));
    }
}

#[test]
fn last_report_is_kept_while_its_writer_is_a_member() {
    let mut confirmations = of_three();
    confirmations.report(WRITER, &confirmed(&[(ME, 60), (OWNER, 60)]).ended_at(at(60)), at(100));
    confirmations.raise_floor(at(200));
    assert!(confirmations.has_last_report(WRITER));
    confirmations.track(&[OwnerView { actor: OWNER, is_connected: true }], at(300));
    confirmations.raise_floor(at(300));
    assert!(!confirmations.has_last_report(WRITER));
}

#[test]
fn owner_that_all_writers_knew_misses_nothing_in_the_next_move() {
    let mut confirmations = with_late_writer();
    confirmations.finish_tracking(false);
    confirmations.note_repaired(NEW, at(110));
    confirmations.set_progress(WRITER, OwnerProgress { informed_at: Hlc::MAX, ..OwnerProgress::default() });
    confirmations.finish_tracking(false);
    confirmations.note_replicated(WRITER, at(85), at(120));
    assert!(!confirmations.needs_repair(NEW));
    confirmations.note_replicated(WRITER, at(75), at(120));
    assert!(confirmations.needs_repair(NEW));
}

#[test]
fn writer_that_was_removed_may_have_missed_an_earlier_move() {
    let mut confirmations = with_late_writer();
    confirmations.note_repaired(NEW, at(110));
    for informed in [80, 0, 200] {
        confirmations
            .set_progress(WRITER, OwnerProgress { informed_at: at(informed), ..OwnerProgress::default() });
        confirmations.finish_tracking(false);
    }
    confirmations.note_replicated(WRITER, at(150), at(210));
    assert!(confirmations.needs_repair(NEW));
}

#[test]
fn joining_node_trusts_the_owners_that_had_the_slot_before() {
    let mut confirmations = of_three();
    confirmations.set_progress(WRITER, OwnerProgress { informed_at: at(80), ..OwnerProgress::default() });
    confirmations.finish_tracking(true);
    confirmations.note_replicated(WRITER, at(40), at(100));
    let lacks = |confirmations: &Confirmations| lacking(confirmations, 40).contains(&OWNER);
    assert!(lacks(&confirmations));
    confirmations.set_progress(OWNER, OwnerProgress { was_complete: true, ..OwnerProgress::default() });
    assert!(!lacks(&confirmations));
    confirmations.note_received(WRITER, at(100));
    assert!(lacks(&confirmations), "the writer may have missed an earlier move");
    let progress = OwnerProgress { informed_at: at(80), was_complete: true, ..OwnerProgress::default() };
    confirmations.set_progress(WRITER, progress);
    assert!(!lacks(&confirmations));
    confirmations.note_received(NEW, at(100));
    assert!(!lacks(&confirmations), "another writer's missed moves do not concern this write");
    confirmations.note_adopted(at(40), at(110));
    assert!(lacks(&confirmations), "no writer has sent it the foreign copies");
}

/// This node may have merged the state after the repair.
#[test]
fn repair_does_not_confirm_a_merged_state_whose_writer_can_be_asked() {
    let mut confirmations = of_three();
    confirmations.note_repaired(OWNER, at(80));
    assert_eq!(confirmations.until(ANY_WRITER, OWNER), at(50));
}

#[test]
fn report_of_an_absent_writer_is_relayed_until_the_floor_has_passed_it() {
    let mut confirmations = of_three();
    let times =
        [confirmations.received_until(WRITER), confirmations.own_until(OWNER), confirmations.updated()];
    assert_eq!((times, confirmations.met_at(OWNER)), ([90, 100, 100].map(at), at(1)));
    assert!(confirmations.reports_of_absent().is_empty() && confirmations.is_owner(WRITER));
    confirmations.track(&connected(&[OWNER]), at(101));
    confirmations.raise_floor(at(89));
    assert_eq!(confirmations.reports_of_absent(), [(WRITER, confirmed(&[(ME, 90), (OWNER, 50)]))]);
    confirmations.raise_floor(at(90));
    assert!(confirmations.reports_of_absent().is_empty() && !confirmations.is_owner(WRITER));
    confirmations.raise_floor(at(200));
    assert_eq!(confirmations.own_report(), confirmed(&[(OWNER, 100)]));
    for (floor, adopted) in [(199, 0), (200, 0), (201, 300)] {
        confirmations.note_floor_of_peer(at(floor), at(300));
        assert_eq!(confirmations.floor_adopted(), at(adopted));
    }
}

#[test]
fn owner_that_may_lack_a_received_batch_needs_a_report_or_after_a_lost_link_a_repair() {
    for (received, may_lack) in [(49, false), (50, false), (51, true)] {
        let mut confirmations = of_three();
        let awaits =
            [WRITER, ANY_WRITER, OWNER].map(|awaited| confirmations.awaits_report(WRITER, &[awaited]));
        assert_eq!(awaits, [true, true, false]);
        [WRITER, OWNER].into_iter().for_each(|owner| confirmations.note_repaired(owner, at(10)));
        confirmations.note_received(WRITER, at(received));
        assert_eq!(confirmations.awaits_report(WRITER, &[]), may_lack);
        confirmations.note_lost_link(WRITER, at(120));
        assert_eq!([WRITER, OWNER].map(|owner| confirmations.needs_repair(owner)), [true, may_lack]);
        confirmations.raise_floor(at(50));
        assert_eq!(confirmations.received_at(WRITER), at(if may_lack { received } else { 0 }));
    }
}

#[test]
fn write_that_sync_has_relayed_needs_a_repair_with_the_owners_that_lack_it_but_not_its_sender() {
    for (from, time, delivered) in [(WRITER, 60, 59), (OWNER, 60, 80), (WRITER, 50, 80)] {
        let mut confirmations = of_three();
        assert_eq!(confirmations.delivered_until(OWNER), Hlc::ZERO);
        confirmations.note_repaired(OWNER, at(80));
        confirmations.note_relayed(from, 0, Stamp { time: at(time), actor: WRITER, seq: 1 }, at(90));
        assert_eq!(confirmations.delivered_until(OWNER), at(delivered));
        assert_eq!(confirmations.needs_repair(OWNER), delivered < 80);
    }
}

#[test]
fn owner_that_gains_a_slot_is_suspected_until_it_has_the_debts() {
    let slots = |owned: &[u16], former: &[u16]| OwnerSlots {
        owned: owned.iter().copied().collect(),
        former: former.iter().copied().collect(),
    };
    for (before, now, has_gained) in [
        (slots(&[1], &[]), slots(&[1, 2], &[1]), true),
        (slots(&[1], &[]), slots(&[1], &[2]), true),
        (slots(&[1], &[]), slots(&[1], &[1]), false),
        (slots(&[1, 2], &[]), slots(&[1], &[1, 2]), false),
        (slots(&[1], &[2]), slots(&[1], &[2]), false),
    ] {
        let mut confirmations = of_three();
        confirmations.assign(|_| Some(before.clone()), at(5));
        confirmations.note_repaired(OWNER, at(10));
        confirmations.assign(|_| Some(now.clone()), at(20));
        let signs = [
            confirmations.has_gained_since(OWNER, at(20)),
            confirmations.awaits_debts(OWNER),
            confirmations.needs_paid_debts(OWNER),
        ];
        assert_eq!((signs, confirmations.assigned_at()), ([has_gained; 3], at(20)));
        assert!(confirmations.owns(OWNER, 1) && !confirmations.owns(OWNER, 3));
        assert!(confirmations.covers(OWNER, 1, at(20)) && !confirmations.covers(OWNER, 3, at(20)));
        for (began, awaits) in [(20, has_gained), (21, false)] {
            confirmations.note_checked(OWNER, at(began), at(30));
            assert_eq!(confirmations.awaits_debts(OWNER), awaits);
        }
    }
}

#[test]
fn owner_is_assumed_to_apply_purges_until_it_reports_that_it_has_no_limit() {
    let mut confirmations = of_three();
    assert!(!confirmations.cannot_be_purged(OWNER));
    for is_limited in [false, true] {
        confirmations.set_capacity(OWNER, Capacity { is_limited, ..Capacity::default() });
        assert_eq!(
            [confirmations.capacity(OWNER).is_limited, confirmations.is_any_limited()],
            [is_limited; 2]
        );
        assert_eq!(confirmations.cannot_be_purged(OWNER), !is_limited);
    }
}
