//! Tests of a store that is flooded with large new keys or with tombstones.

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc, Minter};

use crate::replica::store::tests::{get, limited, write};
use crate::replica::store::{Delivery, EvictionPolicy, Hooks, Store};

const LIMIT: u64 = 250_000;
const POLICIES: [EvictionPolicy; 2] = [EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru];

fn fill(store: &Store, minter: &mut Minter, number: usize) {
    write(store, minter, format!("filler{number}").as_bytes(), Some(&[b'.'; 8_000]), 1000);
}

fn set_in_transit(store: &Store, is_in_transit: fn(&[u8]) -> bool) {
    store.set_hooks(Hooks {
        is_in_transit: Box::new(move |key, _| is_in_transit(key)),
        is_automatic_expiry: Box::new(|_, _| false),
        has_share: Box::new(|_| false),
        clock: Box::new(Hlc::default),
        evicted: Box::new(|_| ()),
    });
}

/// Writes twice the limit, and asserts that `keys` small keys survive if they are read after each write.
fn assert_keys_survive_flood(store: &Store, minter: &mut Minter, keys: usize) {
    let keys = Vec::from_iter((0..keys).map(|number| format!("used{number}")));
    for key in &keys {
        write(store, minter, key.as_bytes(), Some(b"v"), 1000);
    }
    for number in 0..64 {
        fill(store, minter, number);
        for key in &keys {
            assert!(get(store, key.as_bytes(), 1000).is_some(), "{key} after filler {number}");
        }
    }
    assert!(store.memory_use().used_bytes <= LIMIT);
}

#[test]
fn keys_in_use_survive_when_the_older_newcomers_are_used_or_deleted() {
    for policy in POLICIES {
        let (store, mut minter) = limited(policy, LIMIT);
        for number in 0..20 {
            let key = format!("deleted{number}");
            write(&store, &mut minter, key.as_bytes(), Some(b"v"), 1000);
            write(&store, &mut minter, key.as_bytes(), None, 1000);
        }
        assert_keys_survive_flood(&store, &mut minter, 12);
    }
}

#[test]
fn keys_in_use_survive_a_few_large_newcomers() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLfu, LIMIT);
    assert_keys_survive_flood(&store, &mut minter, 100);
}

#[test]
fn key_in_use_survives_when_all_others_are_unacknowledged() {
    for policy in POLICIES {
        let (store, mut minter) = limited(policy, LIMIT);
        set_in_transit(&store, |key| key.starts_with(b"filler"));
        assert_keys_survive_flood(&store, &mut minter, 1);
    }
}

#[test]
fn tombstones_of_a_peer_displace_no_key_while_own_writes_are_unacknowledged() {
    for policy in POLICIES {
        let (store, _) = limited(policy, LIMIT);
        // A replication queue reports every record as in transit that is newer than its oldest write.
        set_in_transit(&store, |_| true);
        let mut peer = Minter::new(ActorId::new(2));
        (0..10).for_each(|number| fill(&store, &mut peer, number));
        for number in 0..500 {
            write(&store, &mut peer, format!("{number:01000}").as_bytes(), None, 1000);
        }
        assert_eq!(store.len(), 10);
        assert!(store.memory_use().used_bytes <= LIMIT);
    }
}

#[test]
fn tombstone_that_was_derived_from_a_peers_value_is_spared_while_it_is_queued() {
    let (store, _) = limited(EvictionPolicy::AllKeysLru, LIMIT);
    set_in_transit(&store, |_| true);
    let stamp = Minter::new(ActorId::new(2)).mint(1000, None);
    let value = Entry::value(Bytes::from_static(b"v"), None, stamp, None);
    let derived = value.without_removed(None, 1000, |_| true).expect("the value counts as removed");
    store.apply(b"k", derived, 1000, Delivery::AsHeld, |_, _| false);
    assert_eq!((store.collector().evict_dead(), store.tombstones()), (false, 1));
}

#[test]
fn no_key_is_evicted_once_another_thread_has_made_room() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, LIMIT);
    (0..10).for_each(|number| fill(&store, &mut minter, number));
    assert_eq!((store.evictor().free_some(), store.len()), (None, 10));
}

#[test]
fn store_stays_full_after_it_evicts_a_large_value() {
    for limit in (150_000..158_000).step_by(2_000) {
        let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, limit);
        for number in 0..30 {
            fill(&store, &mut minter, number);
        }
        assert!(store.capacity().is_full, "{:?}", store.memory_use());
        for number in 25..30 {
            write(&store, &mut minter, format!("filler{number}").as_bytes(), None, 1000);
        }
        assert!(!store.capacity().is_full, "{:?}", store.memory_use());
    }
}
