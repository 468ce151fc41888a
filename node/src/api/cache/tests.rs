use std::time::Duration;

use rumour_crdt::Kind;

use super::*;
use crate::engine::Writer;
use crate::values::{KEY_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT, VALUE_BYTES_LIMIT};
use crate::{ClusterKey, EvictionPolicy, NamespaceSettings, Node, NodeBuilder};

async fn node() -> Node {
    node_with(|builder| builder).await
}

async fn node_with(settings: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Node {
    let key = ClusterKey::generate().unwrap();
    let builder = Node::builder().name("cache").cluster_key(key).listen("127.0.0.1:0");
    settings(builder).start().await.unwrap()
}

#[tokio::test]
async fn wrong_type_operation_fails_and_keeps_the_key() {
    let node = node().await;
    let cache = node.cache();
    let wrong = |wanted| CacheError::WrongType { wanted };
    cache.map("k").put("f", "v").await.unwrap();
    assert_eq!(cache.counter("k").add(1).await, Err(wrong(Kind::String)));
    assert_eq!(cache.counter("k").get().await, Err(wrong(Kind::String)));
    assert_eq!(cache.counter("k").reset().await, Err(wrong(Kind::String)));
    assert_eq!(cache.set_of("k").insert("m").await, Err(wrong(Kind::Set)));
    assert_eq!(cache.set_of("k").members().await, Err(wrong(Kind::Set)));
    assert_eq!(cache.sorted_set("k").put("m", 1.0).await, Err(wrong(Kind::SortedSet)));
    assert_eq!(cache.values("k").get().await, Err(wrong(Kind::Values)));
    assert_eq!(cache.map("k").get("f").await, Ok(Some("v".into())));
}

#[tokio::test]
async fn failed_arithmetic_leaves_the_value_unchanged() {
    let node = node().await;
    let cache = node.cache();
    cache.set("k", "abc").await.unwrap();
    assert_eq!(cache.counter("k").add(1).await, Err(CacheError::NotAnInteger));
    assert_eq!(cache.counter("k").get().await, Err(CacheError::NotAnInteger));
    cache.set("k", i64::MAX.to_string()).await.unwrap();
    assert_eq!(cache.counter("k").add(1).await, Err(CacheError::Overflow));
    assert_eq!(cache.counter("k").get().await, Ok(i64::MAX));
    assert_eq!(cache.counter("f").add_float(0.5).await, Ok(0.5));
    assert_eq!(cache.counter("f").get().await, Err(CacheError::NotAnInteger));
    assert_eq!(cache.counter("f").get_float().await, Ok(0.5));
    assert_eq!(cache.map("m").add("f", i64::MIN).await, Ok(i64::MIN));
    assert_eq!(cache.map("m").add("f", -1).await, Err(CacheError::Overflow));
    assert_eq!(cache.sorted_set("s").put("m", f64::NAN).await, Err(CacheError::NotANumber));
    assert_eq!(cache.sorted_set("s").put("m", f64::MAX).await, Ok(true));
    assert_eq!(cache.sorted_set("s").add("m", f64::MAX).await, Err(CacheError::NotFinite));
    assert_eq!(cache.sorted_set("s").score("m").await, Ok(Some(f64::MAX)));
}

#[tokio::test]
async fn names_and_values_have_limits() {
    let node = node().await;
    let cache = node.cache();
    let (name, long_name) = ("n".repeat(KEY_BYTES_LIMIT), "n".repeat(KEY_BYTES_LIMIT + 1));
    let refused = CacheError::NameTooLarge { bytes: KEY_BYTES_LIMIT + 1, limit: KEY_BYTES_LIMIT };
    assert_eq!(cache.set_of("set").insert(&name).await, Ok(true));
    assert_eq!(cache.set_of("set").insert(&long_name).await, Err(refused.clone()));
    assert_eq!(cache.map("map").put(&long_name, "v").await, Err(refused.clone()));
    assert_eq!(cache.map("map").add(&long_name, 1).await, Err(refused.clone()));
    assert_eq!(cache.sorted_set("sorted").add(&long_name, 1.0).await, Err(refused));
    let long = vec![0; VALUE_BYTES_LIMIT + 1];
    let refused = CacheError::ValueTooLarge { bytes: long.len(), limit: VALUE_BYTES_LIMIT };
    assert_eq!(cache.map("map").put("f", long.clone()).await, Err(refused.clone()));
    assert_eq!(cache.values("values").put(long).await, Err(refused));
    assert_eq!(cache.engine().len(), 1);
}

#[tokio::test]
async fn empty_collections_are_deleted_and_never_created() {
    let node = node().await;
    let cache = node.cache();
    let (set, map, sorted) = (cache.set_of("set"), cache.map("map"), cache.sorted_set("sorted"));
    assert!(!set.remove("m").await.unwrap() && !map.remove("f").await.unwrap());
    assert!(!sorted.remove("m").await.unwrap() && cache.values("v").get().await.unwrap().is_empty());
    cache.counter("c").reset().await.unwrap();
    assert!(cache.engine().is_empty());
    set.insert("m").await.unwrap();
    map.put("f", "v").await.unwrap();
    sorted.put("m", 1.0).await.unwrap();
    assert_eq!(cache.engine().len(), 3);
    assert!(
        set.remove("m").await.unwrap() && map.remove("f").await.unwrap() && sorted.remove("m").await.unwrap()
    );
    assert!(cache.engine().is_empty());
}

#[tokio::test]
async fn plain_and_counter_fields_can_expire() {
    let node = node().await;
    let cache = node.cache();
    let map = cache.map("map");
    map.put("put", "v").await.unwrap();
    map.add("counted", 5).await.unwrap();
    assert_eq!(map.ttl("put").await, Ok(Ttl::Persistent));
    for field in ["put", "counted"] {
        assert!(map.expire(field, Some(Duration::from_secs(60))).await.unwrap());
        assert!(matches!(map.ttl(field).await, Ok(Ttl::At(_))));
    }
    assert_eq!(map.add("counted", 1).await, Ok(6));
    assert!(matches!(map.ttl("counted").await, Ok(Ttl::At(_))));
    assert!(map.expire("put", None).await.unwrap() && !map.expire("missing", None).await.unwrap());
    assert_eq!(map.ttl("put").await, Ok(Ttl::Persistent));
    assert!(map.expire("counted", Some(Duration::ZERO)).await.unwrap());
    assert_eq!((map.get("counted").await, map.len().await), (Ok(None), Ok(1)));
    assert_eq!(map.ttl("counted").await, Ok(Ttl::Missing));
}

#[tokio::test]
async fn ranges_of_a_sorted_set_are_in_order() {
    let node = node().await;
    let cache = node.cache();
    let board = cache.sorted_set("board");
    for (member, score) in [("c", 1.0), ("a", 2.0), ("b", 2.0), ("d", f64::INFINITY)] {
        board.put(member, score).await.unwrap();
    }
    let names = |members: Vec<(Bytes, f64)>| members.into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(names(board.range_by_rank(1..=2).await.unwrap()), ["a", "b"]);
    assert_eq!(names(board.range_by_rank(0..=usize::MAX).await.unwrap()), ["c", "a", "b", "d"]);
    assert_eq!(names(board.range_by_score(f64::NEG_INFINITY..=2.0).await.unwrap()), ["c", "a", "b"]);
    assert_eq!(names(board.range_by_score(2.5..=f64::INFINITY).await.unwrap()), ["d"]);
}

#[tokio::test]
async fn full_key_rejects_growth_but_allows_removal() {
    let node = node().await;
    let cache = node.cache();
    let map = cache.map("k");
    // All fields share one buffer, so the test uses little memory.
    let value = Bytes::from(vec![b'v'; VALUE_BYTES_LIMIT]);
    for field in 0..PAYLOAD_BYTES_LIMIT / VALUE_BYTES_LIMIT - 1 {
        map.put(format!("f{field}"), value.clone()).await.unwrap();
    }
    assert_eq!(map.put("f0", value.clone()).await, Ok(false), "replacing a value takes no room");
    let version = node.engine().version(b"k").unwrap();
    let refused = map.put("one more", value.clone()).await.unwrap_err();
    assert!(matches!(refused, CacheError::KeyFull { limit: PAYLOAD_BYTES_LIMIT, .. }), "{refused}");
    assert_eq!(node.engine().version(b"k").unwrap(), version, "nothing has changed");
    assert_eq!(map.get("one more").await, Ok(None));
    // Merges skip the size check, because another node may have added as much concurrently.
    let full =
        |key: &mut Writer<'_>| key.map().map(|mut map| map.put(b"from elsewhere", value.clone(), None));
    node.engine().write(b"k", full).unwrap().unwrap();
    assert!(matches!(map.add("count", 1).await, Err(CacheError::KeyFull { .. })));
    assert!(matches!(map.put("small", "v").await, Err(CacheError::KeyFull { .. })));
    assert_eq!(map.remove("f0").await, Ok(true));
    assert_eq!(map.remove("f1").await, Ok(true));
    assert_eq!(map.put("small", "v").await, Ok(true));
}

#[tokio::test]
async fn out_of_memory_rejects_writes_but_allows_removals() {
    let key = ClusterKey::generate().unwrap();
    let node = Node::builder().name("cache").cluster_key(key).listen("127.0.0.1:0");
    let node = node.max_memory(200_000).eviction(EvictionPolicy::NoEviction);
    let node = node.start().await.unwrap();
    let cache = node.cache();
    let (map, set, sorted, values) =
        (cache.map("map"), cache.set_of("set"), cache.sorted_set("sorted"), cache.values("values"));
    map.put("f", "v").await.unwrap();
    set.insert("m").await.unwrap();
    sorted.put("m", 1.0).await.unwrap();
    let mut n = 0;
    while cache.set(format!("k{n}"), vec![b'v'; 100]).await != Err(CacheError::OutOfMemory) {
        n += 1;
    }
    assert!(n > 100);
    let full = CacheError::OutOfMemory;
    assert_eq!(cache.counter("n").add(1).await, Err(full.clone()));
    assert_eq!(cache.counter("n").add_float(1.0).await, Err(full.clone()));
    assert_eq!(map.put("g", "v").await, Err(full.clone()));
    assert_eq!(map.add("g", 1).await, Err(full.clone()));
    assert_eq!(set.insert("o").await, Err(full.clone()));
    assert_eq!(sorted.put("o", 1.0).await, Err(full.clone()));
    assert_eq!(sorted.add("o", 1.0).await, Err(full.clone()));
    assert_eq!(values.put("v").await, Err(full));
    assert_eq!(map.remove("f").await, Ok(true));
    assert_eq!(set.remove("m").await, Ok(true));
    assert_eq!(sorted.remove("m").await, Ok(true));
    assert_eq!(cache.delete("k0").await, Ok(true));
}

#[tokio::test]
async fn write_without_expiry_uses_the_namespace_ttl() {
    let ttl = Duration::from_secs(100);
    let node = node_with(|node| node.namespace(NamespaceSettings::new("short", "s:").ttl(ttl))).await;
    let cache = node.cache();
    let ends_in_s = async |key: &str| match cache.ttl(key).await.unwrap() {
        Ttl::At(at_ms) => Some((at_ms - cache.engine().now_ms()).div_ceil(1000)),
        Ttl::Persistent => None,
        Ttl::Missing => panic!("{key} is missing"),
    };
    cache.set("s:value", "v").await.unwrap();
    cache.set("s:once", "v").if_absent().await.unwrap();
    cache.counter("s:counter").add(1).await.unwrap();
    cache.map("s:map").put("f", "v").await.unwrap();
    cache.set_of("s:set").insert("m").await.unwrap();
    cache.sorted_set("s:sorted").put("m", 1.0).await.unwrap();
    cache.values("s:values").put("v").await.unwrap();
    cache.set_many([("s:many", "v")]).await.unwrap();
    for key in ["value", "once", "counter", "map", "set", "sorted", "values", "many"] {
        assert_eq!(ends_in_s(&format!("s:{key}")).await, Some(100), "{key}");
    }
    cache.set("s:value", "v").ttl(Duration::from_secs(7)).await.unwrap();
    assert_eq!(ends_in_s("s:value").await, Some(7));
    for key in ["s:counter", "s:map"] {
        assert!(cache.persist(key).await.unwrap());
    }
    cache.counter("s:counter").add(1).await.unwrap();
    cache.map("s:map").put("g", "v").await.unwrap();
    assert_eq!(
        (ends_in_s("s:counter").await, ends_in_s("s:map").await),
        (None, None),
        "what is there stays so"
    );
    cache.delete("s:map").await.unwrap();
    cache.map("s:map").put("f", "v").await.unwrap();
    assert_eq!(ends_in_s("s:map").await, Some(100));
    cache.set("other", "v").await.unwrap();
    assert_eq!(ends_in_s("other").await, None);
}

#[tokio::test]
async fn key_statistics_are_counted_per_namespace() {
    let node = node_with(|node| node.namespace(NamespaceSettings::new("users", "user:"))).await;
    let cache = node.cache();
    cache.set_many([("user:1", "a"), ("user:2", "b"), ("x", "c")]).await.unwrap();
    cache.get("user:1").await.unwrap();
    cache.get_many(["user:2", "user:3", "x"]).await.unwrap();
    cache.map("user:4").get("f").await.unwrap();
    cache.counter("user:5").add(1).await.unwrap();
    assert_eq!(cache.delete_many(["user:1", "user:3"]).await, Ok(1));
    let users = cache.namespace("user:");
    let stats = users.stats();
    assert_eq!(
        (&*users.name(), stats.lookups, stats.hits, stats.misses, stats.writes),
        ("users", 4, 2, 2, 4)
    );
    let others = cache.namespace("").stats();
    assert_eq!((others.lookups, others.hits, others.writes), (1, 1, 1));
    assert_eq!(
        node.status().namespaces,
        [("default".to_owned(), others), ("users".to_owned(), stats)].into()
    );
}

#[tokio::test]
async fn a_value_of_another_type_counts_as_missing() {
    let node = node().await;
    let cache = node.cache();
    let numbers = cache.typed::<u32>("n:");
    numbers.set_many([("1", &1), ("2", &2)]).unwrap().await.unwrap();
    cache.set("n:3", "three").await.unwrap();
    assert_eq!(numbers.get_many(["1", "2", "3", "4"]).await, Ok(vec![Some(1), Some(2), None, None]));
    let stats = cache.namespace("n:").stats();
    assert_eq!((stats.lookups, stats.hits, stats.misses, stats.undecodable), (4, 2, 2, 1));
    assert_eq!(numbers.delete_many(["1", "3"]).await, Ok(2));
    let maps = cache.typed::<std::collections::BTreeMap<Vec<u8>, u8>>("m:");
    let problem = maps.set("1", &[(vec![1], 1)].into()).err();
    assert!(matches!(problem, Some(CacheError::Unencodable { .. })), "{problem:?}");
}
