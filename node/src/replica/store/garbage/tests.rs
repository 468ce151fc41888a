use std::time::Duration;

use futures_util::FutureExt;
use rumour_crdt::{ActorId, Minter};
use tokio::time::timeout;

use crate::base::database::database_prefix;
use crate::engine::testing::engine_at;
use crate::replica::store::tests::{get, limited, store, write};
use crate::replica::store::{EvictionPolicy, Store};

/// Makes the store queue its garbage, as it does beside a task that is slow.
fn start_queueing(store: &Store) {
    assert!(store.garbage().run().now_or_never().is_none());
}

fn fill(store: &Store, minter: &mut Minter) {
    for number in 0..2_000 {
        write(store, minter, format!("{{{}}}{number}", number % 100).as_bytes(), Some(&[0; 200]), 1000);
    }
}

#[test]
fn flush_reads_only_slots_with_keys_that_may_survive() {
    let store = store();
    let mut minter = Minter::new(ActorId::new(1));
    start_queueing(&store);
    fill(&store, &mut minter);
    let elsewhere = [&database_prefix(3)[..], b"{1}"].concat();
    write(&store, &mut minter, &elsewhere, Some(b"v"), 1000);
    let watermark = minter.mint(1001, None);
    write(&store, &mut minter, b"{2}later", Some(b"v"), 1002);

    assert!(store.flush(watermark));
    let garbage = store.garbage().pop().expect("nothing is freed yet");
    assert_eq!((garbage.tables.len(), garbage.records.len()), (98, 40));
    assert_eq!((store.len(), store.stale_cells()), (2, vec![]));
    assert!(get(&store, &elsewhere, 1002).is_some() && get(&store, b"{2}later", 1002).is_some());
    assert!(store.memory_use().used_bytes < garbage.bytes as u64 / 4);
}

#[test]
fn late_flush_spares_a_key_that_was_overwritten_in_place() {
    let replica = engine_at(1, 1_000_000);
    let engine = replica.engine();
    engine.set_plain("flushed", "old");
    engine.set_plain("spared", "old");
    let watermark = replica.clock.mint(None);
    engine.set_plain("spared", "new");
    assert!(replica.store.flush(watermark));
    assert!(engine.exists(b"spared") && !engine.exists(b"flushed"));
}

#[test]
fn backlog_does_not_grow_beyond_its_limit() {
    let (store, mut minter) = limited(EvictionPolicy::NoEviction, 2_000_000);
    start_queueing(&store);
    for _ in 0..3 {
        fill(&store, &mut minter);
        assert!(store.flush(minter.mint(1000, None)));
        assert_eq!(store.garbage().waiting.lock().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_collection_is_freed_by_the_task() {
    let replica = engine_at(1, 1_000_000);
    let queue = replica.store.garbage();
    replica.engine().add_members("set", 0..10_000);
    start_queueing(&replica.store);
    replica.engine().set_plain("set", "value");
    assert!(queue.bytes() > 0);
    assert!(timeout(Duration::from_secs(1), queue.run()).await.is_err());
    assert_eq!(queue.bytes(), 0);
}

#[cfg(feature = "redis")]
#[tokio::test(start_paused = true)]
async fn large_database_looks_empty_before_its_flush_is_swept() {
    let replica = engine_at(1, 1_000_000);
    let engine = replica.engine();
    let key = |number: u32| [&database_prefix(3)[..], number.to_string().as_bytes()].concat();
    (0..12_000).for_each(|number| engine.set_plain(key(number), "v"));
    assert!(engine.flush_database(3).is_ok());
    assert!(replica.store.tombstones() < 11_000);
    assert!((0..100).all(|number| !engine.exists(&key(number))));
    assert_eq!(engine.database_len(3), 0);
    (0..50).for_each(|number| engine.set_plain(key(number), "new"));
    assert_eq!(engine.database_len(3), 50);
    assert!(replica.store.tombstones() < 11_000, "counting sweeps nothing");
    assert!(engine.flush_database(0).is_ok());
    assert_eq!((engine.database_len(3), replica.store.stale_cells()), (50, vec![]));
}
