use std::sync::Arc;

use super::testing::{Wire, carry, frame_of};
use super::*;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::engine::testing::{engine_at, engine_with, engine_within, engines, evict};
use crate::protocols::replication::reassembly::Reassembler;
use crate::replica::outbox::{AckTracker, OutboundChange, Priority};
use crate::replica::progress::evidence::{DirectAccess, OwnerView};
use crate::replica::store::{Delivery, ExpiryCursor};

/// The number of members in the large set of the delta tests.
const MEMBERS: u32 = 40_000;
const DELTA_BYTES_MAX: usize = 300;

const KEY: &[u8] = b"a set with a key of some length";

/// Returns two nodes that queue their writes for each other.
fn linked([a, b]: [Arc<Replica>; 2]) -> [Arc<Replica>; 2] {
    a.fanout.queue(&b.node);
    b.fanout.queue(&a.node);
    [a, b]
}

/// Lets `remover` receive and delete the key, and `writer` remove the tombstone without its other members.
fn delete_and_collect(writer: &Replica, remover: &Arc<Replica>) {
    carry(writer, remover);
    assert_eq!(remover.engine().delete(KEY), Ok(true));
    remover.fanout.enqueue_for(&writer.node, &Bytes::from_static(KEY), None);
    carry(remover, writer);
    assert_eq!((writer.remover().remove_dead_without_members(), writer.store.tombstones()), (1, 0));
}

/// Returns a node and a disconnected peer for which it has queued a delta. A third node has deleted the key,
/// and the tombstone has since been removed.
fn waiting_in_vain() -> (Arc<Replica>, Arc<Replica>) {
    let [a, b, absent] = engines();
    a.fanout.queue(&b.node);
    a.engine().add_members(KEY, 0..2);
    a.fanout.queue(&absent.node);
    a.engine().add_members(KEY, 2..3);
    delete_and_collect(&a, &b);
    (a, absent)
}

#[test]
fn delta_of_deleted_key_is_not_sent() {
    let (a, absent) = waiting_in_vain();
    carry(&a, &absent);
    assert_eq!(absent.export(), vec![]);
}

#[test]
fn stale_delta_is_not_joined_with_recreated_key() {
    let (a, absent) = waiting_in_vain();
    a.engine().add_members(KEY, 3..4);
    carry(&a, &absent);
    assert_eq!(absent.engine().member_count(KEY), Some(1));
}

#[test]
fn stale_delta_does_not_replace_remotely_recreated_key() {
    let (a, absent) = waiting_in_vain();
    let other = engine_at(4, 1_000_000);
    other.fanout.queue(&a.node);
    other.engine().add_members(KEY, 3..5);
    carry(&other, &a);
    carry(&a, &absent);
    assert_eq!(absent.engine().member_count(KEY), Some(2));
}

#[test]
fn stale_delta_is_dropped_when_peer_retains_its_base() {
    let [a, b, absent] = engines();
    let (here, away) = (a.engine(), absent.engine());
    a.fanout.queue(&b.node);
    let queue = a.fanout.queue(&absent.node);
    here.add_members(KEY, 0..2);
    assert_eq!(here.delete(KEY), Ok(true));
    carry(&a, &b);
    carry(&a, &absent);
    let link = queue.outbox.lock().connected(absent.incarnation);
    queue.outbox.lock().disconnected(link);
    here.add_members(KEY, 2..3);
    delete_and_collect(&a, &b);
    // The disconnected node writes on top of the first tombstone.
    absent.fanout.queue(&a.node);
    away.add_members(KEY, 3..5);
    carry(&absent, &a);
    carry(&a, &absent);
    assert_eq!(away.member_count(KEY), Some(2));
}

/// Makes `peer` the only other owner that `engine` knows.
fn track(replica: &Replica, peer: &Replica) -> ActorId {
    let actor = ActorId::new(peer.incarnation);
    let owner = OwnerView { actor, is_connected: true };
    replica.progress().owners().confirmations.track(&[owner], Hlc::ZERO);
    actor
}

fn track_with_capacity(replica: &Replica, peer: &Replica) {
    let (actor, capacity) = (track(replica, peer), peer.capacity_for(replica.store.actor()));
    replica.progress().set_capacity(actor, capacity);
}

#[test]
fn delta_of_an_evicted_key_is_not_sent_to_a_peer_whose_limit_is_unknown() {
    let (a, b) = (engine_within(1, 1_000_000, 60_000), engine_within(2, 1_000_000, 60_000));
    let here = a.engine();
    here.add_members(KEY, 0..2);
    track(&a, &b);
    a.fanout.queue(&b.node);
    here.add_members(KEY, 2..3);
    evict(&here, KEY);
    carry(&a, &b);
    assert_eq!(b.engine().member_count(KEY), None);
}

#[test]
fn delta_of_an_evicted_key_still_reaches_a_peer_that_evicts_nothing() {
    let remove = |replica: &Engine| {
        let removed = replica.write(KEY, |key| key.members().map(|mut set| set.remove(b"member-000000000")));
        removed.expect("it serves").expect("a set");
    };
    let count = |replica: &Engine| {
        replica.write(KEY, |key| key.add(2)).expect("it serves").expect("a number");
    };
    let put = |replica: &Engine| replica.set_plain(KEY, "5");
    let members = |replica: &Engine| replica.member_count(KEY).expect("a set") as i64;
    let number = |replica: &Engine| {
        let value = replica.get(KEY).expect("a number");
        std::str::from_utf8(&value).expect("text").parse().expect("a number")
    };
    type Does<'a> = &'a dyn Fn(&Engine);
    type Shows<'a> = &'a dyn Fn(&Engine) -> i64;
    let begin: Does<'_> = &|replica| replica.add_members(KEY, 0..2);
    let cases: [(Does<'_>, Does<'_>, Shows<'_>, i64); 3] = [
        (begin, &|replica| replica.add_members(KEY, 2..3), &members, 3),
        (begin, &remove, &members, 1),
        (&put, &count, &number, 7),
    ];
    for (first, then, shown, expected) in cases {
        let (a, b) = (engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000));
        let here = a.engine();
        track_with_capacity(&a, &b);
        a.fanout.queue(&b.node);
        first(&here);
        carry(&a, &b);
        then(&here);
        evict(&here, KEY);
        carry(&a, &b);
        assert_eq!(shown(&b.engine()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn old_delta_is_not_sent_if_its_key_has_returned_without_it() {
    let [a, b] = linked([engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000)]);
    let here = a.engine();
    a.clock.settle();
    here.add_members(KEY, 0..2);
    carry(&a, &b);
    here.add_members(KEY, 2..3);
    evict(&here, KEY);
    b.export().into_iter().for_each(|(key, entry)| _ = a.apply(&key, entry, Delivery::FromSnapshot));
    tokio::time::advance(2 * FRESH_AGE_MAX).await;
    carry(&a, &b);
    assert_eq!([here.member_count(KEY), b.engine().member_count(KEY)], [Some(2); 2]);
}

#[test]
fn only_a_frame_with_entries_leaves_writes_to_confirm() {
    let [a, b] = linked(engines());
    let received_at = || b.progress().owners().confirmations.received_at(ActorId::new(a.incarnation));
    assert!(carry(&a, &b).1 > 0, "a new link announces itself");
    assert_eq!(received_at(), Hlc::ZERO);
    a.engine().set_plain(KEY, "v");
    carry(&a, &b);
    assert!(received_at() > Hlc::ZERO);
}

/// Returns a node with a set whose first members never reached `b`, and the engine that awaits a delta that is
/// queued for `b`.
fn delta_without_base(b: &Replica) -> (Arc<Replica>, Engine) {
    let a = engine_within(1, 1_000_000, 60_000);
    a.engine().add_members(KEY, 0..2);
    track_with_capacity(&a, b);
    track_with_capacity(b, &a);
    a.fanout.queue(&b.node);
    let writer = a.engine().at(Consistency::Quorum.into());
    writer.add_members(KEY, 2..3);
    assert!(writer.is_unconfirmed());
    (a, writer)
}

#[test]
fn peer_that_lacks_the_base_of_a_delta_gets_the_whole_key() {
    for b in [engine_at(2, 1_000_000), engine_within(2, 1_000_000, 60_000)] {
        let (a, writer) = delta_without_base(&b);
        carry(&a, &b);
        assert!(writer.held_by().contains(&b.incarnation));
        assert_eq!(b.engine().member_count(KEY), Some(3));
    }
}

#[test]
fn delta_whose_base_was_evicted_is_neither_shown_nor_acknowledged() {
    let b = engine_at(2, 1_000_000);
    let (a, writer) = delta_without_base(&b);
    evict(&a.engine(), KEY);
    carry(&a, &b);
    assert!(writer.held_by().is_empty());
    assert_eq!(b.engine().member_count(KEY), None);
}

#[test]
fn delete_whose_tombstone_was_removed_without_the_peer_is_not_acknowledged() {
    for new_members in [0, 1] {
        let [a, b] = linked(engines());
        a.engine().add_members(KEY, 0..2);
        carry(&a, &b);
        assert_eq!(a.engine().delete(KEY), Ok(true));
        let tracker = Arc::<AckTracker>::default();
        a.fanout.enqueue(KEY, &OutboundChange::Whole, Priority::Awaited, Some(&tracker));

        let queue = a.fanout.queue(&b.node);
        let link = queue.outbox.lock().connected(b.incarnation);
        queue.outbox.lock().disconnected(link);
        a.remover().stop_awaiting(ActorId::new(b.incarnation));
        assert_eq!(a.remover().remove_dead_without_members(), 1);
        if new_members > 0 {
            a.engine().add_members(KEY, 2..3);
        }
        carry(&a, &b);
        assert_eq!(b.engine().member_count(KEY), Some(2 + new_members));
        assert!(!tracker.is_held_by(b.incarnation) && a.fanout.lacks_unlogged(&b.node), "{new_members}");
    }
}

#[test]
fn write_evicted_before_sending_is_not_acknowledged() {
    let (a, b) = (engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000));
    let here = a.engine();
    here.set_plain(KEY, "v");
    evict(&here, KEY);
    a.fanout.queue(&b.node);
    let [kept, lost] = [b"kept", KEY].map(|key| {
        let tracker = Arc::<AckTracker>::default();
        a.fanout.enqueue(key, &OutboundChange::Whole, Priority::Awaited, Some(&tracker));
        tracker
    });
    carry(&a, &b);
    assert_eq!([kept, lost].map(|tracker| tracker.is_held_by(b.incarnation)), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn record_sets_the_clock_of_its_frame_until_it_is_too_old() {
    let [a, b] = engines();
    let (here, there, queue) = (a.engine(), b.engine(), a.fanout.queue(&b.node));
    let link = queue.outbox.lock().connected(b.incarnation);
    a.clock.settle();
    for (key, age, is_fresh) in
        [("a", FRESH_AGE_MAX, true), ("b", FRESH_AGE_MAX + Duration::from_millis(1), false)]
    {
        here.set_plain(key, "first");
        let written = a.clock.latest();
        tokio::time::advance(age).await;
        let batch = frame_of(&a, &queue, link, ActorId::new(b.incarnation)).expect("it waits").batch;
        assert_eq!(matches!(batch.items[..], [Item::Logged(_)]), is_fresh);
        assert_eq!(batch.header.clock == written, is_fresh);
    }
    here.set_plain("a", "second");
    queue.outbox.lock().disconnected(link);
    carry(&a, &b);
    assert_eq!([b"a", b"b"].map(|key| there.get(key)), [Some("second".into()), Some("first".into())]);
}

#[test]
fn no_op_write_replicates_key_that_replicas_lack() {
    let [a, b] = engines();
    a.engine().add_members(KEY, 0..2);
    a.fanout.queue(&b.node);
    let here = a.engine().at(Consistency::Quorum.into());
    let keep = || assert_eq!(here.expire_at(KEY, None), Ok(false), "it has no end");
    keep();
    assert!(!here.is_unconfirmed(), "as far as is known all have it");
    here.doubt(KEY);
    keep();
    assert!(here.is_unconfirmed());
    carry(&a, &b);
    assert_eq!(b.engine().member_count(KEY), Some(2));
    assert_eq!(here.held_by().into_iter().collect::<Vec<_>>(), [b.incarnation]);
}

/// A queued value must not be sent in its pre-encoded form to a peer that has since written a newer value and
/// evicted it.
#[test]
fn overwritten_value_does_not_return_after_eviction() {
    let [a, b] = linked([engine_within(1, 1_000_000, 60_000), engine_within(2, 1_000_100, 60_000)]);
    let (here, there) = (a.engine(), b.engine());
    track(&b, &a);
    here.set_plain(b"k", "first");
    carry(&a, &b);
    here.set_plain(b"k", "second");
    there.set_plain(b"k", "third");
    carry(&b, &a);
    evict(&there, b"k");
    carry(&a, &b);
    assert_eq!((here.get(b"k"), there.get(b"k")), (Some("third".into()), Some("third".into())));
}

/// The field expires on a node that has not yet received the removal of its expiry.
#[test]
fn persisted_field_survives_concurrent_expiry() {
    let [a, b] = linked(engines());
    let (here, there) = (a.engine(), b.engine());
    let put = here.write(b"h", |key| {
        key.map().expect("it is nothing").put(b"f", Bytes::from_static(b"v"), Some(1_001_000));
    });
    put.expect("it serves");
    carry(&a, &b);
    let stays = there.write(b"h", |key| key.map().expect("it is a map").expire_at(b"f", None));
    assert_eq!(stays, Ok(true));
    let expire = |agreed_ms| {
        let mut cursor = ExpiryCursor::default();
        while a.store.expire_some(&mut cursor, 100, 1_100_000, agreed_ms) > 0 && !cursor.is_at_start() {}
    };
    expire(1_000_000);
    carry(&b, &a);
    expire(1_100_000);
    let shown = here.read(b"h", |view| view?.map()?.get(b"f", 1_100_000).map(rumour_crdt::Field::text));
    assert_eq!(shown, Some("v".into()));
}

#[test]
fn adding_many_members_sends_only_a_delta() {
    let [a, b] = linked(engines());
    let here = a.engine();
    here.add_members(KEY, 0..MEMBERS);
    carry(&a, &b);
    here.add_members(KEY, MEMBERS..MEMBERS + 1_000);
    let (delta, _) = carry(&a, &b);
    assert!(delta < 50_000, "{delta} bytes for a thousand members");
    assert_eq!(b.engine().member_count(KEY), Some(MEMBERS as usize + 1_000));
}

#[test]
fn adding_one_member_sends_only_a_delta() {
    let [a, b] = linked(engines());
    let (here, there) = (a.engine(), b.engine());
    here.add_members(KEY, 0..MEMBERS);
    let (whole, frames) = carry(&a, &b);
    assert_eq!(frames, whole.div_ceil(256 * 1024), "none is longer than it should be");
    assert!(whole > 400_000, "{whole}");
    there.add_members(KEY, MEMBERS..MEMBERS + 10);
    here.add_members(KEY, MEMBERS + 10..MEMBERS + 11);
    let (delta, _) = carry(&a, &b);
    println!("{MEMBERS} members: {whole} bytes, one more: {delta} bytes");
    assert!(delta < DELTA_BYTES_MAX, "{delta} bytes for one member");
    assert_eq!(here.member_count(KEY), Some(MEMBERS as usize + 1));
    assert_eq!(there.member_count(KEY), Some(MEMBERS as usize + 11));
}

#[test]
fn oversized_entry_is_counted_and_does_not_block_batch() {
    let (a, b) = (engine_with(1, 1_000_000, 100), engine_at(2, 1_000_000));
    let (here, queue) = (a.engine(), a.fanout.queue(&b.node));
    for (key, bytes) in [("small", 10), ("large", 5_000), ("another", 10)] {
        here.set_plain(key, vec![b'v'; bytes]);
    }
    let batch = frame_of(&a, &queue, 0, ActorId::new(b.incarnation)).expect("three keys wait").batch;
    assert_eq!(batch.items.len(), 3);
    let Ok((_, Encoded::Batch(mut cut))) = encode(&a, batch, 1_000) else { panic!("the rest encodes") };
    assert_eq!(a.counters.replication_too_large.get(), 1);
    let mut joiner = Reassembler::default();
    let mut arrived = loop {
        match cut.next(|| a.clock.send_time()).expect("it has an end") {
            Piece::Part(body) => joiner.part(body).expect("there is room"),
            Piece::Last(body) => break joiner.last(body).expect("own bytes"),
        }
    };
    let mut entries = Vec::new();
    arrived.take(3, &mut entries).expect("own bytes");
    let keys: Vec<_> = entries.into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["small", "another"]);
}

fn increment(engine: &Engine, key: &[u8]) {
    engine.write(key, |key| key.add(1)).expect("it serves").expect("a number");
}

pub(super) fn versions(replica: &Replica) -> Vec<(Bytes, u64)> {
    replica.export().into_iter().map(|(key, entry)| (key, entry.version())).collect()
}

#[test]
fn fresh_records_of_every_form_reach_the_peer() {
    let [a, b] = engines();
    let (here, mut wire) = (a.engine(), Wire::connect(&a, &b));
    for round in 0..3 {
        here.set_plain("small", [round as u8; 10]);
        here.set_plain("large", vec![round as u8; 20_000]);
        increment(&here, b"counter");
        here.add_members("set", round..round + 1);
        here.add_members("large set", 1_000 * round..1_000 * (round + 1));
        here.set_plain("deleted", "v");
        assert_eq!(here.delete(b"deleted"), Ok(true));
        assert_eq!(here.expire_at(b"small", Some(2_000_000)), Ok(true));
        wire.carry();
        assert_eq!(versions(&a), versions(&b), "round {round}");
    }
}

#[test]
fn rewritten_large_values_are_sent_once() {
    let [a, b] = engines();
    let mut wire = Wire::connect(&a, &b);
    (0..30).for_each(|round| a.engine().set_plain([round % 2], vec![round; 20_000]));
    let (bytes, _) = wire.carry();
    assert!(bytes < 41_000, "{bytes}");
    assert_eq!(versions(&a), versions(&b));
}

#[test]
fn large_deltas_stay_deltas_whether_or_not_the_link_breaks() {
    for breaks in [false, true] {
        let [a, b] = engines();
        let (here, mut wire) = (a.engine(), Wire::connect(&a, &b));
        here.add_members(KEY, 0..MEMBERS / 4);
        let (whole, _) = wire.carry();
        (10..22).for_each(|part| here.add_members(KEY, 1_000 * part..1_000 * (part + 1)));
        let (deltas, _) = if breaks { carry(&a, &b) } else { wire.carry() };
        assert!(deltas < whole * 3 / 2, "{deltas} bytes for 12,000 members, {whole} for 10,000");
        assert_eq!(versions(&a), versions(&b));
    }
}

#[test]
fn batch_of_commands_is_logged_when_it_releases_the_lock() {
    let (a, b) = (engine_within(1, 1_000_000, 1 << 20), engine_at(2, 1_000_000));
    let (here, mut wire) = (a.engine(), Wire::connect(&a, &b));
    let (lock, before) = (here.execution_lock(), a.logged_until());
    let guard = lock.shared();
    here.set_plain(KEY, "v");
    assert_eq!((a.fanout.queued_for(&b.node), a.logged_until()), (0, before));
    assert!(a.fanout.holds(KEY), "it must be neither evicted nor released");
    drop(guard);
    assert_eq!((a.fanout.queued_for(&b.node), a.logged_until()), (1, a.clock.latest()));
    wire.carry();
    assert!(!a.fanout.holds(KEY));
    assert_eq!(b.engine().get(KEY), Some("v".into()));
}

#[test]
fn frames_state_the_time_of_the_writes_that_they_complete() {
    let [a, b] = linked(engines());
    let (here, writer, mut wire) = (a.engine(), ActorId::new(a.incarnation), Wire::connect(&a, &b));
    let (request, changes) = b.remover().delivery_request(writer, true).expect("it waits");
    let report = a.remover().delivery_report(&b.node, ActorId::new(b.incarnation), request.clone());
    b.remover().handle_delivery_report(writer, request, changes, report, b.clock.send_time());
    let merged = || b.remover().merged_through(writer, slot_of(KEY));
    here.set_plain(KEY, "v");
    let written = a.clock.latest();
    assert!(merged() < written);
    wire.carry();
    assert_eq!(merged(), written);
    (0..20).for_each(|key| here.set_plain([key], "overflows"));
    wire.carry();
    assert_eq!(merged(), written);
}
