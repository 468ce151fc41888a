//! Tests of cache loaders: one load serves all readers on all nodes, and never overwrites a concurrent write.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use rumour::{Cache, CacheError, Consistency, Loaded, NamespaceSettings, Node};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::shared::PATIENCE;
use crate::shared::embedded::{self, eventually, single};

async fn cluster(nodes: usize) -> Vec<Node> {
    cluster_with(nodes, |namespace| namespace).await
}

/// Starts a cluster whose loading namespace is customised by `rules`.
async fn cluster_with(nodes: usize, rules: impl Fn(NamespaceSettings) -> NamespaceSettings) -> Vec<Node> {
    let loading = || NamespaceSettings::new("users", "user:").load_within(PATIENCE);
    let all = embedded::cluster(nodes, || Node::builder().namespace(rules(loading()))).await;
    // Loaded values get backdated stamps. Wait until those are later than the tombstone collection that a
    // node did while alone, or it would treat the values as deleted.
    sleep(Duration::from_millis(1_100)).await;
    all
}

fn with_short_loads(users: NamespaceSettings) -> NamespaceSettings {
    users.load_within(Duration::from_secs(2))
}

#[tokio::test]
async fn typed_batch_replaces_undecodable_values_and_returns_unencodable_ones() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    cache.set_many([("price:a", "1.5"), ("price:b", "damaged")]).await.unwrap();
    let prices = cache.typed::<f64>("price:");
    // The task also checks that the future is `Send`.
    let batch = tokio::spawn(async move {
        let load = |keys: Vec<String>| async move {
            assert_eq!(keys, ["b", "c", "d"]);
            Ok::<_, Infallible>([("c", f64::INFINITY), ("b", 2.5), ("unwanted", 0.5)])
        };
        prices.get_many_with(["a", "b", "c", "d"].map(String::from), load).await
    });
    assert_eq!(batch.await.unwrap(), Ok(vec![Some(1.5), Some(2.5), Some(f64::INFINITY), None]));
    assert_eq!(cache.get_many(["price:c", "price:unwanted"]).await, Ok(vec![None, None]));
}

#[tokio::test]
async fn panic_of_a_background_loader_fails_only_its_reader() {
    async fn broken() -> Result<String, Infallible> {
        panic!("the loader is broken")
    }

    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let failed = tokio::spawn(async move { cache.get_or_refresh("k", broken).await }).await.unwrap();
    assert!(matches!(failed, Err(CacheError::LoadFailed { .. })), "{failed:?}");
    let loaded = node.cache().get_or_refresh("k", || async { Ok::<_, Infallible>("v") }).await;
    assert_eq!(loaded, Ok(Some("v".into())));
}

/// A slow loader that counts its calls.
async fn slowly(loads: &AtomicU32, value: &'static str) -> Result<&'static str, Infallible> {
    loads.fetch_add(1, SeqCst);
    sleep(Duration::from_millis(100)).await;
    Ok(value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_readers_at_three_nodes_cause_one_load() {
    let nodes = cluster(3).await;
    for key in ["user:1", "user:2", "user:3", "user:4"] {
        let (loads, mut readers) = (Arc::new(AtomicU32::new(0)), JoinSet::new());
        for reader in 0..1_000 {
            let (cache, loads) = (nodes[reader % 3].cache(), Arc::clone(&loads));
            readers.spawn(async move { cache.get_with(key, || slowly(&loads, "ada")).await });
        }
        assert!(readers.join_all().await.into_iter().all(|got| got == Ok(Some("ada".into()))));
        assert_eq!(loads.load(SeqCst), 1, "{key}");
        for node in &nodes {
            eventually(async || node.cache().get(key).await == Ok(Some("ada".into()))).await;
        }
    }
    let stats = nodes.iter().map(|node| node.cache().namespace("user:").stats());
    assert_eq!(stats.map(|stats| stats.loads).sum::<u64>(), 4);
}

#[tokio::test]
async fn write_during_a_load_wins() {
    let nodes = cluster(1).await;
    let cache = nodes[0].cache();
    let (old, new, set) = (Some("old".into()), Some("new".into()), Some("set".into()));
    let deleted = ask_after(&cache, async || _ = cache.delete("user:1").await.unwrap()).await;
    assert_eq!(deleted, (old.clone(), new.clone()), "it was deleted although there was nothing");
    assert_eq!(cache.get("user:1").await, Ok(new.clone()));
    cache.delete("user:1").await.unwrap();
    let written = ask_after(&cache, async || _ = cache.set("user:1", "set").await.unwrap()).await;
    assert_eq!(written, (old.clone(), set.clone()));
    assert_eq!(cache.get("user:1").await, Ok(set));
    cache.delete("user:1").await.unwrap();
    assert_eq!(ask_after(&cache, async || cache.flush().await.unwrap()).await, (old, new));
}

#[tokio::test]
async fn load_errors_timeouts_panics_and_empty_results_are_handled() {
    let nodes = cluster_with(1, with_short_loads).await;
    let cache = nodes[0].cache();
    let failed = cache.get_with("user:1", async || Err::<String, _>("the database is away")).await;
    assert_eq!(failed, Err(CacheError::LoadFailed { reason: "the database is away".into() }));
    let hangs = cache.get_with("user:1", std::future::pending::<Result<String, Infallible>>).await;
    assert!(matches!(hangs, Err(CacheError::LoadFailed { .. })), "{hangs:?}");
    let long = cache.get_with("user:long", async || Ok::<_, Infallible>(vec![0; 100 << 20])).await;
    assert_eq!(long.map(|value| value.map(|value| value.len())), Ok(Some(100 << 20)));
    assert_eq!(cache.get("user:long").await, Ok(None), "it is too long to be cached");

    let panics = cache.clone();
    let panics = tokio::spawn(async move {
        panics
            .get_with("user:1", async || -> Result<String, Infallible> {
                sleep(Duration::from_millis(50)).await;
                panic!("as a test has it")
            })
            .await
    });
    sleep(Duration::from_millis(10)).await;
    let next = cache.get_with("user:1", async || Ok::<_, Infallible>(None::<String>)).await;
    assert_eq!(next, Ok(None), "another one loads in its place");
    assert!(panics.await.is_err());

    let loads = AtomicU32::new(0);
    let nothing = async || {
        loads.fetch_add(1, SeqCst);
        Ok::<_, Infallible>(Loaded::from(None::<String>).ttl(Duration::from_secs(2)))
    };
    assert_eq!(cache.get_with("user:2", nothing).await, Ok(None));
    assert_eq!(cache.get_with("user:2", nothing).await, Ok(None));
    assert_eq!(loads.load(SeqCst), 1, "it is remembered that there is nothing");
    sleep(Duration::from_millis(2_050)).await;
    assert_eq!(cache.get_with("user:2", nothing).await, Ok(None));
    assert_eq!(loads.load(SeqCst), 2);

    let once = async || Ok::<_, Infallible>(Loaded::from("once").unkept());
    assert_eq!(cache.get_with("user:3", once).await, Ok(Some("once".into())));
    assert_eq!(cache.get("user:3").await, Ok(None));
    let elsewhere = cache.get_with("order:1", once).await;
    assert_eq!(elsewhere, Err(CacheError::NotLoading { namespace: "default".into() }));
}

#[tokio::test]
async fn evicted_key_is_loaded_and_cached_again() {
    let loading = NamespaceSettings::new("users", "user:").load_within(Duration::from_secs(2));
    let node = single().namespace(loading).max_memory(400_000).eviction(rumour::EvictionPolicy::AllKeysLru);
    let node = node.start().await.unwrap();
    let cache = node.cache();
    let load = async || Ok::<_, Infallible>("v".repeat(1_000));
    for round in 0..3 {
        for number in 0..500 {
            cache.get_with(format!("user:{number}"), load).await.unwrap();
        }
        assert!(cache.get("user:499").await.unwrap().is_some(), "in round {round}");
    }
    let stats = cache.namespace("user:").stats();
    assert!(stats.evictions > 0 && stats.loads > 500, "{stats:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_load_is_taken_over_and_flush_applies_immediately() {
    let nodes = cluster_with(3, with_short_loads).await;
    for key in ["user:1", "user:2", "user:3", "user:4", "user:5"] {
        let hangs = nodes[0].cache();
        let hanging = hangs.get_with(key, std::future::pending::<Result<String, Infallible>>);
        assert!(timeout(Duration::from_millis(20), hanging).await.is_err());
        let next = nodes[1].cache().get_with(key, async || Ok::<_, Infallible>("old")).await;
        assert_eq!(next, Ok(Some("old".into())));
        // Events on two nodes within the same millisecond have no defined order.
        sleep(Duration::from_millis(5)).await;
        let flushing = nodes[2].cache();
        flushing.flush().await.unwrap();
        let after = flushing.get_with(key, async || Ok::<_, Infallible>("new")).await;
        assert_eq!(after, Ok(Some("new".into())), "{key}");
    }
}

/// When the first owner of a key dies silently, only one load may wait for the timeout, not every load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loads_resume_soon_after_an_owner_dies() {
    let mut nodes = cluster_with(3, with_short_loads).await;
    drop(nodes.remove(0));
    let (cache, mut timeouts) = (nodes[0].cache(), 0);
    for number in 0..50 {
        let began = tokio::time::Instant::now();
        let loaded = cache.get_with(format!("user:{number}"), async || Ok::<_, Infallible>("v")).await;
        assert_eq!(loaded, Ok(Some("v".into())));
        timeouts += u32::from(began.elapsed() >= Duration::from_millis(500));
    }
    // A stall of the machine looks like a timeout.
    assert!(timeouts <= 3, "{timeouts} loads waited for the dead node");
}

#[tokio::test]
async fn set_many_tags_all_values_for_invalidation() {
    let nodes = cluster(1).await;
    let cache = nodes[0].cache();
    cache.set_many([("a", "1"), ("b", "2")]).tags(["t"]).await.unwrap();
    cache.set("c", "3").await.unwrap();
    cache.invalidate_tag("t").await.unwrap();
    assert_eq!(cache.get_many(["a", "b", "c"]).await, Ok(vec![None, None, Some("3".into())]));
    let refused = cache.set_many([("d", "4")]).tags([""]).await;
    assert!(matches!(refused, Err(CacheError::InvalidTags { .. })), "{refused:?}");
}

/// A read after an invalidation must not return a value loaded before it, even though the tag is only known
/// when the load finishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_invalidated_during_its_load_is_reloaded() {
    let nodes = cluster(2).await;
    let [early, late] = [0, 1].map(|node| nodes[node].cache());
    let replies = ask_at(&early, &late, async || late.invalidate_tag("t").await.unwrap()).await;
    assert_eq!(replies, (Some("old".into()), Some("new".into())), "the first had asked before");
    assert_eq!(late.get("user:1").await, Ok(Some("new".into())));
}

/// A loader that returns `value`, or fails for `None`.
async fn load(value: Option<&'static str>) -> Result<Loaded, &'static str> {
    value.map(|value| Loaded::from(value).ttl(Duration::from_millis(300))).ok_or("the source is down")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_value_is_served_unless_deleted_or_invalidated() {
    let nodes = cluster_with(2, |users| users.stale_for(Duration::from_secs(60))).await;
    let [here, there] = [0, 1].map(|node| nodes[node].cache());
    let keys = ["user:1", "user:2", "user:3", "user:4"];
    for key in keys {
        assert_eq!(here.get_with(key, || load(Some("ada"))).await, Ok(Some("ada".into())));
    }
    assert_eq!(here.engine().wait_for(1, Some(PATIENCE)).await, 1);
    // This key shows when the invalidation below has arrived.
    here.with(Consistency::All).set("user:20", "probe").await.unwrap();
    sleep(Duration::from_millis(350)).await;
    for (key, cache) in keys.into_iter().zip([&here, &there, &here, &there]) {
        assert_eq!(cache.get(key).await, Ok(None), "for all others it has ended");
        assert_eq!(cache.get_with(key, || load(None)).await, Ok(Some("ada".into())), "{key}");
    }
    let strict = here.with(Consistency::Quorum).get_with("user:4", || load(None)).await;
    assert!(
        matches!(strict, Err(CacheError::LoadFailed { .. })),
        "several owners agree on no such value: {strict:?}"
    );
    let stats = here.namespace("user:").stats();
    assert!(stats.stale > 0 && stats.load_errors > 0, "{stats:?}");
    here.delete("user:1").await.unwrap();
    here.invalidate_prefix("user:2").await.unwrap();
    assert_eq!(here.engine().wait_for(1, Some(PATIENCE)).await, 1);
    eventually(async || there.get("user:20").await == Ok(None)).await;
    for (key, cache) in [("user:1", &here), ("user:1", &there), ("user:2", &here), ("user:2", &there)] {
        let failed = cache.get_with(key, || load(None)).await;
        assert_eq!(failed, Err(CacheError::LoadFailed { reason: "the source is down".into() }), "{key}");
    }
    // The load of this key has just failed, so it is not retried for a while.
    assert_eq!(there.get_with("user:3", || load(Some("new"))).await, Ok(Some("ada".into())));
    there.set("user:3", "set").await.unwrap();
    assert_eq!(there.get_with("user:3", || load(Some("new"))).await, Ok(Some("set".into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_get_the_stale_value_during_a_reload() {
    let rules = |users: NamespaceSettings| {
        users.stale_for(Duration::from_secs(60)).stale_wait(Duration::from_millis(50))
    };
    let nodes = cluster_with(2, rules).await;
    let [here, there] = [0, 1].map(|node| nodes[node].cache());
    for key in ["user:1", "user:2"] {
        here.set(key, "old").tags(["layout"]).await.unwrap();
        eventually(async || there.get(key).await == Ok(Some("old".into()))).await;
    }
    here.invalidate_tag("layout").soft().await.unwrap();
    assert_eq!(here.get("user:1").await, Ok(None));
    eventually(async || there.get("user:2").await == Ok(None)).await;
    for key in ["user:1", "user:2"] {
        let (begun, done) = (Notify::new(), Notify::new());
        let first = here.get_with(key, async || {
            begun.notify_one();
            done.notified().await;
            Ok::<_, Infallible>("new")
        });
        // The load ends only after these readers have their values.
        let others = async {
            timeout(PATIENCE, begun.notified()).await.expect("the first one loads");
            for cache in [&here, &there] {
                assert_eq!(cache.get_with(key, || load(Some("second"))).await, Ok(Some("old".into())));
            }
            done.notify_one();
        };
        assert_eq!(tokio::join!(first, others).0, Ok(Some("new".into())));
        assert_eq!(here.get_with(key, || load(Some("second"))).await, Ok(Some("new".into())));
    }
}

#[tokio::test]
async fn value_is_refreshed_early_and_survives_a_failed_refresh() {
    let nodes = cluster_with(1, |users| users.refresh_from(0.02)).await;
    let cache = nodes[0].cache();
    let second = |value: Option<&'static str>| async move {
        value.map(|value| Loaded::from(value).ttl(Duration::from_secs(100))).ok_or("down")
    };
    assert_eq!(cache.get_with("user:1", || second(Some("one"))).await, Ok(Some("one".into())));
    assert_eq!(cache.get_with("user:1", || second(Some("two"))).await, Ok(Some("one".into())), "it is new");
    sleep(Duration::from_millis(2_100)).await;
    assert_eq!(cache.get_with("user:1", || second(Some("two"))).await, Ok(Some("two".into())));
    assert!(matches!(cache.ttl("user:1").await, Ok(rumour::Ttl::At(_))));
    sleep(Duration::from_millis(2_100)).await;
    assert_eq!(cache.get_with("user:1", || second(None)).await, Ok(Some("two".into())));
    assert_eq!(
        cache.get_with("user:1", || second(Some("three"))).await,
        Ok(Some("two".into())),
        "not at once"
    );
    let nothing = async || Ok::<_, Infallible>(None::<String>);
    cache.set("user:2", "v").ttl(Duration::from_secs(25)).await.unwrap();
    sleep(Duration::from_millis(600)).await;
    assert_eq!(cache.get_with("user:2", nothing).await, Ok(None));
    assert_eq!(cache.get("user:2").await, Ok(None), "it is gone at its source");
}

#[tokio::test]
async fn repeatedly_failing_source_is_paused() {
    let nodes = cluster_with(1, |users| users.pause_after(3, Duration::from_secs(2))).await;
    let (cache, asked) = (nodes[0].cache(), AtomicU32::new(0));
    let ask = async |key: String, value| {
        cache
            .get_with(key, || {
                asked.fetch_add(1, SeqCst);
                load(value)
            })
            .await
    };
    for number in 0..10 {
        assert!(ask(format!("user:{number}"), None).await.is_err());
    }
    assert_eq!(asked.load(SeqCst), 3);
    sleep(Duration::from_millis(2_050)).await;
    assert!(ask("user:1".into(), None).await.is_err() && ask("user:2".into(), Some("v")).await.is_err());
    assert_eq!(asked.load(SeqCst), 4, "one has tried");
    sleep(Duration::from_millis(2_050)).await;
    for number in 0..3 {
        assert_eq!(ask(format!("user:{number}"), Some("v")).await, Ok(Some("v".into())));
    }
}

/// The results of the first and the second reader.
type Results = (Option<Bytes>, Option<Bytes>);

/// Runs `meanwhile` while "old" is being loaded for `user:1` with the tag `t`. A second reader, whose loader
/// returns "new", then reads the key before the first load finishes.
async fn ask_after(cache: &Cache, meanwhile: impl AsyncFnOnce()) -> Results {
    ask_at(cache, cache, meanwhile).await
}

/// Like [`ask_after`], with the second reader at the node of `late`.
async fn ask_at(cache: &Cache, late: &Cache, meanwhile: impl AsyncFnOnce()) -> Results {
    let (begun, done) = (Notify::new(), Notify::new());
    let first = cache.get_with("user:1", async || {
        begun.notify_one();
        done.notified().await;
        sleep(Duration::from_millis(50)).await;
        Ok::<_, Infallible>(Loaded::from("old").tags(["t"]))
    });
    let second = async {
        timeout(PATIENCE, begun.notified()).await.expect("the first one loads");
        // Events within the same millisecond have no defined order.
        sleep(Duration::from_millis(5)).await;
        meanwhile().await;
        sleep(Duration::from_millis(5)).await;
        done.notify_one();
        late.get_with("user:1", async || Ok::<_, Infallible>("new")).await
    };
    let (first, second) = tokio::join!(first, second);
    (first.unwrap(), second.unwrap())
}

#[tokio::test]
async fn an_invalidation_during_a_refresh_is_not_lost() {
    let nodes = cluster_with(1, |users| users.refresh_from(0.001)).await;
    let cache = nodes[0].cache();
    cache.set("user:1", "first").tags(["t"]).ttl(Duration::from_secs(60)).await.unwrap();
    sleep(Duration::from_millis(200)).await;
    let (_, got) = ask_after(&cache, async || cache.invalidate_tag("t").await.unwrap()).await;
    assert_eq!((got, cache.get("user:1").await), (Some("new".into()), Ok(Some("new".into()))));
}

#[tokio::test]
async fn load_while_paused_skips_caching_and_respects_invalidations() {
    let nodes =
        cluster_with(1, |users| users.pause_after(1, Duration::from_secs(60)).load_while_paused()).await;
    let cache = nodes[0].cache();
    for key in ["user:8", "user:9"] {
        assert!(cache.get_with(key, || load(None)).await.is_err());
    }
    assert_eq!(
        ask_after(&cache, async || ()).await.1,
        Some("old".into()),
        "readers at one node share a load"
    );
    assert_eq!(cache.get("user:1").await, Ok(None), "nothing is kept");
    let (_, got) = ask_after(&cache, async || cache.invalidate_tag("t").await.unwrap()).await;
    assert_eq!(got, Some("new".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_refreshes_for_all() {
    let nodes = cluster_with(3, |users| users.refresh_from(0.01)).await;
    let all = nodes[0].cache().with(Consistency::All);
    all.set("user:1", "old").ttl(Duration::from_secs(100)).await.unwrap();
    sleep(Duration::from_millis(1_200)).await;
    let (loads, mut readers) = (Arc::new(AtomicU32::new(0)), JoinSet::new());
    for reader in 0..30 {
        let (cache, loads) = (nodes[reader % 3].cache(), Arc::clone(&loads));
        readers.spawn(async move { cache.get_with("user:1", || slowly(&loads, "new")).await });
    }
    assert!(readers.join_all().await.contains(&Ok(Some("new".into()))));
    assert_eq!(loads.load(SeqCst), 1);
}

#[tokio::test]
async fn stale_value_is_dropped_by_limit_tag_or_flush() {
    let nodes = cluster_with(1, |users| users.stale_for(Duration::from_secs(60))).await;
    let cache = nodes[0].cache();
    let value = || Loaded::from("old").ttl(Duration::from_millis(50));
    let brief = value().stale_for(Duration::from_millis(10));
    for (key, loaded) in
        [("user:brief", brief), ("user:tagged", value().tags(["t"])), ("user:plain", value())]
    {
        cache.get_with(key, async || Ok::<_, Infallible>(loaded)).await.unwrap();
    }
    sleep(Duration::from_millis(150)).await;
    let stands_in = async |key: &'static str| cache.get_with(key, || load(None)).await.is_ok();
    assert!(!stands_in("user:brief").await && stands_in("user:tagged").await);
    cache.invalidate_tag("t").await.unwrap();
    assert!(!stands_in("user:tagged").await && stands_in("user:plain").await);
    cache.flush().await.unwrap();
    assert!(!stands_in("user:plain").await);
}

#[tokio::test]
async fn typed_load_tags_also_invalidate_negative_results() {
    let nodes = cluster(1).await;
    let cache = nodes[0].cache();
    let users = cache.typed::<u32>("user:");
    let get = async |value: Option<u32>| {
        let options = |loaded: Loaded, _: Option<&u32>| loaded.tags(["t"]).ttl(Duration::from_secs(60));
        users.get_with_options("1", async || Ok::<_, Infallible>(value), options).await.unwrap()
    };
    assert_eq!([get(Some(1)).await, get(Some(2)).await], [Some(1); 2]);
    for value in [None, Some(3)] {
        cache.invalidate_tag("t").await.unwrap();
        assert_eq!(get(value).await, value);
    }
}

#[tokio::test]
async fn readers_get_the_stale_value_if_a_background_loader_panics() {
    async fn broken() -> Result<String, Infallible> {
        panic!("the loader is broken")
    }

    let nodes = cluster_with(1, |users| users.stale_for(PATIENCE).stale_wait(Duration::from_secs(1))).await;
    let cache = nodes[0].cache();
    let brief = async || Loaded::from("\"ada\"").ttl(Duration::from_millis(50));
    for key in ["user:1", "user:2"] {
        cache.get_or_compute(key, brief).await.unwrap();
        eventually(async || cache.get(key).await == Ok(None)).await;
    }

    assert_eq!(cache.get_or_refresh("user:1", broken).await, Ok(Some("\"ada\"".into())));
    assert_eq!(cache.typed::<String>("user:").get_or_refresh("2", broken).await, Ok(Some("ada".to_owned())));
}
