//! CRDTs as values, and values with their versions.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use futures_util::future::join_all;
use rumour::codec::Json;
use rumour::crdts::{CmRDT, LWWReg, PNCounter};
use rumour::{Cache, CacheError, Consistency, Node};

use crate::cluster;

type Counter = PNCounter<u64>;

/// Increments the counter `k`, and returns the actor. `meanwhile` runs once, between the read and the write.
async fn increment(cache: &Cache, meanwhile: impl FnOnce()) -> Result<u64, CacheError> {
    let mut meanwhile = Some(meanwhile);
    let change = |counter: &mut Counter, actor: u64| {
        if let Some(meanwhile) = meanwhile.take() {
            meanwhile();
        }
        counter.apply(counter.inc(actor));
        actor
    };
    cache.crdt::<Counter>("k").update(change).await
}

async fn total(cache: &Cache, key: &str) -> String {
    cache.crdt::<Counter>(key).get().await.unwrap().unwrap().read().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_one_node_share_one_actor_and_lose_nothing() {
    let node = Node::local().await.unwrap();
    let tasks = (0..200).map(|_| {
        let cache = node.cache();
        tokio::spawn(async move { increment(&cache, || ()).await.unwrap() })
    });
    let actors: BTreeSet<u64> = join_all(tasks).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(actors.len(), 1);
    assert_eq!(total(&node.cache(), "k").await, "200");
}

#[tokio::test]
async fn update_does_not_undo_a_delete_after_its_read() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let before = increment(&cache, || ()).await.unwrap();
    let after = increment(&cache, || assert_eq!(cache.engine().delete(b"k"), Ok(true))).await.unwrap();
    assert_ne!(before, after);
    assert_eq!(total(&cache, "k").await, "1");
}

#[tokio::test]
async fn actor_does_not_continue_on_an_older_state() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    increment(&cache, || ()).await.unwrap();
    let older = cache.values("k").get().await.unwrap().remove(0);
    increment(&cache, || ()).await.unwrap();
    let newer = cache.values("k").get().await.unwrap().remove(0);

    cache.values("k").put(older).await.unwrap();
    let arrive = || cache.engine().write(b"k", |key| key.values().unwrap().put(b"", newer, None)).unwrap();
    increment(&cache, arrive).await.unwrap();
    assert_eq!(cache.values("k").get().await.unwrap().len(), 2);
    assert_eq!(total(&cache, "k").await, "3");

    cache.engine().restore(b"copy", &cache.engine().value_copy(b"k").unwrap()).unwrap();
    assert_eq!(total(&cache, "copy").await, "3");
}

#[tokio::test]
async fn other_values_are_errors_and_stay() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    cache.values("k").put("text").await.unwrap();
    assert!(matches!(increment(&cache, || ()).await, Err(CacheError::Undecodable { .. })));
    assert_eq!(cache.values("k").get().await.unwrap(), ["text"]);
    cache.set("k", "text").await.unwrap();
    assert!(matches!(increment(&cache, || ()).await, Err(CacheError::WrongType { .. })));
}

#[tokio::test]
async fn type_needs_no_default_but_a_codec_that_reads_it_back() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let host = cache.crdt::<LWWReg<Ipv4Addr, u64>>("host");
    let initial = || LWWReg { val: Ipv4Addr::UNSPECIFIED, marker: 0 };
    host.update_or_else(initial, |host, _| host.update(Ipv4Addr::LOCALHOST, 1)).await.unwrap();
    assert_eq!(host.get().await.unwrap().unwrap().val, Ipv4Addr::LOCALHOST);

    let document = cache.crdt::<LWWReg<serde_json::Value, u64>>("document");
    assert!(matches!(document.update(|_, _| ()).await, Err(CacheError::Unencodable { .. })));
    assert_eq!(document.codec(Json).update(|_, _| ()).await, Ok(()));
}

#[tokio::test]
async fn owner_and_non_owner_return_the_same_version() {
    let nodes = cluster(2, 1, |node| node).await;
    let one = nodes[0].cache().with(Consistency::All);
    let other = nodes[1].cache().with(Consistency::All);
    assert_eq!(one.get_versioned("k").await, Ok(None));

    one.set("k", "1").await.unwrap();
    let first = one.get_versioned("k").await.unwrap().unwrap();
    assert_eq!(other.get_versioned("k").await.unwrap().as_ref(), Some(&first));
    assert!(first.writer.is_some());
    assert_eq!(first.clock.get(&first.timestamp.actor.get()), first.timestamp.seq);

    other.counter("k").add(1).await.unwrap();
    let second = one.typed::<u32>("").get_versioned("k").await.unwrap().unwrap();
    assert_eq!(second.value, 2);
    assert!(second.timestamp > first.timestamp && second.clock > first.clock);
}
