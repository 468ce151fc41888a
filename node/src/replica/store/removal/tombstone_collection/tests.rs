use bytes::Bytes;
use rumour_crdt::{ActorId, Minter, Stamp};

use super::*;
use crate::cluster::slot_set::SlotSet;
use crate::engine::testing::engine_at;
use crate::replica::progress::Layer;
use crate::replica::progress::evidence::DirectAccess;
use crate::replica::source::journal;
use crate::replica::store::tests::{at, limited, store};
use crate::replica::store::{Applied, Delivery, EvictionPolicy};

fn write(store: &Store, minter: &mut Minter, key: &[u8], value: Option<&str>) {
    crate::replica::store::tests::write(store, minter, key, value.map(str::as_bytes), 1);
}

/// Removes the records that every member has from before `floor`, at the local time `now`. Returns their number.
fn collect(store: &Store, floor: Hlc, limit: usize, now: Hlc) -> u64 {
    let rule = CollectionRule { complete: floor, until: floor, lacks_members: false, forces: false };
    store.collector().collect(rule, limit, || now, &|| (), &|_| false).collected
}

fn new() -> (Store, Minter) {
    (store(), Minter::new(ActorId::new(1)))
}

#[test]
fn tombstone_is_collected_by_arrival_time_not_by_stamp() {
    let (store, mut minter) = new();
    write(&store, &mut minter, b"k", Some("v"));
    write(&store, &mut minter, b"k", None);
    assert_eq!(collect(&store, at(400), 100, at(500)), 0, "it is dated when it is first looked at");
    assert_eq!(collect(&store, at(500), 100, at(900)), 0);
    assert_eq!(collect(&store, at(501), 100, at(900)), 1);
    assert_eq!((store.tombstones(), store.root_cell()), (0, rumour_crdt::Cell::default()));
}

#[test]
fn tombstone_is_kept_while_another_node_has_copies_in_its_slot() {
    let (store, mut minter) = new();
    write(&store, &mut minter, b"copied", None);
    write(&store, &mut minter, b"other", None);
    store.slots.set_copied(&SlotSet::from_iter([crate::cluster::slot::slot_of(b"copied")]));
    assert_eq!((collect(&store, at(501), 100, at(500)), store.collector().kept_tombstones()), (1, 1));
    store.slots.set_copied(&SlotSet::none());
    store.collector().review_kept(Hlc::MAX);
    assert_eq!((collect(&store, at(501), 100, at(600)), store.tombstones()), (1, 0));
}

#[test]
fn rewritten_or_redeleted_key_is_not_collected_early() {
    let (store, mut minter) = new();
    for key in [&b"again"[..], b"twice"] {
        write(&store, &mut minter, key, None);
    }
    collect(&store, Hlc::ZERO, 100, at(500));
    write(&store, &mut minter, b"again", Some("v"));
    write(&store, &mut minter, b"twice", Some("v"));
    write(&store, &mut minter, b"twice", None);
    assert_eq!(collect(&store, at(501), 100, at(600)), 0);
    assert_eq!((store.len(), store.tombstones()), (1, 1));
    assert_eq!(collect(&store, at(601), 100, at(700)), 1);
    assert_eq!(store.with_entry(b"again", 1, Entry::is_visible), Some(true));
    assert!(store.stale_cells().is_empty());
}

#[test]
fn an_expired_entry_stays_until_every_owners_clock_has_passed_its_expiry() {
    let (store, mut minter) = new();
    let entry = Entry::value(Bytes::from_static(b"v"), Some(2_000), minter.mint(1, None), None);
    // The entry is applied with a clock that is ahead, so it expires early.
    store.apply(b"k", entry, 2_000, Delivery::AsHeld, |_, _| false);
    assert_eq!(store.tombstones(), 1);
    assert_eq!(collect(&store, at(1_500), 100, at(1_000)), 0);
    assert_eq!(collect(&store, at(2_000), 100, at(1_000)), 0);
    assert_eq!(collect(&store, at(2_001), 100, at(1_000)), 1);
}

#[test]
fn expired_entries_are_collected_however_they_expired() {
    let (store, mut minter) = new();
    for key in [&b"read"[..], b"swept", b"walked", b"merged"] {
        let entry = Entry::value(Bytes::from_static(b"v"), Some(2_000), minter.mint(1, None), None);
        store.apply(key, entry, 1_000, Delivery::AsHeld, |_, _| false);
    }
    assert_eq!(store.with_entry(b"read", 2_000, Entry::is_visible), Some(false));
    let old = Entry::value(Bytes::from_static(b"w"), None, Stamp { seq: 9, ..minter.mint(0, None) }, None);
    store.apply(b"merged", old, 1_999, Delivery::AsHeld, |_, _| false);
    crate::replica::store::tests::expire_all(&store, 2_000);
    let dead = store.tombstones();
    assert!(dead >= 3);
    assert_eq!(collect(&store, at(9_000), 100, at(3_000)), dead as u64);
    assert_eq!(store.tombstones(), 0);
}

#[test]
fn repeated_deletes_of_one_key_keep_the_queue_bounded() {
    let (store, mut minter) = new();
    for _ in 0..20_000 {
        write(&store, &mut minter, b"k", Some("v"));
        write(&store, &mut minter, b"k", None);
    }
    let queued: usize = store.shards.iter().map(|shard| shard.lock().tombstone_queue.len()).sum();
    assert!(queued <= PRUNE_LEN_MIN + 1, "{queued} tombstones queued for one key");
    collect(&store, Hlc::ZERO, 1_000, at(500));
    assert_eq!(collect(&store, at(501), 1_000, at(900)), 1);
}

#[test]
fn flush_removes_queued_tombstones() {
    let (store, mut minter) = new();
    write(&store, &mut minter, b"k", None);
    store.flush(minter.mint(1, None));
    assert!(store.shards.iter().all(|shard| shard.lock().tombstone_queue.len() == 0));
}

#[test]
fn tombstone_goes_without_a_member_only_once_the_writes_that_it_removed_count_as_merged() {
    let (store, mut minter) = new();
    // With three later writers, the first no longer fits into the tombstone's version vector.
    for writer in 2..=5 {
        let stamp = Minter::new(ActorId::new(writer)).mint(writer, None);
        store.apply(b"k", Entry::value("v".into(), None, stamp, None), 1, Delivery::AsHeld, |_, _| false);
    }
    write(&store, &mut minter, b"k", None);
    let rule = CollectionRule { complete: Hlc::ZERO, until: Hlc::MAX, lacks_members: true, forces: false };
    for writer in [1, 5, 4, 3, 2] {
        assert_eq!(
            store.collector().collect(rule, 100, || at(500), &|| (), &|_| false).forced,
            0,
            "without {writer}"
        );
        assert_eq!(store.collector().kept_tombstones(), 1);
        let dots = [rumour_crdt::Dot { actor: ActorId::new(writer), seq: 1 }].into_iter().collect();
        store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);
        store.collector().review_kept(Hlc::MAX);
    }
    assert_eq!(store.collector().collect(rule, 100, || at(500), &|| (), &|_| false).forced, 1);
}

#[test]
fn journal_entry_waits_for_an_absent_member_while_there_is_room() {
    let (store, mut minter) = new();
    write(&store, &mut minter, b"row", None);
    write(&store, &mut minter, &journal::key_for(b"row"), None);
    let dots = (1..=2).map(|seq| rumour_crdt::Dot { actor: ActorId::new(1), seq }).collect();
    store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);
    let remove = |forces| {
        let rule = CollectionRule { complete: Hlc::ZERO, until: Hlc::MAX, lacks_members: true, forces };
        store.collector().review_kept(Hlc::MAX);
        store.collector().collect(rule, 100, || at(500), &|| (), &|_| false).forced
    };
    assert_eq!((remove(false), store.collector().kept_tombstones()), (1, 1));
    assert_eq!((remove(true), store.collector().kept_tombstones()), (1, 0));
}

#[test]
fn writer_that_is_pushed_out_of_the_version_vector_keeps_the_tombstone() {
    const NOW_MS: u64 = 1_000_000;
    let stamp = |writer| Minter::new(ActorId::new(writer)).mint(writer, None);
    let value =
        (2..=4).fold(None, |over, writer| Some(Entry::value("v".into(), None, stamp(writer), over.as_ref())));
    let value = value.expect("it has three writers");
    let expiring = |writer, at_ms| {
        let mut value = value.clone();
        assert!(value.set_expiry(Some(at_ms), stamp(writer)));
        value
    };
    for change in ["local expiry", "merged expiry", "new life", "write through a source"] {
        let replica = engine_at(1, NOW_MS);
        let store = &replica.store;
        let merge = |entry| store.apply(b"k", entry, NOW_MS, Delivery::AsHeld, |_, _| false);
        merge(expiring(5, if change == "new life" { 100 } else { 2 * NOW_MS }));
        match change {
            "local expiry" => assert_eq!(replica.engine().expire_at(b"k", Some(3 * NOW_MS)), Ok(true)),
            "merged expiry" => drop(merge(expiring(6, 3 * NOW_MS))),
            "new life" => replica.engine().add_members(b"k", 0..1),
            _ => replica.engine().put_at(b"k", Some("w".into()), None, replica.clock.mint(None)),
        }

        let entry = store.with_entry(b"k", NOW_MS, Entry::clone).expect("the key exists");
        let (slot, hash) = store.locate(b"k");
        for writer in [1, 6, 5, 4, 3, 2] {
            assert!(!store.has_merged(slot, hash, &entry), "{change}, without {writer}");
            let dots = [stamp(writer).dot()].into_iter().collect();
            store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);
        }
        assert!(store.has_merged(slot, hash, &entry), "{change}");
    }
}

#[test]
fn tombstone_of_an_adopted_copy_stays_until_the_write_of_that_copy_counts_as_merged() {
    let (store, mut minter) = new();
    store.slots.hold(&SlotSet::none(), &SlotSet::none());
    write(&store, &mut minter, b"k", Some("v"));
    store.gain_slots(&SlotSet::all(), at(2));
    store.review_replaced();
    store.slots.hold(&SlotSet::all(), &SlotSet::all());
    write(&store, &mut minter, b"k", None);

    let rule = CollectionRule { complete: Hlc::ZERO, until: Hlc::MAX, lacks_members: true, forces: false };
    let removed = [2, 1].map(|seq| {
        let dots = [rumour_crdt::Dot { actor: ActorId::new(1), seq }].into_iter().collect();
        store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);
        store.collector().review_kept(Hlc::MAX);
        store.collector().collect(rule, 100, || at(500), &|| (), &|_| false).forced
    });
    assert_eq!(removed, [0, 1]);
}

#[test]
fn removed_tombstone_of_an_ended_writer_is_recognised_until_the_other_owners_have_removed_theirs() {
    let (store, tombstone) = (store(), Entry::tombstone(Minter::new(ActorId::new(2)).mint(1, None), None));
    let is_taken = || {
        let applied = store.apply(b"k", tombstone.clone(), 1, Delivery::AsHeld, |_, has_had| has_had);
        matches!(applied, Applied::Merged(_))
    };
    assert!(is_taken());
    assert_eq!(collect(&store, Hlc::MAX, 100, at(500)), 1);
    for _ in 0..2 {
        assert!(!is_taken());
        store.review_replaced();
    }
    assert!(is_taken());
}

#[test]
fn tombstones_beyond_the_limit_delay_writes_but_do_not_refuse_them() {
    let ((store, mut minter), mut pressures) = (limited(EvictionPolicy::NoEviction, 400_000), Vec::new());
    for number in 0..3_500 {
        write(&store, &mut minter, format!("job:{number}").as_bytes(), None);
        assert!(store.admits_writes(), "{number}");
        pressures.push(store.collector().pressure(usize::MAX));
    }
    pressures.dedup();
    assert_eq!(pressures, [Pressure::Low, Pressure::Rising, Pressure::High]);
    assert!(store.collector().awaits_removal());
    collect(&store, Hlc::MAX, 10_000, at(500));
    assert_eq!(
        (store.collector().awaits_removal(), store.collector().pressure(usize::MAX)),
        (false, Pressure::Low)
    );
}

#[test]
fn deletes_wait_while_an_owner_that_is_three_rounds_behind_has_room() {
    let (store, mut minter) = limited(EvictionPolicy::VolatileTtl, 4_000_000);
    for number in 0..1_400 {
        write(&store, &mut minter, format!("live:{number}").as_bytes(), Some(&"v".repeat(1_500)));
    }
    let live_bytes = store.memory.used();
    for number in (0..4_000).take_while(|_| !store.collector().lacks_room_for_tombstones()) {
        write(&store, &mut minter, format!("{number:01000}").as_bytes(), None);
    }
    assert!(live_bytes + 3 * (store.memory.used() - live_bytes) < store.bytes_limit());
    assert_eq!(store.collector().pressure(usize::MAX), Pressure::High);
}

#[test]
fn remove_gone_requires_a_matching_version() {
    let (store, mut minter) = new();
    write(&store, &mut minter, b"k", Some("old"));
    let old = store.with_entry(b"k", 1, Entry::version).expect("it is there");
    write(&store, &mut minter, b"k", Some("new"));
    assert!(!store.remove_reported_dead(b"k", old, 1));
    let new = store.with_entry(b"k", 1, Entry::version).expect("it is there");
    assert!(store.remove_reported_dead(b"k", new, 1));
    assert!(!store.remove_reported_dead(b"k", new, 1));
    assert_eq!((store.len(), store.tombstones()), (0, 1));
}

#[test]
fn collecting_releases_the_memory_of_long_queues() {
    let (store, mut minter) = new();
    for number in 0..5_000 {
        write(&store, &mut minter, format!("{{one slot}}{number}").as_bytes(), None);
    }
    collect(&store, Hlc::ZERO, 10_000, at(500));
    assert_eq!(collect(&store, at(501), 10_000, at(900)), 5_000);
    assert!(store.memory_use().used_bytes < 1_000, "{:?}", store.memory_use());
}

#[test]
fn outdated_queue_items_that_use_up_the_limit_ask_for_another_call() {
    let (store, mut minter) = new();
    let keys = Vec::from_iter((0..25).map(|number| format!("{{slot}}{number}")));
    keys.iter().for_each(|key| write(&store, &mut minter, key.as_bytes(), None));
    keys[..24].iter().for_each(|key| write(&store, &mut minter, key.as_bytes(), Some("again")));
    let rule = CollectionRule { complete: at(501), until: at(501), lacks_members: false, forces: false };
    let call = |_| store.collector().collect(rule, 10, || at(500), &|| (), &|_| false).is_complete;
    assert_eq!(([1, 2, 3].map(call), store.tombstones()), ([false, false, true], 0));
}

#[test]
fn records_that_are_put_back_leave_the_limit_to_other_shards() {
    let (store, mut minter) = new();
    // These expire by a clock that is ahead. Their slot is 3,300, and that of the tombstone is 15,495.
    for number in 0..300 {
        let entry = Entry::value(Bytes::from_static(b"v"), Some(2_000), minter.mint(1, None), None);
        store.apply(format!("{{b}}{number}").as_bytes(), entry, 2_000, Delivery::AsHeld, |_, _| false);
    }
    write(&store, &mut minter, b"a", None);
    assert_eq!(collect(&store, at(1_500), 1_000, at(1_000)), 1);
}
