use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Amount, Hlc, WriteRecord};

use super::*;
use crate::engine::SetExpiry;
use crate::engine::testing::engine_at;
use crate::replica::Replica;
use crate::replica::store::{Applied, Delivery, EntrySender};

const NOW_MS: u64 = 1_000_000;
const KEYS: [(&[u8], Kind); 5] = [
    (b"counter", Kind::String),
    (b"map", Kind::Map),
    (b"set", Kind::Set),
    (b"sorted", Kind::SortedSet),
    (b"large", Kind::Set),
];

/// Makes the change that `choice` selects, and returns its result as text.
fn change(editor: &mut Editor<'_, '_>, kind: Kind, choice: u8) -> String {
    let name = [choice % 5];
    match (kind, choice / 5 % 4) {
        (Kind::String, 0) => format!("{:?}", editor.add_float(0.5)),
        (Kind::String, _) => format!("{:?}", editor.add(choice.into())),
        (_, 0) => format!("{:?}", editor.remove(&name)),
        (Kind::Set, _) => format!("{:?}", editor.put(&name, PayloadRef::Member)),
        (_, 1) => format!("{:?}", (editor.increment(&name, Amount::Integer(2)), editor.score(&name))),
        (Kind::SortedSet, _) => format!("{:?}", editor.put(&name, PayloadRef::Score(choice.into()))),
        _ => format!("{:?}", editor.put(&name, PayloadRef::Bytes(&[choice]))),
    }
}

fn assert_same(quick: &Replica, slow: &Replica) {
    assert_eq!(quick.export(), slow.export());
    assert_eq!(quick.store.root_cell(), slow.store.root_cell());
    assert_eq!((quick.store.len(), quick.store.tombstones()), (slow.store.len(), slow.store.tombstones()));
    assert!(quick.store.stale_cells().is_empty());
    for (key, _) in KEYS {
        assert_eq!(quick.store.last_writes(key), slow.store.last_writes(key));
    }
}

#[test]
fn local_writes_in_place_equal_those_of_a_writer() {
    let (quick, slow) = (engine_at(1, NOW_MS).engine(), engine_at(1, NOW_MS).engine());
    let (mut rng, mut edits, mut in_place) = (SmallRng::seed_from_u64(1), 0, 0);
    quick.add_members("large", 0..200);
    slow.add_members("large", 0..200);
    for _ in 0..1_500 {
        let ((key, kind), choice) = (KEYS[rng.random_range(0..KEYS.len())], rng.random::<u8>());
        let at_ms = (choice % 3 > 0).then_some(NOW_MS + 1_000 + u64::from(choice));
        match rng.random_range(0..20) {
            0 if key != b"large" => {
                assert_eq!(quick.delete(key), slow.change(key, |key, _| key.delete()));
            }
            1 if key != b"large" && (kind == Kind::String || choice < 30) => {
                let expiry = at_ms.map_or(SetExpiry::Clear, SetExpiry::At);
                assert_eq!(
                    quick.put(key, b"7", at_ms, || "7".into()),
                    slow.write(key, |key| key.set("7".into(), expiry))
                );
            }
            2 | 3 => assert_eq!(quick.expire_at(key, at_ms), slow.write(key, |key| key.expire_at(at_ms))),
            4..12 if kind == Kind::String => {
                assert_eq!(Ok(quick.add(key, Edit::COUNTER, 100)), slow.write(key, |key| key.add(100)));
            }
            4..12 if kind == Kind::Map => {
                let (field, value) = ([choice % 5], [choice]);
                let expected = slow.write(key, |writer| {
                    writer.expect(kind)?;
                    Editor::Writer { writer, kind }.put(&field, PayloadRef::Bytes(&value))
                });
                assert_eq!(Ok(quick.put_field(key, &field, &value, None)), expected);
            }
            _ => {
                let reply = quick.edit(key, Edit::one(kind, 1), |editor| {
                    (edits, in_place) =
                        (edits + 1, in_place + usize::from(matches!(editor, Editor::Draft { .. })));
                    change(editor, kind, choice)
                });
                let expected = slow.write(key, |writer| {
                    writer.expect(kind).map(|()| change(&mut Editor::Writer { writer, kind }, kind, choice))
                });
                assert_eq!(Ok(reply), expected);
            }
        }
        assert_same(&quick.inner, &slow.inner);
    }
    assert!(in_place * 10 > edits * 9, "{in_place} of {edits}");
}

#[test]
fn local_writes_between_those_of_peers_take_the_shortcut_and_equal_those_of_a_writer() {
    let [quick, slow, peers @ ..] = [1, 1, 2, 3].map(|actor| engine_at(actor, NOW_MS));
    let increment = |map: &mut Editor<'_, '_>, by| {
        map.increment(b"count", Amount::Integer(by))?;
        map.integer(b"count", |_| None).ok_or(CacheError::NotAnInteger)
    };
    let by_draft = Cell::new(0);
    let write_by_shortcut = |engine: &Engine, by| {
        let count = engine.add_to_field(b"map", b"count", by, |map| {
            by_draft.set(by_draft.get() + 1);
            increment(map, by)
        });
        let is_new = engine.put_field(b"map", b"name", b"ada", None);
        (engine.add(b"counter", Edit::COUNTER, by), count.flatten(), is_new)
    };
    let send = |from: &Replica, to: &Replica| {
        let brought = Delivery::ByReplication(EntrySender { actor: from.store.actor(), read: Hlc::MAX });
        from.export().into_iter().for_each(|(key, entry)| _ = to.apply(&key, entry, brought));
    };

    for round in 0..40 {
        // The sums grow in length, so that the records outgrow their allocations.
        let by = (-2_i64).pow(round);
        let peer = &peers[round as usize % 2];
        send(&quick, peer);
        assert!(matches!(write_by_shortcut(&peer.engine(), 1), (Ok(_), Ok(_), Ok(_))));
        send(peer, &quick);
        send(peer, &slow);

        let slow_engine = slow.engine();
        let edit_map = |change: &dyn Fn(&mut Editor<'_, '_>) -> Result<i64, CacheError>| {
            slow_engine
                .write(b"map", |writer| change(&mut Editor::Writer { writer, kind: Kind::Map }))
                .flatten()
        };
        let count = edit_map(&|map| increment(map, by));
        let is_new = edit_map(&|map| map.put(b"name", PayloadRef::Bytes(b"ada")).map(i64::from));
        let total = slow_engine.write(b"counter", |key| key.add(by)).flatten();
        assert_eq!(write_by_shortcut(&quick.engine(), by), (total, count, is_new.map(|added| added == 1)));
        assert_same(&quick, &slow);
        assert_eq!(quick.store.memory_use().used_bytes, slow.store.memory_use().used_bytes);
    }
    assert_eq!(by_draft.get(), 3, "only the first increment of each writer takes a draft");
}

#[test]
fn overwritten_values_equal_those_of_a_writer() {
    let [quick, slow, peer] = [1, 1, 2].map(|actor| engine_at(actor, NOW_MS));
    let mut rng = SmallRng::seed_from_u64(3);
    for round in 0..1_000 {
        // New keys keep appearing, because a key that a peer has written never has one writer again.
        let key = format!("key:{}", round / 20).into_bytes();
        let value =
            Bytes::from(vec![rng.random(); [0, 1, 100, 100, 101, 2_048, 2_049][rng.random_range(0..7)]]);
        let at_ms = [None, None, Some(2 * NOW_MS), Some(3 * NOW_MS), Some(1 << 48)][rng.random_range(0..5)];
        let set = |at: &Engine| {
            at.write(&key, |key| key.set(value.clone(), at_ms.map_or(SetExpiry::Clear, SetExpiry::At)))
        };
        if rng.random_ratio(1, 20) {
            set(&peer.engine()).expect("it serves");
            let entry = peer.store.copy(&key, NOW_MS, Bytes::copy_from_slice).expect("it was written");
            let brought = Delivery::ByReplication(EntrySender { actor: peer.store.actor(), read: Hlc::MAX });
            assert_eq!(quick.apply(&key, entry.clone(), brought), slow.apply(&key, entry, brought));
        } else {
            assert_eq!(quick.engine().put(&key, &value, at_ms, || value.clone()), set(&slow.engine()));
        }
        assert_same(&quick, &slow);
        assert_eq!(quick.store.memory_use().used_bytes, slow.store.memory_use().used_bytes);
    }
}

#[test]
fn edit_that_names_an_element_twice_takes_a_writer() {
    let engine = engine_at(1, NOW_MS).engine();
    for (names, is_in_place) in [([b"a", b"b", b"c"], true), ([b"a", b"b", b"a"], false)] {
        let edit = Edit::of(Kind::Set, names.into_iter().map(|name| (&name[..], 0)));
        assert_eq!(
            engine.edit(b"set", edit, |editor| matches!(editor, Editor::Draft { .. })),
            Ok(is_in_place)
        );
    }
}

#[test]
fn long_field_value_is_shared_with_its_writer_and_readers() {
    let (engine, value) = (engine_at(1, NOW_MS).engine(), Bytes::from(vec![7; 100_000]));
    let edit = Edit::one(Kind::Map, value.len());
    assert_eq!(engine.edit(b"map", edit, |map| map.put_shared(b"field", &value)), Ok(Ok(true)));
    let read = engine.read(b"map", |view| view?.field_text(b"field"));
    assert_eq!(read.map(|read| read.as_ptr()), Some(value.as_ptr()));
}

/// Writes at `writer` through a draft, and returns the record.
fn write(writer: &Replica, (key, kind): (&[u8], Kind), choice: u8) -> Option<Vec<u8>> {
    let (clock, mut out, mut bytes) = (&writer.clock, Vec::new(), None);
    let mut mint = |above| clock.mint(Some(above));
    writer.store.rewrite_by_draft(key, b"7", false, NOW_MS, &mut |draft, value| {
        draft.start_recording();
        match choice {
            0..20 if kind == Kind::String => {
                _ = draft.replace((Some(value), None), writer.store.actor(), &mut mint);
            }
            20..25 if draft.is_visible() => _ = draft.replace((None, None), writer.store.actor(), &mut mint),
            25..45 if draft.is_visible() => draft.set_expiry(Some(2 * NOW_MS), mint(draft.newest())),
            _ if draft.ground(kind, || (Stamp::ZERO, 0)) => {
                change(
                    &mut Editor::Draft { draft, clock, limits: &writer.limits, now_ms: NOW_MS },
                    kind,
                    choice,
                );
            }
            _ => {}
        }
        bytes = draft.record(&mut out).map(|record| record.as_bytes().to_vec());
        true
    })?;
    bytes
}

#[test]
fn records_merged_in_place_equal_their_entries() {
    let [one, two, quick, slow] = [1, 2, 3, 3].map(|actor| engine_at(actor, NOW_MS));
    let (mut rng, mut merges, mut in_place) = (SmallRng::seed_from_u64(2), 0, 0);
    one.engine().add_members("large", 0..200);
    for _ in 0..1_500 {
        let (writer, other) = if rng.random() { (&one, &two) } else { (&two, &one) };
        let (key, kind) = KEYS[rng.random_range(0..KEYS.len())];
        let actor = writer.store.actor();
        let brought = Delivery::ByReplication(EntrySender { actor, read: Hlc::MAX });
        let send_whole = |to: &Replica| {
            let whole = writer.store.copy(key, NOW_MS, Bytes::copy_from_slice);
            whole.into_iter().for_each(|whole| _ = to.apply(key, whole, brought));
        };
        let Some(bytes) = write(writer, (key, kind), rng.random()) else {
            // A draft does not begin another life of an emptied key.
            writer.engine().write(key, |key| key.set("7".into(), SetExpiry::Clear)).expect("it serves");
            writer.engine().delete(key).expect("it serves");
            [other, &quick, &slow].into_iter().for_each(|to| send_whole(to));
            continue;
        };
        let record = WriteRecord::parse(&bytes, actor).expect("own bytes");
        let expected = slow.apply(key, record.to_entry(), brought);
        quick.clock.observe(record.newest().time).expect("the clocks agree");
        let merged = quick.apply_record(key, record, quick.clock.due_ms(), brought);
        (merges, in_place) = (merges + 1, in_place + usize::from(merged.is_some()));
        assert_eq!(
            merged.map(Applied::Merged).or_else(|| quick.apply(key, record.to_entry(), brought)),
            expected
        );
        if expected == Some(Applied::NeedsWhole) {
            [&quick, &slow].into_iter().for_each(|to| send_whole(to));
        }
        // The writers miss some of each other's writes, which makes their next ones concurrent.
        if rng.random_ratio(4, 5) {
            send_whole(other);
        }
        assert_same(&quick, &slow);
    }
    assert_eq!(quick.counters.conflicts.get(), slow.counters.conflicts.get());
    assert!(slow.counters.conflicts.get() > 0);
    assert!(in_place * 10 > merges * 7, "{in_place} of {merges}");
}
