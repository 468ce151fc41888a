//! Incumbents, slow members, and moves by an operator.

use super::super::round_trips::{SLOW_AFTER_MS, WINDOW_MS};
use super::*;

/// Returns a net in which n1 has taken over, and n0 offers its slots again.
fn after_takeover() -> Net {
    let mut net = Net::three(Partition::Majority);
    net.resigned.insert(0);
    net.run(1_000);
    net.resigned.clear();
    net.run(5_000);
    net
}

#[test]
fn incumbent_precedes_an_earlier_name() {
    for node in &after_takeover().nodes {
        assert_eq!(node.primary_of_all(), Some(&name(1)));
    }
}

#[test]
fn primary_that_restarts_before_it_is_replaced_comes_last() {
    let mut net = Net::three(Partition::Majority);
    net.nodes[0] = Primaries::new(name(0), 9, Scripts, Partition::Majority, net.now_ms);
    (1..3).for_each(|other| net.link(0, other));
    net.run(GRANT_MS + 1_000);
    assert_eq!(net.leaders(), [1]);
}

#[test]
fn new_connection_does_not_interrupt_a_primary_with_a_lease() {
    let mut net = Net::three(Partition::Majority);
    net.link(0, 2);
    net.refresh(0);
    assert_eq!(net.leaders(), [0]);
}

#[test]
fn quick_majority_replaces_a_slow_primary_without_syncing_with_it() {
    let mut net = Net::three(Partition::Majority);
    net.slow_links.extend([(0, 1), (0, 2)]);
    assert_eq!(net.run(WINDOW_MS + SLOW_AFTER_MS + 1_500), 1);
    assert_eq!(net.leaders(), [1]);
    assert_eq!(net.sessions, [(1, 2)]);
    assert!(net.nodes.iter().all(|node| node.slow_members() == [name(0)]));
}

#[test]
fn successor_syncs_with_a_slow_member_if_the_others_may_lack_writes() {
    let mut net = Net::three(Partition::Majority);
    net.voters[1].sources = vec![(vec![0, 1], 2)];
    net.slow_links.extend([(0, 1), (0, 2)]);
    net.run(WINDOW_MS + SLOW_AFTER_MS + 1_500);
    assert_eq!(net.leaders(), [1]);
    assert!(net.sessions.contains(&(1, 0)));
}

#[test]
fn primary_stays_unless_a_majority_is_quicker_without_it() {
    for links in [vec![(0, 1)], vec![(0, 1), (1, 2)], vec![(0, 1), (0, 2), (1, 2)]] {
        let mut net = Net::three(Partition::Majority);
        net.slow_links.extend(&links);
        net.run(10_000);
        assert_eq!(net.leaders(), [0], "{links:?}");
    }
}

#[test]
fn busy_primary_that_is_sometimes_quick_stays() {
    let mut net = Net::three(Partition::Majority);
    for _ in 0..3 {
        net.slow_links.extend([(0, 1), (0, 2)]);
        net.run(3_500);
        net.slow_links.clear();
        net.run(TICK_MS);
    }
    assert_eq!(net.leaders(), [0]);
}

#[cfg(feature = "redis")]
#[test]
fn moves_visit_every_candidate() {
    for partition in MODES {
        let mut net = Net::three(partition);
        for successor in [1, 2, 0] {
            assert_eq!(net.nodes[2].handle_move(), Ok(()));
            assert_eq!(net.nodes[2].handle_move(), Err(MoveError::InProgress));
            assert_eq!(net.run(1_000), 1);
            assert_eq!(net.leaders(), [successor]);
        }
        net.resigned.extend([1, 2]);
        net.run(500);
        assert_eq!(net.nodes[2].handle_move(), Err(MoveError::NoCandidate));
    }
}
