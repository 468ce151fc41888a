use std::sync::mpsc;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Minter};

use crate::engine::testing::engine_at;
use crate::replica::store::tests::store;
use crate::replica::store::{ExpiryCursor, Store};

const HOUR_MS: u64 = 3_600_000;

fn put(store: &Store, minter: &mut Minter, key: &str, ends_ms: u64) {
    store.modify(key.as_bytes(), 1000, |state, _| {
        let stamp = minter.mint(1000, state.as_ref().map(Entry::newest));
        *state = Some(Entry::value("v".into(), Some(ends_ms), stamp, state.as_ref()));
    });
}

/// Runs one pass of expiry, and returns the number of records that it examined.
fn pass(store: &Store, now_ms: u64, agreed_ms: u64) -> usize {
    let (mut cursor, mut looked) = (ExpiryCursor::default(), 0);
    loop {
        looked += store.expire_some(&mut cursor, 100, now_ms, agreed_ms);
        if cursor.is_at_start() {
            return looked;
        }
    }
}

#[test]
fn only_slots_with_due_keys_are_read() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    (0..20_000).for_each(|number| put(&store, &mut minter, &format!("long{number}"), HOUR_MS));
    assert_eq!(pass(&store, 2000, 2000), 0);
    (0..50).for_each(|number| put(&store, &mut minter, &format!("short{number}"), 3000 + number));
    for number in 0..50 {
        let looked = pass(&store, 3000 + number, 2000);
        assert!(looked < 20, "{looked}");
        assert_eq!(store.expiry_use(0).expired, number + 1);
    }
    assert_eq!((pass(&store, HOUR_MS - 1, 2000), store.stale_cells()), (0, vec![]));
    pass(&store, HOUR_MS, 2000);
    assert_eq!(store.len(), 0);
}

#[test]
fn expiry_that_changes_in_place_is_followed() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    for (key, before_ms, after_ms) in [("shortened", HOUR_MS, 2000), ("renewed", 2000, HOUR_MS)] {
        put(&store, &mut minter, key, before_ms);
        let changed = store.rewrite_by_draft(key.as_bytes(), b"w", true, 1000, &mut |draft, value| {
            draft.replace((Some(value), Some(after_ms)), store.actor(), &mut |old| {
                minter.mint(1000, Some(old))
            })
        });
        assert!(changed.is_some());
    }
    pass(&store, 2000, 2000);
    assert_eq!((store.len(), pass(&store, 2001, 2001)), (1, 0));
}

#[test]
fn records_that_move_while_their_slot_is_read_still_expire() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    (0..200).for_each(|number| put(&store, &mut minter, &format!("{{tag}}{number}"), 2000 + number));
    let mut cursor = ExpiryCursor::default();
    // The table shrinks between two steps, and so ends before the cursor.
    let mut looked = 0;
    while looked < 100 {
        looked += store.expire_some(&mut cursor, 3, 2000, 2000);
    }
    for number in 1..180 {
        store.modify(format!("{{tag}}{number}").as_bytes(), 1000, |state, _| *state = None);
    }
    while !cursor.is_at_start() {
        store.expire_some(&mut cursor, 3, 2000, 2000);
    }
    assert_eq!(store.stale_cells(), Vec::<u16>::new());
    pass(&store, 3000, 3000);
    assert_eq!(store.len(), 0);
}

#[test]
fn expired_fields_are_reported_once_and_not_read_again_until_owners_agree() {
    let replica = engine_at(1, 1_000_000);
    for (field, ends_ms) in [(b"a", 1_001_000), (b"b", 1_002_000), (b"c", 2 * HOUR_MS)] {
        let put = replica.engine().write(b"hash", |key| {
            key.map().expect("a map").put(field, Bytes::from_static(b"v"), Some(ends_ms));
        });
        put.expect("it serves");
    }
    let (store, (sender, reports)) = (store(), mpsc::channel());
    store.set_value_ended_hook(move |_, _, _| sender.send(()).unwrap());
    let hash = replica.store.copy(b"hash", 1_000_000, Bytes::copy_from_slice);
    store.modify(b"hash", 1_000_000, |state, _| *state = hash);
    let step = |now_ms, agreed_ms| (pass(&store, now_ms, agreed_ms), reports.try_iter().count());
    let steps = [1_000_999, 1_001_000, 1_001_999, 1_002_000, HOUR_MS].map(|now_ms| step(now_ms, 1_000_000));
    assert_eq!(steps, [(0, 0), (1, 1), (0, 0), (1, 1), (0, 0)]);
    assert_eq!([step(HOUR_MS, 1_004_000), step(HOUR_MS, HOUR_MS)], [(2, 0), (0, 0)]);
    assert_eq!(store.peek(b"hash", 0, |entry| entry.map().map(|fields| fields.count(0))), Some(Some(1)));
}

#[test]
fn many_expired_fields_are_removed_in_short_steps_of_one_pass() {
    let replica = engine_at(1, 1_000_000);
    let put = replica.engine().write(b"hash", |key| {
        let mut map = key.map().expect("a map");
        map.put(b"kept", Bytes::new(), None);
        for number in 0..1_200_u32 {
            map.put(&number.to_be_bytes(), Bytes::new(), Some(1_001_000));
        }
    });
    put.expect("it serves");

    let store = &replica.store;
    let mut cursor = ExpiryCursor::default();
    for left in [701, 201, 1] {
        store.expire_some(&mut cursor, 100, HOUR_MS, HOUR_MS);
        assert_eq!(
            store.peek(b"hash", 0, |entry| entry.map().map(|fields| fields.count(0))),
            Some(Some(left))
        );
        assert!(left == 1 || !cursor.is_at_start());
    }
    assert_eq!(store.stale_cells(), Vec::<u16>::new());
}

#[test]
fn write_finds_few_expired_fields_left_and_the_same_state() {
    // A hash without other fields loses all in one step.
    for (last_ends_ms, left) in [(None, 500), (Some(1_001_000), 0)] {
        let replica = engine_at(1, 1_000_000);
        let put = replica.engine().write(b"hash", |key| {
            let mut map = key.map().expect("a map");
            for number in 1..10_000_u32 {
                map.put(&number.to_be_bytes(), Bytes::new(), Some(1_001_000));
            }
            map.put(b"last", Bytes::new(), last_ends_ms);
        });
        put.expect("it serves");
        let mut expected = replica.store.peek(b"hash", 0, Entry::clone).unwrap();
        expected.purge(HOUR_MS);

        let mut found = replica.store.modify(b"hash", HOUR_MS, |state, _| state.clone()).unwrap();
        assert_eq!(found.contents().unwrap().data().len(), left);
        found.purge(HOUR_MS);
        assert_eq!((found.version(), replica.store.stale_cells()), (expected.version(), vec![]));
    }
}

#[test]
fn slot_that_takes_several_steps_is_read_once() {
    let store = store();
    let mut minter = Minter::new(ActorId::new(1));
    for number in 0..1_000 {
        put(&store, &mut minter, &format!("{{tag}}{number}"), if number < 500 { 2000 } else { HOUR_MS });
    }
    assert_eq!([pass(&store, 2000, 2000), pass(&store, 2001, 2001)], [1_000, 0]);
    assert_eq!((store.len(), store.stale_cells()), (500, vec![]));
}
