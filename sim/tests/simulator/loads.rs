//! Batch loads, background loads and jitter, at owners and at other nodes.

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use rumour::codec::Json;
use rumour::{Bytes, Cache, Loaded, NamespaceSettings, Ttl, TypedCache};
use rumour_sim::Simulation;
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep, timeout};

use crate::determinism::WALL_BUDGET;
use crate::output_of;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);
const QUERY_TIME: Duration = Duration::from_secs(2);
const SOFT_TIMEOUT: Duration = Duration::from_millis(300);

/// A slow database that records its queries. Each row equals its ID, and row 0 does not exist.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Vec<Vec<u32>>>>);

impl Database {
    async fn rows(self, ids: Vec<u32>) -> Result<Vec<(u32, u32)>, String> {
        self.0.lock().unwrap().push(ids.clone());
        sleep(QUERY_TIME).await;
        Ok(ids.into_iter().filter(|id| *id > 0).map(|id| (id, id)).collect())
    }

    async fn batch(&self, cache: &Cache, ids: Vec<u32>) {
        let expected = Vec::from_iter(ids.iter().map(|id| (*id > 0).then_some(*id)));
        let values = users(cache)
            .get_many_with_options(
                ids,
                |ids| self.clone().rows(ids),
                |loaded, row| match row {
                    Some(3) => loaded.tags(["three"]),
                    _ => loaded,
                },
            )
            .await;
        assert_eq!(values, Ok(expected));
    }

    async fn refresh(&self, cache: &Cache, id: u32) -> Option<u32> {
        let database = self.clone();
        let query = move || async move { database.rows(vec![id]).await.map(|_| id) };
        users(cache).get_or_refresh(id, query).await.unwrap()
    }

    fn take_queries(&self) -> Vec<Vec<u32>> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

fn users(cache: &Cache) -> TypedCache<u32, Json, u32> {
    cache.typed::<u32>("user:").keyed_by::<u32>()
}

/// Runs a script on three nodes with two copies, so that each key has one node that does not own it.
fn simulate<F, T>(script: impl FnOnce(Vec<Cache>) -> F + Send + 'static) -> T
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let namespace = || {
        NamespaceSettings::new("users", "user:")
            .ttl(TTL)
            .load_within(5 * SECOND)
            .refresh_from(0.5)
            .stale_for(6 * TTL)
            .stale_wait(SOFT_TIMEOUT)
    };
    let simulation = Simulation::new(1)
        .nodes(3)
        .replicas(NonZeroU16::new(2).unwrap())
        .wall_budget(WALL_BUDGET)
        .configure(move |_, node| node.namespace(namespace()));
    output_of(simulation.run(move |cluster| async move {
        sleep(5 * SECOND).await;
        script(Vec::from_iter((0..3).map(|node| cluster.cache(node).unwrap()))).await
    }))
}

#[test]
fn overlapping_batches_load_each_key_once_and_in_parallel() {
    simulate(|caches| async move {
        let database = Database::default();
        let mut batches = Vec::new();
        for cache in &caches {
            batches.push(database.batch(cache, (1..30).collect()));
            batches.push(database.batch(cache, (10..40).rev().collect()));
        }
        timeout(QUERY_TIME + SECOND, join_all(batches)).await.unwrap();
        let queries = database.take_queries();
        assert!(queries.len() <= 6, "{queries:?}");
        let mut ids = queries.concat();
        ids.sort_unstable();
        assert_eq!(ids, Vec::from_iter(1..40));

        sleep(SECOND / 2).await;
        database.batch(&caches[0], vec![50, 1, 0, 50, 51, 0]).await;
        assert_eq!(database.take_queries(), [[50, 0, 51]]);
    });
}

#[test]
fn batch_takes_over_from_a_cancelled_batch() {
    simulate(|caches| async move {
        let database = Database::default();
        let cancelled = timeout(SECOND, database.batch(&caches[0], vec![1, 2]));
        let second = async {
            sleep(SECOND / 2).await;
            database.batch(&caches[1], vec![2, 4]).await;
        };
        assert!(join(cancelled, second).await.0.is_err());
        assert_eq!(database.take_queries(), [vec![1, 2], vec![4], vec![2]]);
    });
}

#[test]
fn failed_batch_counts_once_towards_a_pause() {
    simulate(|caches| async move {
        for cache in &caches {
            let all_keys = NamespaceSettings::new("default", "").load_within(SECOND).pause_after(2, TTL);
            cache.set_namespace(all_keys).unwrap();
        }
        let mut sizes = Vec::new();
        for _ in 0..3 {
            let load = |keys: Vec<String>| {
                sizes.push(keys.len());
                async { Err::<Vec<(String, String)>, _>("the database is down") }
            };
            caches[0].get_many_with((0..30).map(|id| format!("order:{id}")), load).await.unwrap_err();
        }
        assert_eq!(sizes, [30, 30]);
    });
}

#[test]
fn changes_during_a_batch_win() {
    simulate(|caches| async move {
        let database = Database::default();
        let changes = async {
            sleep(SECOND).await;
            caches[1].set("user:1", "7").await.unwrap();
            caches[1].delete("user:2").await.unwrap();
            caches[2].invalidate_tag("three").await.unwrap();
        };
        join(database.batch(&caches[0], vec![1, 2, 3, 4]), changes).await;
        sleep(SECOND).await;
        for cache in &caches {
            assert_eq!(users(cache).get_many(1..=4_u32).await, Ok(vec![Some(7), None, None, Some(4)]));
        }
    });
}

#[test]
fn no_reader_waits_for_a_refresh_or_beyond_the_soft_timeout() {
    simulate(|caches| async move {
        let database = Database::default();
        for cache in &caches {
            for (age, wait) in [(6 * SECOND, Duration::ZERO), (TTL + SECOND, SOFT_TIMEOUT)] {
                cache.set("user:1", "7").await.unwrap();
                sleep(age).await;
                let began = Instant::now();
                let values = join_all((0..5).map(|_| database.refresh(cache, 1))).await;
                assert_eq!(values, [Some(7); 5]);
                assert!((wait..SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());

                sleep(QUERY_TIME + SECOND).await;
                assert_eq!(cache.get("user:1").await, Ok(Some("1".into())));
                assert_eq!(database.take_queries(), [[1]]);
            }
        }
    });
}

#[test]
fn deleted_value_is_neither_refreshed_nor_served_stale() {
    simulate(|caches| async move {
        let database = Database::default();
        for cache in &caches {
            cache.set("user:1", "7").ttl(SECOND).await.unwrap();
            sleep(2 * SECOND).await;
            assert_eq!(database.refresh(cache, 1).await, Some(7));
            cache.delete("user:1").await.unwrap();
            sleep(QUERY_TIME + SECOND).await;
            assert_eq!(cache.get("user:1").await, Ok(None));
            assert_eq!(database.refresh(cache, 1).await, Some(1));
        }
    });
}

/// Writes ten values each by sets, a batch and loads, and returns their expiry times.
async fn jittered_expiries(caches: Vec<Cache>) -> Vec<u64> {
    let cache = &caches[0];
    let keys = Vec::from_iter((0..30).map(|id| format!("user:{id}")));
    let earliest_ms = cache.engine().now_ms() + 10_000;
    let jitter = 1000 * SECOND;
    for key in &keys[..10] {
        cache.set(key.clone(), "1").jitter(jitter).await.unwrap();
    }
    cache.set_many(keys[10..20].iter().map(|key| (key.clone(), "1"))).ttl(TTL).jitter(jitter).await.unwrap();
    let load = |keys: Vec<String>| async move {
        Ok::<_, String>(Vec::from_iter(keys.into_iter().map(|key| (key, Loaded::from("1").jitter(jitter)))))
    };
    cache.get_many_with(keys.clone(), load).await.unwrap();
    cache.set("persistent", "1").jitter(jitter).await.unwrap();
    sleep(SECOND).await;

    assert_eq!(cache.ttl("persistent").await, Ok(Ttl::Persistent));
    let latest_ms = cache.engine().now_ms() + 1_010_000;
    let mut expiries = Vec::new();
    for key in &keys {
        let Ok(Ttl::At(at_ms)) = cache.ttl(key).await else { panic!("{key} has no expiry") };
        assert!((earliest_ms..=latest_ms).contains(&at_ms), "{key}");
        expiries.push(at_ms);
    }
    expiries
}

#[test]
fn jitter_spreads_expiries_and_follows_the_seed() {
    let expiries = simulate(jittered_expiries);
    for group in expiries.chunks(10) {
        let seconds = BTreeSet::from_iter(group.iter().map(|at_ms| at_ms / 1000));
        assert!(seconds.len() >= 8, "{group:?}");
    }
    assert_eq!(simulate(jittered_expiries), expiries);
}

/// Checks that a node that has got `value` from a load finds it, and does not replace it.
async fn assert_readable(cache: &Cache, key: String, value: Option<Bytes>) {
    assert_eq!(cache.get(&key).await, Ok(value), "{key}");
    assert_eq!(cache.set(key.clone(), "other").if_absent().await, Ok(false), "{key}");
}

/// Four servers and a worker have three copies of each key, so a caller is the granter, another owner, or no owner.
#[test]
fn every_node_reads_the_loads_that_it_has_made_or_awaited() {
    const NODES: usize = 5;
    let simulation = Simulation::new(1).nodes(NODES).wall_budget(WALL_BUDGET).configure(|node, builder| {
        let builder = builder.bootstrap_expect(NonZeroUsize::new(NODES - 1).unwrap()).load_by_default();
        if node < NODES - 1 { builder } else { builder.own_nothing() }
    });
    output_of(simulation.run(|cluster| async move {
        sleep(5 * SECOND).await;
        // A lost datagram lets the granter's reply overtake its replication.
        let lossy = LinkFaults { jitter_ms: 5, loss_share: 0.05, ..LinkFaults::NONE };
        for from in 0..NODES {
            for to in (0..NODES).filter(|to| *to != from) {
                cluster.slow_down(from, to, Some(lossy));
            }
        }
        let caches = Vec::from_iter((0..NODES).map(|node| cluster.cache(node).unwrap()));
        for round in 0..20 {
            for (node, cache) in caches.iter().enumerate() {
                let key = format!("alone:{node}:{round}");
                let value = cache.get_or_compute(&key, async || "loaded").await.unwrap();
                assert_readable(cache, key, value).await;

                let keys = [0, 1].map(|index| format!("batch:{node}:{round}:{index}"));
                let load =
                    async |keys: Vec<String>| Ok::<_, String>(keys.into_iter().map(|key| (key, "loaded")));
                let values = cache.get_many_with(keys.clone(), load).await.unwrap();
                assert_eq!(cache.get_many(keys).await, Ok(values));
            }
            let share = async |cache: &Cache| {
                let key = format!("shared:{round}");
                let load = async || sleep(SECOND / 10).map(|()| "loaded").await;
                let value = cache.get_or_compute(&key, load).await.unwrap();
                assert_readable(cache, key, value).await;
            };
            join_all(caches.iter().map(share)).await;
        }
    }));
}
