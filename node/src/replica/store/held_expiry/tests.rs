use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::engine::testing::{JUST_SENT, engine_at};
use crate::engine::{Engine, SetExpiry, SetOptions};
use crate::replica::Replica;

const START_MS: u64 = 1_000_000;
const END_MS: u64 = START_MS + 100;

/// Returns a replica in which `value` and the field `hits` of `hash` expire at `END_MS`.
fn with_expiries() -> Arc<Replica> {
    let replica = engine_at(1, START_MS);
    let engine = Engine::offline(replica.clone());
    let options = SetOptions { expiry: SetExpiry::At(END_MS), ..SetOptions::default() };
    engine.set(b"value", "1".into(), options).expect("it serves");
    for (field, end_ms) in [("hits", Some(END_MS)), ("other", None)] {
        let put = engine.write(b"hash", |key| {
            key.map().expect("a map").put(field.as_bytes(), Bytes::from("1"), end_ms);
        });
        put.expect("it serves");
    }
    replica
}

/// Returns whether the value and the field are visible.
fn shown(engine: &Engine) -> [bool; 2] {
    let field = engine.read(b"hash", |view| Some(view?.map()?.get(b"hits", START_MS).is_some()));
    [engine.exists(b"value"), field == Some(true)]
}

/// Checks that `disturb` drops nothing while time stands still. Returns what is visible afterwards.
fn shown_after(disturb: impl FnOnce(&Replica) + Send) -> [bool; 2] {
    let replica = with_expiries();
    let mut engine = Engine::offline(replica.clone());
    std::thread::scope(|scope| {
        let script = |engine: &mut Engine| {
            Engine::at_standstill(engine, |it| it, |_| ());
            scope.spawn(|| disturb(&replica));
            // A pause that is too short can only hide a failure.
            std::thread::sleep(Duration::from_millis(50));
            assert_eq!(shown(engine), [true, true]);
        };
        Engine::at_standstill(&mut engine, |it| it, script);
    });
    shown(&engine)
}

#[test]
fn later_reads_drop_nothing() {
    let shown = shown_after(|Replica { store, .. }| {
        assert_eq!(store.look(b"value", || END_MS, |_, _| ()), None);
        assert_eq!(store.peek(b"value", END_MS, |entry| entry.kind(END_MS)), Some(None));
        assert_eq!(store.scanner().keys_in_slot(crate::cluster::slot::slot_of(b"value"), 1, END_MS), [""; 0]);
    });
    assert!(shown[1]);
}

#[test]
fn later_writes_wait() {
    assert_eq!(shown_after(|replica| replica.store.modify(b"value", END_MS, |_, _| ())), [false, true]);
    let purge = |entry: &mut Option<Entry>, _| _ = entry.as_mut().map(|entry| entry.purge(END_MS));
    assert_eq!(shown_after(|replica| replica.store.modify(b"hash", END_MS, purge)), [true, false]);
}

#[test]
fn reports_of_removed_keys_wait() {
    shown_after(|Replica { store, .. }| {
        let version = store.version(b"value").expect("an entry");
        assert!(store.remove_reported_dead(b"value", version, START_MS));
    });
}

#[test]
fn entries_from_a_peer_whose_clock_is_ahead_wait() {
    let echo = |key: &'static [u8], change: fn(&Engine)| {
        shown_after(move |replica| {
            let peer = engine_at(2, END_MS + 1);
            let copy = |from: &Replica| from.store.peek(key, 0, Entry::clone).expect("an entry");
            peer.apply(key, copy(replica), JUST_SENT);
            change(&Engine::offline(peer.clone()));
            replica.apply(key, copy(&peer), JUST_SENT).expect("it is within the allowed skew");
        })
    };
    assert_eq!(echo(b"value", |peer| _ = peer.exists(b"value")), [false, true]);
    assert_eq!(echo(b"hash", |peer| _ = peer.version(b"hash")), [true, false]);
}
