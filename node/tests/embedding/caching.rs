//! The causes of changes, expiry after idleness, and rate limits on a full node.

use std::time::{Duration, SystemTime};

use rumour::cache::{Cause, Change, Changes};
use rumour::rate_limit::Quota;
use rumour::{CacheError, EvictionPolicy, NamespaceSettings, NodeBuilder, Ttl};
use tokio::time::{sleep, timeout};

use super::{PATIENCE, cluster, eventually};

/// Waits for a notice about `key`, and checks its cause and time.
async fn expect(changes: &mut Changes, key: &str, cause: Cause) {
    loop {
        let notice = timeout(PATIENCE, changes.next_notice()).await.unwrap();
        if notice.change == Change::Key(key.to_owned().into()) {
            assert_eq!(notice.cause, cause, "{key}");
            #[expect(clippy::disallowed_methods, reason = "the nodes use the real clock")]
            return assert!(notice.at + PATIENCE > SystemTime::now());
        }
    }
}

#[tokio::test]
async fn changes_have_their_cause_whoever_owns_the_key() {
    let nodes =
        cluster(2, 1, |node| node.namespace(NamespaceSettings::new("parents", "parent:").cascade())).await;
    let (cache, mut changes) = (nodes[1].cache(), nodes[0].cache().changes("key:"));
    assert_eq!(
        timeout(PATIENCE, changes.next()).await.unwrap(),
        Change::Everything,
        "the subscription begins"
    );
    // The second node owns some of these keys, and the first node owns the others.
    for key in (0..6).map(|number| format!("key:{number}")) {
        cache.set(key.clone(), "v").await.unwrap();
        expect(&mut changes, &key, Cause::Written).await;
        cache.delete(&key).await.unwrap();
        expect(&mut changes, &key, Cause::Deleted).await;
        cache.set(key.clone(), "v").tags(["tag"]).await.unwrap();
        expect(&mut changes, &key, Cause::Written).await;
        cache.invalidate_tag("tag").await.unwrap();
        expect(&mut changes, &key, Cause::Invalidated).await;
        cache.set(key.clone(), "v").made_from(["parent:1"]).await.unwrap();
        expect(&mut changes, &key, Cause::Written).await;
        cache.set("parent:1", "v").await.unwrap();
        expect(&mut changes, &key, Cause::DependencyChanged).await;
    }
}

#[tokio::test]
async fn expiry_and_flush_are_told_apart() {
    let node = NodeBuilder::local().start().await.unwrap();
    let cache = node.cache();
    cache.set("a", "v").ttl(Duration::from_millis(1)).await.unwrap();
    let mut changes = cache.changes("");
    expect(&mut changes, "a", Cause::Expired).await;
    cache.flush().await.unwrap();
    assert_eq!(changes.next_notice().await.cause, Cause::Flushed);
}

#[tokio::test]
async fn use_renews_only_the_expiry_that_the_namespace_has_set() {
    const IDLE: Duration = Duration::from_secs(8);
    let idle = NamespaceSettings::new("default", "").expire_after_idle(IDLE).cascade();
    assert!(NodeBuilder::local().namespace(idle.clone().ttl(IDLE)).check().is_err());
    let node = NodeBuilder::local().namespace(idle).start().await.unwrap();
    let cache = node.cache();
    cache.set_many([("read", "v"), ("unread", "v")]).await.unwrap();
    cache.set("chosen", "v").ttl(IDLE).await.unwrap();
    cache.get_with("loaded", async || Ok::<_, String>("v")).await.unwrap();
    cache.set("derived", "v").made_from(["absent"]).await.unwrap();
    cache.counter("counted").add(1).await.unwrap();
    cache.map("map").put("field", "v").await.unwrap();
    let ends = async || {
        let keys = ["read", "loaded", "counted", "map", "unread", "chosen", "derived"];
        let ttls = futures_util::future::join_all(keys.map(|key| cache.ttl(key))).await;
        Vec::from_iter(
            ttls.into_iter().map(|ttl| if let Ok(Ttl::At(ms)) = ttl { ms } else { panic!("{ttl:?}") }),
        )
    };
    let before = ends().await;
    sleep(IDLE / 7).await;
    cache.get_many(["read", "loaded", "chosen", "derived"]).await.unwrap();
    cache.counter("counted").add(1).await.unwrap();
    cache.map("map").get("field").await.unwrap();
    ends().await;
    let renewed = Vec::from_iter(ends().await.into_iter().zip(before).map(|(after, before)| after > before));
    assert_eq!(renewed, [true, true, true, true, false, false, false]);
}

#[tokio::test]
async fn full_nodes_share_a_rate_limit() {
    let nodes = cluster(2, 1, |node| node.max_memory(200_000).eviction(EvictionPolicy::NoEviction)).await;
    let mut number = 0;
    while nodes[0].cache().set(number.to_string(), vec![0; 1_000]).await != Err(CacheError::OutOfMemory) {
        number += 1;
    }
    let [first, second] = [0, 1].map(|node| nodes[node].cache().rate_limiter("api", Quota::per_hour(10)));
    assert_eq!((0..20).filter(|_| first.check("ada").is_allowed).count(), 10);
    eventually(async || second.check_cost("ada", 0).remaining == 0).await;
    assert!(
        second.check("ada").retry_after > Some(Duration::from_secs(3_500)) && second.check("bob").is_allowed
    );
    assert_eq!(nodes[0].status().rate_limits.map(|status| (status.allowed, status.refused)), Some((10, 10)));
}

#[tokio::test]
async fn one_call_that_removes_many_absent_keys_evicts_no_live_key() {
    const LIVE: usize = 1_400;
    let nodes = cluster(2, 2, |node| node.max_memory(4 << 20)).await;
    let cache = nodes[0].cache();
    for key in 0..LIVE {
        cache.set(format!("live:{key}"), vec![b'v'; 1_500]).await.unwrap();
    }

    // Together, these tombstones would take more than the whole memory.
    let absent = (0..25_000).map(|key| format!("{key:0150}"));
    assert_eq!(cache.delete_many(absent).await, Ok(0));
    let engine = nodes[0].engine();
    assert_eq!((0..LIVE).filter(|key| engine.exists(format!("live:{key}").as_bytes())).count(), LIVE);
}
