//! Tests that cached values are evicted before state, and that state never keeps a store from making room.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Entry, Minter};

use crate::engine::testing::{engine_in, engine_within};
use crate::engine::{Access, Condition, End, Engine, SetExpiry, SetOptions};
use crate::replica::namespace::NamespaceSettings;
use crate::replica::source::journal;
use crate::replica::store::tests::{get, limited, write};
use crate::replica::store::{EvictionPolicy, STATE_VALUE_BYTES_LIMIT, Store};

const POLICIES: [EvictionPolicy; 2] = [EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru];
const LIMIT: u64 = 400_000;
const LATER: SetExpiry = SetExpiry::At(9_000_000);

/// Writes a value of 100 bytes with an expiry, which is state if its write `is_conditional`.
fn put(store: &Store, minter: &mut Minter, key: &str, is_conditional: bool) {
    store.modify(key.as_bytes(), 1000, |state, _| {
        let stamp = minter.mint(1000, state.as_ref().map(Entry::newest));
        let mut entry = Entry::value(Bytes::from_static(&[b'v'; 100]), Some(9_000), stamp, state.as_ref());
        if is_conditional {
            entry.mark_conditional();
        }
        *state = Some(entry);
    });
    store.keep_within_limit();
}

fn set_if_absent(engine: &Engine, key: &str, bytes: usize, expiry: SetExpiry) {
    let options = SetOptions { condition: Condition::IfAbsent, expiry };
    assert_eq!(engine.set(key.as_bytes(), vec![b'1'; bytes].into(), options), Ok(true));
}

fn flood(engine: &Engine) {
    (0..600).for_each(|number| engine.set_plain(format!("a:value{number}"), [b'v'; 2_000]));
}

#[test]
fn only_queues_and_small_conditional_values_with_an_expiry_are_kept() {
    let engine = engine_within(1, 1_000_000, LIMIT).engine();
    for key in ["lock", "persisted", "replaced", "grown"] {
        set_if_absent(&engine, key, STATE_VALUE_BYTES_LIMIT, LATER);
    }
    set_if_absent(&engine, "large", STATE_VALUE_BYTES_LIMIT + 1, LATER);
    set_if_absent(&engine, "endless", 1, SetExpiry::Clear);
    engine.expire_at(b"persisted", None).unwrap();
    engine.set_borrowed(b"replaced", b"v", Some(9_000_000)).unwrap();
    engine.write(b"grown", |key| key.change_value(1, &[], |value| value.extend(b"1"))).unwrap();
    engine
        .write(b"list", |key| key.list()?.push_stored(End::Tail, [&b"job"[..]].into_iter()))
        .unwrap()
        .unwrap();
    engine.add_members("set", 0..1);

    flood(&engine);

    let mut keys = vec!["lock", "persisted", "replaced", "grown", "large", "endless", "list", "set"];
    keys.retain(|key| engine.exists(key.as_bytes()));
    assert_eq!(keys, ["lock", "list"]);
}

#[test]
fn state_is_evicted_down_to_a_quarter_and_no_further() {
    // The larger store evicts in batches.
    for (policy, limit) in POLICIES.into_iter().flat_map(|policy| [(policy, LIMIT), (policy, 6 * LIMIT)]) {
        let (store, mut minter) = limited(policy, limit);
        let keys = limit / 200;
        put(&store, &mut minter, "lock000000", true);
        let lock_bytes = store.memory.state_bytes();
        (1..keys / 2).for_each(|number| put(&store, &mut minter, &format!("lock{number:06}"), true));
        for number in 0..2 * keys {
            let key = format!("value{number}");
            put(&store, &mut minter, &key, false);
            // Under LFU, unused newcomers would go before the older locks.
            get(&store, key.as_bytes(), 1000);
        }
        let quarter = limit as usize / 4;
        let state_bytes = store.memory.state_bytes();
        assert!(
            (quarter - lock_bytes..=quarter).contains(&state_bytes),
            "{policy}: {state_bytes} of {limit}"
        );
        assert!(store.memory_use().used_bytes <= limit && store.stale_cells().is_empty());
    }
}

#[test]
fn state_is_evicted_if_nothing_else_can_make_room() {
    for policy in POLICIES {
        let (store, mut minter) = limited(policy, LIMIT);
        (0..300).for_each(|number| put(&store, &mut minter, &format!("lock{number}"), true));
        let state_bytes = store.memory.state_bytes();
        write(&store, &mut minter, &journal::key_for(b"row"), Some(&vec![0; LIMIT as usize / 10 * 9]), 1000);
        assert!(store.has_room(), "{policy}");
        assert!((1..state_bytes).contains(&store.memory.state_bytes()), "{policy}");
    }
}

#[test]
fn pinned_values_displace_no_state() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, LIMIT);
    (0..300).for_each(|number| put(&store, &mut minter, &format!("lock{number}"), true));
    store.pin(&[Bytes::from("large")]);
    write(&store, &mut minter, b"large", Some(&vec![0; LIMIT as usize]), 1000);
    assert_eq!((store.admits_writes(), store.len()), (true, 301));
}

#[tokio::test(start_paused = true)]
async fn namespace_keeps_state_within_a_quarter_of_its_own_limit() {
    let replica = engine_in(1, 1_000_000, &[NamespaceSettings::new("a", "a:").max_memory(LIMIT)]);
    let engine = replica.engine();
    let locks = || (0..500).map(|number| format!("a:lock{number}"));
    locks().for_each(|key| set_if_absent(&engine, &key, 10, LATER));
    flood(&engine);
    assert!(locks().all(|key| engine.exists(key.as_bytes())));

    for key in (0..6_000).map(|number| format!("a:more{number}")) {
        let _pinned = engine.recall([key.as_bytes()], Access::Write).await;
        set_if_absent(&engine, &key, 100, LATER);
    }
    assert!(engine.len() < LIMIT as usize / 150, "{} keys", engine.len());
    assert!(replica.store.stale_cells().is_empty());
}

/// Reads keys of skewed popularity and writes them after a miss, conditionally for `tenths` of the keys. Returns the
/// percentage of hits after the cache has filled.
fn percent_hit(policy: EvictionPolicy, tenths: u64) -> f64 {
    const REQUESTS: u32 = 40_000;
    let (store, mut minter) = limited(policy, LIMIT);
    let mut rng = SmallRng::seed_from_u64(1);
    let mut hits = 0;
    for request in 0..REQUESTS {
        let number = 50_000_f64.powf(rng.random()) as u64;
        let key = number.to_string();
        if get(&store, key.as_bytes(), 1000).is_none() {
            put(&store, &mut minter, &key, number % 10 < tenths);
        } else if request >= REQUESTS / 2 {
            hits += 1;
        }
    }
    200.0 * f64::from(hits) / f64::from(REQUESTS)
}

#[test]
fn hit_ratio_stays_within_a_point_if_clients_fill_the_cache_with_conditional_writes() {
    for policy in POLICIES {
        let plain = percent_hit(policy, 0);
        for tenths in [3, 10] {
            let conditional = percent_hit(policy, tenths);
            assert!(
                conditional > plain - 1.0,
                "{policy}, {tenths} tenths: {conditional} % against {plain} %"
            );
        }
    }
}
