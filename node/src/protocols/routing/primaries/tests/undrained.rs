//! Handovers from a running primary whose log cannot deliver all its writes.

use super::super::syncing::{CATCH_UP_LIMIT_MS, CATCH_UP_PATIENCE_MS, DueSession};
use super::*;

/// Returns a net in which n1 has caught up with the slots that n0 has not `retained`, and has yet to claim them again.
fn caught_up(retained: SlotSet) -> Net {
    let mut net = Net::three(Partition::Continue);
    (net.resigned, net.retained) = (BTreeSet::from([0]), retained);
    (net.is_undrained, net.syncs_stall) = (true, true);
    net.run(500);
    let due = net.nodes[1].due_sessions();
    assert_eq!(due.len(), 2);
    for session in &due {
        net.nodes[1].handle_synced(session);
    }
    net.syncs_stall = false;
    net
}

#[track_caller]
fn assert_n1_leads_after_one_catch_up(net: &mut Net) {
    net.sessions.clear();
    net.run(1_000);
    assert_eq!((net.leaders(), &net.sessions[..]), (vec![1], &[(1, 0), (1, 2)][..]));
}

#[test]
fn successor_syncs_once_if_a_running_primary_cannot_deliver_its_writes() {
    let mut net = Net::three(Partition::Continue);
    (net.resigned, net.is_undrained) = (BTreeSet::from([0]), true);
    assert_n1_leads_after_one_catch_up(&mut net);
}

#[test]
fn catch_up_does_not_count_for_a_later_handover() {
    let mut net = caught_up(SlotSet::none());
    net.resigned.clear();
    net.run(1_000);
    assert_eq!(net.leaders(), [0]);
    net.resigned.insert(0);
    assert_n1_leads_after_one_catch_up(&mut net);
}

#[test]
fn catch_up_does_not_count_for_slots_that_were_led_meanwhile() {
    let mut net = caught_up(!&SlotSet::from_iter([1]));
    net.retained = SlotSet::none();
    assert_n1_leads_after_one_catch_up(&mut net);
}

#[test]
fn catch_up_does_not_count_after_the_claim_of_a_member_with_another_configuration() {
    let mut net = caught_up(SlotSet::none());
    let (mut claim, on) = (net.nodes[2].candidacy_for(&name(1)), net.connection(1, 2));
    claim.keeps = SlotSet::all();
    net.nodes[1].handle_candidacy(&name(2), on, claim);
    assert_n1_leads_after_one_catch_up(&mut net);
}

/// Returns a net with stalled sessions in which n1 has won slot 1 and then the others, and the sessions for slot 1.
fn won_in_two_claims() -> (Net, Vec<DueSession>) {
    let mut net = Net::three(Partition::Continue);
    (net.resigned, net.retained) = (BTreeSet::from([0]), !&SlotSet::from_iter([1]));
    (net.is_undrained, net.syncs_stall) = (true, true);
    net.run(1_000);
    let due = net.nodes[1].due_sessions();
    net.retained = SlotSet::none();
    net.run(500);
    (net, due)
}

#[test]
fn second_catch_up_with_stalled_sessions_ends_before_commands_stop_waiting() {
    let (mut net, _) = won_in_two_claims();
    net.run(CATCH_UP_PATIENCE_MS);
    assert_eq!(net.nodes[1].leads(), &SlotSet::from_iter([1]));
    net.run(CATCH_UP_LIMIT_MS - CATCH_UP_PATIENCE_MS);
    assert!(net.nodes[1].leads().is_all());
}

#[test]
fn slow_claim_shortens_the_wait_for_stalled_sessions() {
    const CLAIM_MS: u64 = 2_600;
    let mut net = Net::three(Partition::Continue);
    net.resigned = BTreeSet::from([0]);
    net.is_undrained = true;
    net.syncs_stall = true;
    net.claims_stall = true;
    net.run(CLAIM_MS);
    net.claims_stall = false;
    net.run(CATCH_UP_LIMIT_MS - CLAIM_MS);
    assert!(net.leaders().is_empty());

    net.run(500);

    assert_eq!(net.leaders(), [1]);
}

#[test]
fn session_counts_only_for_the_slots_that_were_won_before_it() {
    let (mut net, due) = won_in_two_claims();
    for session in &due {
        net.nodes[1].handle_synced(session);
    }
    net.run(500);
    assert_eq!(net.nodes[1].leads(), &SlotSet::from_iter([1]));
    net.syncs_stall = false;
    assert_n1_leads_after_one_catch_up(&mut net);
}

const FAR_BEHIND: Duration = Duration::from_secs(10);

#[test]
fn claim_after_a_failure_skips_a_log_that_is_far_behind() {
    for partition in MODES {
        let mut net = Net::three(partition);
        net.isolate(0);
        net.run(500);
        assert_eq!(net.nodes[2].awaits_log(&net.nodes[1].me, FAR_BEHIND), partition == Partition::Majority);
        assert!(net.nodes[2].awaits_log(&net.nodes[1].me, Duration::from_secs(1)));
    }
}

#[test]
fn claim_waits_for_every_log_in_a_planned_handover() {
    let mut net = Net::three(Partition::Continue);
    net.resigned.insert(0);
    net.run(1_000);
    assert!(net.nodes[2].awaits_log(&net.nodes[1].me, FAR_BEHIND));

    net.isolate(0);
    net.run(500);

    assert!(
        net.nodes[2].awaits_log(&net.nodes[1].me, FAR_BEHIND),
        "a node that has resigned and stopped has not failed"
    );
}

#[test]
fn claim_after_a_failure_waits_for_the_log_of_a_former_primary() {
    let mut net = Net::three(Partition::Continue);
    net.resigned.insert(0);
    net.isolate(2);
    net.run(8_000);
    assert!(net.nodes[0].awaits_log(&net.nodes[1].me, FAR_BEHIND));
    assert!(
        !net.nodes[0].awaits_log(&net.nodes[1].me, Duration::from_secs(4)),
        "this log has only later writes"
    );
}

#[test]
fn one_backlog_delays_only_one_claim() {
    for partition in MODES {
        let mut net = Net::three(partition);
        let claimant = net.nodes[1].me.clone();
        net.nodes[0].handle_missed_drain(&claimant);
        net.run(5_000);
        assert_eq!(net.nodes[0].awaits_log(&claimant, FAR_BEHIND), partition == Partition::Majority);
        assert!(net.nodes[0].awaits_log(&claimant, Duration::from_secs(4)), "this log has only later writes");
        assert!(net.nodes[0].awaits_log(&net.nodes[2].me, FAR_BEHIND));
    }
}
