use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::*;
use crate::engine::testing::engines;
use crate::replica::store::EntrySender;
use crate::replica::store::layout::order::PART_RECORDS_MAX;

type Versions = BTreeMap<Bytes, u64>;

fn stored(store: &Store) -> Versions {
    let mut versions = Versions::new();
    store.for_each(|key, entry| _ = versions.insert(Bytes::copy_from_slice(key), entry.version()));
    versions
}

/// Reads a cut to its end, and calls `change` with the number of read keys after each step.
fn read_beside(cut: &mut Cut<'_>, mut change: impl FnMut(usize)) -> Versions {
    let mut versions = Versions::new();
    while let Some(Found::Entries(entries)) = cut.read(0) {
        for (key, entry) in entries {
            assert_eq!(versions.insert(key, entry.version()), None, "a key was read twice");
        }
        change(versions.len());
    }
    versions
}

/// Half of the keys share a slot.
fn key(number: usize) -> String {
    format!("{}{number}", ["{tag}", "key"][number % 2])
}

#[test]
fn cut_shows_no_later_change() {
    let [replica] = engines();
    let engine = replica.engine();
    (0..200).for_each(|number| engine.set_plain(key(number), "old"));
    engine.add_members("large", 0..1_000);
    let expected = stored(&replica.store);

    let mut cut = replica.store.cut(&SlotSet::all());
    let read = read_beside(&mut cut, |step| match step % 5 {
        _ if step == 150 => assert!(engine.flush().is_ok()),
        0 => engine.set_plain(key(step * 7 % 200), "new"),
        1 => _ = engine.delete(key(step * 13 % 200).as_bytes()).unwrap(),
        2 => engine.set_plain(key(200 + step), "created"),
        _ => engine.add_members("large", 1_000..1_002),
    });
    assert_eq!(read, expected);
    assert_eq!(cut.flushed, Stamp::ZERO);
}

#[test]
fn cut_of_a_slot_with_several_parts_loses_no_key() {
    const KEYS: usize = 3 * PART_RECORDS_MAX;
    let tagged = |number: usize| format!("{{tag}}{number}");
    let [replica] = engines();
    let engine = replica.engine();
    let slot = replica.store.position(b"{tag}").slot;
    (100..KEYS).for_each(|number| engine.set_plain(tagged(number), "old"));
    // The snapshot reuses the sorted hashes that this unfinished listing has built.
    assert!(replica.store.slot_versions(slot, 0, 0).next().is_some());
    (0..50).for_each(|number| engine.set_plain(tagged(number), "old"));
    (50..100).for_each(|number| engine.add_members(tagged(number), 0..2));
    let expected = stored(&replica.store);

    let mut cut = replica.store.cut(&SlotSet::all());
    let read = read_beside(&mut cut, |step| match step % 8 {
        // A listing that reaches the end drops the order.
        _ if step == KEYS / 2 => assert!(replica.store.slot_versions(slot, 0, 0).count() > PART_RECORDS_MAX),
        0 => engine.set_plain(tagged(step), "new"),
        1 => _ = engine.delete(tagged(step).as_bytes()).unwrap(),
        _ => engine.set_plain(tagged(KEYS + step), "created"),
    });
    assert_eq!(read, expected);
}

#[test]
fn cut_has_only_its_slots_and_outlives_an_abandoned_cut() {
    let [replica] = engines();
    let engine = replica.engine();
    engine.set_plain("inside", "old");
    let expected = stored(&replica.store);
    engine.set_plain("outside", "old");

    let abandoned = replica.store.cut(&SlotSet::all());
    let mut cut = replica.store.cut(&SlotSet::from_iter([replica.store.position(b"inside").slot]));
    drop(abandoned);
    engine.set_plain("inside", "new");
    engine.set_plain("outside", "new");
    assert_eq!(read_beside(&mut cut, |_| ()), expected);
    drop(cut);
    assert!(replica.store.shards.iter().all(|shard| shard.lock().cut.is_none()));
}

#[test]
fn overflow_is_reported_and_loses_no_key() {
    let [replica] = engines();
    let engine = replica.engine();
    (0..200).for_each(|number| engine.set_plain(key(number), "old"));

    let mut cut = replica.store.cut_within(&SlotSet::all(), 8_000);
    (0..200).for_each(|_| engine.set_plain(key(0), "new"));
    assert!(!cut.has_overflowed(), "a busy key has one original");
    (0..200).for_each(|number| engine.set_plain(key(number), "new"));
    assert!(cut.has_overflowed());
    assert_eq!(read_beside(&mut cut, |_| ()).len(), 200);
}

#[test]
fn write_is_relayed_unless_its_writer_replicates_it() {
    let [here, writer] = engines();
    let stamp = writer.clock.mint(None);
    let entry = Entry::value("value".into(), None, stamp, None);
    let relayed = here.store.watch_relayed_writes();

    let sender = EntrySender { actor: stamp.actor, read: Hlc::MAX };
    here.apply(b"logged", entry.clone(), Delivery::ByReplication(sender));
    assert!(relayed.lock().is_empty());
    here.apply(b"fetched", entry, Delivery::AsHeld);
    assert_eq!(*relayed.lock(), BTreeMap::from([(stamp.actor, stamp.time)]));
}

fn time(seconds: u64) -> Hlc {
    Hlc::from_parts(seconds * 1_000, 0)
}

#[test]
fn slow_log_is_awaited_until_it_stalls() {
    let writer = ActorId::new(1);
    let began = Instant::now();
    let mut wait = LogWait::default();
    for second in 0..200 {
        assert!(wait.awaits(writer, time(500), time(second.min(100)), false));
        assert_eq!(wait.has_stalled(began + Duration::from_secs(second)), second >= 130);
    }
    assert!(!wait.awaits(writer, time(600), time(500), false), "later plain writes are not awaited");
}

#[test]
fn wait_for_units_that_are_always_overtaken_is_bounded() {
    let writer = ActorId::new(1);
    let began = Instant::now();
    let mut wait = LogWait::default();
    for second in 0..40 {
        assert!(wait.awaits(writer, time(second + 2), time(second), second == 0));
        assert_eq!(wait.has_stalled(began + Duration::from_secs(second)), second >= 32);
    }
    assert!(!wait.awaits(writer, time(42), time(42), false));
}

#[test]
fn database_flush_counts_only_in_a_unit_and_until_its_end() {
    let [replica] = engines();
    let engine = replica.engine();
    assert!(engine.flush_database(1).is_ok());
    replica.as_unit(|| engine.set_plain("key", "value"));
    assert_eq!(replica.units.latest.lock().database_flush, Hlc::ZERO);

    let offered = replica.as_unit(|| {
        assert!(engine.flush_database(1).is_ok());
        let offered = replica.clock.send_time();
        engine.set_plain("key", "value");
        offered
    });
    assert!(replica.units.latest.lock().database_flush > offered);
}

#[test]
fn cut_waits_for_a_unit_that_a_later_change_of_another_node_may_hide() {
    let at = |ms| Hlc::from_parts(ms, 0);
    let writer = ActorId::new(2);
    let mut wait = LogWait::default();
    assert!(!wait.awaits_unknown(writer, at(9), at(3)));
    assert!(wait.lacks_unit(writer, at(5)));
    assert!(wait.awaits_unknown(writer, at(9), at(4)));
    assert!(!wait.awaits_unknown(writer, at(9), at(5)), "the writer may be idle since its unit");
    assert!(!wait.lacks_unit(writer, at(5)));
}
