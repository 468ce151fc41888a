use std::sync::Arc;

use rumour_crdt::{ActorId, Minter};

use super::*;
use crate::replica::outbox::{AckTracker, Behind};
use crate::replica::store::EvictionPolicy;

fn slots(range: std::ops::Range<u16>) -> SlotSet {
    range.collect()
}

/// Returns a reading of a node with the given owned, held and served slots.
fn reading(number: u64, owned: SlotSet, holds: SlotSet, serves: SlotSet) -> Reading {
    Reading {
        number,
        caught_up: owned == serves,
        owned,
        slot_state: SlotState { holds, serves },
        received: 0,
        memory: MemoryStatus::default(),
        flushed: (Stamp::ZERO, None),
        serving: true,
    }
}

fn idle() -> Reading {
    reading(0, SlotSet::none(), SlotSet::all(), SlotSet::all())
}

#[test]
fn gained_and_released_slots_are_reported() {
    let (mut change_detector, now) = (ChangeDetector::default(), Instant::now());
    assert_eq!(change_detector.read(&idle(), now), [], "who knows of no cluster owns nothing");
    let first = reading(1, slots(0..100), slots(0..100), slots(0..100));
    assert_eq!(
        change_detector.read(&first, now),
        [Event::SlotsGained { slots: 100, number: 1 }, Event::CaughtUp { number: 1 },]
    );
    assert_eq!(change_detector.read(&first, now), []);
    let moving = reading(2, slots(50..120), slots(0..120), slots(0..100));
    assert_eq!(change_detector.read(&moving, now), [Event::SlotsGained { slots: 20, number: 2 }]);
    let moved = reading(2, slots(50..120), slots(50..120), slots(50..120));
    assert_eq!(
        change_detector.read(&moved, now),
        [Event::SlotsGivenUp { slots: 50, number: 2 }, Event::CaughtUp { number: 2 },]
    );
}

#[test]
fn rebalancing_progress_is_reported_every_second() {
    let (mut change_detector, start) = (ChangeDetector::default(), Instant::now());
    let at = |ms| start + Duration::from_millis(ms);
    let mut moving = reading(2, slots(50..120), slots(0..120), slots(0..100));
    change_detector.read(&reading(1, slots(0..100), slots(0..100), slots(0..100)), start);
    moving.received = 5;
    change_detector.read(&moving, start);
    moving.received = 12;
    assert_eq!(change_detector.read(&moving, at(900)), []);
    let progress = [Event::Rebalancing { to_fill: 20, to_hand_over: 50, received: 7 }];
    assert_eq!(change_detector.read(&moving, at(1_000)), progress);
    assert_eq!(change_detector.read(&moving, at(1_900)), []);
    assert_eq!(change_detector.read(&moving, at(2_000)), progress);
}

#[test]
fn eviction_is_reported_once_when_it_begins() {
    let (mut change_detector, start) = (ChangeDetector::default(), Instant::now());
    let mut evict = |evicted, secs| {
        let memory = MemoryStatus { evicted, max_bytes: 9, ..MemoryStatus::default() };
        change_detector.read(&Reading { memory, ..idle() }, start + Duration::from_secs(secs))
    };
    let began = [Event::EvictionBegan { max_bytes: 9, policy: EvictionPolicy::NoEviction }];
    assert_eq!(evict(0, 0), []);
    assert_eq!(evict(1, 1), began);
    assert_eq!((evict(500, 30), evict(501, 80)), (vec![], vec![]));
    assert_eq!(evict(502, 140), began);
}

#[test]
fn flush_is_reported_only_by_serving_nodes() {
    let mut change_detector = ChangeDetector::default();
    let mut minter = Minter::new(ActorId::new(1));
    let mut flush = |serving| {
        let flushed = (minter.mint(7, None), None);
        change_detector.read(&Reading { flushed, serving, ..idle() }, Instant::now())
    };
    assert_eq!(flush(false), []);
    assert_eq!(flush(true), [Event::Flushed { until_ms: 7, node: None }]);
}

#[test]
fn returning_peer_catches_up_once_its_backlog_is_received() {
    let node: NodeId = "b".parse().expect("a name");
    let peer =
        |here| PeerReading { node: node.clone(), incarnation: 2, here, queued: true, overflowed: false };
    let mut queues = LaggingPeers::default();
    let behind = |behind| move |_: &NodeId, _: &Arc<AckTracker>| behind;
    assert_eq!(queues.read(&[peer(true)], behind(Behind::Nothing)), [], "it was never behind");
    assert_eq!(queues.read(&[peer(false)], behind(Behind::Nothing)), []);
    assert_eq!(queues.read(&[peer(true)], behind(Behind::Unknown)), [], "sync has to bring the rest");
    let caught_up = Event::ReplicationCaughtUp { node: node.clone() };
    assert_eq!(queues.read(&[peer(true)], behind(Behind::Nothing)), [caught_up]);
    assert_eq!(queues.read(&[peer(true)], behind(Behind::Nothing)), []);
}
