use std::ops::Range;

use super::commands::{IN_PLACE_ENTRIES_LIMIT, IN_PLACE_NAME_BYTES_LIMIT};
use super::*;
use crate::engine::Engine;
use crate::engine::testing::engines;
use crate::protocols::replication::testing::Wire;
use crate::replica::consumer_groups::{ConsumerId, WriterPosition};

const KEY: &[u8] = b"jobs";

fn ids(numbers: Range<u64>) -> Vec<StreamId> {
    // All IDs have the same encoded size.
    numbers.map(|number| StreamId { ms: (1 << 20) + number, seq: 0 }).collect()
}

fn write(engine: &Engine, change: impl FnOnce(&mut Writer<'_>) -> Result<(), CacheError>) {
    engine.write(KEY, change).expect("it serves").expect("the change is valid");
}

fn change(engine: &Engine, change: impl FnOnce(&mut GroupWriter<'_, '_>) -> Result<(), CacheError>) {
    write(engine, |key| key.change_group(b"g", change).map(|found| found.expect("the group exists")));
}

fn create(engine: &Engine) {
    write(engine, |key| {
        key.stream()?.set_metadata(bytes::Bytes::new())?;
        key.create_group(b"g", Cursor::default(), |_| Ok(()))
    });
}

/// Adds entries, delivers them and trims them, so that they are only pending.
fn deliver(engine: &Engine, ids: &[StreamId]) {
    write(engine, |key| ids.iter().try_for_each(|id| key.stream()?.add(*id, b"job")));
    change(engine, |writer| {
        let stream = writer.group().stream;
        let due =
            Vec::from_iter(writer.cursor.undelivered(stream).map(|entry| WriterPosition::of(stream, entry)));
        for position in due {
            writer.cursor.advance(position);
            let consumer = ConsumerId::of(b"ada");
            writer.deliver(Pending { id: position.id, consumer, delivered_ms: 1, deliveries: 1 })?;
        }
        Ok(())
    });
    write(engine, |key| key.stream()?.remove(|stream| stream.iter().collect()).map(drop));
}

fn acknowledge(engine: &Engine, ids: &[StreamId]) {
    change(engine, |writer| writer.drop_pending(ids).map(|count| assert_eq!(count, ids.len())));
}

#[test]
fn consumed_and_trimmed_entries_leave_nothing_at_any_replica() {
    let [a, b] = engines();
    let (engine, mut wire) = (a.engine(), Wire::connect(&a, &b));
    create(&engine);
    for first in (0..2_000).step_by(10) {
        deliver(&engine, &ids(first..first + 10));
        acknowledge(&engine, &ids(first..first + 10));
        wire.carry();
    }
    for replica in [&a, &b] {
        replica.engine().read(KEY, |view| {
            let stream = view.and_then(|view| view.stream()).expect("the stream exists");
            let prefix = [Stream::GROUP_PREFIX];
            let sizes = Vec::from_iter(stream.group_elements(&prefix, &prefix).map(|it| it.value.len()));
            assert!(matches!(sizes[..], [0..=64]), "only a small cursor is left, not {sizes:?}");
            assert_eq!((stream.len(), stream.seen().runs()), (0, 1));
        });
    }
}

#[test]
fn replicated_bytes_do_not_depend_on_the_pending_entries() {
    let [few, many] = [10, 5_000].map(|backlog| {
        let [a, b] = engines();
        let (engine, mut wire) = (a.engine(), Wire::connect(&a, &b));
        create(&engine);
        deliver(&engine, &ids(0..backlog));
        wire.carry();
        deliver(&engine, &ids(backlog..backlog + 1));
        acknowledge(&engine, &ids(backlog..backlog + 1));
        let (bytes, _) = wire.carry();
        assert_eq!(a.store.root_cell(), b.store.root_cell());
        bytes
    });
    assert!(many < few + 50, "{few} bytes became {many}");
}

#[test]
fn a_large_acknowledgement_does_not_send_the_other_pending_entries() {
    let [a, b] = engines();
    let (engine, mut wire) = (a.engine(), Wire::connect(&a, &b));
    create(&engine);
    deliver(&engine, &ids(0..5_000));
    wire.carry();
    acknowledge(&engine, &ids(0..600));
    let (bytes, _) = wire.carry();
    assert!(bytes < 600 * 100, "{bytes}");
    assert_eq!(a.store.root_cell(), b.store.root_cell());
}

/// A change in place that has no record would send the whole key.
#[test]
fn the_largest_changes_in_place_have_records() {
    let [a, b] = engines();
    let (engine, mut wire) = (a.engine(), Wire::connect(&a, &b));
    create(&engine);
    deliver(&engine, &ids(0..2_000));
    write(&engine, |key| ids(2_000..2_200).iter().try_for_each(|id| key.stream()?.add(*id, b"job")));
    wire.carry();
    let (id, name) = (ids(2_200..2_201)[0], [b'c'; IN_PLACE_NAME_BYTES_LIMIT]);
    assert_eq!(engine.add_entry_in_place(KEY, &[0; 4_096], &|_, _, _| Some((id, 100))), Some(id));
    let (batch, consumer) = (ids(2_100..2_100 + IN_PLACE_ENTRIES_LIMIT as u64), ConsumerId::of(&name));
    let pending = |id: &StreamId| Pending { id: *id, consumer, delivered_ms: u64::MAX, deliveries: 1 };
    for step in 0..3 {
        let edited = engine.edit_group(KEY, b"g", |writer| {
            assert!(writer.takes(&name, batch.len(), false) && !writer.takes(&name, 1, true));
            writer.put_consumer(Consumer { name: &name, seen_ms: step, active_ms: None })?;
            match step {
                0 => batch.iter().try_for_each(|id| writer.add_pending(pending(id)))?,
                1 => batch.iter().try_for_each(|id| writer.redeliver(consumer, pending(id)))?,
                _ => assert_eq!(writer.drop_pending(&batch)?, batch.len()),
            }
            Ok::<_, CacheError>(Some(()))
        });
        assert_eq!(edited, Ok(Some(())));
    }
    let (bytes, _) = wire.carry();
    assert!(bytes < 4 * rumour_crdt::RECORD_BYTES_LIMIT, "{bytes}");
    assert_eq!(a.store.root_cell(), b.store.root_cell());
}

#[test]
fn delivering_a_pending_entry_again_does_not_look_like_an_acknowledgement() {
    let [a, b] = engines();
    let (id, consumer) = (ids(0..1)[0], ConsumerId::of(b"bob"));
    let (mut forth, mut back) = (Wire::connect(&a, &b), Wire::connect(&b, &a));
    create(&a.engine());
    deliver(&a.engine(), &[id]);
    forth.carry();
    let pending = Pending { id, consumer, delivered_ms: 2, deliveries: 1 };
    change(&b.engine(), |writer| writer.deliver(pending));
    change(&a.engine(), |writer| writer.put_consumer(Consumer { name: b"eve", seen_ms: 2, active_ms: None }));
    back.carry();
    let merged = a.engine().read(KEY, |view| Group::open(view?.stream()?, b"g")?.0.pending_entry(id));
    assert_eq!(merged, Some(pending));
}
