//! The effects of read-modify-writes on values, expiries and tags.

use std::time::Duration;

use rumour::cache::{Computed, Op};
use rumour::{CacheError, Node, Ttl};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn update_sets_or_keeps_the_expiry_and_keeps_the_tags() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let counts = cache.typed::<u32>("");
    counts.set("key", &1).unwrap().tags(["tag"]).await.unwrap();

    let moved = counts.clone();
    let task = tokio::spawn(async move { moved.update("key", HOUR, |count| count.unwrap() + 1).await });
    assert_eq!(task.await.unwrap(), Ok(2));
    let expiry = cache.ttl("key").await.unwrap();
    assert!(matches!(expiry, Ttl::At(_)));
    assert_eq!(counts.update("key", None, |count| count.unwrap() + 1).await, Ok(3));
    assert_eq!(cache.ttl("key").await, Ok(expiry));

    cache.invalidate_tag("tag").await.unwrap();
    assert_eq!(counts.compute("key", async |_| Op::Remove).await, Ok(Computed::Unchanged(None)));
    assert_eq!(counts.compute("key", async |_| Op::Put(7)).await, Ok(Computed::Stored(7)));
    assert_eq!(counts.compute("key", async |_| Op::Remove).await, Ok(Computed::Removed(7)));
    assert_eq!(counts.get("key").await, Ok(None));
}

#[tokio::test]
async fn update_leaves_collections_newer_versions_and_intervening_writes() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let counts = &cache.typed::<u32>("");
    cache.set_of("set").insert("member").await.unwrap();
    assert!(matches!(counts.update("set", None, |_| 1).await, Err(CacheError::WrongType { .. })));
    counts.clone().version(1).update("newer", None, |_| 1).await.unwrap();
    assert_eq!(counts.update("newer", None, |_| 2).await, Err(CacheError::NewerValue));

    let interfere = |count: Option<u32>| async move {
        counts.set("busy", &(count.unwrap_or(0) + 1)).unwrap().await.unwrap();
        Op::Put(0)
    };
    assert_eq!(counts.compute("busy", interfere).await, Err(CacheError::Contended));
    assert_eq!(counts.get("busy").await, Ok(Some(32)));
}
