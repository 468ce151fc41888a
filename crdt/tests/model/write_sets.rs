//! Checks a `WriteSet` against the merge, over random causal histories: a state has its writes exactly if merging them
//! would change nothing.

use bincode::config::standard;
use proptest::prelude::*;
use proptest::sample::Index;
use rumour_crdt::{Entry, Kind, WriteSet};

use crate::causal::{World, steps};
use crate::contents_laws::{ALL, config};

fn has_merged(state: &Entry, other: &Entry) -> bool {
    let mut merged = state.clone();
    let _ = merged.merge(other);
    merged.version() == state.version()
}

/// Returns the writes of some entries, as a peer receives them.
fn writes_of(entries: &[&Entry]) -> WriteSet {
    let mut writes = entries[0].write_set();
    entries[1..].iter().for_each(|entry| writes.join(&entry.write_set()));
    let bytes = bincode::serde::encode_to_vec(&writes, standard()).expect("encoding to memory");
    let (received, read) = bincode::serde::decode_from_slice(&bytes, standard()).expect("own bytes");
    assert_eq!((&received, read), (&writes, bytes.len()));
    received
}

fn check(world: &World, evicted: &[Index]) {
    let all = Vec::from_iter(world.states.iter().chain(&world.messages).map(|state| &state.entry));
    for state in all.iter().filter(|state| !state.is_delta()) {
        for count in (1..=evicted.len()).filter(|_| !all.is_empty()) {
            let evicted = Vec::from_iter(evicted[..count].iter().map(|index| *index.get(&all)));
            let has_all = evicted.iter().all(|entry| has_merged(state, entry));
            let is_proven = state.write_test()(&writes_of(&evicted));
            assert!(has_all || !is_proven, "{state:?} lacks a write of {evicted:?}");

            // A removed put has no time, so nothing shows whether a later epoch has replaced it.
            let is_comparable = |entry: &&Entry| {
                entry.stamp() == state.stamp() || !entry.outlives(state.stamp()) && count == 1
            };
            let is_provable = has_all && evicted.iter().all(is_comparable);
            assert!(is_proven || !is_provable, "{state:?} has all writes of {evicted:?}");

            let replaces_all = evicted.iter().all(|entry| entry.newest().time < state.stamp().time);
            assert!(is_proven || !replaces_all, "{state:?} has replaced {evicted:?}");
        }
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn set_is_within_the_states_that_have_merged_its_writes(
        (replicas, steps) in steps(ALL),
        evicted in prop::collection::vec(any::<Index>(), 3),
    ) {
        check(&World::run(replicas, &steps), &evicted);
    }

    #[test]
    fn set_of_a_map_is_within_the_states_that_have_merged_its_writes(
        (replicas, steps) in steps(&[Kind::Map]),
        evicted in prop::collection::vec(any::<Index>(), 3),
    ) {
        check(&World::run(replicas, &steps), &evicted);
    }
}

#[test]
fn set_with_only_a_version_is_encoded_as_that_number() {
    for version in [0, 7, u64::MAX - 1] {
        let encoded = bincode::serde::encode_to_vec(WriteSet::of_version(version), standard());
        assert_eq!(encoded.ok(), bincode::serde::encode_to_vec(version, standard()).ok());
    }
}
