//! Checks the laws of `Lattice` for every type that a key can hold, and compares every step with an oracle,
//! over random causal histories.
//!
//! To run more cases:
//! `PROPTEST_CASES=5000 cargo test --profile quick -p rumour-crdt --test model laws -- --skip reconcile`.

use crate::causal::{Happened, State, World, steps};
use crate::lattice::{assert_equivalent, assert_laws, assert_laws_of, joined};
use bincode::config::standard;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rumour_crdt::{Body, Contents, Data, Entry, Fields, Kind, Lattice, Payload};

/// Default number of cases.
const CASES: u32 = 96;

pub(crate) const ALL: &[Kind] = &[Kind::String, Kind::Values, Kind::Set, Kind::SortedSet, Kind::Map];

pub(crate) fn config() -> ProptestConfig {
    config_with_cases(CASES)
}

/// Returns a configuration that runs `few` cases, unless `PROPTEST_CASES` is set.
pub(crate) fn config_with_cases(few: u32) -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(few);
    ProptestConfig { failure_persistence: None, cases, ..ProptestConfig::default() }
}

fn settled(mut entry: Entry) -> Entry {
    entry.settle();
    entry
}

fn settled_contents(contents: Contents) -> Contents {
    let mut entry = Entry::grounded(None, contents.kind(), rumour_crdt::Stamp::ZERO).with_contents(contents);
    entry.settle();
    entry.contents().expect("they were put in").clone()
}

fn assert_fields_laws<P: Payload>(a: &Fields<P>, b: &Fields<P>, c: &Fields<P>) {
    assert_laws_of(a, b, c, |mut fields| {
        fields.settle();
        fields
    });
    assert_laws(a.seen(), b.seen(), c.seen());
}

fn assert_data_laws(a: &Data, b: &Data, c: &Data) {
    match (a, b, c) {
        (Data::Counter(a), Data::Counter(b), Data::Counter(c)) => assert_laws(a, b, c),
        (Data::Values(a), Data::Values(b), Data::Values(c)) => assert_fields_laws(a, b, c),
        (Data::Set(a), Data::Set(b), Data::Set(c)) => assert_fields_laws(a, b, c),
        (Data::SortedSet(a), Data::SortedSet(b), Data::SortedSet(c)) => assert_fields_laws(a, b, c),
        (Data::Map(a), Data::Map(b), Data::Map(c)) => assert_fields_laws(a, b, c),
        _ => {}
    }
}

/// Asserts that versions are equal exactly when the states are, ignoring whether an expired value was
/// dropped. Losing expiries are an exception: they affect the version but are not visible.
fn assert_version_tells(one: &Entry, two: &Entry, has_rivals: bool) {
    let hidden = |entry: &Entry| {
        (entry.stamp(), entry.expiry(), entry.contents().map(|contents| contents.data().clone()))
    };
    let (same_version, same) = (one.version() == two.version(), hidden(one) == hidden(two));
    assert!(!same_version || same, "{one:?} {two:?}");
    assert!(same_version || has_rivals || !same, "{one:?} {two:?}");
    assert!(same_version || !one.equivalent(two), "{one:?} {two:?}");
}

/// Returns an entry as a peer receives it.
fn transmitted(entry: &Entry) -> Entry {
    let bytes = bincode::serde::encode_to_vec(entry, standard()).expect("encoding to memory");
    let (back, read) = bincode::serde::decode_from_slice(&bytes, standard()).expect("own bytes");
    assert_eq!(read, bytes.len());
    back
}

fn assert_comes_back(entry: &Entry) {
    let back = transmitted(entry);
    assert_equivalent(&back, entry);
    assert_eq!((back.contents(), back.version()), (entry.contents(), entry.version()));
    assert!(back.dots().eq(entry.dots()), "{back:?} is not {entry:?}");
    // The mark of an expired value may take the place of a derived dot, which stands for no write.
    assert!(back == *entry || *entry.body() == Body::Expired, "{back:?} is not {entry:?}");
    assert_eq!(back.is_visible(), entry.is_visible());
    if let (Some(back), Some(entry)) = (back.sorted(), entry.sorted()) {
        assert!(back.index().iter().eq(entry.index().iter()));
    }
    if let (Some(back), Some(entry)) = (back.map(), entry.map()) {
        assert_eq!((back.len(), back.has_expiries()), (entry.len(), entry.has_expiries()));
    }
}

/// Asserts the laws for states of any epochs and types. Only associativity is not exact.
fn assert_laws_across_epochs(world: &mut World, states: [&State; 3]) {
    let [a, b, c] = states.map(|state| State { entry: settled(state.entry.clone()), ..state.clone() });
    let mut merged = |one: &State, two: &State| {
        let mut both = one.clone();
        world.merge(&mut both, two);
        both
    };
    let (ab, bc) = (merged(&a, &b), merged(&b, &c));
    let (left, right) = (merged(&ab, &c), merged(&a, &bc));
    world.assert_same(&left, &right);
    assert_equivalent(&ab.entry, &joined(&b.entry, &a.entry));
    assert_eq!(joined(&a.entry, &a.entry), a.entry);
    assert!(!ab.entry.clone().join(&b.entry), "merging {:?} again changed {:?}", b.entry, ab.entry);
    for part in states {
        assert_equivalent(&joined(&left.entry, &part.entry), &left.entry);
    }
    assert_comes_back(&left.entry);
}

fn assert_all_laws(world: &mut World, picks: &[[Index; 3]]) {
    let all: Vec<State> = world.states.iter().chain(&world.messages).cloned().collect();
    if all.is_empty() {
        return;
    }
    for picks in picks {
        let [a, b, c] = picks.map(|pick| pick.get(&all));
        assert_laws_across_epochs(world, [a, b, c]);
        assert_comes_back(&a.entry);
        let life = |state: &State| (state.entry.stamp(), state.entry.contents().map(Contents::kind));
        let is_alike = |state: &&State| [life(a), (a.entry.stamp(), None)].contains(&life(state));
        let same: Vec<&State> = all.iter().filter(is_alike).collect();
        let [_, b, c] = picks.map(|pick| *pick.get(&same));
        assert_laws_of(&a.entry, &b.entry, &c.entry, settled);
        let has_rivals = world.has_rivals(&a.ids) || world.has_rivals(&b.ids);
        assert_version_tells(&settled(a.entry.clone()), &settled(b.entry.clone()), has_rivals);
        if let (Some(a), Some(b), Some(c)) = (a.entry.contents(), b.entry.contents(), c.entry.contents()) {
            assert_laws_of(a, b, c, settled_contents);
            assert_data_laws(a.data(), b.data(), c.data());
        }
    }
}

/// Asserts that receiving all deltas and states in any order has the same result as merging all full states.
fn assert_routes_agree(mut world: World, order: &[Index]) {
    let messages = world.messages.clone();
    let Some(mut straight) = messages.first().cloned() else { return };
    let mut shuffled = order.first().map_or(&straight, |pick| pick.get(&messages)).clone();
    let mut whole = world.states[0].clone();
    straight.entry.settle();
    shuffled.entry.settle();
    for message in &messages {
        world.merge(&mut straight, message);
    }
    for message in order.iter().map(|pick| pick.get(&messages)).chain(messages.iter().rev()) {
        world.merge(&mut shuffled, message);
        world.seen(&shuffled.ids).assert_is(&shuffled.entry);
    }
    for state in &world.states.clone() {
        world.merge(&mut whole, state);
    }
    for other in [&shuffled, &whole] {
        world.assert_same(&straight, other);
    }
}

macro_rules! laws {
    ($($name:ident: $kinds:expr;)*) => {
        proptest! {
            #![proptest_config(config())]
            $(
                #[test]
                fn $name(
                    (replicas, steps) in steps($kinds),
                    picks in prop::collection::vec(any::<[Index; 3]>(), 12),
                    order in prop::collection::vec(any::<Index>(), 0..40),
                ) {
                    let mut world = World::run(replicas, &steps);
                    assert_all_laws(&mut world, &picks);
                    assert_routes_agree(world, &order);
                }
            )*
        }
    };
}

laws! {
    counters: &[Kind::String];
    multi_value_registers: &[Kind::Values];
    sets: &[Kind::Set];
    sorted_sets: &[Kind::SortedSet];
    maps: &[Kind::Map];
    mixed_types: ALL;
}

fn assert_fields_are_well_formed<P: Payload>(fields: &Fields<P>, ordered: Option<usize>) {
    let visible = fields.iter(0).count();
    assert!(fields.len() >= visible, "some may be due");
    assert_eq!((0..fields.places()).filter(|place| fields.at(*place, 0).is_some()).count(), visible);
    assert!(ordered.is_none_or(|ordered| ordered == fields.len()));
    for (_, field) in fields.iter(0) {
        assert!(field.puts().iter().all(|put| fields.seen().contains(put.stamp.dot())));
        assert!(field.counter().is_none_or(|counter| counter.total().float.is_finite()));
    }
}

/// Uses an entry decoded from untrusted bytes as a node would.
fn exercise(mut entry: Entry, beside: &Entry) {
    assert_comes_back(&entry);
    match entry.contents().map(Contents::data) {
        Some(Data::Counter(counter)) => assert!(counter.total().float.is_finite()),
        Some(Data::Values(fields) | Data::Map(fields)) => assert_fields_are_well_formed(fields, None),
        Some(Data::Set(fields)) => assert_fields_are_well_formed(fields, None),
        Some(Data::SortedSet(fields)) => {
            let scores: Vec<f64> = fields.index().iter().map(|(score, _)| score).collect();
            assert!(scores.is_sorted());
            assert_fields_are_well_formed(fields, Some(scores.len()));
        }
        None => {}
    }
    let mut other = beside.clone();
    for _ in 0..2 {
        other.join(&entry);
        entry.join(beside);
        entry.purge(u64::MAX);
        entry.live_value(0);
        entry.settle();
        entry.expire(u64::MAX);
        assert_comes_back(&entry);
        assert_comes_back(&other);
    }
    assert!(entry.heap_bytes() < 1 << 20);
}

proptest! {
    #![proptest_config(config())]

    /// `World` compares each state with the oracle, which knows whether an expired entry held a value.
    #[test]
    fn histories_obey_the_same_laws_when_transmitted((replicas, steps) in steps(&[Kind::String, Kind::Map])) {
        World::run_with(replicas, &steps, |entry| *entry = transmitted(entry));
    }

    /// Corrupts one byte of a serialized state at a time.
    #[test]
    fn damaged_bytes_are_refused_or_make_a_well_formed_entry(
        (replicas, steps) in steps(ALL),
        damages in prop::collection::vec((any::<[Index; 3]>(), prop_oneof![0..4_u8, 250..=255_u8, any::<u8>()]), 1..60),
    ) {
        let world = World::run(replicas, &steps);
        let all: Vec<&State> = world.states.iter().chain(&world.messages).collect();
        if all.is_empty() {
            return Ok(());
        }
        for ([state, beside, place], byte) in damages {
            let mut bytes = bincode::serde::encode_to_vec(&state.get(&all).entry, standard()).expect("to memory");
            let place = place.index(bytes.len());
            bytes[place] = byte;
            let limited = standard().with_limit::<{ 1 << 16 }>();
            if let Ok((entry, _)) = bincode::serde::decode_from_slice::<Entry, _>(&bytes, limited) {
                exercise(entry, &beside.get(&all).entry);
            }
        }
    }
}

const PUTS: &[&str] =
    &["concurrent puts replaced", "elements with concurrent puts", "elements put and counted"];
const TYPES: &[&str] = &["types changed", "conflicts between types"];
const ENDS: &[&str] = &["elements purged"];
const LIFTED: &[&str] = &["ends of emptied collections lifted"];
const LOSSES: &[&str] = &["conflicts of elements"];
const SHARES: &[&str] = &["shares dropped by their writer", "shares swept"];

/// Checks that the generated histories exercise each kind of event, as the other tests would otherwise prove
/// nothing.
fn assert_eventful(kinds: &'static [Kind], more: &[&[&str]]) {
    let always = [
        "stray deltas",
        "joined deltas",
        "evictions",
        "amnesias",
        "flushes of something",
        "contents replaced",
        "expired contents",
        "epochs after an expiry",
        "contributions to hidden or nothing",
        "conflicts between epochs",
        "hidden contents shown again",
        "rival ends",
        "contributions that outlived their epoch",
        "values replaced by contributions",
    ];
    let mut runner = TestRunner::deterministic();
    let mut happened = Happened::new();
    let rare = |happened: &Happened| {
        let expected = always.iter().chain(more.iter().copied().flatten());
        // Histories of counters alone need not produce the delta events, and a counter replaces no value.
        let needs_collection = |what: &str| what.ends_with("deltas") || what.starts_with("values replaced");
        let mut expected = expected.filter(|what| kinds != [Kind::String] || !needs_collection(what));
        expected.find(|what| happened.get(*what).copied().unwrap_or_default() < 5).copied()
    };
    let mut histories = 0..2048;
    while rare(&happened).is_some() && histories.next().is_some() {
        let (replicas, steps) =
            steps(kinds).new_tree(&mut runner).expect("the strategy has no filter").current();
        for (what, times) in World::run(replicas, &steps).happened {
            *happened.entry(what).or_default() += times;
        }
    }
    assert_eq!(rare(&happened), None, "{kinds:?}: hardly ever");
}

#[test]
fn histories_of_counters_are_eventful() {
    assert_eventful(&[Kind::String], &[LIFTED]);
}

#[test]
fn histories_of_registers_are_eventful() {
    assert_eventful(&[Kind::Values], &[PUTS, LIFTED]);
}

#[test]
fn histories_of_sets_are_eventful() {
    assert_eventful(&[Kind::Set], &[PUTS]);
}

#[test]
fn histories_of_sorted_sets_are_eventful() {
    assert_eventful(&[Kind::SortedSet], &[PUTS, LOSSES, SHARES]);
}

#[test]
fn histories_of_maps_are_eventful() {
    assert_eventful(&[Kind::Map], &[PUTS, ENDS, LOSSES, SHARES]);
}

#[test]
fn histories_of_mixed_types_are_eventful() {
    assert_eventful(ALL, &[ENDS, LOSSES, TYPES]);
}
