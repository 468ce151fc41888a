use std::num::NonZeroU16;

use rumour_crdt::{ActorId, Hlc, Stamp};

use super::*;
use crate::cluster::placement::{Configuration, Lineage, Owners, Replicas, RingEpoch, Share};

fn share(name: &str, incarnation: u64) -> Share {
    let node = name.parse().expect("a name");
    Share { node, incarnation, weight: NonZeroU16::MIN, zone: String::new() }
}

#[test]
fn enqueue_requires_room_for_every_connected_owner() {
    let lineage = Lineage { founded_ms: 1, founder: 1, alone: true };
    let replicas = Replicas::Count(NonZeroU16::new(2).expect("not zero"));
    let shares = vec![share("a", 1), share("b", 3), share("me", 2)];
    let configuration = Configuration::new(lineage, RingEpoch::FIRST, replicas, shares);
    let owners = Arc::new(Owners::of(&configuration.expect("it is one")));
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let key = keys.find(|key| owners.now(slot_of(key.as_bytes())) == [0, 1]).expect("one of a and b");
    let fanout = Fanout::new(1, 1, Arc::default());
    let [_, b] = ["a", "b"].map(|name| fanout.queue(&name.parse().expect("a name")));
    let routes = Routes { owners, former: vec![false; 3] };
    fanout.route(&"me".parse().expect("a name"), Some(routes));
    assert_eq!(fanout.stranded(&[]), 0);
    b.outbox.lock().enqueue(b"other", &Change::Whole, Priority::Normal);
    assert!(
        fanout.enqueue(key.as_bytes(), &Change::Whole, Priority::Normal, None),
        "it gets this from the other when it is back"
    );
    b.outbox.lock().connected(3);
    assert!(!fanout.enqueue(key.as_bytes(), &Change::Whole, Priority::Normal, None));
    assert!(fanout.stranded(&[]) > 0, "one owner had no room, and the other one has not taken it in");
}

#[test]
fn room_in_the_queue_of_a_former_owner_is_not_enough() {
    let lineage = Lineage { founded_ms: 1, founder: 1, alone: true };
    let replicas = Replicas::Count(NonZeroU16::MIN);
    let former = Configuration::new(lineage, RingEpoch::FIRST, replicas, vec![share("a", 1), share("me", 2)]);
    let latest = former.expect("it is one").followed_by(vec![share("a", 1), share("b", 3), share("me", 2)]);
    let owners = Arc::new(Owners::of(&latest.expect("it is one")));
    let moves = |key: &String| {
        let slot = slot_of(key.as_bytes());
        (owners.before(slot), owners.now(slot)) == (&[0], &[1])
    };
    let key = (0..).map(|number| format!("key-{number}")).find(moves).expect("one that goes from a to b");
    let fanout = Fanout::new(1, 1, Arc::default());
    let [a, b] = ["a", "b"].map(|name| fanout.queue(&name.parse().expect("a name")));
    fanout.route(
        &"me".parse().expect("a name"),
        Some(Routes { owners: owners.clone(), former: vec![true; 2] }),
    );
    b.outbox.lock().enqueue(&Bytes::from_static(b"other"), &Change::Whole, Priority::Normal);
    assert!(!fanout.enqueue(key.as_bytes(), &Change::Whole, Priority::Normal, None));
    let stamp = Stamp { time: Hlc::default(), actor: ActorId::new(2), seq: 1 };
    assert!(!fanout.enqueue_value(key.as_bytes(), &ValueRef { value: b"v", expires_at_ms: None, stamp }));
    assert!(a.outbox.lock().holds(key.as_bytes()), "the former owner gets it all the same");
    b.outbox.lock().clear(|_| false);
    assert!(fanout.enqueue(key.as_bytes(), &Change::Whole, Priority::Normal, None));
}

#[test]
fn in_flight_key_is_resent_only_when_awaited() {
    let fanout = Fanout::new(10, 1_000, Arc::default());
    let (peer, key) = ("a".parse().expect("a name"), Bytes::from_static(b"k"));
    assert!(fanout.enqueue_for(&peer, &key, None));
    let queue = fanout.queue(&peer);
    assert!(queue.outbox.lock().next_batch(0, 10).is_some());
    assert!(fanout.enqueue_for(&peer, &key, None));
    assert_eq!(queue.outbox.lock().next_batch(0, 10), None);
    assert!(fanout.enqueue_for(&peer, &key, Some(&Arc::default())));
    assert!(queue.outbox.lock().next_batch(0, 10).is_some());
}
