//! How long commands wait for a primary.

use super::*;
use crate::protocols::routing::HOLD_LIMIT;

const HOLD_LIMIT_MS: u64 = HOLD_LIMIT.as_millis() as u64;

#[test]
fn commands_wait_for_the_takeover_that_follows_the_latest_loss() {
    let mut net = Net::three(Partition::Continue);
    assert!(net.nodes[1].is_overdue(HOLD_LIMIT));

    net.isolate(0);
    net.run(HOLD_LIMIT_MS - 1_000);
    assert!(!net.nodes[1].is_overdue(HOLD_LIMIT));
    assert!(net.nodes[1].is_overdue(2 * HOLD_LIMIT), "the wait is bounded");

    net.run(2_000);
    assert!(net.nodes[1].is_overdue(HOLD_LIMIT));
    assert!(!net.nodes[1].is_overdue(HOLD_LIMIT / 2));
}

#[test]
fn loss_that_only_another_member_notices_extends_the_wait() {
    let mut net = Net::three(Partition::Continue);
    net.cut(0, 1);
    net.run(HOLD_LIMIT_MS + 1_000);
    assert!(net.nodes[1].is_overdue(HOLD_LIMIT));

    net.cut(0, 2);
    net.run(500);

    assert!(!net.nodes[1].is_overdue(HOLD_LIMIT));
}

#[test]
fn loss_does_not_extend_the_wait_for_a_majority() {
    let mut net = Net::three(Partition::Majority);
    net.isolate(0);
    net.run(500);
    assert!(net.nodes[1].is_overdue(HOLD_LIMIT));
}

#[test]
fn loss_that_a_member_reports_starts_a_round() {
    let mut net = Net::three(Partition::Continue);
    net.cut(0, 1);
    net.refresh(1);
    assert_eq!(net.nodes[2].poll_round(), None);

    net.announce(1, 2);
    assert_eq!(net.nodes[2].poll_round(), Some(false));

    net.announce(1, 2);
    assert_eq!(net.nodes[2].poll_round(), None, "each loss starts only one round");
}
