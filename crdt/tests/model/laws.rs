//! Checks the laws of `Lattice`, and compares every merge with an oracle, over random causal histories. Set
//! `PROPTEST_CASES=100000` to run more cases.

use crate::causal::Happened;
use crate::history::{State, World, steps};
use crate::lattice::{assert_equivalent, assert_laws, joined};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rumour_crdt::{Entry, Lattice, Merged};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// `World` also compares each state with the oracle while it runs.
    #[test]
    fn entries_obey_the_laws((replicas, steps) in steps(), picks in prop::collection::vec(any::<[Index; 3]>(), 20)) {
        let world = World::run(replicas, &steps);
        if world.states.is_empty() {
            return Ok(());
        }
        for [a, b, c] in picks {
            let [a, b, c] = [a, b, c].map(|pick| pick.get(&world.states));
            assert_laws(&a.entry, &b.entry, &c.entry);
            assert_vectors_agree(a, b);
            let mut all = a.clone();
            all.merge(b);
            all.merge(c);
        }
    }

    /// A replica that has received every state matches the oracle, regardless of order and duplicates.
    #[test]
    fn replicas_with_same_inputs_converge(
        (replicas, steps) in steps(),
        one in any::<prop::sample::Selector>(),
        order in prop::collection::vec(any::<Index>(), 0..80),
    ) {
        let world = World::run(replicas, &steps);
        if world.states.is_empty() {
            return Ok(());
        }
        let mut straight = one.select(&world.states).clone();
        let mut shuffled = order.first().map_or(&straight, |pick| pick.get(&world.states)).clone();
        for state in &world.states {
            straight.merge(state);
        }
        for state in order.iter().map(|pick| pick.get(&world.states)).chain(world.states.iter().rev()) {
            shuffled.merge(state);
        }
        assert_equivalent(&straight.entry, &shuffled.entry);
        prop_assert_eq!(straight.entry.version(), shuffled.entry.version());
    }

    /// The digest relies on equal versions implying equal content.
    #[test]
    fn versions_are_equal_exactly_when_stamps_are((replicas, steps) in steps()) {
        let world = World::run(replicas, &steps);
        for pair in world.states.windows(2) {
            let [one, two] = pair else { unreachable!("windows of two") };
            let (one, two) = (&one.entry, &two.entry);
            let same_stamps = (one.stamp(), one.newest()) == (two.stamp(), two.newest());
            prop_assert_eq!(one.version() == two.version(), same_stamps);
            prop_assert_eq!(one.expiry() == two.expiry() && one.stamp() == two.stamp(), same_stamps);
        }
    }
}

/// Asserts the guarantees of version vectors other than soundness and completeness, which `State::check` covers.
fn assert_vectors_agree(a: &State, b: &State) {
    let in_order = |entry: &Entry| entry.seen().iter().collect::<Vec<_>>();
    let (ab, ba) = (joined(&a.entry, &b.entry), joined(&b.entry, &a.entry));
    if !a.entry.equivalent(&b.entry) {
        assert_eq!(in_order(&ab), in_order(&ba), "what is forgotten depends on who merged whom");
    }
    for part in [a, b] {
        let mut again = ab.clone();
        let overtaken = again.stamp() > part.entry.stamp();
        assert_eq!(again.merge(&part.entry), Merged { overtaken, ..Merged::default() });
        assert_eq!(in_order(&again), in_order(&ab));
    }
}

/// Checks that the generated histories exercise each kind of event, as the other tests would otherwise prove
/// nothing.
#[test]
fn histories_are_eventful() {
    let mut runner = TestRunner::deterministic();
    let mut happened = Happened::default();
    let is_eventful =
        |happened: &Happened| happened.len() == 7 && happened.values().all(|times| *times >= 10);
    let mut histories = 0..1024;
    while !is_eventful(&happened) && histories.next().is_some() {
        let (replicas, steps) = steps().new_tree(&mut runner).unwrap().current();
        for (what, times) in World::run(replicas, &steps).happened {
            *happened.entry(what).or_default() += times;
        }
    }
    assert!(is_eventful(&happened), "{happened:?}");
}
