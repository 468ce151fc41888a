use bytes::Bytes;
use rumour_crdt::{ActorId, Contents, Dot, Entry, Kind, Minter, Stamp};

use super::*;
use crate::cluster::configuration::OwnerProgress;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::evidence::{DirectAccess, OwnerView};
use crate::replica::progress::{
    Capacity, Confirmed, Layer, MayLack, OwnerCopy, RecallAnswers, RecallVerdict,
};
use crate::replica::store::tests::{at, get, store_with, write};
use crate::replica::store::{
    Applied, CollectionRule, Delivery, EntrySender, Hooks, MemoryLimit, PurgeScope, Purged, SlotContents,
    WriteOrigins,
};

const ME: ActorId = ActorId::new(1);
const WRITER: ActorId = ActorId::new(2);
const OTHER: ActorId = ActorId::new(3);
const KEY: &[u8] = b"k";

fn store_of(actor: ActorId, policy: EvictionPolicy) -> Store {
    let store = store_with(actor, MemoryLimit { bytes: Some(1_000_000), policy });
    let others = [ME, WRITER, OTHER].into_iter().filter(|other| *other != actor);
    let owners = Vec::from_iter(others.map(|actor| OwnerView { actor, is_connected: true }));
    store.progress().owners().confirmations.track(&owners, at(1));
    store
}

fn value(text: &'static str, ms: u64) -> Entry {
    Entry::value(text.into(), None, Stamp { time: at(ms), actor: WRITER, seq: ms }, None)
}

fn send(store: &Store, entry: Entry, actor: ActorId, read_ms: u64) -> Applied {
    store
        .apply(KEY, entry, 0, Delivery::ByReplication(EntrySender { actor, read: at(read_ms) }), |_, _| false)
}

fn confirm(store: &Store, until_ms: u64, clock_ms: u64) {
    let confirmed = Confirmed([(ME, at(until_ms)), (OTHER, at(until_ms))].into());
    store.progress().handle_report(WRITER, &confirmed, at(clock_ms));
}

/// A store that has evicted a value written at 200.
fn after_eviction() -> Store {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    send(&store, value("new", 200), WRITER, 200);
    store.drop_stale(KEY);
    store
}

#[test]
fn first_eviction_does_not_let_a_value_return_that_was_deleted_without_an_owner() {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    let delete = Stamp { time: at(200), actor: WRITER, seq: 200 };
    send(&store, value("old", 100), WRITER, 100);
    send(&store, Entry::tombstone(delete, Some(&value("old", 100))), WRITER, 200);
    let dots = [value("old", 100).stamp().dot(), delete.dot()].into_iter().collect();
    store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);
    let rule = CollectionRule { complete: Hlc::ZERO, until: Hlc::MAX, lacks_members: true, forces: false };
    assert_eq!(store.collector().collect(rule, 100, || at(500), &|| (), &|_| false).forced, 1);

    write(&store, &mut Minter::new(ME), b"large", Some(&vec![0; 2_000_000]), 600);
    store.keep_within_limit();
    assert!(store.has_evicted_keys());
    send(&store, value("old", 100), OTHER, 700);

    assert_eq!(get(&store, KEY, 0), None);
}

#[test]
fn older_value_is_discarded_and_a_later_one_is_stored() {
    let store = after_eviction();
    assert_eq!(send(&store, value("old", 100), OTHER, 300), Applied::Discarded);
    assert_eq!(get(&store, KEY, 0), None);
    send(&store, value("later", 201), OTHER, 201);
    assert_eq!((get(&store, KEY, 0), store.stale_cells()), (Some("later".into()), vec![]));
}

#[test]
fn rollback_restores_no_value_that_an_evicted_write_has_replaced() {
    struct Unrouted;

    impl WriteOrigins for Unrouted {
        fn is_routed(&self, _: Stamp) -> bool {
            false
        }

        fn may_be_routed(&self, _: Dot) -> bool {
            false
        }
    }

    let store = after_eviction();
    store.restorer().restore(KEY, Some(value("old", 100)), &Unrouted, 0);
    assert_eq!(get(&store, KEY, 0), None);
    assert!(store.restorer().discard_if_evicted(KEY, value("logged", 150), 0).is_none());

    store.restorer().restore(KEY, Some(value("later", 201)), &Unrouted, 0);
    assert_eq!(get(&store, KEY, 0), Some("later".into()));
}

/// An incomplete slot cannot tell a removed key from one that it has missed, so deleted keys could return.
#[test]
fn discarded_tombstone_leaves_its_slot_complete_under_volatile_ttl() {
    let store = store_of(ME, EvictionPolicy::VolatileTtl);
    let stamp = |ms| Stamp { time: at(ms), actor: WRITER, seq: ms };
    send(&store, Entry::value("expiring".into(), Some(60_000), stamp(200), None), WRITER, 200);
    store.drop_stale(KEY);
    let is_complete = || store.slots.complete.contains(usize::from(slot_of(KEY)));
    assert!(is_complete());

    assert_eq!(send(&store, Entry::tombstone(stamp(100), None), OTHER, 100), Applied::Discarded);

    assert!(is_complete());
}

#[test]
fn value_without_an_expiry_is_discarded_only_if_a_later_write_to_its_key_was_evicted() {
    for (written_ms, stored) in [(100, None), (201, Some("lasting"))] {
        let store = store_of(ME, EvictionPolicy::VolatileTtl);
        let stamp = Stamp { time: at(200), actor: WRITER, seq: 200 };
        send(&store, Entry::value("expiring".into(), Some(60_000), stamp, None), WRITER, 200);
        store.drop_stale(KEY);
        // Another key of the slot has been evicted since.
        store.inherit_horizon(slot_of(KEY), at(500), at(500), SlotContents::Served);

        send(&store, value("lasting", written_ms), OTHER, written_ms);

        assert_eq!(get(&store, KEY, 0), stored.map(Bytes::from), "written at {written_ms} ms");
    }
}

#[test]
fn value_without_an_expiry_is_discarded_if_a_debt_names_its_replacement() {
    let store = store_of(ME, EvictionPolicy::VolatileTtl);
    let stamp = Stamp { time: at(200), actor: WRITER, seq: 200 };
    send(&store, Entry::value("expiring".into(), Some(60_000), stamp, None), WRITER, 200);
    store.drop_stale(KEY);
    [300, 2_300, 9_000].into_iter().for_each(|ms| _ = store.review_evictions(at(ms), None));

    assert_eq!(send(&store, value("lasting", 100), OTHER, 9_000), Applied::Discarded);

    assert!(store.slots.complete.contains(usize::from(slot_of(KEY))));
}

#[test]
fn discarded_delta_does_not_refuse_a_later_value_without_an_expiry() {
    let store = store_of(ME, EvictionPolicy::VolatileTtl);
    store.inherit_horizon(slot_of(KEY), at(500), at(500), SlotContents::Served);
    let stamp = Stamp { time: at(200), actor: WRITER, seq: 200 };
    let delta = Entry::grounded(None, Kind::Set, stamp).with_contents(Contents::delta(Kind::Set));
    assert_eq!(send(&store, delta, WRITER, 200), Applied::Discarded);

    send(&store, value("lasting", 201), OTHER, 201);

    assert_eq!(get(&store, KEY, 0), Some("lasting".into()));
}

/// Such an eviction waits for a confirmation of the time at which it happened.
#[test]
fn eviction_of_a_queued_write_does_not_refuse_a_later_value_without_an_expiry() {
    let store = store_of(WRITER, EvictionPolicy::VolatileTtl);
    store.set_hooks(Hooks {
        is_in_transit: Box::new(|_, _| true),
        is_automatic_expiry: Box::new(|_, _| false),
        has_share: Box::new(|_| false),
        clock: Box::new(|| at(900)),
        evicted: Box::new(|_| ()),
    });
    let stamp = Stamp { time: at(200), actor: WRITER, seq: 200 };
    send(&store, Entry::value(vec![0; 2_000_000].into(), Some(60_000), stamp, None), WRITER, 200);
    store.inherit_horizon(slot_of(KEY), at(500), at(500), SlotContents::Served);
    assert_eq!(store.len(), 0);

    send(&store, value("lasting", 300), OTHER, 300);

    assert_eq!(get(&store, KEY, 0), Some("lasting".into()));
}

#[test]
fn copy_that_was_read_before_the_confirmation_is_discarded() {
    for review_ms in [None, Some(300), Some(5_000)] {
        let store = after_eviction();
        confirm(&store, 250, 300);
        for ms in review_ms.into_iter().flat_map(|ms| [300, ms]) {
            store.review_evictions(at(ms), None);
        }
        assert_eq!(send(&store, value("old", 100), OTHER, 299), Applied::Discarded, "{review_ms:?}");
        assert_eq!(store.progress().creditors(), 0);
    }
}

#[test]
fn copy_that_was_read_before_the_write_is_discarded_after_an_early_review() {
    let store = after_eviction();
    confirm(&store, 250, 150);
    store.review_evictions(at(150), None);
    assert_eq!(send(&store, value("old", 100), OTHER, 180), Applied::Discarded);
}

/// Both owners have the delete, but one of them has not acknowledged the write that it replaced.
#[test]
fn key_does_not_start_afresh_while_a_deleted_write_may_be_in_flight() {
    for (until_ms, verdict) in [(50, RecallVerdict::StaleElsewhere), (250, RecallVerdict::Absent)] {
        let store = store_of(ME, EvictionPolicy::AllKeysLru);
        let stamp = Stamp { time: at(200), actor: OTHER, seq: 1 };
        send(&store, Entry::tombstone(stamp, Some(&value("old", 100))), OTHER, 200);
        let delete = Confirmed([(ME, at(250)), (WRITER, at(250))].into());
        store.progress().handle_report(OTHER, &delete, at(300));
        confirm(&store, until_ms, 300);
        store.drop_stale(KEY);
        let evidence =
            RecallAnswers { answered: vec![WRITER, OTHER], until: at(5_000), ..RecallAnswers::default() };
        assert_eq!(store.conclude(KEY, &evidence, 0), verdict);
    }
}

/// One owner reports the version that this node holds, and so sends no entry. Another sends an older entry.
#[test]
fn entry_that_is_removed_during_a_recall_is_requested_again() {
    let (store, new, old) = (store_of(ME, EvictionPolicy::AllKeysLru), value("new", 200), value("old", 100));
    let copy = |owner, entry: &Entry| OwnerCopy { owner, read: at(300), version: entry.version() };
    let copies = vec![copy(WRITER, &new), copy(OTHER, &old)];
    send(&store, new.clone(), WRITER, 200);
    store.pin(&[Bytes::from_static(KEY)]);
    store.drop_stale(KEY);
    store.apply(KEY, old, 0, Delivery::AsHeld, |_, _| false);
    let evidence =
        RecallAnswers { copies, doubts: Vec::new(), answered: vec![WRITER, OTHER], until: at(300) };
    assert_eq!(store.conclude(KEY, &evidence, 0), RecallVerdict::Stale);
    store.apply(KEY, new, 0, Delivery::AsHeld, |_, _| false);
    assert_eq!(store.conclude(KEY, &evidence, 0), RecallVerdict::Held);
    assert_eq!(get(&store, KEY, 0), Some("new".into()));
}

/// The copy may be left over from when its node was not an owner and received no writes.
#[test]
fn copy_of_an_owner_that_had_not_caught_up_is_discarded() {
    let store = after_eviction();
    confirm(&store, 250, 300);
    let progress = OwnerProgress { caught_up_at: at(500), ..OwnerProgress::default() };
    store.progress().owners().confirmations.set_progress(OTHER, progress);
    assert_eq!(send(&store, value("old", 100), OTHER, 400), Applied::Discarded);
}

#[test]
fn copy_that_was_read_before_a_peer_reported_its_floor_is_discarded() {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    store.progress().handle_floor_of_peer(at(250), at(300));
    store.raise_floor(at(250));
    send(&store, value("new", 200), WRITER, 200);
    store.drop_stale(KEY);
    assert_eq!(send(&store, value("old", 100), OTHER, 150), Applied::Discarded);
}

#[test]
fn regained_slot_is_still_checked_against_evicted_writes() {
    let store = after_eviction();
    store.gain_slots(&SlotSet::all(), at(250));
    assert_eq!(send(&store, value("old", 100), OTHER, 300), Applied::Discarded);
}

#[test]
fn foreign_write_in_a_gained_slot_is_not_confirmed_by_earlier_repairs() {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    send(&store, value("new", 200), WRITER, 200);
    confirm(&store, 250, 300);
    store.progress().handle_repaired(OTHER, at(300));
    store.gain_slots(&SlotSet::all(), at(400));
    store.drop_stale(KEY);
    assert_eq!(send(&store, value("old", 100), OTHER, 500), Applied::Discarded);
}

#[test]
fn delta_of_an_absent_key_is_never_shown() {
    let store = after_eviction();
    confirm(&store, 250, 300);
    let delta = Entry::grounded(None, Kind::Set, Stamp::ZERO).with_contents(Contents::delta(Kind::Set));
    assert_eq!(send(&store, delta, WRITER, 400), Applied::Discarded);
    assert!(store.may_be_evicted(KEY));
}

#[test]
fn delta_that_arrives_during_a_fruitless_recall_does_not_become_the_key() {
    let store = after_eviction();
    store.pin(&[Bytes::from_static(KEY)]);
    let stamp = Stamp { time: at(150), actor: WRITER, seq: 1 };
    let delta = Entry::grounded(None, Kind::Set, stamp).with_contents(Contents::delta(Kind::Set));
    assert_eq!(send(&store, delta, WRITER, 400), Applied::Discarded);
    store.note_absent(KEY, at(100), 0);
    assert_eq!(store.version(KEY), None);
}

#[test]
fn late_change_to_a_replaced_value_is_no_fresh_start() {
    let store = after_eviction();
    store.pin(&[Bytes::from_static(KEY)]);
    let mut old = value("old", 100);
    assert!(old.set_expiry(Some(9_000), Stamp { time: at(400), actor: OTHER, seq: 1 }));
    assert_eq!(send(&store, old.clone(), OTHER, 400), Applied::Discarded);
    store.note_absent(KEY, at(300), 0);
    assert_eq!(send(&store, old, OTHER, 400), Applied::Discarded);
    assert_eq!(store.version(KEY), None);
}

#[test]
fn new_owner_drops_and_refuses_copies_below_inherited_horizon() {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    send(&store, value("old", 100), OTHER, 100);
    store.inherit_horizon(slot_of(KEY), at(200), at(300), SlotContents::Unchecked);
    assert_eq!(get(&store, KEY, 0), None);
    assert_eq!(send(&store, value("old", 100), OTHER, 250), Applied::Discarded);
}

#[test]
fn recalled_copy_counts_only_if_its_owner_has_the_evicted_write() {
    let store = after_eviction();
    let pinned = [Bytes::from_static(KEY)];
    store.pin(&pinned);
    let recall = |entry: Entry, owner| {
        let copies = vec![OwnerCopy { owner, read: at(400), version: entry.version() }];
        store.apply(KEY, entry, 0, Delivery::AsHeld, |_, _| false);
        assert_eq!(get(&store, KEY, 0), None);
        store.conclude(KEY, &RecallAnswers { copies, answered: vec![owner], ..RecallAnswers::default() }, 0)
    };
    assert_eq!(
        store.conclude(KEY, &RecallAnswers { answered: vec![WRITER], ..RecallAnswers::default() }, 0),
        RecallVerdict::StaleElsewhere
    );
    assert_eq!(recall(value("old", 100), OTHER), RecallVerdict::Stale);
    assert_eq!(recall(value("new", 200), WRITER), RecallVerdict::Held);
    assert_eq!(get(&store, KEY, 0), Some("new".into()));
}

/// A purge spares a copy without an expiry, so only the merged writes show that it was replaced.
#[test]
fn recalled_copy_does_not_revive_a_value_that_was_removed_here() {
    let store = store_of(ME, EvictionPolicy::VolatileTtl);
    let stamp = Stamp { time: at(200), actor: WRITER, seq: 200 };
    send(&store, Entry::value("expiring".into(), Some(60_000), stamp, None), WRITER, 200);
    store.drop_stale(KEY);
    confirm(&store, 250, 300);
    let dots = (1..=stamp.seq).map(|seq| Dot { actor: WRITER, seq }).collect();
    store.progress().merged().add(Layer { slots: SlotSet::all(), dots }, Hlc::MAX);

    store.pin(&[Bytes::from_static(KEY)]);
    let old = value("old", 100);
    let copies = vec![OwnerCopy { owner: OTHER, read: at(400), version: old.version() }];
    assert_eq!(store.apply(KEY, old, 0, Delivery::AsHeld, |_, _| false), Applied::Discarded);
    let answers = RecallAnswers { copies, answered: vec![OTHER], ..RecallAnswers::default() };

    assert_eq!(store.conclude(KEY, &answers, 0), RecallVerdict::Held);
    assert_eq!(get(&store, KEY, 0), None);
}

#[test]
fn recall_waits_for_a_confirmation_but_not_for_a_purge() {
    let (store, old) = (after_eviction(), value("old", 100));
    store.pin(&[Bytes::from_static(KEY)]);
    let verdict = |ms| {
        store.review_evictions(at(ms), None);
        store.apply(KEY, old.clone(), 0, Delivery::AsHeld, |_, _| false);
        let copies = vec![OwnerCopy { owner: OTHER, read: at(ms + 1), version: old.version() }];
        let evidence =
            RecallAnswers { copies, doubts: Vec::new(), answered: vec![WRITER, OTHER], until: at(ms) };
        store.conclude(KEY, &evidence, 0)
    };
    assert_eq!(
        [300, 2_000, 2_300].map(verdict),
        [RecallVerdict::Stale, RecallVerdict::Stale, RecallVerdict::Overdue]
    );
}

#[test]
fn unconfirmed_eviction_purges_the_older_copy_unless_its_node_evicts_nothing() {
    let debtor = after_eviction();
    [300, 2_300].into_iter().for_each(|ms| _ = debtor.review_evictions(at(ms), None));
    let handover = {
        let peers = &mut *debtor.progress().owners();
        assert!(!peers.debts.owes(WRITER));
        peers.debts.handovers(OTHER, false, &peers.confirmations).remove(0)
    };
    let mut renewed = value("old", 100);
    assert!(renewed.set_expiry(Some(60_000), Stamp { time: at(250), actor: OTHER, seq: 1 }));
    for (policy, held, left) in [
        (EvictionPolicy::AllKeysLfu, value("old", 100), None),
        (EvictionPolicy::AllKeysLfu, value("new", 200), Some("new")),
        (EvictionPolicy::NoEviction, value("old", 100), None),
        (EvictionPolicy::NoEviction, renewed, Some("old")),
        (EvictionPolicy::VolatileTtl, value("old", 100), None),
    ] {
        let creditor = store_of(OTHER, policy);
        send(&creditor, held, WRITER, 200);
        let (debt, mut purged) = (&*handover.debt, Purged::default());
        let scope = |applied, until| PurgeScope { debt, applied, until };
        creditor.purge_slot(slot_of(KEY), &scope(Some(debt), Hlc::MAX), &mut purged);
        assert_eq!((purged.dropped, purged.kept), (0, 0), "an applied debt drops and keeps nothing again");
        creditor.purge_slot(slot_of(KEY), &scope(None, at(99)), &mut purged);
        assert_eq!((purged.dropped, purged.kept), (0, 0), "later epochs are spared");
        for position in creditor.purge_slot(slot_of(KEY), &scope(None, Hlc::MAX), &mut purged) {
            creditor.purge_key(position, &scope(None, Hlc::MAX), &mut purged);
        }
        assert_eq!(purged.dropped, u64::from(left.is_none()));
        assert_eq!(purged.kept, u64::from(left == Some("old")));
        assert_eq!(get(&creditor, KEY, 0), left.map(Bytes::from), "{policy}");
    }
}

#[test]
fn key_may_be_elsewhere_only_if_its_slot_has_lost_an_entry() {
    let answers = |store: &Store, key: &[u8]| {
        [
            store.may_be_evicted(key),
            store.needs_recall(key),
            store.doubts_about(key).is_some(),
            store.may_have_evicted_since(key, Hlc::ZERO),
            store.may_have_evicted_after(key, at(199)),
        ]
    };
    assert_eq!(answers(&store_of(ME, EvictionPolicy::AllKeysLru), KEY), [false; 5]);
    let store = after_eviction();
    assert_eq!((answers(&store, KEY), answers(&store, b"other")), ([true; 5], [false; 5]));
    assert_eq!([200, 201].map(|ms| store.may_have_evicted_since(KEY, at(ms))), [true, false]);
    assert!(!store.may_have_evicted_after(KEY, at(200)) && store.is_near_eviction());
    assert_eq!(store.highest_horizon(), at(200));
    store.set_alone(true);
    assert!(!store.needs_recall(KEY), "no other owner can have it");
}

#[test]
fn absence_is_noted_without_a_recall_only_if_the_key_cannot_be_elsewhere() {
    let (store, keys) = (after_eviction(), [KEY, &b"other"[..]].map(Bytes::from_static));
    assert!(!store.has_pins() && !store.is_pinned(KEY));
    store.pin(&keys);
    assert!(store.has_pins() && store.is_pinned(KEY));
    keys.iter().for_each(|key| store.note_if_absent(key, at(300)));
    store.gain_slots(&SlotSet::from_iter([slot_of(b"other")]), at(400));
    assert_eq!(keys.each_ref().map(|key| store.may_be_evicted(key)), [true, false]);
    store.note_absent(KEY, at(500), 0);
    assert!(!store.may_be_evicted(KEY) && keys.iter().all(|key| store.needs_recall(key)));
}

#[test]
fn policy_decides_which_keys_a_node_may_lack() {
    for (policy, is_limited, may_lack) in [
        (EvictionPolicy::NoEviction, false, MayLack::Nothing),
        (EvictionPolicy::VolatileTtl, true, MayLack::ExpiringKeys),
        (EvictionPolicy::AllKeysLru, true, MayLack::AnyKey),
    ] {
        let store = store_of(ME, policy);
        assert_eq!(store.capacity(), Capacity { is_limited, may_lack, is_full: false });
        for expires in [true, false] {
            assert_eq!(store.may_evict(KEY, || expires), may_lack.includes(|| expires));
        }
        assert_eq!([store.may_any_evict(), store.counts_changes()], [is_limited; 2]);
        store.progress().set_capacity(WRITER, Capacity { is_limited: true, ..Capacity::default() });
        assert_eq!([WRITER, OTHER].map(|peer| store.may_either_evict(peer)), [true, is_limited]);
        assert!(store.may_any_evict() && !store.is_near_eviction());
    }
}

#[test]
fn inherited_horizon_spares_served_and_copied_values_and_a_node_that_evicts_nothing() {
    for (policy, contents, horizon) in [
        (EvictionPolicy::AllKeysLru, SlotContents::Served, at(200)),
        (EvictionPolicy::AllKeysLru, SlotContents::PartlyCopied, at(200)),
        (EvictionPolicy::NoEviction, SlotContents::Unchecked, Hlc::ZERO),
    ] {
        let store = store_of(ME, policy);
        send(&store, value("old", 100), OTHER, 100);
        store.inherit_horizon(slot_of(KEY), at(200), at(300), contents);
        assert_eq!((get(&store, KEY, 0), store.highest_horizon()), (Some("old".into()), horizon));
    }
}

#[test]
fn evicted_write_is_awaited_from_its_writer_until_it_becomes_a_debt() {
    let store = after_eviction();
    let states = [300, 2_300].map(|ms| (store.review_evictions(at(ms), None), store.progress().creditors()));
    assert_eq!(states, [(vec![WRITER], 0), (vec![], 1)]);
}

#[test]
fn held_value_is_confirmed_for_an_owner_once_its_writer_says_so() {
    let store = store_of(ME, EvictionPolicy::AllKeysLru);
    send(&store, value("new", 200), WRITER, 200);
    store.progress().handle_repaired(OTHER, at(2));
    for until_ms in [199, 200] {
        confirm(&store, until_ms, 300);
        assert_eq!(store.is_confirmed_for(OTHER, store.position(KEY)), until_ms == 200);
    }
}

#[test]
fn tombstones_use_small_share_of_full_store() {
    let (store, mut minter) = (store_of(ME, EvictionPolicy::AllKeysLfu), Minter::new(ME));
    for n in 0..20_000 {
        write(&store, &mut minter, format!("live{n}").as_bytes(), Some(&[b'v'; 100]), 1000);
        write(&store, &mut minter, format!("dead{n}").as_bytes(), None, 1000);
    }
    let (dead, live) = (store.tombstones(), store.len());
    assert!(dead < 600 && live > 2_500, "{dead} dead, {live} live");
    assert_eq!(store.stale_cells(), Vec::<u16>::new());
}
