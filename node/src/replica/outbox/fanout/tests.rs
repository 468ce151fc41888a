use rumour_crdt::{ActorId, Hlc};

use super::*;
use crate::base::consistency::Consistency;
use crate::cluster::placement::Owners;
use crate::cluster::placement::testing::{copies, founded, members, name};
use crate::replica::outbox::{HandoffStatus, OutboundChange};
use crate::replica::progress::Mark;

/// Returns a fanout of node 3 with room for one key per peer, and its queues for nodes 1 and 2.
fn routed(routes: Routes) -> (Fanout, [Arc<PeerQueue>; 2]) {
    let fanout = Fanout::new(1, 1, Arc::default());
    let queues = [1, 2].map(|node| fanout.queue(&name(node)));
    fanout.route(&name(3), Some(routes));
    (fanout, queues)
}

fn key_where(wanted: impl Fn(u16) -> bool) -> String {
    let mut keys = (0..).map(|number| format!("key-{number}"));
    keys.find(|key| wanted(slot_of(key.as_bytes()))).expect("one of many")
}

#[test]
fn enqueue_requires_room_for_every_connected_owner() {
    let owners = Arc::new(Owners::of(&founded(copies(2), members(1..=3))));
    let key = key_where(|slot| owners.now(slot) == [0, 1]);
    let (fanout, [_, b]) = routed(Routes { owners, former: vec![false; 3] });
    let enqueue = || fanout.enqueue(key.as_bytes(), &OutboundChange::Whole, Priority::Normal, None);
    assert_eq!(fanout.stranded(&[]), 0);
    b.outbox.lock().push_key(b"other", Priority::Normal);
    assert!(enqueue(), "it gets this from the other when it is back");
    b.outbox.lock().connected(2);
    assert!(!enqueue());
    assert!(fanout.stranded(&[]) > 0, "one owner had no room, and the other one has not taken it in");
}

#[test]
fn foreign_copy_reaches_its_holders_unless_a_former_owner_had_no_room() {
    let latest = founded(copies(1), members([1, 3])).followed_by(members(1..=3));
    let owners = Arc::new(Owners::of(&latest.expect("it is one")));
    let key = key_where(|slot| owners.before(slot) == [0] && owners.now(slot) == [1]);
    let (fanout, [former, owner]) = routed(Routes { owners, former: vec![true; 2] });
    for (queue, incarnation) in [(&former, 1), (&owner, 2)] {
        let mut outbox = queue.outbox.lock();
        let link = outbox.connected(incarnation);
        outbox.mark_all_waiting();
        outbox.lost(link, b"evicted");
    }
    assert_eq!(fanout.reach_of(key.as_bytes()), HolderReach::All);

    for (queue, reach) in [(owner, HolderReach::All), (former, HolderReach::Incomplete)] {
        queue.outbox.lock().push_key(b"first", Priority::Normal);
        assert_eq!(queue.outbox.lock().push_key(b"second", Priority::Normal), None);
        assert_eq!(fanout.reach_of(key.as_bytes()), reach);
    }
}

#[test]
fn room_in_the_queue_of_a_former_owner_is_not_enough() {
    let latest = founded(copies(1), members([1, 3])).followed_by(members(1..=3));
    let owners = Arc::new(Owners::of(&latest.expect("it is one")));
    let key = key_where(|slot| (owners.before(slot), owners.now(slot)) == (&[0], &[1]));
    let (fanout, [a, b]) = routed(Routes { owners, former: vec![true; 2] });
    let enqueue = || fanout.enqueue(key.as_bytes(), &OutboundChange::Whole, Priority::Normal, None);
    b.outbox.lock().push_key(b"other", Priority::Normal);
    assert!(!enqueue());
    assert!(a.outbox.lock().holds(key.as_bytes()), "the former owner gets it all the same");
    b.outbox.lock().clear(|_| false);
    assert!(enqueue());
}

#[test]
fn in_flight_key_is_resent_only_when_awaited() {
    let fanout = Fanout::new(10, 1_000, Arc::default());
    let (peer, key) = ("a".parse().expect("a name"), Bytes::from_static(b"k"));
    assert!(fanout.enqueue_for(&peer, &key, None));
    let queue = fanout.queue(&peer);
    assert!(queue.outbox.lock().begin_frame(0).is_some());
    assert!(fanout.enqueue_for(&peer, &key, None));
    assert!(queue.outbox.lock().begin_frame(0).is_none());
    assert!(fanout.enqueue_for(&peer, &key, Some(&Arc::default())));
    assert!(queue.outbox.lock().begin_frame(0).is_some());
}

#[test]
fn owner_whose_queue_overflowed_while_it_was_away_lacks_the_keys_that_wait_for_others() {
    let owners = Arc::new(Owners::of(&founded(copies(2), members(1..=3))));
    let key = key_where(|slot| owners.now(slot) == [0, 1]);
    let (fanout, [_, b]) = routed(Routes { owners, former: vec![false; 3] });
    b.outbox.lock().mark_all_waiting();
    b.outbox.lock().push_key(b"other", Priority::Normal);
    assert!(fanout.enqueue(key.as_bytes(), &OutboundChange::Whole, Priority::Normal, None));
    b.outbox.lock().connected(2);
    fanout.begin_repair(&name(2));
    fanout.finish_repair(&name(2));
    assert!(!fanout.waits_only_for_absent(key.as_bytes(), Consistency::One));
    assert!(fanout.share_waiting(&b, key.as_bytes()) && b.outbox.lock().holds(key.as_bytes()));
}

#[test]
fn key_waits_only_for_absent_peers_once_every_connected_peer_has_it() {
    // Whether the peer is connected, and whether the key is queued for it.
    let (delivered, awaited, hinted, absent) = ((true, false), (true, true), (false, true), (false, false));
    // The results are those for one owner and for a majority.
    for (peers, expected) in [
        (&[delivered, hinted][..], [true, false]),
        (&[delivered, delivered, hinted], [true, true]),
        (&[delivered, delivered, hinted, hinted, absent], [true, false]),
        (&[delivered, absent], [false, false]),
        (&[hinted, absent], [false, false]),
        (&[delivered, delivered, delivered, awaited, hinted], [false, false]),
    ] {
        let (fanout, key) = (Fanout::new(10, 1_000, Arc::default()), Bytes::from_static(b"k"));
        for (node, &(is_connected, is_queued)) in (1..).zip(peers) {
            let queue = fanout.queue(&name(node));
            if is_connected {
                queue.outbox.lock().connected(node);
                queue.outbox.lock().mark_all_waiting();
            }
            if is_queued {
                assert!(fanout.enqueue_for(&name(node), &key, None));
            }
        }
        let results =
            [Consistency::One, Consistency::Quorum].map(|enough| fanout.waits_only_for_absent(&key, enough));
        assert_eq!(results, expected, "{peers:?}");
        assert_eq!(fanout.holds(&key), peers.iter().any(|(_, is_queued)| *is_queued), "{peers:?}");
    }
}

#[test]
fn write_stays_unstored_only_while_all_owners_are_connected_peers() {
    let owners = Arc::new(Owners::of(&founded(copies(2), members(1..=3))));
    let [foreign, own] = [false, true]
        .map(|is_own| slot_of(key_where(|slot| owners.now(slot).contains(&2) == is_own).as_bytes()));
    let (fanout, [a, b]) = routed(Routes { owners, former: vec![false; 3] });
    let routing = |slot| fanout.routing_for_unstored(slot, 1_000_000);
    a.change(|outbox| outbox.connected(1));
    let link = b.change(|outbox| outbox.connected(2));
    let before = routing(foreign);
    assert!(before.is_some() && routing(own).is_none());
    fanout.requiring_copies(|| assert_eq!(routing(foreign), None));
    assert!(routing(foreign) > before, "writes that began earlier must be stored");
    b.change(|outbox| outbox.disconnected(link));
    assert_eq!(routing(foreign), None);
}

#[test]
fn backlog_is_known_after_a_repair_and_until_the_log_is_cleared() {
    let (fanout, key) = (Fanout::new(10, 1_000, Arc::default()), Bytes::from_static(b"k"));
    let (peer, queue) = (name(1), fanout.queue(&name(1)));
    queue.change(|outbox| outbox.connected(1));
    assert!(!fanout.is_up_to_date(&key, 1) && !fanout.has_logged(), "no session has shown what it lacks");
    queue.change(Outbox::finish_repair);
    assert!(fanout.is_all_queued(&peer) && fanout.is_up_to_date(&key, 1) && !fanout.is_up_to_date(&key, 2));
    assert!(fanout.enqueue_for(&peer, &key, None) && fanout.has_logged());
    let mut keys = vec![&b"k"[..], b"other"];
    fanout.retain_unawaited(&mut keys);
    assert_eq!((keys, fanout.queued()), (vec![&b"other"[..]], 1));
    queue.change(|outbox| outbox.record_handoff(false));
    let statuses = [(); 2].map(|()| queue.change(Outbox::take_handoff_status));
    assert_eq!(statuses, [HandoffStatus::Failed, HandoffStatus::UnderWay]);
    queue.change(|outbox| outbox.clear(|_| false));
    assert_eq!(queue.change(Outbox::take_handoff_status), HandoffStatus::Done);
    assert!(!fanout.is_all_queued(&peer));
}

#[test]
fn overflow_is_reported_for_its_peer_until_a_repair_has_finished() {
    let (fanout, peers) = (Fanout::new(1, 1_000, Arc::default()), [name(1), name(2)]);
    let [a, _] = peers.each_ref().map(|peer| fanout.queue(peer));
    a.change(|outbox| outbox.connected(1));
    [b"k", b"l"].into_iter().for_each(|key| _ = a.change(|outbox| outbox.push_key(key, Priority::Normal)));
    let state =
        |peer: &NodeId| (fanout.overflowed(peer), fanout.lacks_unlogged(peer), fanout.queued_for(peer));
    assert_eq!(peers.each_ref().map(state), [(true, true, 1), (false, false, 0)]);
    assert!(!fanout.has_drained(&peers[0]) && !fanout.has_backlog(&peers[0]));
    let selections = [&peers[..0], &peers[1..], &peers[..]];
    assert_eq!(selections.map(|peers| fanout.max_missing_keys(peers)), [2, 0, 2]);
    assert_eq!(selections.map(|peers| fanout.stranded(peers)), [2, 0, 0]);
    assert_eq!((fanout.linked(b"k"), fanout.link_states()), (vec![1], vec![(1, false), (0, false)]));

    let now = Hlc::from_bits(5);
    assert!(fanout.overflows().is_empty());
    fanout.advance_marks(Mark::default(), || (0, now));
    assert_eq!(fanout.overflows(), [(ActorId::new(1), now)]);
    fanout.begin_repair(&peers[0]);
    fanout.finish_repair(&peers[0]);
    assert_eq!(
        (state(&peers[0]), fanout.confirmed(now, Hlc::ZERO)),
        ((false, false, 1), vec![(ActorId::new(1), Hlc::ZERO)])
    );
    for peer in &peers {
        assert!(fanout.has_peers() && !fanout.is_alone());
        fanout.forget(peer);
    }
    assert!(!fanout.has_peers() && fanout.is_alone());
}

#[test]
fn foreign_key_waits_for_its_owners_whether_or_not_they_stay_connected() {
    let owners = Arc::new(Owners::of(&founded(copies(2), members(1..=3))));
    let key = Bytes::from(key_where(|slot| owners.now(slot) == [0, 1]));
    let (slot, (fanout, queues)) = (slot_of(&key), routed(Routes { owners, former: vec![false; 3] }));
    for (node, queue) in (1..).zip(&queues) {
        assert_eq!((fanout.reaches_majority(slot), fanout.missed_after(slot)), (false, Some(Hlc::ZERO)));
        queue.change(|outbox| outbox.connected(node));
        queue.change(Outbox::mark_all_waiting);
        queue.change(Outbox::finish_repair);
    }
    fanout.give_up_on_absent(&key);
    fanout.give_up_on(9);
    assert_eq!((fanout.reaches_majority(slot), fanout.missed_after(slot)), (true, None));

    let released = || [false, true].map(|counts_absent| fanout.released_until(counts_absent));
    assert_eq!(released(), [Hlc::MAX; 2]);
    assert!(fanout.enqueue(&key, &OutboundChange::Whole, Priority::Normal, None));
    assert_eq!((released(), fanout.stranded(&[])), ([Hlc::ZERO; 2], 1));
    let waiting = [0, 1].map(|limit| fanout.waiting_for_owners(limit, |_| true));
    assert_eq!(waiting, [None, Some(BTreeSet::from([key.clone()]))]);

    fanout.give_up_on(2);
    assert!(fanout.is_all_queued(&name(1)) && !fanout.is_all_queued(&name(2)));
    queues.iter().for_each(|queue| queue.change(|outbox| outbox.disconnected(1)));
    fanout.give_up_on_absent(&key);
    assert_eq!((released(), fanout.is_all_queued(&name(1))), ([Hlc::MAX, Hlc::ZERO], false));
}

#[test]
fn key_is_in_transit_while_it_is_buffered_or_logged_for_a_connected_peer() {
    let fanout = Fanout::new(16, 1_000, Arc::default());
    let in_transit = || [b"a", b"b", b"c"].map(|key| fanout.is_in_transit(key, Hlc::ZERO, 10));
    let mark = fanout.mark_buffered(b"c");
    assert_eq!(in_transit(), [false, false, true]);
    fanout.unmark_buffered(mark);
    [b"a", b"b", b"c"].into_iter().for_each(|key| fanout.offer_to(&name(1), key));
    assert_eq!(in_transit(), [false; 3]);
    fanout.queue(&name(1)).change(|outbox| outbox.connected(1));
    assert_eq!(in_transit(), [true, true, false], "offers leave most of the room to clients");
    assert_eq!([b"a", b"b", b"a"].map(|key| fanout.is_rewritten(key)), [false, false, true]);
}

#[test]
fn unit_that_no_peer_has_is_awaited_at_the_asker() {
    for (asker, holders, expected) in [(1, 2, [true, false]), (2, 2, [false, true]), (1, 1, [false; 2])] {
        let fanout = Fanout::new(10, 1_000, Arc::default());
        let queues = [1, 2].map(|node| fanout.queue(&name(node)));
        queues.iter().for_each(|queue| _ = queue.change(|outbox| outbox.connected(1)));
        for queue in &queues[..holders] {
            queue.change(|outbox| outbox.push_key(b"k", Priority::Normal));
            queue.change(Outbox::end_unit);
        }
        assert!(fanout.track_units_of(&[b"other"], &name(asker)).is_empty());
        let _trackers = fanout.track_units_of(&[b"k"], &name(asker));
        let is_awaited = |outbox: &mut Outbox| {
            outbox.begin_frame(1);
            outbox.finish_frame(1).is_some_and(|frame| frame.is_awaited)
        };
        assert_eq!(queues.map(|queue| queue.change(is_awaited)), expected);
    }
}

#[test]
fn peer_lacks_an_overflowed_write_while_its_repair_is_still_queued() {
    let (fanout, peer) = (Fanout::new(1, 1_000, Arc::default()), name(1));
    let queue = fanout.queue(&peer);
    let repair = || {
        fanout.begin_repair(&peer);
        let is_queued = fanout.enqueue_for(&peer, &Bytes::from_static(b"large"), None);
        queue.change(|outbox| outbox.record_handoff(is_queued));
        fanout.finish_repair(&peer);
    };
    repair();
    assert!(!fanout.lacks_unlogged(&peer), "nothing has overflowed");
    assert_eq!(queue.change(|outbox| outbox.push_key(b"other", Priority::Normal)), None);
    repair();
    assert!(!fanout.overflowed(&peer) && fanout.lacks_unlogged(&peer));
    queue.change(|outbox| outbox.clear(|_| false));
    assert!(!fanout.lacks_unlogged(&peer));
}

#[test]
fn repair_confirms_no_abandoned_write_before_all_owners_have_it() {
    let [abandoned, later] = [5, 9].map(Hlc::from_bits);
    let fanout = Fanout::new(10, 1_000, Arc::default());
    let queue = fanout.queue(&name(1));
    queue.change(|outbox| outbox.push_key(b"k", Priority::Foreign));
    assert!(fanout.clear_unlinked(|| abandoned));

    queue.change(|outbox| outbox.connected(1));
    fanout.begin_repair(&name(1));
    fanout.finish_repair(&name(1));
    assert_eq!(fanout.confirmed(later, Hlc::ZERO), []);
    assert_eq!(fanout.confirmed(later, abandoned), [(ActorId::new(1), later)]);
}
