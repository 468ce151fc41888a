use std::collections::BTreeSet;

use rumour_crdt::{ActorId, Entry, Minter};

use super::*;
use crate::cluster::slot::slot_of;
use crate::engine::testing::engines;
use crate::replica::store::disk_index::OnDisk;
use crate::replica::store::tests::{store, write};

const KEYS: usize = 5_000;

fn tagged(number: usize) -> String {
    format!("{{tag}}{number}")
}

fn store_with_one_slot() -> Store {
    let store = store();
    let mut minter = Minter::new(ActorId::new(1));
    (0..KEYS).for_each(|number| write(&store, &mut minter, tagged(number).as_bytes(), Some(b"v"), 1));
    store
}

fn page(store: &Store, database: u8, cursors: Range<u64>, count: usize) -> StoreListing {
    let selection = KeySelection { database, cursors, pattern: None, count };
    let mut listing = StoreListing::new(&selection, Tombstones::Listed);
    while !listing.completes(&selection) {
        store.scanner().list_step(&selection, &mut listing, 1);
    }
    listing
}

/// Scans the store in small pages. Returns the cursors of its keys, and the number of visited records.
fn scan_all(store: &Store) -> (Vec<u64>, usize) {
    let mut cursors = Vec::new();
    let mut visited = 0;
    let mut next = 0;
    while next < CURSORS_END {
        let listing = page(store, 0, next..CURSORS_END, 10);
        assert!(listing.keys.len() <= 30);
        assert!(listing.keys.iter().all(|(at, _)| (next..listing.next).contains(at)));
        cursors.extend(listing.keys.iter().map(|(at, _)| *at));
        visited += listing.records;
        next = listing.next;
    }
    (cursors, visited)
}

#[test]
fn scan_of_a_large_slot_visits_each_record_twice() {
    let store = store_with_one_slot();
    let (cursors, visited) = scan_all(&store);
    assert_eq!((cursors.len(), visited), (KEYS, 2 * KEYS));
    assert_eq!(scan_all(&store).1, visited, "a finished scan frees the order");
}

#[test]
fn listing_stays_within_the_range_that_a_peer_asks_for() {
    let store = store_with_one_slot();
    let (mut expected, _) = scan_all(&store);
    let range = expected[100]..expected[150];
    expected.retain(|at| range.contains(at));

    let listing = page(&store, 0, range.clone(), 100);
    assert_eq!(Vec::from_iter(listing.keys.iter().map(|(at, _)| *at)), expected);
    assert_eq!(listing.next, range.end);
}

#[test]
fn scan_lists_keys_that_were_created_after_another_scan_began() {
    let [replica] = engines();
    let engine = replica.engine();
    (0..200).for_each(|number| engine.set_plain(tagged(number), "v"));
    page(&replica.store, 0, 0..CURSORS_END, 10);

    // These writes take different paths into the table.
    engine.set_plain(tagged(200), "v");
    let now_ms = replica.clock.now_ms();
    write(&replica.store, &mut Minter::new(ActorId::new(9)), tagged(201).as_bytes(), Some(b"v"), now_ms);
    assert_eq!(scan_all(&replica.store).0.len(), 202);
}

#[test]
fn versions_list_a_slot_that_was_refilled_after_an_abandoned_scan() {
    let [replica] = engines();
    let engine = replica.engine();
    (0..KEYS).for_each(|number| engine.set_plain(tagged(number), "v"));
    page(&replica.store, 0, 0..CURSORS_END, 10);

    assert!(engine.flush().is_ok());
    (1..KEYS).for_each(|number| engine.set_plain(tagged(KEYS + number), "v"));
    assert_eq!(replica.store.slot_versions(slot_of(b"{tag}"), 0, 1).count(), KEYS - 1);
}

#[test]
fn listings_merge_memory_and_disk_in_hash_order() {
    let store = store_with_one_slot();
    let slot = slot_of(b"{tag}");
    let entry = Entry::value("v".into(), None, Minter::new(ActorId::new(1)).mint(1, None), None);
    for number in KEYS..2 * KEYS {
        let on_disk = OnDisk::new(store.position(tagged(number).as_bytes()).hash, &entry, 0);
        let mut shard = store.lock(usize::from(slot) / SLOTS_PER_SHARD);
        shard.slot_mut(&store.digest_key, usize::from(slot) % SLOTS_PER_SHARD).list(on_disk);
    }
    let mut hashes =
        Vec::from_iter((0..2 * KEYS).map(|number| store.position(tagged(number).as_bytes()).hash));
    hashes.sort_unstable();

    assert_eq!(Vec::from_iter(store.slot_versions(slot, hashes[7], 1).map(|item| item.at.hash)), hashes[7..]);
    // Released nodes compute the same cursors.
    let cursors = hashes.iter().map(|hash| (u64::from(slot) << 24) | (hash >> 40));
    assert_eq!(scan_all(&store).0, Vec::from_iter(cursors));
}

#[test]
fn empty_database_costs_no_record_of_another() {
    let store = store_with_one_slot();
    assert_eq!(page(&store, 1, 0..CURSORS_END, 10).records, 0);
    assert_eq!(store.scanner().random_key(1, 7, 1), None);
}

#[test]
fn random_keys_come_from_the_whole_slot() {
    let store = store_with_one_slot();
    let keys = BTreeSet::from_iter((0..500).map(|chance| store.scanner().sample_key(0, chance, 1).unwrap()));
    assert!(keys.len() > 400, "{} different keys", keys.len());
}

#[test]
fn random_key_is_found_among_tombstones() {
    let store = store_with_one_slot();
    let mut minter = Minter::new(ActorId::new(1));
    (1..KEYS).for_each(|number| write(&store, &mut minter, tagged(number).as_bytes(), None, 2));
    for chance in [0, u64::MAX] {
        assert_eq!(store.scanner().random_key(0, chance, 2), Some(Bytes::from(tagged(0))));
    }
}

#[test]
fn tombstones_are_listed_only_on_request() {
    let store = store();
    let mut minter = Minter::new(ActorId::new(1));
    for number in 0..1_000_usize {
        let value = number.is_multiple_of(5).then_some(&b"v"[..]);
        write(&store, &mut minter, tagged(number).as_bytes(), value, 1);
        write(&store, &mut minter, number.to_string().as_bytes(), value, 1);
    }

    let selection = KeySelection { database: 0, cursors: 0..CURSORS_END, pattern: None, count: usize::MAX };
    for (tombstones, expected) in [(Tombstones::Listed, 2_000), (Tombstones::Skipped, 400)] {
        let mut listing = StoreListing::new(&selection, tombstones);
        while !listing.completes(&selection) {
            store.scanner().list_step(&selection, &mut listing, 1);
        }
        assert_eq!(listing.keys.len(), expected);
    }
}

#[cfg(feature = "redis")]
#[test]
fn keys_are_counted_by_database_from_the_first_key_of_another() {
    let store = store_with_one_slot();
    let lens = || [0, 3].map(|database| store.database_len(database));
    assert_eq!(store.memory.live_if_one_database(), Some(KEYS));
    assert_eq!(lens(), [KEYS, 0]);

    let mut minter = Minter::new(ActorId::new(1));
    let key = [crate::base::database::database_prefix(3), b"key".to_vec()].concat();
    write(&store, &mut minter, &key, Some(b"v"), 1);
    assert_eq!(lens(), [KEYS, 1]);
    assert_eq!(store.databases()[3], (1, 0));
    write(&store, &mut minter, &key, None, 1);
    assert_eq!(lens(), [KEYS, 0]);
}
