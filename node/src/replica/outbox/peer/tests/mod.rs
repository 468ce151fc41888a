mod backlog;

use std::collections::BTreeSet;

use super::*;
use crate::cluster::configuration::ConfigProgress;
use crate::cluster::slot::slot_of;
use crate::replica::outbox::log::FULL_RECORDS;
use crate::replica::outbox::record::DELTA;
use crate::replica::progress::Mark;

const WINDOW: SendWindow = SendWindow { frames: 2, full_frames: 8, may_gather: true, rtt: Duration::ZERO };
const PEER: u64 = 1;
const WRITTEN: Hlc = Hlc::from_bits(100);

/// A frame's end, and its keys. Those that are logged by key are in capitals.
type Sent = (u64, Vec<String>);

impl Outbox {
    fn write_as(
        &mut self,
        key: impl AsRef<[u8]>,
        flags: u8,
        priority: Priority,
        follows: bool,
    ) -> Option<u64> {
        let mut bytes = Vec::new();
        LogRecord { tag: PayloadForm::Write as u8 | flags, key: key.as_ref(), payload: &[0; 100] }
            .put(&mut bytes);
        self.push(Pending { bytes: &bytes, time: WRITTEN, shared: None }, priority, follows)
    }

    fn write(&mut self, key: impl AsRef<[u8]>) -> bool {
        self.write_as(key, 0, Priority::Normal, false).is_some()
    }

    fn write_delta(&mut self, key: &str) -> bool {
        self.write_as(key, DELTA, Priority::Normal, false).is_some()
    }

    fn write_awaited(&mut self, key: &str) -> Arc<AckTracker> {
        let (tracker, slot) = (Arc::<AckTracker>::default(), slot_of(key.as_bytes()));
        tracker.add(slot);
        let offset = self.write_as(key, 0, Priority::Awaited, false).expect("there is room");
        self.await_change(offset, slot, key.as_bytes(), &tracker);
        tracker
    }

    fn await_everything(&mut self) -> Arc<AckTracker> {
        let tracker = Arc::<AckTracker>::default();
        tracker.add(AckTracker::EVERYTHING);
        assert_eq!(self.await_queued(&tracker), Behind::Awaited);
        tracker
    }

    /// Sends a frame of at most `limit` records.
    fn send_some(&mut self, limit: usize) -> Sent {
        let taken = self.begin_frame(self.link).expect("something waits").taken;
        let mut keys = Vec::new();
        for (offset, record) in taken.iter().flat_map(|taken| taken.segment.records()) {
            if keys.len() == limit {
                self.cut_frame(self.link, offset);
                break;
            }
            let key = String::from_utf8_lossy(record.key);
            keys.push(if record.form() == PayloadForm::Key { key.to_uppercase() } else { key.into_owned() });
        }
        (self.finish_frame(self.link).expect("it was begun").end, keys)
    }

    fn send(&mut self) -> Sent {
        self.send_some(usize::MAX)
    }

    fn answer_with(&mut self, link: u64, end: u64, is_complete: bool, wanted: &[&'static str]) -> bool {
        let wanted = wanted.iter().map(|key| Bytes::from(*key)).collect();
        let progress = ConfigProgress::default();
        let answer = FrameAnswer {
            end,
            is_complete,
            refused: &[],
            wanted: &wanted,
            overtaken: &BTreeSet::new(),
            progress,
        };
        let Some(frame) = self.acknowledge(link, &answer) else { return false };
        frame.waiters.into_iter().for_each(|waiter| waiter.notify(PEER, progress));
        true
    }

    fn answer(&mut self, end: u64) -> bool {
        self.answer_with(self.link, end, true, &[])
    }

    fn deliver(&mut self) -> Vec<String> {
        let (end, keys) = self.send();
        assert!(self.answer(end));
        keys
    }
}

/// Returns a connected outbox with room for `limit` keys, to which `keys` were written.
fn holding(limit: usize, keys: &[&str]) -> Outbox {
    let mut outbox = Outbox::new(limit);
    outbox.connected(PEER);
    outbox.deliver();
    keys.iter().for_each(|key| _ = outbox.write(key));
    outbox
}

#[test]
fn record_by_key_serves_later_writes_until_it_is_in_flight() {
    let mut outbox = holding(10, &[]);
    assert_eq!(outbox.push_key(b"a", Priority::Normal), outbox.push_key(b"a", Priority::Normal));
    assert!(!outbox.is_sent_whole(b"a"));
    let (first, keys) = outbox.send();
    assert_eq!(keys, ["A"]);
    assert!(outbox.is_sent_whole(b"a") && !outbox.is_sent_whole(b"b"));
    assert_eq!(outbox.push_key(b"a", Priority::Normal), Some(first), "the copy in flight is already old");
    outbox.answer(first);
    assert_eq!(outbox.deliver(), ["A"]);
    assert!(outbox.is_empty() && !outbox.is_sent_whole(b"a"));
}

#[test]
fn disconnected_peer_keeps_only_deltas_and_one_record_for_each_whole_key() {
    let mut outbox = holding(10, &["early"]);
    outbox.disconnected(outbox.link);
    assert!(outbox.write("a") && outbox.write("a") && outbox.write_delta("a") && outbox.write_delta("b"));
    let link = outbox.connected(PEER);
    outbox.write("late");
    let taken = [(); 3].map(|()| outbox.begin_frame(link).and_then(|start| start.taken).expect("they wait"));
    assert_eq!(taken.map(|taken| taken.is_linked), [false, false, true]);
    assert_eq!(Vec::from_iter(outbox.keys()), [&b"early"[..], b"a", b"b", b"late"]);
}

#[test]
fn key_is_not_in_transit_to_lagging_peer_unless_a_client_awaits_it() {
    let mut outbox = holding(10_000, &[]);
    let tracker = outbox.write_awaited("awaited");
    (1..1_000).for_each(|number| _ = outbox.write(format!("{number}")));
    assert!(outbox.is_in_transit(b"7", WRITTEN, 1_000) && !outbox.is_in_transit(b"7", WRITTEN, 999));
    assert!(outbox.is_in_transit(b"awaited", WRITTEN, 10));
    drop(tracker);
    assert!(!outbox.is_in_transit(b"awaited", WRITTEN, 10), "the client has stopped waiting");
}

#[test]
fn key_that_is_older_than_the_log_is_in_transit_only_by_key() {
    let mut outbox = holding(10, &["a"]);
    assert_eq!(outbox.transit_from(), WRITTEN);
    outbox.push_key(b"handed", Priority::Awaited);
    assert_eq!(outbox.transit_from(), Hlc::ZERO);
    assert!(!outbox.is_in_transit(b"b", Hlc::ZERO, 10) && outbox.is_in_transit(b"handed", Hlc::ZERO, 10));
}

#[test]
fn key_counts_as_queued_until_its_last_record_is_acknowledged() {
    let mut outbox = holding(1, &["a"]);
    assert!(outbox.is_queued(b"a") && !outbox.is_queued(b"b"));
    let (first, _) = outbox.send();
    assert!(outbox.is_queued(b"a") && !outbox.is_queued(b"b"), "it may get lost on its way");
    outbox.write("a");
    outbox.answer(first);
    assert!(outbox.is_queued(b"a"));
    outbox.deliver();
    assert!(!outbox.is_queued(b"a"));
    outbox.refuse(b"a", Instant::now());
    assert!(outbox.is_queued(b"a"), "the peer lacks what it refused");
    assert!(!outbox.write("b"));
    assert!(outbox.is_queued(b"b"), "what was left to sync may be any key");
}

#[test]
fn frame_is_delayed_until_full_or_urgent() {
    let mut outbox = holding(FULL_RECORDS, &[]);
    let poll = |outbox: &mut Outbox| outbox.poll(outbox.link, WINDOW);
    for records in [1_u8, 4] {
        assert_eq!(poll(&mut outbox), LinkStep::Wait);
        (0..records).for_each(|key| _ = outbox.write([key]));
        assert!(outbox.wakes() && !outbox.wakes());
        assert_eq!(poll(&mut outbox), LinkStep::Frame, "few are written");
        outbox.deliver();
    }
    outbox.write("a");
    assert_eq!(poll(&mut outbox), LinkStep::Gather);
    (0..3).for_each(|_| _ = outbox.write("b"));
    assert!(!outbox.wakes(), "the link looks again by itself");
    let _tracker = outbox.await_everything();
    assert!(outbox.wakes());
    assert_eq!(poll(&mut outbox), LinkStep::Frame);
    outbox.deliver();
    for key in 0..FULL_RECORDS {
        assert!(key == 0 || poll(&mut outbox) == LinkStep::Gather);
        outbox.write(key.to_le_bytes());
    }
    assert!(outbox.wakes());
    assert_eq!(poll(&mut outbox), LinkStep::Frame);
}

#[test]
fn awaited_write_is_delayed_for_a_peer_that_its_quorum_does_not_need() {
    let mut outbox = holding(10, &[]);
    let _tracker = outbox.write_awaited("a");
    assert_eq!(outbox.poll(outbox.link, WINDOW), LinkStep::Gather);
    assert_eq!(outbox.poll(outbox.link, SendWindow { may_gather: false, ..WINDOW }), LinkStep::Frame);
}

#[test]
fn only_a_full_frame_may_exceed_the_usual_window() {
    let mut outbox = holding(10, &[]);
    for _ in 0..WINDOW.frames {
        outbox.write("a");
        outbox.send();
    }
    for _ in 0..FULL_RECORDS {
        assert!(!outbox.wakes());
        outbox.write("a");
        if outbox.log.unsent_records() < FULL_RECORDS {
            assert_eq!(outbox.poll(outbox.link, WINDOW), LinkStep::Wait);
        }
    }
    assert!(outbox.wakes());
    assert_eq!(outbox.poll(outbox.link, WINDOW), LinkStep::Frame);
}

#[test]
fn a_broken_link_loses_nothing_and_keeps_the_order() {
    let mut outbox = holding(10, &["a", "b", "c"]);
    assert_eq!([outbox.send_some(1).1, outbox.send_some(1).1], [["a"], ["b"]]);
    let tracker = outbox.await_everything();
    outbox.disconnected(outbox.link);
    outbox.connected(PEER);
    assert_eq!([outbox.deliver(), outbox.deliver()], [["a"], ["b"]]);
    assert!(!tracker.is_held_by(PEER));
    assert_eq!(outbox.deliver(), ["c"]);
    assert!(tracker.is_held_by(PEER));
    assert_eq!((outbox.len(), outbox.log.bytes(), outbox.log.unsent_records()), (0, 0, 0));
}

#[test]
fn waiter_is_notified_by_the_frame_that_carries_its_write() {
    let mut outbox = holding(10, &[]);
    let trackers = ["a", "a", "b"].map(|key| outbox.write_awaited(key));
    let ends = [(); 3].map(|()| outbox.send_some(1).0);
    for (count, end) in ends.into_iter().enumerate() {
        outbox.answer(end);
        assert_eq!(trackers.each_ref().map(|it| it.is_held_by(PEER)), [0, 1, 2].map(|at| at <= count));
    }
}

#[test]
fn rejected_delta_holds_back_waiters_and_marks_until_its_whole_key_has_arrived() {
    let mut outbox = holding(10, &[]);
    outbox.finish_repair();
    let (mark, tracker) = (Mark { at: WRITTEN, seq: 1 }, outbox.write_awaited("a"));
    let everything = outbox.await_everything();
    outbox.confirmed(WRITTEN);
    outbox.advance_mark(mark, mark.seq, WRITTEN);
    let passed = |outbox: &mut Outbox| {
        let is_marked = outbox.progress.report(PEER, 0).is_some_and(|(reached, _)| reached == mark);
        let is_confirmed = outbox.confirmed(WRITTEN) == Some((PEER, WRITTEN));
        [tracker.is_held_by(PEER), everything.is_held_by(PEER), is_marked, is_confirmed]
    };
    let (first, _) = outbox.send();
    outbox.write_delta("a");
    let (second, _) = outbox.send();
    outbox.answer_with(outbox.link, first, true, &["a", "never sent"]);
    outbox.write_delta("b");
    let (third, keys) = outbox.send();
    assert_eq!(keys, ["A", "b"]);
    outbox.answer_with(outbox.link, second, true, &["a"]);
    assert_eq!(passed(&mut outbox), [false; 4]);
    outbox.answer_with(outbox.link, third, true, &["b"]);
    assert_eq!(passed(&mut outbox), [true; 4], "later rejections do not matter");
    assert_eq!(outbox.deliver(), ["B"], "the whole key in flight has served the second delta");
}

#[test]
fn refusal_drops_the_waiters_of_its_frame_only() {
    let mut outbox = holding(10, &[]);
    let (refused, (first, _)) = (outbox.write_awaited("a"), outbox.send());
    let later = outbox.write_awaited("b");
    outbox.answer_with(outbox.link, first, false, &[]);
    outbox.deliver();
    assert_eq!(
        (refused.is_held_by(PEER), Arc::weak_count(&refused), later.is_held_by(PEER)),
        (false, 0, true)
    );
}

#[test]
fn unit_stays_in_one_segment_and_a_frame_that_has_read_reaches_it() {
    let mut outbox = holding(10_000, &[]);
    (0..2 * FULL_RECORDS).for_each(|_| _ = outbox.write("before"));
    (0..3 * FULL_RECORDS).for_each(|at| _ = outbox.write_as("unit", 0, Priority::Normal, at > 0));
    outbox.end_unit();
    outbox.write("after");
    let link = outbox.link;
    assert!(outbox.begin_frame(link).and_then(|start| start.taken).expect("they wait").has_units);
    assert!(outbox.extend_frame(link, false).is_none());
    let unit = outbox.extend_frame(link, true).expect("the frame may show a part of it").segment;
    assert_eq!(unit.records().filter(|(_, record)| record.key == b"unit").count(), 3 * FULL_RECORDS);
    assert!(outbox.extend_frame(link, true).is_none());
    assert_eq!(outbox.send().1, ["after"]);
}

#[test]
fn only_new_keys_overflow_at_the_key_limit() {
    let mut outbox = holding(2, &["a", "a", "a", "b"]);
    assert!(outbox.write("a") && !outbox.overflowed());
    assert!(!outbox.write("c") && outbox.overflowed());
    assert_eq!(outbox.len(), 2);
}

#[test]
fn busy_key_never_fills_the_log() {
    let mut outbox = holding(2, &[]);
    assert!((0..BYTES_LIMIT / 100).all(|_| outbox.write_delta("busy")));
    assert!(outbox.write("another") && !outbox.overflowed());
    assert!(outbox.log.bytes() <= outbox.payloads_bytes_limit() + 100);
}

#[test]
fn overflow_persists_until_a_sync_session_succeeds() {
    let mut outbox = holding(1, &["a", "left to sync"]);
    let (end, _) = outbox.send();
    assert!(!outbox.has_drained(), "a frame is under way");
    outbox.answer(end);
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
    let [first, second] = [(); 2].map(|()| outbox.send_some(1).0);
    assert_eq!([second, first, second].map(|end| outbox.answer(end)), [false, true, true]);
}

#[test]
fn full_queue_has_bounded_room_for_awaited_changes_and_sync_handovers() {
    let mut outbox = holding(1, &["written"]);
    outbox.write_awaited("awaited");
    for n in 1..HANDED_KEYS_LIMIT {
        assert!(outbox.push_key(format!("large {n}").as_bytes(), Priority::Awaited).is_some());
    }
    assert!(!outbox.overflowed());
    assert_eq!(outbox.push_key(b"one more", Priority::Awaited), None);
    assert!(!outbox.write("another"));
}

#[test]
fn announce_sends_a_frame_without_records() {
    let mut outbox = Outbox::new(10);
    assert!(outbox.begin_frame(0).is_none());
    outbox.announce();
    assert!(outbox.begin_frame(0).is_some_and(|start| start.is_requested && start.taken.is_none()));
    assert!(outbox.begin_frame(0).is_none());
}

#[test]
fn replaced_link_has_no_effect() {
    let mut outbox = holding(10, &["a"]);
    let (old, (end, _)) = (outbox.link, outbox.send());
    outbox.connected(PEER);
    assert!(outbox.begin_frame(old).is_none());
    assert_eq!(outbox.send().0, end);
    assert!(!outbox.answer_with(old, end, true, &[]) && outbox.finish_frame(old).is_none());
    outbox.disconnected(old);
    assert!(outbox.answer(end), "it is still in flight");
    assert!(outbox.is_empty());
}

#[test]
fn key_bytes_are_bounded_and_released() {
    let mut outbox = holding(usize::MAX, &[]);
    let long = |n: u8| vec![n; BYTES_LIMIT / 4 - 100];
    assert_eq!([0, 1, 2, 3, 4].map(|n| outbox.write(long(n))), [true, true, true, true, false]);
    outbox.send();
    outbox.disconnected(outbox.link);
    outbox.connected(PEER);
    while !outbox.is_empty() {
        outbox.deliver();
    }
    assert_eq!((outbox.len(), outbox.log.bytes()), (0, 0));
}

#[test]
fn cleared_log_keeps_foreign_keys_and_acknowledges_no_waiter() {
    let mut outbox = holding(10, &["foreign", "foreign"]);
    let tracker = outbox.write_awaited("owned");
    outbox.clear(|key| key == b"foreign");
    assert_eq!(outbox.deliver(), ["FOREIGN"]);
    assert!(outbox.is_empty() && !outbox.holds(b"owned") && !tracker.is_held_by(PEER));
}

#[tokio::test(start_paused = true)]
async fn refused_key_stays_queued_until_retry_is_acknowledged() {
    let (mut outbox, now) = (holding(2, &["a"]), Instant::now());
    let again = now + Duration::from_secs(5);
    outbox.deliver();
    outbox.refuse(b"a", again);
    outbox.refuse(b"a", again);
    assert_eq!((outbox.len(), outbox.refused_bytes), (1, 1));
    outbox.requeue_refused(now);
    assert!(outbox.begin_frame(outbox.link).is_none());
    outbox.requeue_refused(again);
    assert_eq!(outbox.deliver(), ["A"]);
    assert_eq!((outbox.len(), outbox.refused_bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_refused_key_that_is_written_again_is_sent_whole_at_once() {
    let mut outbox = holding(1, &[]);
    outbox.refuse(b"a", Instant::now() + Duration::from_secs(5));
    assert!(outbox.write_delta("a"));
    assert_eq!((outbox.len(), outbox.refused_bytes), (1, 0));
    outbox.refuse(b"b", Instant::now());
    assert!(outbox.overflowed(), "past the bound refused keys are left to sync, too");
    assert_eq!(outbox.deliver(), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn refused_write_never_counts_as_delivered() {
    let mut outbox = holding(10, &["a"]);
    outbox.finish_repair();
    let ((end, _), refused) = (outbox.send(), [(Bytes::from("a"), Instant::now())]);
    assert_eq!(outbox.oldest_frame().len(), 1);
    let (wanted, overtaken, progress) = (&BTreeSet::new(), &BTreeSet::new(), ConfigProgress::default());
    let answer = FrameAnswer { end, is_complete: false, refused: &refused, wanted, overtaken, progress };
    assert!(outbox.acknowledge(outbox.link, &answer).is_some());
    assert!(outbox.holds(b"a") && !outbox.is_all_queued());
    assert_eq!(outbox.confirmed(WRITTEN), Some((PEER, Hlc::ZERO)));
}

#[test]
fn resumable_frame_stays_in_flight_and_later_writes_follow_it() {
    for is_resumed in [true, false] {
        let mut outbox = holding(10, &[]);
        outbox.push_key(b"a", Priority::Normal);
        let (end, _) = outbox.send();
        let id = BatchId { link: outbox.link, end, read: WRITTEN };
        let batch = Arc::new(LargeBatch { id, keys: Vec::new(), pieces: VecDeque::new(), _tombstones: None });
        outbox.mark_resumable(id.link, &batch);
        outbox.disconnected(id.link);
        assert!(outbox.write_delta("a") && outbox.is_sent_whole(b"a"));
        let link = outbox.connected(PEER);
        assert!(outbox.resumable(link).is_some() && outbox.resumable(id.link).is_none());
        if is_resumed {
            assert!(outbox.answer(end));
        } else {
            outbox.abandon_frame(link);
            assert_eq!(outbox.deliver(), ["A"]);
        }
        assert_eq!(outbox.deliver(), ["a"]);
        assert!(outbox.is_empty());
    }
}

#[test]
fn omitted_copy_is_left_to_sync_unless_a_client_waits() {
    let mut outbox = holding(10, &[]);
    let _tracker = outbox.write_awaited("a");
    assert!(!outbox.omit_copy(outbox.link));
    outbox.deliver();
    outbox.push_key(b"a", Priority::Awaited);
    outbox.record_handoff(true);
    outbox.send();
    assert!(outbox.omit_copy(outbox.link) && outbox.overflowed());
    assert_eq!(outbox.take_handoff_status(), HandoffStatus::Failed);
}

#[test]
fn wanted_key_is_left_to_sync_unless_it_is_awaited_or_logged_whole() {
    let mut outbox = holding(10, &[]);
    let _tracker = outbox.write_awaited("a");
    outbox.send();
    assert!(!outbox.omit_wanted(outbox.link, b"a"));

    let mut outbox = holding(10, &[]);
    outbox.push_key(b"whole", Priority::Normal);
    outbox.send();
    assert!(!outbox.omit_wanted(outbox.link, b"whole") && !outbox.overflowed());
    assert!(outbox.omit_wanted(outbox.link, b"other") && outbox.overflowed());
}
