//! Tests which other work waits for a unit, at its writer and at a receiver.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::testing::Wire;
use crate::base::execution_lock::WriteBuffers;
use crate::engine::testing::engines;

const KEY: &[u8] = b"key";
const OTHER: &[u8] = b"other";

#[test]
fn locked_key_holds_up_only_its_writers_until_the_unit_is_logged() {
    let [a, b] = engines();
    let _wire = Wire::connect(&a, &b);
    let engine = a.engine();
    let lock = engine.execution_lock();
    a.store.count_unqueued_changes();
    // The first unit is exclusive.
    drop(lock.for_keys(&[KEY]));
    let (sender, steps) = mpsc::channel();

    thread::scope(|scope| {
        let unit = lock.for_keys(&[KEY]);
        engine.set_plain(KEY, "first");
        scope.spawn(|| {
            let _batch = lock.shared();
            assert!(engine.exists(KEY));
            engine.set_plain(OTHER, "value");
            sender.send(()).unwrap();
            engine.set_plain(KEY, "second");
            sender.send(()).unwrap();
            assert_eq!(a.fanout.queued_for(&b.node), 1, "only the unit is logged");
        });
        steps.recv_timeout(Duration::from_secs(60)).expect("reads and other writes go on");
        assert!(steps.recv_timeout(Duration::from_millis(200)).is_err(), "the second write must wait");
        drop(unit);
    });
    assert_eq!(engine.get(KEY), Some("second".into()));
}

#[test]
fn key_with_an_unlogged_write_needs_the_exclusive_lock() {
    let [a, b] = engines();
    let _wire = Wire::connect(&a, &b);
    let engine = a.engine();
    a.store.count_unqueued_changes();

    let changing = a.store.changing(KEY);
    assert!(a.lock_keys(&[KEY]).is_none());
    drop(changing);

    let batch = engine.borrow_execution_lock().shared();
    engine.set_plain(KEY, "value");
    assert!(a.lock_keys(&[OTHER, KEY]).is_none());
    assert!(a.lock_keys(&[OTHER]).is_some());
    drop(batch);
    assert!(a.lock_keys(&[KEY, OTHER, KEY]).is_some());
}

#[test]
fn slots_are_locked_only_after_uncounted_writes_have_ended_and_for_distinct_notifying_keys() {
    let [replica] = engines();
    let lock = replica.engine().execution_lock();
    let lock_twice = || [(); 2].map(|()| lock.for_keys(&[KEY]).has_slots());
    assert_eq!(lock_twice(), [false, false]);
    replica.store.count_unqueued_changes();
    assert_eq!(lock_twice(), [false, true]);
    replica.signals.set_notifying(true);
    assert!(lock.for_keys(&[KEY, OTHER]).has_slots());
    assert!(!lock.for_keys(&[KEY, OTHER, KEY]).has_slots());
    assert_eq!(lock_twice(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn receiver_pauses_commands_only_for_several_steps() {
    let [a, b] = engines();
    let engine = a.engine();
    let mut wire = Wire::connect(&a, &b);
    a.as_unit(|| {
        engine.set_plain(KEY, "value");
        a.attach(&[0], b"receipt");
    });
    wire.carry();
    assert_eq!(wire.pauses, 0);

    a.as_unit(|| ["a", "b"].iter().for_each(|key| engine.set_plain(key, "value")));
    wire.carry();
    assert_eq!(wire.pauses, 1);

    a.as_unit(|| {
        engine.flush().expect("it serves");
        engine.set_plain(OTHER, "value");
    });
    wire.carry();
    assert_eq!(wire.pauses, 2);
}
