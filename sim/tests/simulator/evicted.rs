//! Tests access to evicted keys.

use std::num::NonZeroU16;
use std::time::Duration;

use futures_util::future::join_all;
use rumour::internals::{Access, SetOptions};
use rumour::{Cache, EvictionPolicy, MemoryLimit, Tuning};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::net::LinkFaults;
use rumour_sim::ownership::Ownership;
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep, timeout};

use crate::output_of;

const NODES: usize = 4;
/// Far more keys than fit into memory.
const KEYS: usize = 3_000;
const VALUE_BYTES: usize = 200;

/// Once all members have answered, any node may start a key afresh that no node holds, whether or not it owns
/// the key.
#[test]
fn absent_key_starts_afresh_on_non_owners_too() {
    let replicas = NonZeroU16::new(2);
    let settings = Settings { ownership: Ownership { replicas, ..Ownership::default() }, ..Settings::new(1) };
    let outcome = run(settings, |world| async move {
        let cluster = Cluster::new(world, NODES, Tuning::default(), Writers::Anyone);
        for node in 0..NODES {
            let limit = MemoryLimit { bytes: Some(100_000), policy: EvictionPolicy::AllKeysLru };
            cluster.limit_memory(node, limit);
        }
        cluster.start_all().await;
        let engines: Vec<_> = (0..NODES).map(|node| cluster.engine(node).unwrap()).collect();
        for key in 0..KEYS {
            let value = vec![b'v'; VALUE_BYTES].into();
            engines[0].set(format!("filler-{key}").as_bytes(), value, SetOptions::default()).unwrap();
            if key % 100 == 0 {
                sleep(Duration::from_millis(20)).await;
            }
        }
        sleep(Duration::from_secs(5)).await;
        assert!(cluster.memory().iter().all(|memory| memory.evicted > 0), "{:?}", cluster.memory());
        let mut added = Vec::new();
        for (node, engine) in engines.iter().enumerate() {
            for key in 0..20 {
                let key = format!("+counted-{node}-{key}").into_bytes();
                let kept = engine.recall([&key[..]], Access::Write).await;
                added.push(engine.write(&key, |key| key.add(1)));
                drop(kept);
            }
        }
        cluster.end().await;
        added
    });
    assert_eq!(output_of(outcome), vec![Ok(Ok(1)); NODES * 20]);
}

/// A restarted node serves clients once one owner has filled it, and holds its slots completely only later.
#[test]
fn node_that_has_not_caught_up_updates_the_keys_that_it_has_evicted() {
    const COUNTED: usize = 50;
    let ownership = Ownership { replicas: NonZeroU16::new(3), ..Ownership::default() };
    let outcome = run(Settings { ownership, ..Settings::new(1) }, |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        cluster.limit_memory(0, MemoryLimit { bytes: Some(100_000), policy: EvictionPolicy::AllKeysLru });
        cluster.start_all().await;
        sleep(Duration::from_secs(10)).await;
        let add_to_all = async |cache: Cache, by: i64| {
            let counters = Vec::from_iter((0..COUNTED).map(|key| cache.counter(format!("+counted-{key}"))));
            join_all(counters.iter().map(|counter| counter.add(by))).await
        };
        add_to_all(cluster.cache(1).unwrap(), 40).await;
        for number in 0..500 {
            sleep(Duration::from_millis(10)).await;
            cluster.cache(1).unwrap().set(format!("filler-{number}"), vec![b'v'; 1_000]).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        cluster.slow_down(2, 0, Some(LinkFaults { latency_ms: 200, ..LinkFaults::NONE }));
        // A node serves once it has synced with a random peer. It is still behind only if that is the near one.
        let mut is_behind = false;
        for _ in 0..8 {
            cluster.crash(0);
            cluster.start(0).await.unwrap();
            cluster.wait_until_serving(0).await;
            is_behind = cluster.engine(0).unwrap().check_caught_up().is_err();
            if is_behind {
                break;
            }
        }
        let totals = add_to_all(cluster.cache(0).unwrap(), 1).await;
        cluster.heal();
        cluster.end().await;
        (is_behind, totals)
    });
    assert_eq!(output_of(outcome), (true, vec![Ok(41); COUNTED]));
}

/// Node 0 evicts the counters all the time. The others have room for everything, but obey purges.
#[test]
#[ignore = "takes 40 s"]
fn release_only_counters_survive_a_rolling_restart_of_the_owners_that_hold_them() {
    let outcome = run(Settings::new(1), |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        for (node, bytes) in [100_000, 50_000_000, 50_000_000].into_iter().enumerate() {
            cluster
                .limit_memory(node, MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::AllKeysLru });
        }
        cluster.start_all().await;
        let (mut totals, mut lost, mut step) = ([0; 21], Vec::new(), 0);
        let mut count = async |nodes: [usize; 2], seconds: u64| {
            let until = Instant::now() + Duration::from_secs(seconds);
            while Instant::now() < until {
                let (cache, key) = (cluster.cache(nodes[step % 2]).unwrap(), step % totals.len());
                cache.set(format!("+filler-{step}"), vec![b'v'; 8_000]).await.unwrap();
                let total = cache.counter(format!("+counted-{key}")).add(1).await.unwrap();
                lost.extend((total <= totals[key]).then_some((step, key, totals[key])));
                (totals[key], step) = (total, step + 1);
                sleep(Duration::from_millis(50)).await;
            }
        };
        sleep(Duration::from_secs(5)).await;
        for (restarted, other) in [(1, 2), (2, 1)] {
            count([0, other], 4).await;
            cluster.stop(restarted).await.unwrap();
            // Slow links make the fill outlast the time in which evictions must be confirmed.
            let slow = LinkFaults { latency_ms: 100, ..LinkFaults::NONE };
            for node in [0, other] {
                cluster.slow_down(node, restarted, Some(slow));
            }
            cluster.start(restarted).await.unwrap();
            count([0, other], 10).await;
            cluster.wait_until_serving(restarted).await;
            for node in [0, other] {
                cluster.slow_down(node, restarted, None);
            }
            while cluster.engine(restarted).unwrap().check_ready().is_err() {
                count([0, other], 1).await;
            }
        }
        count([0, 1], 8).await;
        cluster.heal();
        cluster.end().await;
        lost
    });
    assert_eq!(output_of(outcome), []);
}

const COUNTERS: [&str; 2] = ["+counted-0", "+counted-1"];
const SET: &str = "+set";

/// Runs `steps` at node 0, which has evicted `COUNTERS` of 40 and a `SET` of one member. Node 1 still holds them.
fn after_eviction<T: Send + 'static>(steps: impl AsyncFnOnce(&Cluster, &Cache) -> T + Send + 'static) -> T {
    output_of(run(Settings::new(1), move |world| async move {
        let cluster = Cluster::new(world, 2, Tuning::default(), Writers::Anyone);
        cluster.limit_memory(0, MemoryLimit { bytes: Some(100_000), policy: EvictionPolicy::AllKeysLru });
        cluster.start_all().await;
        sleep(Duration::from_secs(10)).await;
        let cache = cluster.cache(0).unwrap();
        for key in COUNTERS {
            cache.counter(key).add(40).await.unwrap();
        }
        cache.set_of(SET).insert("member").await.unwrap();
        for number in 0..1_000 {
            sleep(Duration::from_millis(10)).await;
            cache.set(format!("filler-{number}"), vec![b'v'; 1_000]).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        assert!(COUNTERS.iter().chain([&SET]).all(|key| cache.engine().lacks(key.as_bytes(), Access::Write)));
        let output = steps(&cluster, &cache).await;
        cluster.heal();
        cluster.end().await;
        output
    }))
}

#[test]
fn handles_recall_what_a_plain_read_misses() {
    let read = after_eviction(async |_, cache| {
        let plain = cache.get(COUNTERS[0]).await;
        (plain, cache.counter(COUNTERS[0]).get().await, cache.set_of(SET).len().await)
    });
    assert_eq!(read, (Ok(None), Ok(40), Ok(1)));
}

#[test]
fn full_owner_recalls_keys_that_are_only_written_elsewhere() {
    let held = after_eviction(async |cluster, cache| {
        let writer = cluster.cache(1).unwrap();
        for number in 0..10 {
            writer.counter(COUNTERS[0]).add(1).await.unwrap();
            writer.set_of(SET).insert(format!("member-{number}")).await.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
        let lacks = [COUNTERS[0], SET].map(|key| cache.engine().lacks(key.as_bytes(), Access::Write));
        (lacks, cache.counter(COUNTERS[0]).get().await, cache.set_of(SET).len().await)
    });
    assert_eq!(held, ([false, false], Ok(50), Ok(11)));
}

#[test]
fn recall_waits_for_an_owner_that_pauses_briefly() {
    let total = after_eviction(async |cluster, cache| {
        cluster.stall(1);
        let resume = async {
            sleep(Duration::from_millis(700)).await;
            cluster.resume(1);
        };
        let counter = cache.counter(COUNTERS[0]);
        tokio::join!(counter.add(1), resume).0
    });
    assert_eq!(total, Ok(41));
}

#[test]
fn only_the_first_recall_waits_for_a_silent_owner() {
    let waits = after_eviction(async |cluster, cache| {
        cluster.stall(1);
        let mut waits = Vec::new();
        for key in COUNTERS {
            let began = Instant::now();
            assert_eq!(cache.counter(key).get().await, Ok(0));
            waits.push(began.elapsed());
        }
        waits
    });
    assert!(waits[0] < Duration::from_secs(3) && waits[1].is_zero(), "{waits:?}");
}

#[test]
fn recall_continues_when_the_request_that_it_shares_is_cancelled() {
    let total = after_eviction(async |cluster, cache| {
        cluster.stall(1);
        let counter = cache.counter(COUNTERS[0]);
        let cancelled = async {
            assert!(timeout(Duration::from_millis(50), counter.add(100)).await.is_err());
            cluster.resume(1);
        };
        tokio::join!(cancelled, counter.add(1)).1
    });
    assert_eq!(total, Ok(41));
}
