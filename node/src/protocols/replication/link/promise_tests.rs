//! Tests of what a frame promises to its receiver while writes are open, dropped or late.

use std::time::Duration;

use rumour_crdt::ActorId;

use super::testing::Wire;
use crate::cluster::slot::slot_of;
use crate::engine::testing::engines;
use crate::replica::Replica;

const KEY: &[u8] = b"key";

/// Connects two nodes that have exchanged a report, so that `to` relies on the times in the frames of `from`.
fn reported<'a>(from: &'a Replica, to: &'a Replica) -> Wire<'a> {
    to.fanout.queue(&from.node);
    let (writer, wire) = (ActorId::new(from.incarnation), Wire::connect(from, to));
    let (request, changes) = to.remover().delivery_request(writer, true).expect("it waits");
    let report = from.remover().delivery_report(&to.node, ActorId::new(to.incarnation), request.clone());
    to.remover().handle_delivery_report(writer, request, changes, report, to.clock.send_time());
    wire
}

#[test]
fn time_does_not_pass_a_write_that_another_thread_has_buffered() {
    let [a, b] = engines();
    let (here, mut wire) = (a.engine(), reported(&a, &b));
    let merged = || b.remover().merged_through(ActorId::new(a.incarnation), slot_of(KEY));
    let lock = here.execution_lock();
    let guard = lock.shared();
    here.set_plain(KEY, "buffered");
    let written = a.clock.latest();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            a.engine().set_plain("later", "v");
            wire.carry();
        });
    });
    assert_eq!([KEY, b"later"].map(|key| b.engine().exists(key)), [false, true]);
    assert!(merged() < written);
    drop(guard);
    wire.carry();
    assert!(b.engine().exists(KEY) && merged() > written);
}

#[test]
fn time_does_not_pass_a_write_that_is_built_on_a_copy() {
    let [a, b] = engines();
    let (here, mut wire) = (a.engine(), reported(&a, &b));
    let merged = || b.remover().merged_through(ActorId::new(a.incarnation), slot_of(KEY));
    let (_, built) = here.build(KEY, |key| key.add(1)).expect("it serves");
    let written = a.clock.latest();
    here.set_plain("later", "v");
    wire.carry();
    assert!(merged() < written);
    assert!(here.commit_built(KEY, built));
    wire.carry();
    assert!(b.engine().exists(KEY) && merged() > written);
}

#[test]
fn unit_overflows_whole_or_not_at_all() {
    let [a, b] = engines();
    let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
    // With an odd size, some unit meets the limit of keys in its middle.
    let units = Vec::from_iter((0..20).map(|unit| [0, 1, 2, 3, 4, 5, 6].map(|key| [unit, key])));
    for keys in &units {
        a.as_unit(|| keys.iter().for_each(|key| here.set_plain(key, "v")));
    }
    wire.carry();
    assert!(a.fanout.overflowed(&b.node));
    for keys in &units {
        let shown = keys.map(|key| there.exists(&key));
        assert_eq!(shown, [shown[0]; 7]);
    }
}

#[tokio::test(start_paused = true)]
async fn stale_records_are_delivered_without_a_repair() {
    let [a, b] = engines();
    let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
    a.clock.settle();
    a.foreign_copies().finish_repair(&b.node);
    here.set_plain(KEY, "v");
    (0..3).for_each(|member| here.add_members("set", member..member + 1));
    tokio::time::advance(Duration::from_secs(3_600)).await;
    wire.carry();
    assert!(there.exists(KEY) && there.member_count("set") == Some(3));
    assert!(a.fanout.is_all_queued(&b.node));
}
