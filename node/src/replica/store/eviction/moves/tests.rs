use rumour_crdt::{Contents, Data, Fields, Kind, Minter, Origin, Stamp};

use super::*;
use crate::cluster::slot::slot_of;
use crate::replica::progress::Confirmed;
use crate::replica::progress::evidence::{DirectAccess, OwnerView};
use crate::replica::store::tests::{at, store_with, write};
use crate::replica::store::{EntrySender, EvictionPolicy, MemoryLimit, SlotContents};

const ME: ActorId = ActorId::new(1);
const WRITER: ActorId = ActorId::new(2);
const SOURCE: ActorId = ActorId::new(3);
const ABSENT: ActorId = ActorId::new(4);
const KEY: &[u8] = b"k";

fn track(store: &Store, is_writer_connected: bool) {
    let owners = [
        OwnerView { actor: WRITER, is_connected: is_writer_connected },
        OwnerView { actor: SOURCE, is_connected: true },
    ];
    store.progress().owners().confirmations.track(&owners, at(1));
}

/// Returns a store that has gained all slots at 100, and receives no confirmations.
fn new_owner() -> Store {
    let store = store_with(ME, MemoryLimit { bytes: Some(1_000_000), policy: EvictionPolicy::AllKeysLru });
    track(&store, true);
    store.note_evictions();
    store.gain_slots(&SlotSet::all(), at(100));
    store.move_protection().follow_move(true, &SlotSet::all(), at(100));
    store
}

fn stamp(ms: u64) -> Stamp {
    Stamp { time: at(ms), actor: WRITER, seq: ms }
}

/// Adds a new member to a set, and returns the set and the delta.
fn add(present: Option<&Entry>, ms: u64) -> (Entry, Entry) {
    let origin = Origin { stamp: stamp(ms), unbroken_since: if present.is_some() { 0 } else { ms - 1 } };
    let mut set = Entry::grounded(present.cloned(), Kind::Set, Stamp::ZERO);
    let mut delta = Contents::delta(Kind::Set);
    let contents = set.contents_mut().expect("it is grounded");
    if let (Data::Set(members), Data::Set(added)) = (contents.data_mut(stamp(ms)), delta.data_mut(stamp(ms)))
    {
        members.put(ms.to_string().as_bytes(), (), None, origin, added);
    }
    let delta = set.with_contents(delta);
    (set, delta)
}

fn replicate(store: &Store, entry: Entry) {
    let sender = EntrySender { actor: WRITER, read: entry.newest().time };
    store.apply(KEY, entry, 0, Delivery::ByReplication(sender), |_, _| false);
}

fn sync(store: &Store, entry: &Entry, actor: ActorId) {
    store.apply(KEY, entry.clone(), 0, Delivery::BySync(EntrySender { actor, read: at(900) }), |_, _| false);
}

fn members(store: &Store) -> Option<usize> {
    store.with_entry(KEY, 0, |set| set.members().map_or(0, Fields::len))
}

fn owes_purge_at(store: &Store, ms: u64) -> bool {
    store.move_protection().review_parked(at(ms), 0);
    store.review_evictions(at(ms), Some((SOURCE, at(ms))));
    store.progress().owes_purge(SOURCE)
}

/// Returns a new owner with a parked delta, and the state before that delta.
fn with_parked_delta() -> (Store, Entry) {
    let store = new_owner();
    let (set, _) = add(None, 50);
    replicate(&store, add(Some(&set), 200).1);
    (store, set)
}

#[test]
fn copy_that_a_delta_has_overtaken_is_completed_and_causes_no_debt() {
    let (store, set) = with_parked_delta();
    assert_eq!((members(&store), store.move_protection().parked_keys()), (None, vec![store.position(KEY)]));
    assert!(!owes_purge_at(&store, 300));
    assert!(store.doubts_about(KEY).unwrap().iter().any(|doubt| doubt.lacking.contains(&SOURCE)));
    sync(&store, &set, SOURCE);
    assert_eq!(members(&store), Some(2));
    assert!(!owes_purge_at(&store, 1_000_000));
    assert_eq!(store.memory.moves.parking.lock().bytes, 0);
}

#[test]
fn parked_write_becomes_a_debt_after_the_timeout_the_move_or_the_loss_of_its_writer() {
    let (store, _) = with_parked_delta();
    assert_eq!([900_199, 900_200].map(|ms| owes_purge_at(&store, ms)), [false, true]);

    let (store, _) = with_parked_delta();
    store.move_protection().follow_move(false, &SlotSet::all(), at(6_000));
    assert!(owes_purge_at(&store, 6_000));

    let (store, _) = with_parked_delta();
    track(&store, false);
    assert!(owes_purge_at(&store, 300));
}

/// Returns a store that holds no slots, while the owner `ABSENT` has stopped or crashed.
fn former_owner(has_stopped: bool) -> Store {
    let store = store_with(ME, MemoryLimit { bytes: Some(1_000_000), policy: EvictionPolicy::AllKeysLru });
    let owners = [(WRITER, true), (SOURCE, true), (ABSENT, false)];
    let owners = owners.map(|(actor, is_connected)| OwnerView { actor, is_connected });
    store.progress().owners().confirmations.track(&owners, at(1));
    if has_stopped {
        store.progress().handle_report(ABSENT, &Confirmed::default().ended_at(at(100)), at(100));
    }
    store.note_evictions();
    store.slots.hold(&SlotSet::none(), &SlotSet::none());
    store
}

/// Lets a former owner `lose` a write of the time 200, and checks that only a crash makes it a debt, or a lag if
/// no other node answers for the write.
fn check_debts_of_former_owner(writer: ActorId, lose: impl Fn(&Store)) {
    for (has_stopped, confirmed_ms, is_owed) in
        [(true, 200, false), (true, 199, writer == ME), (false, 200, true)]
    {
        let store = former_owner(has_stopped);
        lose(&store);
        let report = Confirmed([(WRITER, at(200)), (SOURCE, at(confirmed_ms)), (ABSENT, at(100))].into());
        store.progress().handle_report(writer, &report, at(400));
        assert_eq!(owes_purge_at(&store, 6_000), is_owed && confirmed_ms < 200);
        assert_eq!(store.progress().owes_purge(ABSENT), is_owed, "stopped: {has_stopped}");
        assert_eq!(store.move_protection().parked_keys(), []);
    }
}

#[test]
fn late_delta_causes_no_debt_if_only_a_stopped_member_lacks_it() {
    for gets_older_copy in [false, true] {
        check_debts_of_former_owner(WRITER, |store| {
            let (set, _) = add(None, 50);
            replicate(store, add(Some(&set), 200).1);
            if gets_older_copy {
                store.apply(KEY, set, 0, Delivery::AsHeld, |_, _| false);
            }
            assert!(!owes_purge_at(store, 300), "the confirmations are on their way");
        });
    }
}

#[test]
fn late_delta_waits_for_a_slow_owner_until_that_or_the_writer_is_lost() {
    for lost in [None, Some(WRITER), Some(SOURCE)] {
        let store = former_owner(true);
        replicate(&store, add(Some(&add(None, 50).0), 200).1);
        assert!(!owes_purge_at(&store, 300));
        assert!(!owes_purge_at(&store, 60_000));

        let view = |actor| OwnerView { actor, is_connected: actor != ABSENT && Some(actor) != lost };
        store.progress().owners().confirmations.track(&[WRITER, SOURCE, ABSENT].map(view), at(60_100));
        if lost.is_none() {
            store.progress().handle_report(WRITER, &Confirmed([(SOURCE, at(200))].into()), at(60_100));
        }
        assert_eq!(owes_purge_at(&store, 60_200), lost.is_some(), "lost: {lost:?}");
        assert_eq!(store.review_evictions(at(60_300), None), []);
    }
}

#[test]
fn released_copy_causes_no_debt_if_only_a_stopped_member_lacks_it() {
    check_debts_of_former_owner(ME, |store| {
        replicate(store, add(None, 200).0);
        assert!(store.release(KEY, None, |_| false));
    });
}

#[test]
fn late_delta_is_a_debt_if_the_slot_is_gained_or_a_minority_of_its_owners_is_left() {
    for is_gained in [true, false] {
        let store = former_owner(true);
        replicate(&store, add(Some(&add(None, 50).0), 200).1);
        if is_gained {
            store.slots.hold(&SlotSet::all(), &SlotSet::none());
        } else {
            let owners = [(WRITER, true), (SOURCE, false), (ABSENT, false)];
            let owners = owners.map(|(actor, is_connected)| OwnerView { actor, is_connected });
            store.progress().owners().confirmations.track(&owners, at(300));
        }
        let report = Confirmed([(SOURCE, at(200)), (ABSENT, at(100))].into());
        store.progress().handle_report(WRITER, &report, at(400));
        assert!(!owes_purge_at(&store, 6_000));
        assert!(store.progress().owes_purge(ABSENT), "gained: {is_gained}");
    }
}

#[test]
fn repair_that_replaces_the_log_turns_only_own_parked_writes_into_debts() {
    for writer in [WRITER, ME] {
        let store = new_owner();
        let (set, _) = add(None, 50);
        let sender = EntrySender { actor: writer, read: at(200) };
        store.apply(KEY, add(Some(&set), 200).1, 0, Delivery::ByReplication(sender), |_, _| false);
        assert!(!owes_purge_at(&store, 300));
        store.move_protection().unpark_own_writes(SOURCE);
        assert_eq!(owes_purge_at(&store, 400), writer == ME);
    }
}

#[test]
fn own_parked_write_that_is_stored_again_is_sent_once_unless_it_is_confirmed() {
    for (writer, confirmed_ms, is_sent) in [(ME, 199, true), (ME, 200, false), (WRITER, 199, false)] {
        let store = new_owner();
        let (set, _) = add(None, 50);
        let sender = EntrySender { actor: writer, read: at(200) };
        store.apply(KEY, add(Some(&set), 200).1, 0, Delivery::ByReplication(sender), |_, _| false);
        sync(&store, &set, SOURCE);
        assert_eq!(members(&store), Some(2));

        let report = Confirmed([(WRITER, at(confirmed_ms)), (SOURCE, at(confirmed_ms))].into());
        store.progress().owners().confirmations.report(ME, &report, at(1_000));
        store.move_protection().review_parked(at(1_000), 0);
        for owner in [WRITER, SOURCE] {
            assert_eq!(
                store.move_protection().unpark_own_writes(owner).contains(&Bytes::from_static(KEY)),
                is_sent
            );
            assert!(store.move_protection().unpark_own_writes(owner).is_empty());
        }
        assert!(!owes_purge_at(&store, 1_000_000));
    }
}

#[test]
fn busy_key_causes_no_debt_during_a_long_move() {
    let store = new_owner();
    let (first, _) = add(None, 50);
    let mut set = first.clone();
    for ms in (2..1_102).map(|tick| 100 * tick) {
        let (grown, delta) = add(Some(&set), ms);
        set = grown;
        replicate(&store, delta);
        assert!(!owes_purge_at(&store, ms), "at {ms} ms");
    }
    sync(&store, &first, SOURCE);
    assert_eq!(members(&store), Some(1_101));
    assert!(!owes_purge_at(&store, 1_000_000));
}

#[test]
fn dropped_copy_is_replaced_only_by_one_that_contains_it() {
    let store = new_owner();
    let (first, _) = add(None, 50);
    let (second, _) = add(Some(&first), 200);
    let (third, _) = add(Some(&second), 400);
    replicate(&store, second);
    store.inherit_horizon(slot_of(KEY), at(250), at(300), SlotContents::Unchecked);
    assert!(!owes_purge_at(&store, 300));
    sync(&store, &first, SOURCE);
    assert_eq!(members(&store), None);
    sync(&store, &third, SOURCE);
    assert_eq!(members(&store), Some(3));
    assert!(!owes_purge_at(&store, 1_000_000));
}

#[test]
fn deleted_delta_does_not_join_a_new_life_of_its_key() {
    let (store, set) = with_parked_delta();
    replicate(&store, Entry::tombstone(stamp(300), Some(&set)));
    store.drop_stale(KEY);
    sync(&store, &add(None, 400).0, WRITER);
    assert_eq!(members(&store), Some(1));
}

#[test]
fn purged_delta_does_not_join_a_new_life_of_its_key() {
    let (debtor, _) = with_parked_delta();
    assert!(owes_purge_at(&debtor, 1_000_000));
    let (store, _) = with_parked_delta();
    store.move_protection().purge_parked(&debtor.progress().poll_handovers(SOURCE, false)[0].debt);
    sync(&store, &add(None, 400).0, WRITER);
    assert_eq!(members(&store), Some(1));
}

#[test]
fn collection_outlasts_a_fill_only_while_it_is_in_use() {
    for (began_ms, now_ms, expected) in [
        (10_000, 10_000, Some(1)),
        (10_000, 200_000, Some(1)),
        (10_000, 1_000_000, None),
        (40_000, 40_000, None),
    ] {
        let store = new_owner();
        let mut minter = Minter::new(ME);
        sync(&store, &add(None, 50).0, SOURCE);
        store.move_protection().follow_move(false, &SlotSet::all(), at(9_000));
        store.move_protection().follow_move(true, &SlotSet::all(), at(began_ms));
        store.move_protection().follow_move(true, &SlotSet::all(), at(now_ms));
        for number in 0..5_000 {
            write(&store, &mut minter, format!("filler{number}").as_bytes(), Some(&[b'v'; 1_000]), now_ms);
        }
        assert_eq!(members(&store), expected);
    }
}
