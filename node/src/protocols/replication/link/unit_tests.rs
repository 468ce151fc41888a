//! Tests that a peer merges a unit whole or not at all.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use rumour_crdt::{ActorId, Hlc, Stamp};
use tokio::time::{Instant, timeout};

use super::frame::next_frame;
use super::testing::Wire;
use super::tests::versions;
use crate::base::execution_lock::{Buffering, WriteBuffers};
use crate::engine::testing::{engine_at, engines};
use crate::replica::Replica;
use crate::replica::outbox::{OutboundChange, Priority};
use crate::replica::store::LogWait;

/// Values that fit into a log frame, and that need a batch.
const SIZES: [usize; 2] = [10, 300_000];

/// Collects the first byte of each attachment that `replica` receives. Call it before creating an engine of that
/// replica, whose services would take the attachments.
fn attachments_at(replica: &Replica) -> Arc<Mutex<Vec<u8>>> {
    let received = Arc::<Mutex<Vec<u8>>>::default();
    let collected = received.clone();
    replica.on_attachment(Box::new(move |_, attachment| collected.lock().push(attachment[0])));
    received
}

#[test]
fn peer_never_shows_a_part_of_a_unit() {
    let large = |byte| vec![byte; 300_000];
    for breaks in [false, true] {
        let [a, b] = engines();
        let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
        // This record is read when it is sent, and then shows the last unit.
        here.set_plain("a", large(0));
        for round in 1..4 {
            a.as_unit(|| ["a", "b", "a", "c"].iter().for_each(|key| here.set_plain(key, large(round))));
        }
        if breaks {
            wire = Wire::connect(&a, &b);
        }
        while wire.step().is_some() {
            let shown = [b"a", b"b", b"c"].map(|key| there.get(key).map(|value| value[0]));
            assert_eq!(shown, [shown[0]; 3]);
        }
        assert_eq!(versions(&a), versions(&b));
    }
}

#[test]
fn unit_holds_large_values_as_they_were() {
    let [a, b] = engines();
    let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
    for round in 0..2 {
        a.as_unit(|| ["a", "b"].iter().for_each(|key| here.set_plain(key, vec![round; 300_000])));
    }
    for round in 0..2 {
        wire.step();
        assert_eq!([b"a", b"b"].map(|key| there.get(key).map(|value| value[0])), [Some(round); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn frame_that_has_read_a_key_waits_for_a_running_unit() {
    let [a, b] = engines();
    let (here, queue) = (a.engine(), a.fanout.queue(&b.node));
    let link = queue.outbox.lock().connected(b.incarnation);
    a.fanout.enqueue(b"a", &OutboundChange::Whole, Priority::Normal, None);
    let mut frame = pin!(next_frame(&a, &queue, link, ActorId::new(b.incarnation)));
    a.as_unit(|| {
        here.set_plain("a", "half");
        assert!((&mut frame).now_or_never().is_none());
        here.set_plain("b", "half");
    });
    assert_eq!(frame.await.expect("it waits").batch.keys(), ["a", "a", "b"]);
}

#[test]
fn backlog_of_large_values_does_not_split_a_unit() {
    let [a, b] = engines();
    let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
    let large = vec![0; 6 << 20];
    for key in ["a", "1", "2", "3", "4"] {
        here.set_plain(key, &large);
    }
    a.as_unit(|| ["a", "b"].iter().for_each(|key| here.set_plain(key, &large)));
    wire.step();
    assert!(there.exists(b"a") && there.exists(b"b"));
}

#[tokio::test(start_paused = true)]
async fn frame_waits_for_a_long_unit_only_if_that_has_changed_its_keys() {
    for (read, waits) in [("a", true), ("other", false)] {
        let [a, b] = engines();
        let (here, queue) = (a.engine(), a.fanout.queue(&b.node));
        let link = queue.outbox.lock().connected(b.incarnation);
        here.set_plain(read, vec![0; 20_000]);
        a.set_buffering(Buffering::Unit);
        here.set_plain("a", "half");
        let frame =
            timeout(Duration::from_secs(1), next_frame(&a, &queue, link, ActorId::new(b.incarnation))).await;
        a.set_buffering(Buffering::Off);
        assert_eq!(frame.is_err(), waits);
    }
}

#[test]
fn unit_whose_delta_lacks_its_key_is_merged_only_with_the_whole_key() {
    for bytes in SIZES {
        let [a, b] = engines();
        let (received, here, there) = (attachments_at(&b), a.engine(), b.engine());
        here.add_members("set", 0..2);
        let mut wire = Wire::connect(&a, &b);
        a.foreign_copies().finish_repair(&b.node);
        a.as_unit(|| {
            here.set_plain("value", vec![0; bytes]);
            here.add_members("set", 2..3);
            a.attach(&[0], &[7]);
        });
        while wire.step().is_some() {
            assert_eq!(there.member_count("set"), there.exists(b"value").then_some(3));
        }
        assert_eq!(versions(&a), versions(&b));
        assert_eq!(*received.lock(), [7]);
    }
}

#[test]
fn attachment_arrives_with_the_last_change_of_its_unit() {
    for bytes in SIZES {
        let [a, b] = engines();
        let (here, received) = (a.engine(), attachments_at(&b));
        here.add_members("set", 0..2);
        let mut wire = Wire::connect(&a, &b);
        let attached = |number: u8, write: &dyn Fn()| {
            a.as_unit(|| {
                write();
                a.attach(&[0, 1], &[number]);
            });
        };
        attached(1, &|| here.set_plain("value", vec![0; bytes]));
        assert_eq!(a.fanout.queued_for(&b.node), 1);
        wire.carry();
        assert_eq!(*received.lock(), [1]);
        // The peer has missed earlier writes, so it asks for the whole key instead of rejecting the frame.
        attached(2, &|| here.add_members("set", 2..3));
        wire.step();
        assert_eq!(*received.lock(), [1]);
        wire.carry();
        assert_eq!(*received.lock(), [1, 2]);
        assert_eq!(versions(&a), versions(&b));
    }
}

#[tokio::test(start_paused = true)]
async fn refused_unit_is_refused_and_retried_whole() {
    for bytes in SIZES {
        let (a, b) = (engine_at(1, 1_000_000), engine_at(2, 999_600));
        let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
        a.as_unit(|| {
            here.set_plain("early", vec![0; bytes]);
            a.clock.observe(Hlc::from_parts(1_000_400, 0)).expect("it is within the skew");
            here.set_plain("late", "v");
        });
        wire.carry();
        assert!(there.is_empty());
        a.fanout.enqueue(b"early", &OutboundChange::Whole, Priority::Normal, None);
        wire.carry();
        assert!(there.is_empty(), "the key that is written again takes the others along");
        a.fanout.requeue_refused(Instant::now() + Duration::from_secs(60));
        assert_eq!(a.fanout.queued_for(&b.node), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn flush_inside_a_unit_reaches_peers_only_with_that_unit() {
    let [a, b] = engines();
    let (here, there, mut wire) = (a.engine(), b.engine(), Wire::connect(&a, &b));
    here.set_plain("old", vec![0; 300_000]);
    wire.carry();
    a.as_unit(|| ["a", "b"].iter().for_each(|key| here.set_plain(key, vec![0; 300_000])));
    let before = a.logged_until();
    a.as_unit(|| {
        here.flush().expect("it serves");
        assert_eq!(a.logged_until(), before, "frames wait for the rest of the unit");
        here.set_plain("new", "v");
    });
    assert_eq!(a.shared_flush(), Stamp::ZERO);
    wire.step();
    assert_eq!([b"old", b"new"].map(|key| there.exists(key)), [false, true]);
    assert_eq!(a.shared_flush(), a.store.flushed());
    a.as_unit(|| here.flush()).expect("it serves");
    assert_eq!(a.shared_flush(), a.store.flushed(), "there is nothing to wait for");
}

#[tokio::test(start_paused = true)]
async fn keys_of_a_unit_are_handed_out_once_a_peer_has_it() {
    let [a, b, c] = engines();
    let (here, mut to_b, _to_c) = (a.engine(), Wire::connect(&a, &b), Wire::connect(&a, &c));
    here.set_plain("single", "v");
    assert!(a.track_units(&b.node).await.is_none());
    a.as_unit(|| ["a", "b"].iter().for_each(|key| here.set_plain(key, "v")));
    let may_read = |key: &[u8]| a.await_units_of(&[key], &c.node).now_or_never().is_some();
    assert!(!may_read(b"a") && may_read(b"other"));
    let tracker = a.track_units(&b.node).await.expect("it lacks the unit");
    to_b.carry();
    assert!(may_read(b"a") && tracker.is_held_by(b.incarnation));
    assert!(a.track_units(&b.node).await.is_none() && a.track_units(&c.node).await.is_some());
}

#[test]
fn cut_is_repeated_if_a_read_has_overtaken_the_first_unit() {
    let [writer, peer] = engines();
    let _wire = Wire::connect(&writer, &peer);
    let engine = writer.engine();
    let actor = writer.store.actor();
    engine.set_plain("merged", "value");
    let merged = writer.clock.latest();
    let mut wait = LogWait::default();
    assert!(!wait.awaits(actor, merged, merged, false));

    engine.set_plain("plain", "value");
    assert!(!wait.awaits(actor, writer.clock.latest(), merged, false));
    assert!(!wait.lacks_unit(actor, writer.units.latest.lock().any), "plain writes may overtake");

    writer.as_unit(|| {
        engine.set_plain("left", "value");
        engine.set_plain("right", "value");
    });
    let relayed = writer.clock.latest();
    assert!(!wait.awaits(actor, relayed, merged, false), "no frame has shown a unit");
    assert!(wait.is_overtaken(actor));
    assert!(wait.lacks_unit(actor, writer.units.latest.lock().any));

    assert!(wait.awaits(actor, relayed, merged, false));
    assert!(!wait.awaits(actor, relayed, relayed, false));
    assert!(!wait.is_overtaken(actor));
}
