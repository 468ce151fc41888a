use rumour_crdt::{ActorId, Hlc};

use super::*;
use crate::cluster::slot_set::SlotSet;
use crate::engine::SetOptions;
use crate::engine::testing::{engine_at, engine_within, engines, evict};
use crate::replica::progress::evidence::{DirectAccess, OwnerView};
use crate::replica::progress::{OwnerCopy, RecallAnswers, RecallVerdict};
use crate::replica::store::{Copies, Delivery, Found};

/// Copies a key's state from one engine to another.
fn send(from: &Replica, to: &Replica, key: &[u8]) {
    if let Found::Entries(held) =
        from.store.entries_at(from.store.position(key), usize::MAX, 0, &mut Copies::default())
    {
        held.into_iter().for_each(|(key, entry)| _ = to.apply(&key, entry, Delivery::AsHeld));
    }
}

/// A node with little memory, and a peer without a limit.
fn pair() -> (Arc<Replica>, Arc<Replica>) {
    let (small, peer) = (engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000));
    let owner = OwnerView { actor: ActorId::new(peer.incarnation), is_connected: true };
    small.progress().owners().confirmations.track(&[owner], Hlc::ZERO);
    (small, peer)
}

fn with_evicted_counter() -> (Arc<Replica>, Engine) {
    let (small, _) = pair();
    let here = small.engine();
    here.write(b"counted", |key| key.add(2)).expect("it serves").expect("a number");
    evict(&here, b"counted");
    (small, here)
}

/// Recalls a key as the read service would if `from` were the only other owner.
fn recall_from(from: &Replica, to: &Arc<Replica>, key: &[u8]) {
    let mut pinned = PinGuard::new(to, vec![Bytes::copy_from_slice(key)]);
    send(from, to, key);
    let copy = |version| OwnerCopy { owner: ActorId::new(from.incarnation), read: Hlc::MAX, version };
    let evidence = RecallAnswers {
        copies: Vec::from_iter(from.store.version(key).map(copy)),
        ..RecallAnswers::default()
    };
    if to.store.conclude(key, &evidence, 0) != RecallVerdict::Held {
        let absent = [Bytes::copy_from_slice(key)].into_iter().collect();
        let recalled = Fetched { absent, ..Fetched::default() };
        to.engine().apply_fetched(&mut pinned, recalled, Intent::Write);
    }
}

#[tokio::test(start_paused = true)]
async fn evicted_key_is_recalled_before_it_is_changed() {
    let (small, peer) = pair();
    let (here, there) = (small.engine(), peer.engine());
    for key in [&b"number"[..], b"counted"] {
        if key == b"number" {
            here.set_plain(key, "40");
        }
        here.write(key, |key| key.add(2)).expect("it serves").expect("a number");
        send(&small, &peer, key);
        evict(&here, key);
        assert_eq!(here.get(key), None);
        assert_eq!(here.write(key, |key| key.add(1)), Err(CacheError::Evicted));
        recall_from(&peer, &small, key);
        here.write(key, |key| key.add(1)).expect("it came back").expect("a number");
        send(&small, &peer, key);
    }
    assert_eq!((there.get(b"number"), there.get(b"counted")), (Some("43".into()), Some("3".into())));
}

#[tokio::test(start_paused = true)]
async fn contributions_missed_by_a_peer_survive_later_ones() {
    let (small, peer) = pair();
    let other = engine_at(3, 1_000_000);
    let here = small.engine();
    let add = |by| here.write(b"counted", |key| key.add(by)).expect("it serves").expect("a number");
    let put = |member| here.add_members("set", member..member + 1);
    let both = |from: &Replica, to: &Replica| {
        send(from, to, b"counted");
        send(from, to, b"set");
    };
    add(5);
    put(0);
    both(&small, &peer);
    // The third node gets these, the peer does not.
    add(3);
    put(1);
    both(&small, &other);
    evict(&here, b"counted");
    evict(&here, b"set");
    recall_from(&peer, &small, b"counted");
    recall_from(&peer, &small, b"set");
    add(1);
    put(2);
    both(&small, &other);
    both(&other, &peer);
    for engine in [other, peer] {
        let engine = engine.engine();
        assert_eq!(engine.get(b"counted"), Some("9".into()));
        assert_eq!(engine.member_count("set"), Some(3));
    }
}

#[tokio::test(start_paused = true)]
async fn present_key_stays_pinned_while_others_are_fetched() {
    let (small, peer) = pair();
    let here = small.engine();
    for key in [&b"away"[..], b"here"] {
        here.set_plain(key, "v");
        send(&small, &peer, key);
    }
    evict(&here, b"away");
    drop(here.recall([&b"here"[..]], Access::Read).await);
    let kept = here.recall([&b"here"[..], b"away"], Access::Write).await;
    (0..1_000).for_each(|n| here.set_plain(format!("more {n}"), [b'x'; 500]));
    assert_eq!(here.get(b"here"), Some("v".into()));
    drop(kept);
}

#[tokio::test(start_paused = true)]
async fn failed_recall_refuses_an_increment_but_allows_set() {
    let (small, here) = with_evicted_counter();
    let key = Bytes::from("counted");
    let mut pinned = PinGuard::new(&small, vec![key.clone()]);
    here.apply_fetched(&mut pinned, Fetched { unsure: [key].into(), ..Fetched::default() }, Intent::Write);
    assert_eq!(pinned.check(b"counted"), Err(CacheError::Unanswered));
    assert_eq!(here.write(b"counted", |key| key.add(1)), Err(CacheError::Evicted));
    here.set(b"counted", "7".into(), SetOptions::default()).expect("nothing of what was there matters");
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(8)));
}

#[tokio::test(start_paused = true)]
async fn key_lost_on_all_owners_starts_empty() {
    let (small, here) = with_evicted_counter();
    drop(here.recall([&b"counted"[..]], Access::Read).await);
    assert_eq!(here.get(b"counted"), None);
    let _kept = here.recall([&b"counted"[..]], Access::Write).await;
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(1)));
    assert_eq!(small.store.stale_cells(), Vec::<u16>::new());
}

/// The node owns no slots, so it recalls every key.
#[tokio::test(start_paused = true)]
async fn dropping_one_guard_keeps_the_recall_result_for_another() {
    let (small, _) = pair();
    small.store.slots.hold(&SlotSet::none(), &SlotSet::none());
    let here = small.engine();
    let [reads, writes] = [Intent::Read, Intent::Write].map(|intent| {
        let key = Bytes::from("counted");
        let mut pinned = PinGuard::new(&here.inner, vec![key.clone()]);
        here.apply_fetched(&mut pinned, Fetched { absent: [key].into(), ..Fetched::default() }, intent);
        pinned
    });
    drop(reads);
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(1)));
    drop(writes);
}

#[tokio::test(start_paused = true)]
async fn read_and_delete_of_evicted_key_contact_no_peer_but_nx_needs_a_recall() {
    let (small, _) = pair();
    let here = small.engine();
    for key in [b"read", b"gone", b"lock"] {
        here.set_plain(key, "v");
        evict(&here, key);
    }
    assert!(!here.lacks(b"read", Access::Read));
    assert_eq!(
        (here.recall([&b"read"[..]], Access::Read).await.check(b"read"), here.get(b"read")),
        (Ok(()), None)
    );
    assert_eq!(here.delete(b"gone"), Ok(false));
    assert!(small.store.version(b"gone").is_some(), "other owners may hold it, so a tombstone is written");
    let if_absent = SetOptions { condition: crate::engine::Condition::IfAbsent, ..SetOptions::default() };
    assert_eq!(here.set(b"lock", "mine".into(), if_absent), Err(CacheError::Evicted));
}

#[test]
fn fetched_tombstone_counts_as_an_answer_although_this_node_has_removed_those_of_its_time() {
    let [here, owner] = engines();
    let engine = owner.engine();
    engine.set_plain(b"key", "value");
    engine.delete(b"key").expect("it serves");
    here.store.slots.hold(&SlotSet::none(), &SlotSet::none());
    here.progress().handle_synced(ActorId::new(owner.incarnation), Hlc::MAX, &[]);
    here.progress().watermarks().collecting(Hlc::MAX);
    let _pinned = PinGuard::new(&here, vec!["key".into()]);
    send(&owner, &here, b"key");
    assert!(!here.engine().is_state_uncertain(b"key"));
}

#[tokio::test]
async fn refused_update_of_a_foreign_key_does_not_blame_eviction() {
    let here = engine_at(1, 1_000_000);
    here.store.slots.hold(&SlotSet::none(), &SlotSet::none());
    let error = Engine::offline(here).write(b"counted", |key| key.add(1)).unwrap_err();
    assert!(!error.to_string().contains("evict"), "{error}");
}

/// The eviction stands for another thread's write between the preparation and the change.
#[tokio::test]
async fn change_is_repeated_if_its_slot_first_evicts_after_the_preparation() {
    let here = Engine::offline(pair().0);
    here.set(b"{slot}old", "v".into(), SetOptions::default()).expect("it serves");
    let (key, mut attempts) = (&b"{slot}new"[..], 0);
    let add = || {
        attempts += 1;
        evict(&here, b"{slot}old");
        here.write(key, |key| key.add(1))
    };
    let added = here.prepare_and_change(&[key], Access::Write, crate::Consistency::One, add).await;
    assert_eq!((added.map(|(sum, _)| sum), attempts), (Ok(Ok(1)), 2));
}

/// The eviction stands for another client's write while other keys are recalled.
#[tokio::test]
async fn key_that_was_absent_at_its_recall_can_be_created_after_its_slot_first_evicts() {
    let here = pair().0.engine();
    here.inner.store.note_evictions();
    here.set_plain("{slot}old", "v");
    let _kept = here.recall([&b"{slot}new"[..]], Access::Write).await;
    evict(&here, b"{slot}old");
    assert_eq!(here.write(b"{slot}new", |key| key.add(1)), Ok(Ok(1)));
    assert_eq!(here.write(b"{slot}other", |key| key.add(1)), Err(CacheError::Evicted));
}
