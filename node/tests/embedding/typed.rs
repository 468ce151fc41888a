//! Codecs, schema versions and the errors of loads.

use std::io;

use rumour::cache::TypedCache;
use rumour::codec::{Bincode, Compression, Json};
use rumour::{Cache, CacheError, Consistency, LoadError, Node};
use serde::{Deserialize, Serialize};

use super::cluster;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct OldUser {
    name: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    age: Option<u32>,
}

fn old_user(name: &str) -> OldUser {
    OldUser { name: name.to_owned() }
}

fn user(name: &str, age: Option<u32>) -> User {
    User { name: name.to_owned(), age }
}

fn new_release(cache: &Cache) -> TypedCache<User, Bincode> {
    cache.typed("user:").codec(Bincode).version(1).migrate(0, Json, |old: OldUser| user(&old.name, None))
}

#[tokio::test]
async fn two_releases_share_a_cache_during_a_rolling_deployment() {
    let nodes = cluster(3, 2, |node| node).await;
    let caches = Vec::from_iter(nodes.iter().map(|node| node.cache().with(Consistency::Quorum)));
    for upgraded in 1..caches.len() {
        let (new, old) = (new_release(&caches[upgraded - 1]), caches[upgraded].typed::<OldUser>("user:"));
        let (old_key, new_key) = (format!("old {upgraded}"), format!("new {upgraded}"));
        old.set(&old_key, &old_user("ada")).unwrap().await.unwrap();
        new.set(&new_key, &user("bob", Some(7))).unwrap().await.unwrap();

        let migrated = new.get_with(&old_key, async || Err::<User, _>("it is cached")).await;
        assert_eq!(migrated, Ok(Some(user("ada", None))));
        assert_eq!(old.get(&old_key).await, Ok(Some(old_user("ada"))));
        assert_eq!(old.get(&new_key).await, Ok(None));
        let loaded = old.get_with(&new_key, async || Ok::<_, String>(old_user("loaded"))).await;
        assert_eq!(loaded, Ok(Some(old_user("loaded"))));
        assert_eq!(new.get(&new_key).await, Ok(Some(user("bob", Some(7)))));

        old.set(&new_key, &old_user("renamed")).unwrap().await.unwrap();
        assert_eq!(new.get(&new_key).await, Ok(Some(user("renamed", None))));
    }
    let stats = caches[1].namespace("user:").stats();
    assert_eq!((stats.too_new, stats.migrated, stats.undecodable), (2, 2, 0));
}

#[tokio::test]
async fn caller_that_shares_the_load_of_a_newer_release_loads_for_itself() {
    let node = Node::local().await.unwrap();
    let (new, old) = (new_release(&node.cache()), node.cache().typed::<OldUser>("user:"));
    let (began, loading) = tokio::sync::oneshot::channel();
    let slow = async || {
        began.send(()).unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        Ok::<_, String>(user("new", None))
    };
    let waiter = async {
        loading.await.unwrap();
        old.get_with("1", async || Ok::<_, String>(old_user("old"))).await
    };
    let (first, second) = tokio::join!(new.get_with("1", slow), waiter);
    assert_eq!((first, second), (Ok(Some(user("new", None))), Ok(Some(old_user("old")))));
}

/// The file has a name and a stored value in hexadecimal on each line. Its lines must never change.
#[tokio::test]
async fn envelopes_of_format_1_open() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let users = new_release(&cache).migrate(1, Json, |user: User| user);
    let lines = include_str!("../files/envelopes/1.txt").lines().map(|line| line.split_once(' ').unwrap());
    assert_eq!(lines.clone().count(), 5);
    for (name, stored) in lines {
        cache.set(format!("user:{name}"), hex::decode(stored).unwrap()).await.unwrap();
        assert_eq!(users.get(name).await, Ok(Some(user(&"ada ".repeat(40), Some(36)))), "{name}");
    }
}

#[tokio::test]
async fn compression_is_counted_and_damage_is_a_miss_that_a_load_repairs() {
    let node = Node::local().await.unwrap();
    let (cache, long) = (node.cache(), "text ".repeat(1_000));
    for compression in [Compression::Lz4, Compression::Zstd { level: 99 }] {
        let texts = cache.typed::<String>("").compression(compression).checksum();
        texts.set("a", &long).unwrap().await.unwrap();
        assert_eq!(cache.typed::<String>("").get("a").await, Ok(Some(long.clone())));
        let mut stored = cache.get("a").await.unwrap().unwrap().to_vec();
        stored[20] ^= 1;
        cache.set("a", stored).await.unwrap();
        assert_eq!(texts.get("a").await, Ok(None));
        assert_eq!(texts.get_with("a", async || Ok::<_, String>(long.clone())).await, Ok(Some(long.clone())));
    }
    let unencodable = std::collections::BTreeMap::from([((1, 2), 3)]);
    assert!(matches!(cache.typed("").set("a", &unencodable).map(drop), Err(CacheError::Unencodable { .. })));
    let stats = cache.namespace("").stats();
    assert_eq!((stats.encoded, stats.encoded_bytes, stats.undecodable, stats.unencodable), (4, 20_008, 4, 1));
    assert!(stats.compression_ratio() > 20.0, "{stats:?}");
}

#[tokio::test]
async fn loader_error_keeps_its_type_and_a_stopped_cache_can_be_bypassed() {
    let node = Node::local().await.unwrap();
    let (strict, lenient) =
        (node.cache().typed::<u32>(""), node.cache().load_when_unavailable().typed::<u32>(""));
    let fails = async || Err::<u32, _>(io::Error::from(io::ErrorKind::NotFound));
    let is_own = |result| matches!(result, Err::<_, LoadError<io::Error>>(LoadError::Loader(_)));
    assert!(is_own(strict.try_get_with("a", fails).await));
    node.stop().await.unwrap();
    assert!(matches!(strict.try_get_with("a", fails).await, Err(LoadError::Cache(CacheError::Closed))));
    assert!(is_own(lenient.try_get_with("a", fails).await));
    assert_eq!(lenient.with(Consistency::All).get_with("a", async || Ok::<_, String>(7)).await, Ok(Some(7)));
}

#[tokio::test]
async fn handle_may_outlive_the_data_that_its_type_borrows() {
    let node = Node::local().await.unwrap();
    let names = node.cache().typed::<&str>("name:");
    let name = String::from("ada");
    assert_eq!(names.set("1", &name.as_str()).unwrap().await, Ok(true));
}

/// The decoder's limit counts each number at its full width, which here exceeds the size of a frame.
#[tokio::test]
async fn bincode_reads_back_millions_of_small_numbers() {
    let node = Node::local().await.unwrap();
    let lists = node.cache().typed::<Vec<u128>>("").codec(Bincode);
    lists.set("k", &vec![7; 1_100_000]).unwrap().await.unwrap();
    assert_eq!(lists.get("k").await.unwrap().map(|list| list.len()), Some(1_100_000));
}
