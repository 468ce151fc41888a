use std::time::Duration;

use rumour_crdt::{ActorId, Contents, Data, Entry, Fields, Hlc, Kind, Origin, Stamp};

use super::*;

impl Outbox {
    fn write(&mut self, key: impl AsRef<[u8]>) -> Pushed {
        self.enqueue(key.as_ref(), &Change::Whole, Priority::Normal)
    }

    fn write_awaited(&mut self, key: impl AsRef<[u8]>) -> Pushed {
        self.enqueue(key.as_ref(), &Change::Whole, Priority::Awaited)
    }
}

/// Returns an outbox with room for `limit` keys, to which `keys` were written.
fn holding(limit: usize, keys: &[&str]) -> Outbox {
    let mut outbox = Outbox::new(limit);
    keys.iter().for_each(|key| _ = outbox.write(key));
    outbox
}

fn deliver(outbox: &mut Outbox) {
    let (batch, _) = drain(outbox);
    acknowledged(outbox, 0, batch);
}

fn acknowledged(outbox: &mut Outbox, link: u64, batch: u64) -> Option<Vec<(Bytes, Change)>> {
    outbox.acknowledge(link, batch).map(|acknowledged| acknowledged.keys)
}

fn key(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

fn whole(name: &'static str) -> (Bytes, Change) {
    (key(name), Change::Whole)
}

fn drain(outbox: &mut Outbox) -> (u64, Vec<Bytes>) {
    let (batch, keys) = outbox.next_batch(outbox.link, 10).expect("something waits");
    (batch, keys.into_iter().map(|(key, _)| key).collect())
}

#[test]
fn repeated_writes_coalesce_unless_key_is_in_flight() {
    let mut outbox = Outbox::new(10);
    assert_eq!(outbox.write("a"), Pushed::Queued);
    assert_eq!(outbox.write("a"), Pushed::Waiting);
    let (first, keys) = drain(&mut outbox);
    assert_eq!(keys, [key("a")]);
    assert_eq!(outbox.write("a"), Pushed::Queued, "the copy in flight is already old");
    assert_eq!(acknowledged(&mut outbox, 0, first), Some(vec![whole("a")]));
    assert_eq!(outbox.len(), 1);
}

#[test]
fn key_is_not_in_transit_to_lagging_peer() {
    let mut outbox = Outbox::new(10_000);
    outbox.connected(1);
    (0..1_000).for_each(|number| _ = outbox.write(format!("{number}")));
    assert!(outbox.is_in_transit(b"7", 1_000));
    assert!(!outbox.is_in_transit(b"7", 999));
}

#[test]
fn key_that_a_client_awaits_is_in_transit_behind_any_backlog() {
    let (mut outbox, tracker) = (Outbox::new(10_000), Arc::<AckTracker>::default());
    outbox.connected(1);
    (0..1_000).for_each(|number| _ = outbox.write_awaited(format!("{number}")));
    outbox.await_ack(b"7", &tracker);
    assert!(outbox.is_in_transit(b"7", 10) && !outbox.is_in_transit(b"8", 10));
    drop(tracker);
    assert!(!outbox.is_in_transit(b"7", 10), "the client has stopped waiting");
}

#[test]
fn key_counts_as_queued_until_acknowledged() {
    let mut outbox = holding(1, &["a"]);
    assert!(outbox.is_queued(b"a") && !outbox.is_queued(b"b"));
    let (batch, _) = drain(&mut outbox);
    assert!(outbox.is_queued(b"a") && !outbox.is_queued(b"b"), "it may get lost on its way");
    assert!(acknowledged(&mut outbox, 0, batch).is_some());
    assert!(!outbox.is_queued(b"a"));
    outbox.refuse(key("a"), Instant::now());
    assert!(outbox.is_queued(b"a"), "the peer lacks what it refused");
    assert_eq!(outbox.write("b"), Pushed::Overflowed);
    assert!(outbox.is_queued(b"b"), "what was left to sync may be any key");
}

#[test]
fn deltas_are_joined_when_queued_or_requeued() {
    let delta = |seq: u64| {
        let stamp = Stamp { time: Hlc::from_parts(seq, 0), actor: ActorId::new(1), seq };
        let mut delta = Contents::delta(Kind::Set);
        if let Data::Set(fields) = delta.data_mut(stamp) {
            let origin = Origin { stamp, unbroken_since: 0 };
            fields.put(&seq.to_le_bytes(), (), None, origin, &mut Fields::delta());
        }
        let entry = Entry::grounded(None, Kind::Set, Stamp::ZERO);
        Change::contributed(entry.with_contents(delta), 0)
    };
    let members = |change: &Change| match change {
        Change::Delta(delta) => delta.entry.members().map(Fields::len),
        _ => None,
    };
    let waiting = |outbox: &mut Outbox| outbox.waiting.get_mut(b"a").and_then(|change| members(change));
    let mut outbox = Outbox::new(10);
    outbox.enqueue(&key("a"), &delta(1), Priority::Normal);
    outbox.enqueue(&key("a"), &delta(2), Priority::Normal);
    let (_, sent) = outbox.next_batch(0, 10).expect("it waits");
    assert_eq!(members(&sent[0].1), Some(2));
    outbox.enqueue(&key("a"), &delta(3), Priority::Normal);
    outbox.disconnected(0);
    assert_eq!(waiting(&mut outbox), Some(3));
    assert_eq!(outbox.len(), 1);
    outbox.write("a");
    assert_eq!(waiting(&mut outbox), None, "a replaced key is sent whole");
    deliver(&mut outbox);
    assert_eq!(outbox.bytes, 0);
    outbox.bytes = BYTES_LIMIT - 10;
    assert_eq!(outbox.enqueue(&key("a"), &delta(4), Priority::Normal), Pushed::Queued, "its key fits");
    assert_eq!((outbox.waiting.get_mut(b"a").cloned(), outbox.bytes), (Some(Change::Whole), BYTES_LIMIT - 9));
}

#[test]
fn value_stays_pre_encoded_until_rewrite_or_disconnect() {
    let mut outbox = Outbox::new(10);
    let enqueue_value = |outbox: &mut Outbox, key: &[u8]| {
        if outbox.write(key) == Pushed::Queued {
            outbox.encode_last(Written::Value(Hlc::from_parts(7, 0)), b"encoded");
        }
    };
    let written = |(_, sent): (u64, Vec<(Bytes, Change)>)| {
        sent.iter().map(|(_, change)| matches!(change, Change::WrittenValue(_))).collect::<Vec<_>>()
    };
    enqueue_value(&mut outbox, b"before");
    let link = outbox.connected(1);
    for key in [b"once", b"more", b"more"] {
        enqueue_value(&mut outbox, key);
    }
    assert_eq!(written(outbox.next_batch(link, 10).expect("they wait")), [false, true, false]);
    enqueue_value(&mut outbox, b"late");
    outbox.disconnected(link);
    let link = outbox.connected(1);
    let again = outbox.next_batch(link, 10).expect("they wait again");
    let number = again.0;
    assert_eq!(written(again), [false; 4], "by now they may hold something else");
    acknowledged(&mut outbox, link, number);
    assert_eq!((outbox.len(), outbox.bytes), (0, 0));
}

#[test]
fn batch_is_delayed_until_full_or_awaited() {
    let (mut outbox, tracker) = (Outbox::new(BATCH_KEYS_LIMIT), Arc::<AckTracker>::default());
    for keys in [1_u8, 4] {
        (0..keys).for_each(|key| _ = outbox.write([key]));
        assert!(!outbox.gathers(), "few are written");
        deliver(&mut outbox);
    }
    assert!(!outbox.gathers(), "there are none");
    outbox.write(b"a");
    assert!(outbox.gathers());
    outbox.write(b"b");
    assert!(!outbox.wakes(Pushed::Queued), "the link looks again by itself");
    outbox.await_ack(b"b", &tracker);
    assert!(outbox.wakes(Pushed::Waiting) && !outbox.gathers() && !outbox.wakes(Pushed::Waiting));
    outbox.write(b"c");
    outbox.write(b"d");
    deliver(&mut outbox);
    for key in 0..BATCH_KEYS_LIMIT {
        assert!(key == 0 || outbox.gathers());
        outbox.write(key.to_le_bytes());
    }
    assert!(outbox.wakes(Pushed::Queued) && !outbox.gathers());
}

#[test]
fn a_broken_link_loses_nothing_and_keeps_the_order() {
    let mut outbox = holding(10, &["a", "b", "c"]);
    outbox.next_batch(0, 1).expect("a");
    outbox.next_batch(0, 1).expect("b");
    outbox.write("a");
    outbox.disconnected(0);
    assert_eq!(drain(&mut outbox).1, [key("b"), key("c"), key("a")]);
    assert_eq!(outbox.in_flight(), 1);
}

#[test]
fn keys_removed_from_batch_start_the_next_batch() {
    let mut outbox = holding(10, &["a", "b", "c", "d"]);
    let (batch, keys) = outbox.next_batch(0, 1).expect("a");
    assert_eq!(keys, [whole("a")]);
    assert!(outbox.holds(b"a"));
    assert_eq!(outbox.add_to_batch(0, batch, 2), [whole("b"), whole("c")]);
    assert!(outbox.holds(b"c"));
    outbox.take_from_batch(0, batch, 1);
    assert_eq!(acknowledged(&mut outbox, 0, batch), Some(vec![whole("a"), whole("b")]));
    let (next, keys) = drain(&mut outbox);
    assert_eq!(keys, [key("c"), key("d")]);
    outbox.connected(1);
    assert!(outbox.add_to_batch(0, next, 1).is_empty(), "another link has taken over");
    assert_eq!((outbox.len(), outbox.bytes), (2, 2));
}

#[test]
fn waiter_is_notified_by_batch_carrying_its_write() {
    let (mut outbox, trackers) = (Outbox::new(10), [(); 3].map(|()| Arc::<AckTracker>::default()));
    let write = |outbox: &mut Outbox, tracker| {
        outbox.write(b"a");
        outbox.await_ack(b"a", tracker);
    };
    write(&mut outbox, &trackers[0]);
    let (first, _) = outbox.next_batch(0, 1).expect("a");
    write(&mut outbox, &trackers[1]);
    assert_eq!(outbox.add_to_batch(0, first, 1), [whole("a")], "once more, as it is now");
    write(&mut outbox, &trackers[2]);
    assert_eq!(outbox.add_to_batch(0, first, 1), [whole("a")]);
    outbox.take_from_batch(0, first, 1);
    let (second, _) = outbox.next_batch(0, 1).expect("a");
    let mut told = |batch| {
        let told = outbox.acknowledge(0, batch).expect("it is the oldest").trackers;
        let is_told =
            |tracker: &Arc<AckTracker>| told.iter().any(|(_, told)| told.as_ptr() == Arc::as_ptr(tracker));
        trackers.each_ref().map(is_told)
    };
    let (by_first, by_second) = (told(first), told(second));
    assert!(!by_first[2], "what it holds of the key is older");
    assert!((0..3).all(|tracker| by_first[tracker] || by_second[tracker]));
}

#[test]
fn await_all_covers_keys_reordered_by_requeue() {
    let (mut outbox, tracker) = (Outbox::new(10), Arc::<AckTracker>::default());
    outbox.begin_repair();
    outbox.finish_repair();
    for name in ["a", "b", "c"] {
        outbox.enqueue(name.as_bytes(), &Change::Whole, Priority::Normal);
    }
    assert_eq!(outbox.await_all(&tracker), Behind::Awaited);
    let (first, _) = outbox.next_batch(0, 3).expect("all");
    outbox.write(b"b");
    // After this call, "c" is queued before "b".
    outbox.take_from_batch(0, first, 2);
    let (second, _) = outbox.next_batch(0, 1).expect("c");
    let (third, _) = outbox.next_batch(0, 1).expect("b");
    let told =
        [first, second, third].map(|batch| outbox.acknowledge(0, batch).expect("in order").trackers.len());
    assert_eq!(told, [0, 0, 1]);
}

#[test]
fn new_keys_overflow_at_the_key_limit() {
    let mut outbox = holding(2, &["a", "b"]);
    assert_eq!(outbox.write("c"), Pushed::Overflowed);
    assert_eq!(outbox.write("a"), Pushed::Waiting);
    assert_eq!(outbox.len(), 2);
    assert!(outbox.overflowed());
}

#[test]
fn overflow_persists_until_a_sync_session_succeeds() {
    let mut outbox = holding(1, &["a", "left to sync"]);
    let (batch, _) = drain(&mut outbox);
    assert!(!outbox.has_drained(), "a batch is under way");
    acknowledged(&mut outbox, 0, batch);
    assert!(outbox.has_drained(), "only sync brings the rest");
    outbox.begin_repair();
    assert!(!outbox.has_drained(), "a session has begun");
    assert!(outbox.is_queued(b"left to sync") && outbox.overflowed(), "the session may bring it last");
    outbox.begin_repair();
    assert!(outbox.is_queued(b"left to sync"), "the one before broke off");
    outbox.write("a");
    outbox.write("left to the next");
    outbox.finish_repair();
    assert!(outbox.overflowed(), "it came after the session began");
    outbox.begin_repair();
    outbox.finish_repair();
    assert!(!outbox.overflowed());
}

#[test]
fn acknowledgements_out_of_order_are_refused() {
    let mut outbox = holding(10, &["a", "b"]);
    let first = outbox.next_batch(0, 1).expect("a").0;
    let second = outbox.next_batch(0, 1).expect("b").0;
    assert_eq!(acknowledged(&mut outbox, 0, second), None);
    assert_eq!(acknowledged(&mut outbox, 0, first), Some(vec![whole("a")]));
    assert_eq!(acknowledged(&mut outbox, 0, second), Some(vec![whole("b")]));
}

#[test]
fn is_sent_whole_holds_only_while_in_flight() {
    let mut outbox = Outbox::new(10);
    assert_eq!(outbox.write_awaited("a"), Pushed::Queued);
    assert!(!outbox.is_sent_whole(&key("a")));
    let (batch, _) = drain(&mut outbox);
    assert!(outbox.is_sent_whole(&key("a")) && !outbox.is_sent_whole(&key("b")));
    acknowledged(&mut outbox, 0, batch);
    assert!(!outbox.is_sent_whole(&key("a")));
}

#[test]
fn full_queue_has_bounded_room_for_sync_handovers() {
    let mut outbox = Outbox::new(1);
    assert_eq!(outbox.write("written"), Pushed::Queued);
    for n in 0..HANDED_KEYS_LIMIT {
        assert_eq!(outbox.write_awaited(format!("large {n}")), Pushed::Queued);
    }
    assert!(!outbox.overflowed());
    assert_eq!(outbox.write_awaited("one more"), Pushed::Overflowed);
    assert_eq!(outbox.write("another"), Pushed::Overflowed);
}

#[test]
fn full_queue_has_room_for_awaited_changes() {
    let mut outbox = Outbox::new(1);
    assert_eq!(outbox.write("a"), Pushed::Queued);
    assert_eq!(outbox.write_awaited("b"), Pushed::Queued);
    assert!(!outbox.overflowed());
    assert_eq!(outbox.write("c"), Pushed::Overflowed);
}

#[test]
fn announce_sends_a_batch_without_keys() {
    let mut outbox = Outbox::new(10);
    assert_eq!(outbox.next_batch(0, 10), None);
    outbox.announce();
    assert!(outbox.next_batch(0, 10).is_some());
    assert_eq!(outbox.next_batch(0, 10), None);
}

#[test]
fn replaced_link_has_no_effect() {
    let mut outbox = holding(10, &["a"]);
    let old = outbox.connected(1);
    let first = outbox.next_batch(old, 10).expect("a").0;
    let new = outbox.connected(1);
    assert_eq!(outbox.next_batch(old, 10), None);
    let again = outbox.next_batch(new, 10).expect("a once more").0;
    assert_eq!(acknowledged(&mut outbox, old, first), None);
    outbox.disconnected(old);
    assert_eq!(acknowledged(&mut outbox, new, again), Some(vec![whole("a")]), "it is still in flight");
    assert_eq!(outbox.len(), 0);
}

#[test]
fn key_bytes_are_bounded_and_released() {
    let mut outbox = Outbox::new(usize::MAX);
    let long = |n: u8| Bytes::from(vec![n; BYTES_LIMIT / 4]);
    for n in 0..4 {
        assert_eq!(outbox.write(long(n)), Pushed::Queued);
    }
    assert_eq!(outbox.write("a"), Pushed::Overflowed);
    let link = outbox.connected(1);
    outbox.next_batch(link, 2).expect("two");
    outbox.disconnected(link);
    let link = outbox.connected(1);
    while let Some((batch, _)) = outbox.next_batch(link, 1) {
        acknowledged(&mut outbox, link, batch);
    }
    assert_eq!((outbox.len(), outbox.bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn refused_key_stays_queued_until_retry_is_acknowledged() {
    let (mut outbox, now) = (Outbox::new(2), Instant::now());
    let again = now + Duration::from_secs(5);
    outbox.write("a");
    let (batch, _) = drain(&mut outbox);
    for (refused, _) in acknowledged(&mut outbox, 0, batch).expect("in flight") {
        outbox.refuse(refused.clone(), again);
        outbox.refuse(refused, again);
    }
    assert_eq!((outbox.len(), outbox.bytes), (1, 1));
    assert!(!outbox.requeue_refused(now));
    assert_eq!(outbox.next_batch(0, 10), None);
    assert!(outbox.requeue_refused(again));
    let (batch, keys) = drain(&mut outbox);
    assert_eq!(keys, [key("a")]);
    acknowledged(&mut outbox, 0, batch);
    assert_eq!((outbox.len(), outbox.bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_refused_key_that_is_written_again_is_sent_at_once() {
    let mut outbox = Outbox::new(1);
    outbox.refuse(key("a"), Instant::now() + Duration::from_secs(5));
    assert_eq!(outbox.write("a"), Pushed::Queued);
    assert_eq!((outbox.len(), outbox.bytes), (1, 1));
    outbox.refuse(key("b"), Instant::now());
    assert!(outbox.overflowed(), "past the bound refused keys are left to sync, too");
    assert_eq!(outbox.len(), 1);
}
