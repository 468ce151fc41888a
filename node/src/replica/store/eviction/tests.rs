use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc, Minter};

use super::INDEX_ENTRY_BYTES;
use super::hints::HintedReads;
use crate::base::trials::{effort, first_or_all};
use crate::replica::store::disk::{DiskSettings, DiskStorage};
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::tests::{get, limited, store, write};
use crate::replica::store::*;

/// Writes a value of 100 bytes.
fn put(store: &Store, minter: &mut Minter, key: impl AsRef<[u8]>) {
    write(store, minter, key.as_ref(), Some(&[b'v'; 100]), 1000);
}

#[test]
fn evicted_keys_leave_no_memory_behind() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::VolatileTtl] {
        let ((store, _), mut remote) = (limited(policy, 250_000), Minter::new(ActorId::new(2)));
        let keys = 2_500 * effort();
        for n in 0..keys {
            let entry =
                Entry::value(vec![b'v'; 1_000].into(), Some(10_000 + n), remote.mint(1000, None), None);
            store.apply(format!("k{n}").as_bytes(), entry, 1000, Delivery::AsHeld, |_, _| false);
            assert!(store.memory_use().used_bytes <= 250_000, "{policy}: {:?}", store.memory_use());
        }
        assert_eq!(store.len() as u64 + store.memory_use().evicted, keys);
        assert!(store.len() > 170, "{policy}: {} keys are left", store.len());
        assert_eq!((store.all_versions(0).len(), store.stale_cells()), (store.len(), vec![]));
    }
}

#[test]
fn unacknowledged_and_recently_used_keys_are_not_evicted() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, 150_000);
    store.set_hooks(Hooks {
        is_in_transit: Box::new(|key, _| key.starts_with(b"queued")),
        is_automatic_expiry: Box::new(|_, _| false),
        has_share: Box::new(|_| false),
        clock: Box::new(Hlc::default),
        evicted: Box::new(|_| ()),
    });
    for n in 0..50 {
        put(&store, &mut minter, format!("queued{n}"));
        put(&store, &mut minter, format!("used{n}"));
    }
    for n in 0..1000 {
        put(&store, &mut minter, format!("k{n}"));
        for n in 0..50 {
            get(&store, format!("used{n}").as_bytes(), 1000);
        }
    }
    let left = |prefix: &str| {
        (0..50).filter(|n| get(&store, format!("{prefix}{n}").as_bytes(), 1000).is_some()).count()
    };
    assert_eq!((left("queued"), left("used")), (50, 50));
    assert!(store.memory_use().evicted > 300, "{:?}", store.memory_use());
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_one_off_keys_do_not_evict_frequently_used_keys() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLfu, 150_000);
    let mut ask = |key: String| {
        let is_there = get(&store, key.as_bytes(), 1000).is_some();
        if !is_there {
            put(&store, &mut minter, &key);
        }
        is_there
    };
    // Each of 100 keys is requested once per 1,000 requests, which is longer than a newcomer stays.
    let mut count = |from: u32, used: &str| {
        let mut hits = 0;
        for n in from..from + 100_000 {
            match n % 10 {
                0 => hits += u32::from(ask(format!("{used}{}", n / 10 % 100))),
                _ => assert!(!ask(format!("once{n}"))),
            }
        }
        hits
    };
    let first = count(0, "used");
    assert!(first > 9_000, "{first} of 10,000");
    let others = count(100_000, "later");
    assert!(others > 8_000, "{others} of 10,000 once others are used");
    assert_eq!(store.stale_cells(), Vec::<u16>::new());
}

#[test]
fn keys_read_at_another_owner_are_not_evicted() {
    for policy in first_or_all([EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru]) {
        let [reader, replica] = [(); 2].map(|()| limited(policy, 400_000).0);
        reader.hints.set_reads(HintedReads::News);
        let mut minter = Minter::new(ActorId::new(1));
        let hot = || (0..100).map(|n| format!("hot{n}").into_bytes());
        for key in hot().chain((0..5_000 * effort()).map(|n| format!("cold{n}").into_bytes())) {
            [&reader, &replica].into_iter().for_each(|store| put(store, &mut minter, &key));
            if key.ends_with(b"0") {
                hot().for_each(|key| _ = get(&reader, &key, 1000));
                replica.access_hints().apply_hints(reader.access_hints().take_hints(), 1000);
            }
        }
        let kept = hot().filter(|key| get(&replica, key, 1000).is_some()).count();
        assert!(kept >= 95, "{policy}: {kept} of 100");
    }
}

#[test]
fn local_uses_protect_keys_and_send_no_hints() {
    for policy in first_or_all([EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru]) {
        let (store, mut minter) = limited(policy, 400_000);
        store.hints.set_reads(HintedReads::News);
        let hot = || (0..100).map(|n| format!("hot{n}").into_bytes());
        for key in hot().chain((0..5_000).map(|n| format!("cold{n}").into_bytes())) {
            put(&store, &mut minter, &key);
            if key.ends_with(b"0") {
                hot().for_each(|key| store.access_hints().count_local_use(&key, 1000));
            }
        }
        assert!(store.access_hints().take_hints().is_empty(), "{policy}");
        let kept = hot().filter(|key| get(&store, key, 1000).is_some()).count();
        assert!(kept >= 95, "{policy}: {kept} of 100");
    }
}

#[test]
fn new_key_is_not_evicted_by_its_own_write() {
    for bytes in [100, 80_000] {
        let (store, mut minter) = limited(EvictionPolicy::AllKeysLfu, 1_000_000);
        for n in 0..2_500_000 * effort() as usize / bytes {
            let key = format!("k{n}").into_bytes();
            write(&store, &mut minter, &key, Some(&vec![b'v'; bytes]), 1000);
            assert!(get(&store, &key, 1000).is_some(), "{n} of {bytes} bytes");
        }
        assert!(store.memory_use().evicted > 0 && store.memory_use().used_bytes <= 1_000_000);
    }
}

#[test]
fn key_with_unqueued_change_is_not_evicted() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, 150_000);
    let mut fill = |from: u32| (from..from + 2000).for_each(|n| put(&store, &mut minter, format!("k{n}")));
    let changing = store.changing(b"k0");
    fill(0);
    assert!(get(&store, b"k0", 1000).is_some(), "it looks as if every peer had it");
    drop(changing);
    fill(2000);
    assert_eq!(get(&store, b"k0", 1000), None);
}

#[test]
fn store_that_keeps_everything_counts_unqueued_changes_only_on_request() {
    let store = store();
    let _uncounted = store.changing(b"k");
    store.count_unqueued_changes();
    assert!(!store.has_unqueued_change(b"k"));
    let counted = store.changing(b"k");
    assert!(store.has_unqueued_change(b"k") && !store.has_unqueued_change(b"other"));
    drop(counted);
    assert!(!store.has_unqueued_change(b"k"));
}

#[test]
fn without_eviction_clients_are_refused_and_peers_are_not() {
    let (store, mut minter) = limited(EvictionPolicy::NoEviction, 10_000);
    let mut n = 0;
    while store.has_room() {
        put(&store, &mut minter, format!("k{n}"));
        n += 1;
    }
    assert!(n > 10 && store.len() == n && !store.admits_writes());
    let entry = Entry::value("v".into(), None, minter.mint(1000, None), None);
    store.apply(b"from a peer", entry, 1000, Delivery::AsHeld, |_, _| false);
    assert_eq!(store.len(), n + 1);
}

fn value(minter: &mut Minter, ends_at_ms: Option<u64>) -> Entry {
    Entry::value("v".into(), ends_at_ms, minter.mint(1000, None), None)
}

/// Evicts everything in the store by writing other keys.
fn evict_all(store: &Store, minter: &mut Minter) {
    let before = store.memory_use().evicted;
    for n in 0..1000 {
        write(store, minter, format!("filler{n}").as_bytes(), Some(&[b'v'; 400]), 1000);
    }
    assert!(store.memory_use().evicted > before + 300, "{:?}", store.memory_use());
}

#[test]
fn key_pinned_twice_stays_until_unpinned_twice() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, 250_000);
    let key = [Bytes::from_static(b"k")];
    store.apply(b"k", value(&mut minter, None), 1000, Delivery::AsHeld, |_, _| false);
    store.pin(&key);
    store.pin(&key);
    evict_all(&store, &mut minter);
    store.unpin(&key);
    evict_all(&store, &mut minter);
    assert!(get(&store, b"k", 1000).is_some());
    store.unpin(&key);
    evict_all(&store, &mut minter);
    assert!(store.may_be_evicted(b"k"));
}

#[test]
fn past_deletes_do_not_use_up_the_memory() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysLru] {
        let (store, mut minter) = limited(policy, 100_000);
        for key in (0..40).cycle().take(8_000) {
            write(&store, &mut minter, format!("k{key}").as_bytes(), None, 1000);
            assert!(store.has_room(), "{policy}: {:?}", store.memory_use());
        }
    }
}

#[test]
fn tables_of_pinned_keys_do_not_make_the_store_refuse_writes() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLfu, 25_000 * effort());
    let pinned: Vec<Bytes> = (0..750 * effort()).map(|n| format!("pinned{n}").into()).collect();
    store.pin(&pinned);
    pinned.iter().for_each(|key| write(&store, &mut minter, key, Some(b"v"), 1000));
    assert!(store.admits_writes(), "{:?}", store.memory_use());
}

#[test]
fn key_that_samples_miss_among_pinned_keys_is_evicted() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu] {
        let (store, mut minter) = limited(policy, 1_000_000);
        let pinned: Vec<Bytes> = (0..2_000).map(|n| format!("pinned{n}").into()).collect();
        store.pin(&pinned);
        pinned.iter().for_each(|key| write(&store, &mut minter, key, Some(b"v"), 1000));
        for n in 0..20 {
            write(&store, &mut minter, format!("k{n}").as_bytes(), Some(&vec![b'v'; 900_000]), 1000);
            assert!(store.has_room(), "{policy}: {:?}", store.memory_use());
        }
        assert_eq!(store.len(), pinned.len());
    }
}

#[test]
fn listeners_are_notified_when_a_peer_reports_a_value_as_gone() {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    let (sender, ended) = std::sync::mpsc::channel();
    store.set_value_ended_hook(move |key, _, _| sender.send(key.to_vec()).unwrap());
    let entry = value(&mut minter, None);
    store.apply(b"k", entry.clone(), 1000, Delivery::AsHeld, |_, _| false);
    assert!(store.remove_reported_dead(b"k", entry.version(), 1000));
    assert_eq!(Vec::from_iter(ended.try_iter()), [b"k"]);
}

#[test]
fn every_policy_spares_a_share_of_unacknowledged_keys() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::VolatileTtl] {
        let (store, mut minter) = limited(policy, 1_000_000);
        for key in 0..100 {
            write(&store, &mut minter, format!("{key}").as_bytes(), Some(b"v"), 1000);
        }
        assert_eq!(store.spared_limit(), 25, "{policy}");
    }
}

/// The limit of a store that evicts in batches. It holds about 12,000 values of 100 bytes.
const LARGE_BYTES: u64 = 2_500_000;

#[test]
fn large_store_takes_several_victims_from_each_shard_and_stays_full() {
    for policy in first_or_all([EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu]) {
        let (store, mut minter) = limited(policy, LARGE_BYTES);
        for n in 0..30_000 {
            let key = format!("k{n}");
            put(&store, &mut minter, &key);
            // Under LFU, a key that is not read would be evicted as a newcomer, without a sample.
            get(&store, key.as_bytes(), 1000);
            let MemoryStatus { used_bytes, evicted, .. } = store.memory_use();
            assert!(used_bytes <= LARGE_BYTES, "{policy}: {used_bytes}");
            // Under LFU, the first evictions also free the queue in which all keys have been newcomers.
            assert!(
                evicted < 2_000 || used_bytes > LARGE_BYTES / 100 * 99,
                "{policy}: {used_bytes} after {evicted}"
            );
        }
        let (visits, evicted) = (store.memory.hand.load(Relaxed) as u64, store.memory_use().evicted);
        assert!(evicted > 10_000 && visits < evicted / 2, "{policy}: {visits} shards for {evicted} victims");
        assert_eq!((store.len() as u64 + evicted, store.stale_cells()), (30_000, vec![]));
    }
}

#[test]
fn batches_spare_used_pinned_and_unacknowledged_keys() {
    for policy in first_or_all([EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru]) {
        let (store, mut minter) = limited(policy, LARGE_BYTES);
        let named = |prefix: &str| Vec::from_iter((0..500).map(|n| Bytes::from(format!("{prefix}{n}"))));
        let (used, pinned) = (named("used"), named("pinned"));
        store.pin(&pinned);
        let _changing = store.changing(b"unqueued");
        used.iter().chain(&pinned).for_each(|key| put(&store, &mut minter, key));
        put(&store, &mut minter, "unqueued");
        for n in 0..40_000 {
            put(&store, &mut minter, format!("k{n}"));
            get(&store, &used[n % used.len()], 1000);
        }
        let mut kept = used.iter().chain(&pinned).map(|key| &key[..]).chain([&b"unqueued"[..]]);
        assert_eq!(kept.find(|key| get(&store, key, 1000).is_none()), None, "{policy}");
    }
}

#[test]
fn batch_of_large_values_frees_little_more_than_is_needed() {
    let (store, mut minter) = limited(EvictionPolicy::AllKeysLru, 4 * LARGE_BYTES);
    (0..400).for_each(|n| {
        write(&store, &mut minter, format!("large{n}").as_bytes(), Some(&vec![0; 20_000]), 1000);
    });
    for n in 0..20_000 {
        put(&store, &mut minter, format!("k{n}"));
        let MemoryStatus { used_bytes, evicted, .. } = store.memory_use();
        assert!(evicted == 0 || used_bytes + 50_000 > 4 * LARGE_BYTES, "{used_bytes}");
    }
    assert!(store.memory_use().evicted > 0);
}

/// The number of records that [`StubStorage`] reports.
const DISK_RECORDS: usize = 200;

/// A storage that only reports its size. No write loop runs, so the records stay in the tier's queue.
struct StubStorage;

#[async_trait]
impl DiskStorage for StubStorage {
    async fn write(&self, _: Vec<(u64, Bytes)>) -> io::Result<()> {
        Ok(())
    }

    async fn read(&self, _: u64, _: bool) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn contains(&self, _: u64) -> bool {
        false
    }

    fn records(&self) -> usize {
        DISK_RECORDS
    }

    fn remove(&self, _: u64) {}
}

/// Returns a store with a disk index in eight slots. The disk has lost three in four entries of each slot.
async fn store_with_disk_index() -> Store {
    let (store, mut minter) = (store(), Minter::new(ActorId::new(1)));
    let tier = DiskSettings::in_storage(Arc::new(StubStorage)).open().await.expect("a disk tier");
    for n in 0..4 * DISK_RECORDS {
        let (key, hash, entry) = (format!("k{n}"), n as u64, value(&mut minter, None));
        if n < DISK_RECORDS {
            tier.offer(key.as_bytes(), hash, &entry, true, &store.invalidations);
        }
        let mut shard = store.lock(n % 8);
        shard.slot_mut(&store.digest_key, 0).list(OnDisk::new(hash, &entry, 0));
    }
    store.set_disk_tier(Arc::new(tier));
    store
}

#[tokio::test]
async fn disk_index_is_trimmed_to_its_share_and_keeps_readable_entries_that_fit() {
    let index_bytes = |store: &Store| store.memory.version_bytes.load(Relaxed);
    let readable = |store: &Store| {
        let tier = store.disk().expect("a disk tier");
        store.all_versions(0).iter().filter(|item| tier.has(item.at.hash, item.version)).count()
    };
    let full = store_with_disk_index().await;
    assert_eq!(readable(&full), DISK_RECORDS);
    let readable_bytes = DISK_RECORDS * INDEX_ENTRY_BYTES;
    let exact_fit = 4 * (index_bytes(&full) - readable_bytes);
    for limit in (0..5 * index_bytes(&full)).step_by(5_000).chain([exact_fit - 1, exact_fit]) {
        let store = store_with_disk_index().await;
        // The index may take three quarters of the limit, and its lost entries one quarter.
        let quarter = limit / 4;
        let allowed = (3 * quarter).min(quarter + readable_bytes);
        while index_bytes(&store) > allowed {
            let (bytes, entries) = (index_bytes(&store), readable(&store));
            assert!(store.evictor().drop_versions_beyond(limit), "{bytes} of {limit} bytes");
            assert!(index_bytes(&store) < bytes, "{bytes} of {limit} bytes");
            assert_eq!(readable(&store) < entries, bytes > 3 * quarter, "{bytes} of {limit} bytes");
        }
        let bytes = index_bytes(&store);
        assert!(!store.evictor().drop_versions_beyond(limit), "{bytes} of {limit} bytes");
        assert_eq!(index_bytes(&store), bytes, "limit {limit}");
        let MemoryStatus { stubs, stubs_dropped, .. } = store.memory_use();
        assert_eq!(stubs + stubs_dropped, 4 * DISK_RECORDS as u64, "limit {limit}");
    }
}
