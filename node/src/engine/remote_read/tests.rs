use parking_lot::Mutex;
use rumour_crdt::Entry;

use super::*;
use crate::cluster::slot_set::SlotSet;
use crate::engine::SetOptions;
use crate::engine::testing::{JUST_SENT, engine_at, engine_within, evict};
use crate::outbox::{Change, Outbox};
use crate::store::{Brought, Copies, Found};

/// A peer that gives what it has, or does not answer.
struct Peer {
    to: Arc<EngineState>,
    from: Option<Arc<EngineState>>,
}

impl RemoteReader for Peer {
    fn list(
        &self,
        _: u8,
        _: u64,
        _: usize,
    ) -> Pin<Box<dyn Future<Output = Result<Listed, CacheError>> + Send>> {
        Box::pin(std::future::ready(Err(CacheError::Unanswered)))
    }

    #[cfg(feature = "redis")]
    fn query(
        &self,
        queries: Vec<crate::engine::Query>,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = Vec<Option<Bytes>>> + Send>> {
        Box::pin(std::future::ready(vec![None; queries.len()]))
    }

    fn recall(&self, keys: Vec<Bytes>, _: Wanted) -> Pin<Box<dyn Future<Output = Recalled> + Send>> {
        let Some(from) = &self.from else {
            let unsure = keys.into_iter().collect();
            return Box::pin(std::future::ready(Recalled { unsure, ..Recalled::default() }));
        };
        keys.iter().for_each(|key| send(from, &self.to, key));
        let absent = keys.into_iter().filter(|key| self.to.store.may_be_evicted(key)).collect();
        Box::pin(std::future::ready(Recalled { absent, ..Recalled::default() }))
    }

    fn read_quorum(
        &self,
        _: Vec<Bytes>,
        _: Consistency,
    ) -> Pin<Box<dyn Future<Output = Result<BTreeSet<Bytes>, Tally>> + Send>> {
        Box::pin(std::future::ready(Err(Tally::default())))
    }
}

/// Brings one engine's state of a key to another one.
fn send(from: &EngineState, to: &EngineState, key: &[u8]) {
    if let Found::Entries(held) =
        from.store.entries_at(from.store.position(key), usize::MAX, 0, &mut Copies::default())
    {
        held.into_iter().for_each(|(key, entry)| {
            to.apply(&key, entry, Brought::AsHeld);
        });
    }
}

/// A node with little memory and a peer with much; the latter answers if it is `there`.
fn pair(there: bool) -> (Arc<EngineState>, Arc<EngineState>) {
    let (small, peer) = (engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000));
    let from = there.then(|| peer.clone());
    let set = small.remote_reader.set(Box::new(Peer { to: small.clone(), from }));
    assert!(set.is_ok());
    (small, peer)
}

impl Engine {
    fn is_missing(&self, key: &[u8]) -> bool {
        self.lacks(key, Access::Read)
    }
}

#[test]
fn what_only_a_lost_node_had_told_is_evicted_last() {
    for is_gone in [false, true] {
        let (small, writer) = (engine_within(1, 1_000_000, 60_000), engine_at(2, 1_000_000));
        let (name, clock) = ("writer".parse().expect("a name"), small.clock.send_time());
        small.watermarks.lock().met(&name, rumour_crdt::ActorId::new(2), clock);
        Engine::new(writer.clone()).set(b"told", "v".into(), SetOptions::default()).expect("it serves");
        send(&writer, &small, b"told");
        if is_gone {
            small.watermarks.lock().away(&name);
        }
        let here = Engine::new(small);
        for n in 0..2_000 {
            here.set(format!("k{n}").as_bytes(), "v".into(), SetOptions::default()).expect("it serves");
        }
        assert_eq!(here.get(b"told").is_some(), is_gone);
    }
}

#[tokio::test]
async fn what_was_evicted_comes_back_before_it_is_changed() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    for key in [&b"number"[..], b"counted"] {
        if key == b"number" {
            here.set(key, "40".into(), SetOptions::default()).expect("it serves");
        }
        here.write(key, |key| key.add(2)).expect("it serves").expect("a number");
        send(&small, &peer, key);
        evict(&here, key);
        assert_eq!(here.get(key), None);
        assert_eq!(here.write(key, |key| key.add(1)), Err(CacheError::Evicted));
        drop(here.recall([key], Access::Write).await);
        here.write(key, |key| key.add(1)).expect("it came back").expect("a number");
        send(&small, &peer, key);
    }
    assert_eq!((there.get(b"number"), there.get(b"counted")), (Some("43".into()), Some("3".into())));
    assert_eq!(small.counters.recalled.get(), 2);
}

#[tokio::test]
async fn contributions_that_a_peer_missed_are_not_taken_back_by_later_ones() {
    let (small, peer) = pair(true);
    let other = engine_at(3, 1_000_000);
    let here = Engine::new(small.clone());
    let add = |by| here.write(b"counted", |key| key.add(by)).expect("it serves").expect("a number");
    let put = |member: &str| {
        let put = here.write(b"set", |key| {
            let mut set = key.members().expect("a set");
            set.put(member.as_bytes(), (), None);
        });
        put.expect("it serves");
    };
    let both = |from: &EngineState, to: &EngineState| {
        send(from, to, b"counted");
        send(from, to, b"set");
    };
    add(5);
    put("a");
    both(&small, &peer);
    // The third node gets these, the peer does not.
    add(3);
    put("b");
    both(&small, &other);
    evict(&here, b"counted");
    evict(&here, b"set");
    drop(here.recall([&b"counted"[..], b"set"], Access::Write).await);
    add(1);
    put("c");
    both(&small, &other);
    both(&other, &peer);
    for engine in [other, peer] {
        let engine = Engine::new(engine);
        assert_eq!(engine.get(b"counted"), Some("9".into()));
        let members = engine.read(b"set", |view| view?.members().map(rumour_crdt::Fields::len));
        assert_eq!(members, Some(3));
    }
}

/// The peer gives a set without the member that this node has acknowledged and evicted since.
#[tokio::test]
async fn who_got_back_less_than_it_evicted_vouches_for_nothing_until_enough_others_have_told() {
    let (small, peer) = pair(true);
    let (here, writer) = (Engine::new(small.clone()), engine_at(3, 1_000_000));
    let put = |member: &str| {
        let put = Engine::new(writer.clone()).write(b"set", |key| {
            let mut set = key.members().expect("a set");
            set.put(member.as_bytes(), (), None);
        });
        put.expect("it serves");
        send(&writer, &small, b"set");
    };
    put("a");
    send(&writer, &peer, b"set");
    evict(&here, b"set");
    drop(here.recall([&b"set"[..]], Access::Read).await);
    assert!(small.store.vouches_for(b"set"), "what came back is what was evicted");
    put("b");
    evict(&here, b"set");
    drop(here.recall([&b"set"[..]], Access::Read).await);
    assert!(!here.is_missing(b"set") && !small.store.vouches_for(b"set"), "b is with the writer alone");
    small.store.trust(b"set", 0);
    assert!(!small.store.vouches_for(b"set"), "who wrote it may still wait for others");
    small.store.trust(b"set", u64::MAX);
    assert!(small.store.vouches_for(b"set"));
}

#[tokio::test]
async fn who_forgot_what_it_evicted_does_not_vouch_for_what_comes_back() {
    let (small, peer) = pair(true);
    let here = Engine::new(small.clone());
    put(&here, b"a");
    send(&small, &peer, b"set");
    put(&here, b"b");
    evict(&here, b"set");
    for n in 0..100_000 {
        if small.store.left_at(small.store.position(b"set")).is_none() {
            break;
        }
        here.set(format!("more {n}").as_bytes(), "v".into(), SetOptions::default()).expect("it serves");
    }
    assert!(small.store.memory_use().stubs_dropped > 0);
    drop(here.recall([&b"set"[..]], Access::Write).await);
    assert!(here.exists(b"set") && !small.store.vouches_for(b"set"), "b was acknowledged here");
}

#[tokio::test]
async fn what_nobody_within_reach_had_is_asked_for_again() {
    let (small, peer) = pair(true);
    let (here, other) = (Engine::new(small.clone()), engine_at(3, 1_000_000));
    here.set(b"k", "v".into(), SetOptions::default()).expect("it serves");
    send(&small, &other, b"k");
    evict(&here, b"k");
    let kept = here.recall([&b"k"[..]], Access::Write).await;
    assert!(!here.lacks(b"k", Access::Write), "it may begin anew");
    drop(kept);
    send(&other, &peer, b"k");
    drop(here.recall([&b"k"[..]], Access::Read).await);
    assert_eq!(here.get(b"k"), Some("v".into()));
}

/// The peer holds the value that was overwritten while it was cut off.
#[tokio::test]
async fn an_older_value_that_comes_back_is_not_vouched_for() {
    for forgets in [false, true] {
        let (small, peer) = pair(true);
        let here = Engine::new(small.clone());
        let set = |value: &'static str| {
            here.set(b"k", value.into(), SetOptions::default()).expect("it serves");
        };
        set("old");
        send(&small, &peer, b"k");
        set("new");
        evict(&here, b"k");
        let is_forgotten = || small.store.left_at(small.store.position(b"k")).is_none();
        for n in 0..100_000 {
            if !forgets || is_forgotten() {
                break;
            }
            here.set(format!("more {n}").as_bytes(), "v".into(), SetOptions::default()).expect("it serves");
        }
        assert_eq!(is_forgotten(), forgets);
        send(&peer, &small, b"k");
        drop(here.recall([&b"k"[..]], Access::Read).await);
        assert!(!small.store.vouches_for(b"k"), "the new value was acknowledged here");
        if here.get(b"k").is_some() {
            small.store.trust(b"k", 0);
            assert!(!small.store.vouches_for(b"k"), "who wrote it may still wait for others");
            small.store.trust(b"k", u64::MAX);
            assert!(small.store.vouches_for(b"k"));
        }
        set("newer");
        assert!(small.store.vouches_for(b"k"));
    }
}

/// Evicts a key and has the node forget that.
fn forget(here: &Engine, node: &EngineState, key: &[u8]) {
    evict(here, key);
    for n in 0..100_000 {
        if node.store.left_at(node.store.position(key)).is_none() {
            return;
        }
        let set = here.set(format!("more {n}").as_bytes(), "v".into(), SetOptions::default());
        set.expect("it serves");
    }
    panic!("it is never forgotten");
}

#[tokio::test]
async fn an_older_number_is_not_vouched_for_when_it_was_added_to() {
    let (small, peer) = pair(true);
    let here = Engine::new(small.clone());
    here.set(b"k", "40".into(), SetOptions::default()).expect("it serves");
    send(&small, &peer, b"k");
    here.set(b"k", "100".into(), SetOptions::default()).expect("it serves");
    forget(&here, &small, b"k");
    send(&peer, &small, b"k");
    drop(here.recall([&b"k"[..]], Access::Write).await);
    assert_eq!(here.write(b"k", |key| key.add(1)), Ok(Ok(41)));
    assert!(!small.store.vouches_for(b"k"), "100 was acknowledged here");
    small.store.trust(b"k", u64::MAX);
    assert!(small.store.vouches_for(b"k"));
}

#[tokio::test]
async fn a_set_that_came_back_in_part_is_not_vouched_for_when_it_comes_back_once_more() {
    let (small, peer) = pair(true);
    let here = Engine::new(small.clone());
    let add = |member: &'static [u8]| {
        here.write(b"k", |key| key.members().map(|mut members| members.put(member, (), None)))
            .expect("it serves")
            .expect("a set");
    };
    add(b"a");
    send(&small, &peer, b"k");
    add(b"b");
    forget(&here, &small, b"k");
    for _ in 0..2 {
        drop(here.recall([&b"k"[..]], Access::Write).await);
        assert!(!small.store.vouches_for(b"k"), "b was acknowledged here");
        evict(&here, b"k");
    }
}

#[tokio::test]
async fn a_key_that_is_here_stays_while_others_are_fetched() {
    let (small, peer) = pair(true);
    let here = Engine::new(small.clone());
    for key in [&b"away"[..], b"here"] {
        here.set(key, "v".into(), SetOptions::default()).expect("it serves");
        send(&small, &peer, key);
    }
    evict(&here, b"away");
    drop(here.recall([&b"here"[..]], Access::Read).await);
    let kept = here.recall([&b"here"[..], b"away"], Access::Read).await;
    for n in 0..1_000 {
        let set = here.set(format!("more {n}").as_bytes(), vec![b'x'; 500].into(), SetOptions::default());
        set.expect("it serves");
    }
    assert_eq!((here.get(b"here"), here.get(b"away")), (Some("v".into()), Some("v".into())));
    drop(kept);
}

#[tokio::test]
async fn without_an_answer_a_change_is_refused_and_a_set_is_not() {
    let (small, _) = pair(false);
    let here = Engine::new(small.clone());
    here.write(b"counted", |key| key.add(2)).expect("it serves").expect("a number");
    evict(&here, b"counted");
    drop(here.recall([&b"counted"[..]], Access::Write).await);
    assert_eq!(here.write(b"counted", |key| key.add(1)), Err(CacheError::Evicted));
    assert_eq!(small.counters.recalls_failed.get(), 1);
    here.set(b"counted", "7".into(), SetOptions::default()).expect("nothing of what was there matters");
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(8)));
}

#[tokio::test]
async fn a_flush_ends_an_evicted_counter_without_forgetting_it() {
    let (small, _) = pair(true);
    let here = Engine::new(small.clone());
    here.write(b"counted", |key| key.add(2)).expect("it serves").expect("a number");
    evict(&here, b"counted");
    here.flush().expect("it serves");
    assert!(!here.lacks(b"counted", Access::Write) && !here.lacks(b"unheard of", Access::Write));
    assert_eq!(small.store.memory_use().stubs_dropped, 0);
}

#[tokio::test]
async fn what_nobody_has_any_more_begins_anew() {
    let (small, _) = pair(true);
    let here = Engine::new(small.clone());
    here.write(b"counted", |key| key.add(2)).expect("it serves").expect("a number");
    evict(&here, b"counted");
    drop(here.recall([&b"counted"[..]], Access::Read).await);
    assert_eq!(here.get(b"counted"), None);
    let _kept = here.recall([&b"counted"[..]], Access::Write).await;
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(1)));
    assert_eq!(small.store.stale_cells(), Vec::<u16>::new());
}

#[tokio::test]
async fn a_peer_that_missed_the_latest_value_does_not_bring_back_an_older_one() {
    let (small, peer) = pair(true);
    let here = Engine::new(small.clone());
    let set = |value: &'static str| here.set(b"k", value.into(), SetOptions::default());
    set("old").expect("it serves");
    send(&small, &peer, b"k");
    set("new").expect("it serves");
    evict(&here, b"k");
    drop(here.recall([&b"k"[..]], Access::Read).await);
    assert_eq!(here.get(b"k"), None);
    assert!(here.is_missing(b"k"), "another peer may have the new one");
}

fn put(engine: &Engine, name: &[u8]) {
    let put = engine.write(b"set", |key| key.members().map(|mut set| set.put(name, (), None)));
    put.expect("it serves").expect("a set");
}

#[tokio::test]
async fn a_part_is_no_whole() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    put(&here, b"a");
    send(&small, &peer, b"set");
    evict(&here, b"set");
    let queue = peer.fanout.queue(&"small".parse().expect("a name"));
    put(&there, b"b");
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    assert!(here.is_missing(b"set"), "one member of two");
    assert_ne!(small.store.all_versions(0), peer.store.all_versions(0), "sync sees the difference");
    drop(here.recall([&b"set"[..]], Access::Read).await);
    assert!(!here.is_missing(b"set"));
    let members = here.read(b"set", |view| view?.members().map(rumour_crdt::Fields::len));
    assert_eq!(members, Some(2));
    assert_eq!(small.store.stale_cells(), Vec::<u16>::new());
}

/// What a peer sends before it hears of a change reaches a node that has made the change and evicted the key since.
#[tokio::test]
async fn what_was_on_its_way_when_the_key_was_evicted_does_not_pass_for_all_of_it() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    let entry = |key: &[u8]| peer.store.copy(key, 0, Bytes::copy_from_slice).expect("it is there");
    put(&there, b"a");
    there.set(b"replaced", "old".into(), SetOptions::default()).expect("it serves");
    there.set(b"counted", "40".into(), SetOptions::default()).expect("it serves");
    let keys = [&b"set"[..], b"replaced", b"counted"];
    let late = keys.map(|key| (key, entry(key)));
    let sent = peer.clock.latest();
    keys.iter().for_each(|key| send(&peer, &small, key));
    put(&here, b"b");
    here.set(b"replaced", "new".into(), SetOptions::default()).expect("it serves");
    here.write(b"counted", |key| key.add(2)).expect("it serves").expect("a number");
    keys.iter().for_each(|key| send(&small, &peer, key));
    keys.iter().for_each(|key| evict(&here, key));
    for (key, entry) in late.iter().chain(&late) {
        small.apply(key, entry.clone(), Brought::ByReplication(sent));
        assert!(here.is_missing(key), "{key:?} was more when it was evicted");
    }
    drop(here.recall(keys, Access::Read).await);
    assert_eq!(here.read(b"set", |view| view?.members().map(rumour_crdt::Fields::len)), Some(2));
    assert_eq!((here.get(b"replaced"), here.get(b"counted")), (Some("new".into()), Some("42".into())));
    assert!(!keys.iter().any(|key| here.is_missing(key)));
}

#[tokio::test]
async fn a_part_is_all_that_there_is_when_no_peer_has_more() {
    let (small, _) = pair(true);
    let (here, other) = (Engine::new(small.clone()), engine_at(3, 1_000_000));
    put(&here, b"a");
    evict(&here, b"set");
    let queue = other.fanout.queue(&"small".parse().expect("a name"));
    put(&Engine::new(other.clone()), b"b");
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    assert!(here.is_missing(b"set"));
    drop(here.recall([&b"set"[..]], Access::Read).await);
    assert!(!here.is_missing(b"set"), "it is not asked for again at each read");
}

#[test]
fn all_that_another_node_has_is_no_whole_either() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    put(&here, b"a");
    evict(&here, b"set");
    let queue = peer.fanout.queue(&"small".parse().expect("a name"));
    put(&there, b"b");
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    assert!(here.is_missing(b"set"), "a third node may have both");
}

#[tokio::test]
async fn a_removal_by_itself_does_not_make_an_evicted_key_look_dead() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    for name in [b"a", b"b"] {
        put(&here, name);
    }
    send(&small, &peer, b"set");
    evict(&here, b"set");
    let queue = peer.fanout.queue(&"small".parse().expect("a name"));
    let removed = there.write(b"set", |key| key.members().map(|mut set| set.remove(b"a")));
    assert_eq!(removed, Ok(Ok(true)));
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    assert_eq!(small.store.tombstones(), 0, "it would be collected");
    assert!(here.is_missing(b"set"));
    assert_ne!(small.store.all_versions(0), peer.store.all_versions(0), "sync sees the difference");
    send(&peer, &small, b"set");
    assert_eq!(here.read(b"set", |view| view?.members().map(rumour_crdt::Fields::len)), Some(1));
}

#[tokio::test]
async fn a_part_that_was_collected_as_dead_may_still_have_a_rest() {
    let (small, peer) = pair(true);
    let (here, there) = (Engine::new(small.clone()), Engine::new(peer.clone()));
    put(&here, b"a");
    send(&small, &peer, b"set");
    evict(&here, b"set");
    let queue = peer.fanout.queue(&"small".parse().expect("a name"));
    put(&there, b"b");
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    let removed = there.write(b"set", |key| key.members().map(|mut set| set.remove(b"b")));
    assert_eq!(removed, Ok(Ok(true)));
    small.apply(b"set", delta_in(&queue.outbox), JUST_SENT);
    assert_eq!(small.store.tombstones(), 1, "nothing shows of the part");
    let later = || small.clock.send_time();
    assert_eq!(small.store.collect(rumour_crdt::Hlc::MAX, 10, later), 1);
    assert!(here.lacks(b"set", Access::Write), "the peer still has a member");
}

#[test]
fn a_part_that_sync_brings_is_not_taken_for_the_whole() {
    let there = engine_at(2, 1_000_000);
    let add = || Engine::new(there.clone()).write(b"n", |key| key.add(1)).expect("it serves");
    add().expect("a number");
    let queue = there.fanout.queue(&"here".parse().expect("a name"));
    add().expect("a number");
    let delta = delta_in(&queue.outbox);
    for (brought, is_part) in [(Brought::AsHeld, true), (JUST_SENT, false)] {
        let here = engine_at(1, 1_000_000);
        here.apply(b"n", delta.clone(), brought);
        assert_eq!(Engine::new(here).lacks(b"n", Access::Read), is_part, "{brought:?}");
    }
}

/// The one delta that waits for a peer.
fn delta_in(outbox: &Mutex<Outbox>) -> Entry {
    let (_, mut sent) = outbox.lock().next_batch(0, 1).expect("it waits");
    match sent.remove(0).1 {
        Change::Delta(delta) => delta.entry,
        change => panic!("the peer is known to hold what it is added to: {change:?}"),
    }
}

/// A node that owns nothing, so that it asks for every key.
#[tokio::test]
async fn who_ends_first_does_not_take_the_answer_from_who_still_uses_it() {
    let (small, _) = pair(true);
    small.store.hold(&SlotSet::none(), &SlotSet::none());
    let here = Engine::new(small);
    let reads = here.recall([&b"counted"[..]], Access::Read).await;
    let writes = here.recall([&b"counted"[..]], Access::Write).await;
    drop(reads);
    assert_eq!(here.write(b"counted", |key| key.add(1)), Ok(Ok(1)));
    drop(writes);
}
