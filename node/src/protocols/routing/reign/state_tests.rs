use rumour_crdt::Hlc;

use super::state::{Admission, Electorate, Reign, ReignState, ReignStatus};
use crate::cluster::placement::Lineage;

const LINEAGE: Lineage = Lineage { founded_ms: 1, founder: 1, alone: false };
const ELECTORATE: Electorate = Electorate { lineage: LINEAGE, generation: 0 };

fn joiner(reign: &Reign) -> ReignState {
    let mut state = ReignState::default();
    assert!(state.seal(reign) && state.enter(reign.id));
    state
}

fn member(reign: &Reign) -> ReignState {
    let mut state = joiner(reign);
    assert!(!state.handle_data(true));
    state
}

fn status(reign: &Reign, has_data: bool) -> ReignStatus {
    ReignStatus { reign: Some(reign.clone()), has_data }
}

/// The second primary's clock is behind.
fn two_reigns() -> (Reign, Reign) {
    let first = ReignState::default().propose(2, ELECTORATE, Hlc::from_bits(10));
    let second = member(&first).propose(1, ELECTORATE, Hlc::from_bits(5));
    (first, second)
}

#[test]
fn earlier_reign_rolls_back_only_to_a_peer_with_data() {
    let (first, second) = two_reigns();
    assert_eq!(member(&first).judge(status(&first, true), false), Admission::Admit);
    assert_eq!(member(&second).judge(status(&first, true), false), Admission::Wait);
    assert_eq!(member(&first).judge(status(&second, false), false), Admission::Wait);
    assert_eq!(member(&first).judge(status(&second, true), false), Admission::RollBack(second));
}

#[test]
fn reign_that_has_not_inherited_the_data_causes_no_rollback() {
    let (first, _) = two_reigns();
    let mut unfilled = joiner(&first);
    assert!(unfilled.handle_data(false));
    let after_loss = unfilled.propose(3, ELECTORATE, Hlc::from_bits(20));
    let propose = |electorate| member(&first).propose(3, electorate, Hlc::from_bits(20));
    let foreign = propose(Electorate { lineage: Lineage { founder: 3, ..LINEAGE }, ..ELECTORATE });
    let recovered = propose(Electorate { generation: 1, ..ELECTORATE });
    for reign in [after_loss, foreign, recovered] {
        assert_eq!(member(&first).judge(status(&reign, true), true), Admission::AdmitStranger);
    }
}

#[test]
fn joiner_returns_to_an_earlier_reign_only_without_a_source() {
    let (first, second) = two_reigns();
    assert_eq!(ReignState::default().judge(status(&second, false), false), Admission::Adopt(second.clone()));
    assert_eq!(joiner(&second).judge(status(&first, true), true), Admission::Wait);
    assert_eq!(joiner(&second).judge(status(&first, true), false), Admission::Adopt(first));
}

#[test]
fn sealed_node_admits_nobody_and_yields_only_to_a_later_reign() {
    let (first, second) = two_reigns();
    let third = member(&first).propose(3, ELECTORATE, Hlc::from_bits(30));
    let mut state = member(&first);
    assert!(state.seal(&second));
    assert_eq!(state.judge(status(&first, true), true), Admission::Wait);
    assert!(state.seal(&third));
    assert!(!state.seal(&second) && !state.enter(second.id));
    assert!(state.enter(third.id));
    assert!(!state.seal(&second));
}

#[test]
fn joiner_with_a_snapshot_does_not_roll_back_to_a_survivor() {
    let (first, second) = two_reigns();
    let mut state = joiner(&first);
    state.become_stranger();
    for reign in [first, second] {
        assert_eq!(state.judge(status(&reign, true), false), Admission::AdmitStranger);
    }
}
