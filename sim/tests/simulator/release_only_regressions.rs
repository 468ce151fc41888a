//! Repeats the runs that once found a bug. Together they take too long for the gate.

use std::num::{NonZeroU16, NonZeroU64};

use rumour_sim::excerpt::Excerpt;
use rumour_sim::ownership::Ownership;
use rumour_sim::runner::Settings as RunSettings;
use rumour_sim::scenario::find;
use rumour_sim::sweep::{SweepSettings, sweep};

use crate::scenarios::{assert_kept, assert_seed_passes, settings};

/// Runs a shrunk swarm run that once violated a rule: only the listed `faults`, within `faults_ms`.
#[track_caller]
fn assert_excerpt_passes(seed: u64, nodes: usize, faults: &[u32], faults_ms: u64) {
    let excerpt = Excerpt { faults: Some(faults.to_vec()), faults_ms: Some(faults_ms) };
    let swarm = find("swarm").unwrap();
    let report = swarm.run_excerpt(nodes, RunSettings::new(seed), excerpt, false).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

/// A node wrote a value before it had joined its cluster, and only one of the two owners received it. The
/// value was deleted, all tombstones were collected, and the value came back.
#[test]
#[ignore = "slow"]
fn value_missing_on_one_owner_does_not_revive() {
    assert_excerpt_passes(301_444, 4, &[0], 8_265);
}

/// While all members were still catching up with a new node, a recall waited for none of the nodes that might
/// hold an evicted key, and reported the key as missing.
#[test]
#[ignore = "slow"]
fn evicted_keys_are_found_while_a_node_joins() {
    assert_excerpt_passes(305_434, 4, &[0, 1, 3, 5], 8_289);
}

/// The first gossip between two nodes was lost. Each listed the other as joining forever.
#[test]
#[ignore = "slow"]
fn nodes_meet_even_if_first_gossip_is_lost() {
    assert_excerpt_passes(305_942, 3, &[1, 2, 6], 8_628);
}

/// One of two owners evicted a value before the other had received it. The other owner's older value was
/// taken as proof that the new one did not exist.
#[test]
#[ignore = "slow"]
fn lagging_owner_does_not_report_evicted_value_as_gone() {
    assert_excerpt_passes(311_510, 5, &[0, 3], 3_258);
}

/// A node dropped a foreign copy although one owner was unreachable and its outbox had no room for the key.
/// The other owner then evicted the key.
#[test]
#[ignore = "slow"]
fn foreign_copy_is_kept_for_an_unreachable_owner() {
    let faults = [
        0, 3, 4, 6, 7, 8, 13, 14, 19, 20, 30, 33, 34, 35, 39, 42, 43, 48, 51, 56, 60, 63, 69, 72, 74, 87, 94,
        99, 100,
    ];
    assert_excerpt_passes(313_813, 4, &faults, 15_020);
}

/// A node added to a set before it knew any peer. It later dropped the whole set once the owners had received
/// only its next addition.
#[test]
#[ignore = "slow"]
fn key_written_before_joining_is_sent_whole() {
    assert_excerpt_passes(314_776, 5, &[0, 4, 7], 6_682);
}

/// Nodes expect messages less often from a peer whose link was recently slow.
#[test]
#[ignore = "slow"]
fn checks_wait_until_a_slow_link_has_recovered() {
    assert_excerpt_passes(313_181, 3, &[0, 4, 7, 9], 13_200);
}

/// A node was stopped while its writes were held only by a node with little memory.
#[test]
#[ignore = "slow"]
fn swarm_passes_when_only_an_evicting_node_holds_writes() {
    assert_excerpt_passes(317_532, 3, &[0, 1, 2], 2_405);
}

/// A removed member is readmitted only after it has stayed up for a while.
#[test]
#[ignore = "slow"]
fn removed_member_regains_its_slots_within_a_minute() {
    assert_excerpt_passes(307_285, 3, &[5, 6], 11_022);
}

/// Nodes dropped changes that had not fit into any outbox, both to keys that other nodes owned and to keys
/// that they had just stopped owning.
#[test]
#[ignore = "slow"]
fn changes_that_overflowed_the_outbox_are_kept() {
    assert_seed_passes("placement", 205);
    assert_seed_passes("rebalance-under-load", 1220);
}

/// With a one-way partition, a sync session hangs until the connection times out. A starting node waited for
/// that timeout.
#[test]
#[ignore = "slow"]
fn starting_node_does_not_wait_for_stalled_session() {
    assert_seed_passes("divergent-views", 10065);
}

/// Members that were taking over slots asked only a dead former owner, and no entries were transferred to any
/// node meanwhile.
#[test]
#[ignore = "slow"]
fn catch_up_does_not_wait_for_dead_owner() {
    let ownership = moving();
    let settings = SweepSettings { nodes: 7, ownership, ..settings("rewind", 30008) };
    let report = sweep(&settings, |_| ()).unwrap();
    assert_kept(&report);
}

/// Both owners that had an addition evicted it as if every owner had it, while a third, unreachable node was
/// taking over the slot.
#[test]
#[ignore = "slow"]
fn eviction_accounts_for_new_owner_that_lacks_write() {
    let settings = SweepSettings { nodes: 7, ownership: moving(), ..settings("eviction", 30014) };
    let report = sweep(&settings, |_| ()).unwrap();
    assert_kept(&report);
}

/// The only node with room for all keys was unreachable for so long that other nodes took over its slots.
#[test]
#[ignore = "slow"]
fn a_swarm_keeps_one_owner_with_room_for_everything() {
    assert_seed_passes("swarm", 40010);
    assert_excerpt_passes(318_209, 4, &[1, 13, 14], 10_912);
}

/// Two nodes changed a value within the skew between their clocks. A value loaded before the second change
/// was returned to that change's writer, or stayed in the cache.
#[test]
#[ignore = "slow"]
fn writer_reads_no_older_value_despite_clock_skew() {
    assert_seed_passes("loading", 29);
    assert_seed_passes("loading", 333);
}

/// A node's request to the granting member failed because the node was stopping, and the node then granted
/// the load itself.
#[test]
#[ignore = "slow"]
fn a_node_that_has_stopped_grants_no_load() {
    assert_seed_passes("loading", 1007);
}

/// One packet in ten was lost, and two members granted loads of one key.
#[test]
#[ignore = "slow"]
fn second_load_is_allowed_after_granter_timeout() {
    assert_seed_passes("loading", 1311);
}

/// The other owner of a set had all of it but was down. The evicted part is not waited for, and comes back
/// when that owner does.
#[test]
#[ignore = "slow"]
fn evicted_part_may_return_with_a_down_owner() {
    assert_seed_passes("swarm", 300_235);
}

/// A node whose connections broke while it was leaving reported a complete handover, although its outboxes
/// had overflowed.
#[test]
#[ignore = "slow"]
fn losing_peers_does_not_count_as_handover() {
    assert_seed_passes("leave", 7);
}

/// The check required a starting node to hold entries that the only previous node had sent to no peer before
/// it crashed.
#[test]
#[ignore = "slow"]
fn fill_check_ignores_entries_lost_with_only_holder() {
    assert_seed_passes("large", 30011);
}

/// A node that still saw a member as alive when it was asked to forget it listed that member forever.
#[test]
#[ignore = "slow"]
fn member_is_forgotten_by_nodes_that_notice_late() {
    assert_seed_passes("replace", 30141);
}

/// Returns settings with three owners per key, which lose their slots after a short absence.
fn moving() -> Ownership {
    Ownership { replicas: NonZeroU16::new(3), rebalance_after_ms: NonZeroU64::new(3_000) }
}

/// One side of a partition removed the members on the other side. Those members still formed a quorum of the
/// previous owners, and kept answering reads.
#[test]
#[ignore = "slow"]
fn two_changes_during_partition_leave_no_second_quorum() {
    assert_seed_passes("cut-while-moving", 13);
}

/// A new owner kept stale values that its source had pushed to it, or that the source had itself copied from
/// a stale owner.
#[test]
#[ignore = "slow"]
fn filled_owner_applies_debts_whoever_sent_the_stale_copy() {
    assert_seed_passes("stale-source", 0);
    assert_seed_passes("stale-source", 3);
}

/// Collections too large for a message changed so often that they differed in every session.
#[test]
#[ignore = "slow"]
fn fill_completes_while_large_keys_keep_changing() {
    assert_excerpt_passes(409_520, 3, &[1], 5_715);
    assert_excerpt_passes(405_145, 6, &[0, 2], 5_897);
}

/// A write lost to a concurrent write before it was sent. The winning write was sent in its place, and owners
/// that already had the winner acknowledged it.
#[test]
#[ignore = "slow"]
fn a_write_that_lost_before_it_was_sent_is_not_acknowledged() {
    assert_excerpt_passes(501_137, 4, &[0], 1_635);
}

/// The writer of a value had not reconnected to one of its owners yet, and the other owner evicted the value.
#[test]
#[ignore = "slow"]
fn write_from_reconnecting_node_may_be_missed() {
    assert_excerpt_passes(501_107, 3, &[0, 1, 5, 6, 7, 20], 13_672);
}

/// One of three owners left during a partition, and the swarm crashed a second one. That is more than a
/// quorum is guaranteed to survive.
#[test]
#[ignore = "slow"]
fn node_that_left_during_partition_counts_as_lost() {
    assert_excerpt_passes(717_205, 4, &[3, 5, 7, 26], 9_164);
}

/// A returning node dropped a write that was queued only for an owner that it had not reconnected to yet. It had
/// never queued the write for the key's new owner, and took that owner's empty queue for a delivery.
#[test]
#[ignore = "slow"]
fn write_of_a_returning_node_reaches_the_new_owners() {
    assert_seed_passes("left-behind", 19);
}

/// An isolated owner removed its tombstones while the majority moved its slots.
#[test]
#[ignore = "slow"]
fn deletes_of_a_minority_reach_the_new_owners() {
    assert_seed_passes("left-behind", 3);
}

/// The owners of an expired counter with shares of crashed nodes removed it in turn, and took it back from each other.
#[test]
#[ignore = "slow"]
fn expired_counter_of_crashed_writers_is_removed() {
    assert_seed_passes("swarm", 218);
}

/// A late delta brought an expiry that had passed, and ended the increments of the key's next life.
#[test]
#[ignore = "slow"]
fn late_expiry_spares_the_next_life() {
    assert_seed_passes("swarm", 224);
}
