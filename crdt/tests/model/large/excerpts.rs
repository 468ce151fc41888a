//! Checks that an excerpt lets a replica rebuild another's entry.

use rumour_crdt::{Amount, Data, Entry, Fields, Hlc, Kind, Minter, Position, Reconstruction, Score, Stamp};

use super::{NOW_MS, minter, origin, over_the_wire};

const KINDS: [Kind; 4] = [Kind::Set, Kind::SortedSet, Kind::Map, Kind::Values];

/// Adds an element, and with `removes` also removes one that [`filled`] added.
fn write(entry: &mut Entry, minter: &mut Minter, removes: bool) {
    let origin = origin(minter, NOW_MS);
    let name = Position::tail(origin.stamp);
    let (name, contents) = (name.as_ref(), entry.contents_mut().expect("it was grounded"));
    match contents.data_mut(origin.stamp) {
        Data::Set(set) => set.put(name, (), None, origin, &mut Fields::delta()),
        Data::SortedSet(set) if removes => set.add(name, Amount::Float(1.0), origin, &mut Fields::delta()),
        Data::SortedSet(set) => set.put(name, Score(1.0), None, origin, &mut Fields::delta()),
        Data::Map(map) | Data::Values(map) => map.put(name, "v".into(), None, origin, &mut Fields::delta()),
        Data::Counter(_) => unreachable!("it is a collection"),
    }
    if removes {
        let seq = origin.stamp.seq;
        let name = Position::tail(Stamp { time: Hlc::from_parts(NOW_MS, seq as u16), ..Stamp::ZERO });
        let name = name.as_ref();
        assert!(match contents.data_mut(origin.stamp) {
            Data::Set(set) => set.remove(name, &mut Fields::delta()),
            Data::SortedSet(set) => set.remove(name, &mut Fields::delta()),
            Data::Map(map) | Data::Values(map) => map.remove(name, &mut Fields::delta()),
            Data::Counter(_) => false,
        });
    }
}

/// Returns a collection that actor 0 has filled.
fn filled(kind: Kind, len: usize) -> Entry {
    let (mut entry, mut minter) = (Entry::grounded(None, kind, Stamp::ZERO), minter(0));
    (0..len).for_each(|_| write(&mut entry, &mut minter, false));
    entry
}

#[test]
fn excerpt_rebuilds_the_entry_including_its_removals() {
    for kind in KINDS {
        let mut ours = filled(kind, 2_000);
        let (mut theirs, mut minter) = (over_the_wire(&ours), minter(1));
        (0..3).for_each(|_| write(&mut theirs, &mut minter, true));
        write(&mut ours, &mut super::minter(2), false);
        let excerpt = over_the_wire(&theirs.excerpt(&ours.range_fingerprints()).expect("few ranges differ"));
        assert!(excerpt.entry().contents().is_some_and(|contents| contents.data().len() < 200));
        let rebuilt = ours.completed(&excerpt).expect("it answers these fingerprints");
        assert!(rebuilt == theirs && rebuilt.version() == theirs.version(), "{kind}");

        assert!(filled(kind, 1_900).completed(&excerpt).is_none(), "a state that lacks elements");
        assert!(filled(kind, 2_100).completed(&excerpt).is_none(), "a state with other elements");
        let other = KINDS.into_iter().find(|other| *other != kind).expect("there are several");
        assert!(filled(other, 2_000).completed(&excerpt).is_none(), "another type");
    }
}

/// The limit of a key, and the sizes of messages, depend on the payload size.
#[test]
fn payload_size_does_not_depend_on_chunks() {
    for kind in [Kind::Set, Kind::SortedSet, Kind::Map] {
        let [empty, small, large] = [0, 50, 5_000].map(|len| filled(kind, len).payload_bytes());
        assert_eq!((large - empty) / 5_000, (small - empty) / 50, "{kind}");
        assert!(filled(kind, 5_000).heap_bytes() < large * 3 / 4, "{kind}");
    }
}

#[test]
fn excerpt_is_refused_where_it_would_not_help() {
    let (small, large) = (filled(Kind::Set, 128), filled(Kind::Set, 1_000));
    assert!(small.range_fingerprints().is_empty() && small.excerpt(&large.range_fingerprints()).is_none());
    assert!([0, 1, 63, 64, 1_025].into_iter().all(|count| large.excerpt(&vec![0; count]).is_none()));
    let mut delta = large.clone();
    delta.unsettle();
    assert!(delta.range_fingerprints().is_empty() && delta.excerpt(&large.range_fingerprints()).is_none());
}

/// Rebuilds `theirs`, which `change` modifies before each answer. Returns the bytes of all messages.
fn reconstruct(ours: &Entry, theirs: &mut Entry, limit: usize, mut change: impl FnMut(&mut Entry)) -> usize {
    let mut copy = Reconstruction::new(ours.clone());
    let mut bytes = 0;
    loop {
        change(theirs);
        let sketch = copy.sketch();
        let difference = theirs.difference(over_the_wire(&sketch), limit).expect("it has an answer");
        let sent = bincode::serde::encode_to_vec((&sketch, &difference), bincode::config::standard());
        bytes += sent.expect("to memory").len();
        if copy.apply(over_the_wire(&difference)).expect("it makes progress") {
            assert!(copy.into_entry() == *theirs);
            return bytes;
        }
    }
}

#[test]
fn reconstruction_costs_follow_the_difference_while_the_entry_changes() {
    for kind in KINDS {
        let ours = filled(kind, 10_000);
        for (changes, bytes_bound) in [(10, 4_000), (800, 200_000)] {
            let mut theirs = ours.clone();
            let mut minter = minter(1);
            (0..changes).for_each(|_| write(&mut theirs, &mut minter, true));
            let bytes = reconstruct(&ours, &mut theirs, usize::MAX, |entry| write(entry, &mut minter, true));
            assert!(bytes < bytes_bound, "{changes} changes of a {kind} took {bytes} bytes");
        }
    }
}

#[test]
fn difference_takes_several_answers_if_it_exceeds_the_limit() {
    for kind in KINDS {
        let ours = filled(kind, 1_000);
        let mut theirs = ours.clone();
        let mut minter = minter(1);
        (0..20).for_each(|_| write(&mut theirs, &mut minter, true));
        let mut answers = 0;
        reconstruct(&ours, &mut theirs, 600, |_| answers += 1);
        assert!(answers > 1, "{kind}");
        assert!(theirs.difference(Reconstruction::new(ours).sketch(), 10).is_none(), "no element fits");
    }
}

#[test]
fn value_is_left_out_only_for_a_replica_that_has_it() {
    let mut minter = minter(1);
    let [old, new] =
        [1, 2].map(|byte| Entry::value(vec![byte; 100_000].into(), None, minter.mint(NOW_MS, None), None));
    assert!(reconstruct(&new, &mut new.clone(), usize::MAX, |_| {}) < 200);
    assert!(new.difference(Reconstruction::new(old).sketch(), usize::MAX).is_none());
}
