//! Tests of what an outbox reports about the writes that its peer lacks.

use super::*;
use crate::replica::outbox::peer::units::REJECTIONS_LIMIT;

#[test]
fn peer_may_have_missed_writes_before_a_repair_and_after_an_overflow_or_a_restart() {
    let (mut outbox, tracker) = (holding(1, &[]), Arc::<AckTracker>::default());
    assert_eq!((outbox.await_all(&tracker), outbox.missed_after()), (Behind::Unknown, Some(Hlc::ZERO)));
    outbox.finish_repair();
    assert_eq!((outbox.await_all(&tracker), outbox.missed_after()), (Behind::Nothing, None));
    assert_eq!(outbox.confirmed(WRITTEN), Some((PEER, WRITTEN)));
    assert!(!outbox.has_logged() && outbox.write("a") && outbox.has_logged());
    outbox.write("left to sync");
    assert_eq!((outbox.await_all(&tracker), outbox.missed_after()), (Behind::Unknown, Some(WRITTEN)));
    outbox.begin_repair();
    outbox.finish_repair();
    let link = outbox.connected(PEER);
    assert_eq!((outbox.missed_after(), outbox.is_latest(link)), (None, true));
    outbox.connected(PEER + 1);
    assert_eq!((outbox.missed_after(), outbox.is_latest(link)), (Some(Hlc::ZERO), false));
}

#[test]
fn peer_that_was_linked_before_the_first_write_confirms_without_a_repair() {
    let mut outbox = Outbox::new(1);
    outbox.note_no_writes();
    let link = outbox.connected(PEER);
    assert_eq!(outbox.confirmed(WRITTEN), Some((PEER, Hlc::ZERO)));
    outbox.note_no_writes();
    outbox.disconnected(link);
    outbox.note_no_writes();
    assert_eq!(outbox.confirmed(WRITTEN), Some((PEER, WRITTEN)));
    outbox.mark_writes_missed();
    assert_eq!(outbox.confirmed(Hlc::MAX), Some((PEER, WRITTEN)));
}

#[test]
fn only_an_overflow_without_a_link_loses_waiting_copies() {
    let mut outbox = holding(1, &["a"]);
    let state = |outbox: &Outbox| (outbox.has_all_waiting(), outbox.link_state());
    assert_eq!(state(&outbox), (false, (1, false)));
    outbox.mark_all_waiting();
    assert_eq!(state(&outbox), (true, (1, true)));
    outbox.write("b");
    assert_eq!(state(&outbox), (true, (1, false)));
    outbox.begin_repair();
    outbox.finish_repair();
    outbox.disconnected(1);
    assert_eq!(state(&outbox), (true, (1, false)));
    outbox.write("b");
    outbox.connected(PEER);
    assert_eq!(state(&outbox), (false, (2, false)));
}

#[test]
fn handoff_is_done_when_its_keys_are_delivered_and_fails_once() {
    let mut outbox = holding(10, &[]);
    outbox.push_key(b"a", Priority::Awaited);
    outbox.record_handoff(true);
    assert_eq!(outbox.take_handoff_status(), HandoffStatus::UnderWay);
    [false, false, true].into_iter().for_each(|is_queued| outbox.record_handoff(is_queued));
    assert_eq!(outbox.take_handoff_status(), HandoffStatus::Failed);
    assert_eq!(outbox.take_handoff_status(), HandoffStatus::UnderWay);
    outbox.deliver();
    assert_eq!(outbox.take_handoff_status(), HandoffStatus::Done);
}

#[test]
fn backlog_counts_different_keys_including_refused_ones() {
    for rewrites in [0, 600] {
        let mut outbox = holding(10_000, &[]);
        (0..512 + rewrites).for_each(|number| _ = outbox.write(format!("{}", number % 512)));
        assert!(!outbox.has_backlog());
        outbox.refuse(b"refused", Instant::now());
        assert!(outbox.has_backlog());
    }
}

#[test]
fn lag_is_the_wait_of_the_oldest_unacknowledged_record() {
    let (mut outbox, start) = (holding(10, &["delivered"]), Instant::now());
    let at = |second: u64| start + Duration::from_secs(second);
    let seconds = |outbox: &Outbox| [outbox.lag(at(5)), outbox.delay(at(5))].map(|it| Some(it?.as_secs()));
    outbox.deliver();
    outbox.poll(outbox.link, SendWindow { rtt: Duration::from_secs(1), ..WINDOW });
    let [first, second] = [0, 2].map(|second| {
        outbox.write("a");
        outbox.sample_lag(at(second));
        outbox.send().0
    });
    assert_eq!(seconds(&outbox), [Some(5), Some(6)]);
    outbox.answer(first);
    outbox.sample_lag(at(4));
    assert_eq!(seconds(&outbox), [Some(3), Some(4)]);
    outbox.answer(second);
    assert_eq!(seconds(&outbox), [Some(0), Some(1)]);
    outbox.disconnected(outbox.link);
    assert_eq!(seconds(&outbox), [None; 2]);
}

#[test]
fn key_is_not_in_transit_to_a_peer_that_has_stalled() {
    let mut outbox = holding(10, &["a"]);
    outbox.finish_repair();
    for (now_ms, expected) in [(5_000, true), (6_000, true), (6_001, false)] {
        outbox.confirmed(Hlc::from_parts(now_ms, 0));
        assert_eq!(outbox.is_in_transit(b"a", WRITTEN, 10), expected, "at {now_ms}");
    }
}

#[test]
fn key_that_was_evicted_before_it_was_read_is_left_to_sync() {
    let mut outbox = holding(10, &[]);
    let (tracker, (end, _)) = (outbox.write_awaited("a"), outbox.send());
    outbox.lost(outbox.link - 1, b"a");
    assert!(!outbox.overflowed());
    outbox.lost(outbox.link, b"a");
    outbox.answer(end);
    assert!(outbox.overflowed() && !tracker.is_held_by(PEER));
}

#[test]
fn frame_with_a_postponed_key_is_complete_only_with_the_whole_key() {
    let mut outbox = holding(10, &["early"]);
    let (link, (start, _)) = (outbox.link, outbox.send());
    outbox.answer(start);
    outbox.write("a");
    outbox.begin_frame(link);
    outbox.postpone(link, b"a", 1);
    let frame = outbox.finish_frame(link).expect("it was begun");
    assert_eq!((frame.acknowledged, frame.complete), (start, start));
    assert!(frame.end > start && !frame.is_awaited && !frame.has_units);
    let _tracker = outbox.await_everything();
    outbox.begin_frame(link);
    let next = outbox.finish_frame(link).expect("it was begun");
    assert!(next.end > frame.end && next.complete == next.end && next.is_awaited);
}

#[test]
fn peer_may_reject_a_unit_only_a_few_times() {
    let mut outbox = holding(10, &["a"]);
    outbox.finish_repair();
    assert!(!outbox.has_units());
    outbox.end_unit();
    let wanted = BTreeSet::from(["a", "never sent"].map(Bytes::from));
    for rejections in 0..=REJECTIONS_LIMIT {
        let link = outbox.link;
        assert_eq!(outbox.begin_frame(link).expect("it waits").is_retry, rejections > 0);
        let frame = outbox.finish_frame(link).expect("it was begun");
        assert_eq!((frame.has_units, frame.may_reject), (true, rejections < REJECTIONS_LIMIT));
        assert_eq!([link - 1, link].map(|link| outbox.reject(link, &wanted)), [None, Some(link + 1)]);
    }
    assert_eq!(outbox.deliver(), ["a"]);
    assert!(outbox.has_units(), "the whole key belongs to the unit");
    assert_eq!(outbox.deliver(), ["A"]);
    assert!(!outbox.has_units());
}

#[test]
fn unit_is_admitted_only_if_all_its_new_keys_have_room() {
    for (keys, priority, expected) in [
        (&["a", "b", "b"][..], Priority::Normal, true),
        (&["b", "c"][..], Priority::Normal, false),
        (&["b", "c"][..], Priority::Foreign, true),
    ] {
        let mut outbox = holding(2, &["a"]);
        let mut encoded = vec![Vec::new(); keys.len()];
        keys.iter().zip(&mut encoded).for_each(|(key, bytes)| LogRecord::by_key(key.as_bytes()).put(bytes));
        let records = encoded.iter().map(|bytes| (Pending { bytes, time: WRITTEN, shared: None }, priority));
        assert_eq!((outbox.admit_unit(records), outbox.overflowed()), (expected, !expected), "{keys:?}");
    }
}
