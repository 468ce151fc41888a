use super::*;
use crate::cluster::configuration::ClusterState;
use crate::cluster::placement::testing::{copies, founded, members, name};
use crate::cluster::placement::{Configuration, Owners};
use crate::engine::PinGuard;
use crate::engine::testing::{engine_at, engine_within};
use crate::protocols::replication::testing::carry;

/// Nodes 2, 3 and 4 own all slots, two of them each.
fn configuration() -> Configuration {
    founded(copies(2), members(2..=4))
}

/// Returns a key that node 2 owns.
fn key_of_others() -> String {
    let owners = Owners::of(&configuration());
    let is_theirs = |key: &String| owners.now(slot_of(key.as_bytes())).contains(&0);
    (0..).map(|number| format!("{number}")).find(is_theirs).expect("one of many")
}

fn receive_configuration(here: &Replica, from: &Replica) {
    let cluster_state = from.cluster.lock().cluster_state(&here.node, here.incarnation);
    here.cluster
        .lock()
        .met(ClusterState { configuration: Some(configuration()), ..cluster_state }, 1_000_000);
}

fn learn_configuration(here: &Replica, from: &Replica) {
    receive_configuration(here, from);
    here.apply_configuration(false);
}

#[test]
fn only_owners_members_and_linked_peers_keep_their_queues() {
    let here = engine_at(1, 1_000_000);
    learn_configuration(&here, &engine_at(2, 1_000_000));
    here.fanout.add_member(&name(5));
    let _link = here.fanout.queue(&name(6));
    here.fanout.add_member(&name(7));
    here.foreign_copies().forget_peer(&name(7));
    here.fanout.offer_to(&name(7), b"late");
    assert_eq!(here.fanout.orphans(), [name(7)]);

    here.foreign_copies().drop_orphaned_queues();
    assert_eq!(here.fanout.queue_count(), 5);
}

#[test]
fn write_that_an_owner_missed_is_sent_after_moving_on_if_the_cluster_evicts() {
    for has_evicted in [true, false] {
        let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
        if has_evicted {
            here.store.note_evictions();
        }
        here.engine().set_plain(&key, "v");
        receive_configuration(&here, &owner);
        here.apply_configuration(true);
        here.foreign_copies().clear_foreign();
        carry(&here, &owner);
        // Without eviction, sync between the owners delivers it.
        assert_eq!(owner.store.version(key.as_bytes()).is_some(), has_evicted);
    }
}

#[test]
fn copy_for_an_absent_owner_is_evicted_only_if_this_node_and_the_cluster_evict() {
    for (is_limited, has_evicted) in [(true, true), (true, false), (false, true)] {
        let here = if is_limited { engine_within(1, 1_000_000, 1 << 20) } else { engine_at(1, 1_000_000) };
        let (owner, key) = (engine_at(2, 1_000_000), key_of_others());
        learn_configuration(&here, &owner);
        if has_evicted {
            here.store.note_evictions();
        }
        here.engine().set_plain(&key, "v");
        here.foreign_copies().clear_foreign();
        assert!(here.store.version(key.as_bytes()).is_some(), "no owner has the write yet");
        carry(&here, &owner);
        assert_eq!(here.store.version(key.as_bytes()).is_none(), is_limited && has_evicted);
    }
}

#[test]
fn copy_that_is_acknowledged_while_in_use_is_released_afterwards() {
    let (here, key) = (engine_at(1, 1_000_000), key_of_others());
    let others = [2, 3, 4].map(|actor| engine_at(actor, 1_000_000));
    learn_configuration(&here, &others[0]);
    let pinned = PinGuard::new(&here, vec![key.clone().into()]);
    here.engine().set_plain(&key, "v");
    others.iter().for_each(|owner| _ = carry(&here, owner));
    assert!(here.store.version(key.as_bytes()).is_some());
    drop(pinned);
    assert_eq!(here.store.version(key.as_bytes()), None);
}

#[test]
fn copy_that_an_owner_replicates_after_its_read_is_released_if_the_cluster_evicts() {
    for has_evicted in [true, false] {
        let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
        learn_configuration(&here, &owner);
        if has_evicted {
            here.store.note_evictions();
        }
        owner.engine().write(key.as_bytes(), |key| key.add(2)).expect("it serves").expect("a number");
        owner.fanout.enqueue_for(&here.node, &key.clone().into(), None);
        carry(&owner, &here);
        assert_eq!(here.store.version(key.as_bytes()).is_none(), has_evicted);
    }
}

#[test]
fn foreign_key_stays_queued_for_a_restarted_owner() {
    let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
    learn_configuration(&here, &owner);
    here.engine().set_plain(&key, "v");
    here.foreign_copies().restart_queue(&owner.node);
    carry(&here, &owner);
    assert!(owner.store.version(key.as_bytes()).is_some());
}

#[test]
fn new_queue_of_a_returning_owner_gets_the_copies_that_wait_for_others() {
    let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
    learn_configuration(&here, &owner);
    here.engine().set_plain(&key, "v");
    here.foreign_copies().forget_peer(&owner.node);
    here.foreign_copies().clear_foreign();
    here.apply_configuration(false);
    assert_eq!(
        (here.foreign_copies().unsent_foreign(), here.fanout.stranded(&[])),
        (0, 1),
        "no owner has the write"
    );
    carry(&here, &owner);
    assert!(owner.store.version(key.as_bytes()).is_some());
    assert_eq!(here.fanout.stranded(&[]), 0);
}

/// A node accepts writes before it knows its cluster and has connected to all owners.
#[test]
fn write_before_joining_stays_until_every_owner_has_it() {
    let [here, met] = [1, 2].map(|actor| engine_at(actor, 1_000_000));
    here.fanout.queue(&met.node);
    let key = key_of_others();
    here.engine().set_plain(&key, "v");
    learn_configuration(&here, &met);
    assert!(here.store.slots.is_foreign(key.as_bytes()));
    carry(&here, &met);
    assert!(here.store.version(key.as_bytes()).is_some(), "the other owner lacks it");
    here.foreign_copies().clear_foreign();
    let holds = |node: u64| here.fanout.queue(&name(node)).outbox.lock().holds(key.as_bytes());
    assert!(holds(3) || holds(4));
    let written = here.store.newest_at(here.store.position(key.as_bytes()));
    assert!(
        written.iter().all(|stamp| here.foreign_copies().given(Hlc::MAX) < stamp.time),
        "an owner was not given it"
    );
}

#[test]
fn slot_that_is_gained_again_before_its_release_keeps_its_horizon() {
    let (here, slots) = (engine_within(1, 1_000_000, 1 << 20), SlotSet::from_iter([slot_of(b"key")]));
    here.store.note_evictions();
    here.departing.lock().shown = Some(slots.clone());
    here.store.gain_slots(&slots, here.clock.send_time());
    here.store.slots.hold(&slots, &slots);
    assert!(here.store.may_be_evicted(b"key"));
    here.foreign_copies().clear_foreign();
    assert!(here.store.may_be_evicted(b"key"));
}

#[test]
fn unsent_keys_are_spared_from_eviction_until_gone() {
    let engine = engine_at(1, 1_000_000);
    engine.store.slots.hold(&SlotSet::none(), &SlotSet::none());
    let keys = (0..FOREIGN_COPIES_PER_PASS + 1).map(|key| Bytes::from(format!("{key}")));
    engine.departing.lock().unsent.extend(keys);
    assert!(
        engine.foreign_copies().is_in_transit(b"0", Hlc::MAX)
            && !engine.foreign_copies().is_in_transit(b"another", Hlc::MAX)
    );
    engine.foreign_copies().clear_foreign();
    assert_eq!(engine.foreign_copies().unsent_foreign(), 1, "a bounded number at a time");
    engine.foreign_copies().clear_foreign();
    assert_eq!(engine.foreign_copies().unsent_foreign(), 0);
}
