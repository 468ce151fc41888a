//! Tests that the work of a full cluster follows what differs between its owners, and not what they hold.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::{Engine, SetOptions};
use rumour::status::EvictionStatus;
use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use rumour_sim::cluster::{Cluster, Cut, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

use crate::output_of;

const NODES: usize = 3;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
/// The memory of an entry, rounded up.
const ENTRY_BYTES: u64 = 210;
const SECOND: Duration = Duration::from_secs(1);

fn key(number: u64) -> String {
    format!("key-{number}")
}

fn engines(cluster: &Cluster) -> Vec<Engine> {
    cluster.running().into_iter().filter_map(|node| cluster.engine(node)).collect()
}

fn total(cluster: &Cluster, count: fn(EvictionStatus) -> u64) -> u64 {
    engines(cluster).iter().map(Engine::eviction).map(count).sum()
}

fn traffic_bytes(cluster: &Cluster) -> u64 {
    cluster.world().network().traffic().delivered_bytes
}

/// Writes at most 10,000 keys a second.
async fn write(cluster: &Cluster, numbers: Range<u64>) {
    let engine = cluster.engine(0).unwrap();
    for number in numbers {
        engine.set(key(number).as_bytes(), VALUE, SetOptions::default()).unwrap();
        if number % 20 == 0 {
            sleep(Duration::from_millis(2)).await;
        }
    }
}

/// Runs `script` on three nodes that each have room for `keys` keys, after half as many again have been written.
fn in_full_cluster<F: Future<Output = ()>>(keys: u64, script: impl FnOnce(Cluster) -> F + Send + 'static) {
    let settings = Settings { wall_budget: Duration::from_hours(1), ..Settings::new(1) };
    output_of(run(settings, move |world| async move {
        let cluster = Cluster::new(world, NODES, Tuning::default(), Writers::Anyone);
        cluster.stop_watching();
        let limit = MemoryLimit { bytes: Some(keys * ENTRY_BYTES), policy: EvictionPolicy::AllKeysLfu };
        (0..NODES).for_each(|node| cluster.limit_memory(node, limit));
        cluster.start_all().await;
        sleep(5 * SECOND).await;
        write(&cluster, 0..keys * 3 / 2).await;
        sleep(15 * SECOND).await;
        assert!(cluster.memory().iter().all(|memory| memory.evicted > 0));
        script(cluster.clone()).await;
        cluster.end().await;
    }));
}

/// Returns the number of keys that some owners hold and others lack.
fn differing_keys(cluster: &Cluster, numbers: Range<u64>) -> u64 {
    let engines = engines(cluster);
    let holders =
        |number| engines.iter().filter(|engine| engine.key_use(key(number).as_bytes()).is_some()).count();
    numbers.filter(|number| (1..NODES).contains(&holders(*number))).count() as u64
}

#[test]
fn repair_after_a_pause_costs_what_differs() {
    const KEYS: u64 = 12_000;
    /// A sketch takes 35 bytes for each difference, and each node repairs each other one up to twice.
    const BYTES_PER_DIFFERENCE: u64 = 400;
    const BACKGROUND_BYTES: u64 = 300_000;
    in_full_cluster(KEYS, |cluster| async move {
        cluster.pause(2);
        write(&cluster, 2 * KEYS..2 * KEYS + 100).await;
        sleep(14 * SECOND).await;
        let differing = differing_keys(&cluster, 0..2 * KEYS + 100);
        let bytes_before = traffic_bytes(&cluster);
        let listed_before = total(&cluster, |status| status.listed);

        cluster.resume(2);
        sleep(15 * SECOND).await;

        let bytes = traffic_bytes(&cluster) - bytes_before;
        assert!(
            bytes < BACKGROUND_BYTES + BYTES_PER_DIFFERENCE * differing,
            "{bytes} bytes for {differing} keys"
        );
        assert!(differing < KEYS / 10, "{differing} keys differ");
        assert_eq!(total(&cluster, |status| status.listed), listed_before);
        assert_eq!(cluster.engine(2).unwrap().get(key(2 * KEYS + 99).as_bytes()), Some(VALUE));
    });
}

#[test]
fn small_node_that_waits_for_admission_is_sent_the_keys_once() {
    const KEYS: u64 = 2_000;
    in_full_cluster(KEYS, |cluster| async move {
        // Without a majority, nobody can admit the new incarnation.
        cluster.pause(1);
        cluster.crash(2);
        let half = MemoryLimit { bytes: Some(KEYS / 2 * ENTRY_BYTES), policy: EvictionPolicy::AllKeysLfu };
        cluster.limit_memory(2, half);
        cluster.start(2).await.unwrap();
        sleep(20 * SECOND).await;
        let evicted = || cluster.engine(2).unwrap().status().memory.evicted;
        let (by_fill, repairs_before) = (evicted(), total(&cluster, |status| status.repairs));
        assert!(by_fill > KEYS / 4, "{by_fill}");

        cluster.cut(Cut::BothWays, &[0], &[2]);
        sleep(15 * SECOND).await;
        cluster.join_sides();
        sleep(15 * SECOND).await;

        assert!(total(&cluster, |status| status.repairs) > repairs_before);
        assert!(evicted() < by_fill + KEYS / 20, "{} keys after {by_fill}", evicted());
        cluster.heal();
        sleep(20 * SECOND).await;
    });
}

fn assert_routine_sync_repairs_an_old_version(keys: u64) {
    /// Gossip and the sessions that compare nothing.
    const BACKGROUND_BYTES_PER_MINUTE: u64 = 600_000;
    in_full_cluster(keys, move |cluster| async move {
        let name = key(keys * 3 / 2 - 1);
        let engines = engines(&cluster);
        for engine in &engines[1..] {
            engine.plant_difference(name.as_bytes(), "later".into());
        }
        assert_eq!(engines[0].get(name.as_bytes()), Some(VALUE));
        let bytes_before = traffic_bytes(&cluster);
        let repairs_before = total(&cluster, |status| status.repairs);

        sleep(Duration::from_mins(10)).await;

        assert_eq!(engines[0].get(name.as_bytes()), Some("later".into()));
        assert_eq!(total(&cluster, |status| status.repairs), repairs_before);
        let bytes_per_minute = (traffic_bytes(&cluster) - bytes_before) / 10;
        assert!(
            bytes_per_minute < BACKGROUND_BYTES_PER_MINUTE + keys * ENTRY_BYTES / 100,
            "{bytes_per_minute}"
        );
    });
}

#[test]
fn routine_sync_repairs_an_old_version_while_no_client_writes() {
    assert_routine_sync_repairs_an_old_version(2_000);
}

#[test]
#[ignore = "takes minutes"]
fn release_only_routine_sync_repairs_an_old_version_among_a_million_keys() {
    assert_routine_sync_repairs_an_old_version(1_000_000);
}

/// Creates 1,000 counters a second at one node, and returns the percentage for which it has asked the other owners.
async fn percent_recalled(cluster: &Cluster, prefix: &str, counters: u64) -> u64 {
    let cache = cluster.cache(0).unwrap();
    let requests = || cache.engine().eviction().recall_requests;
    let began = Instant::now();
    let mut recalled = 0;
    for number in 0..counters {
        tokio::time::sleep_until(began + Duration::from_millis(number)).await;
        let before = requests();
        assert_eq!(cache.counter(format!("{prefix}-{number}")).add(1).await, Ok(1));
        recalled += u64::from(requests() > before);
    }
    100 * recalled / counters
}

#[test]
fn first_update_of_a_new_key_is_local_also_after_a_rolling_restart() {
    in_full_cluster(4_000, |cluster| async move {
        let before = percent_recalled(&cluster, "before", 8_000).await;
        for node in 0..NODES {
            cluster.stop(node).await.unwrap();
            cluster.start(node).await.unwrap();
            while cluster.engine(node).unwrap().check_ready().is_err() {
                sleep(SECOND / 10).await;
            }
        }
        sleep(10 * SECOND).await;

        let after = percent_recalled(&cluster, "after", 3_000).await;

        assert!(before < 5 && after < 5, "{before} % and {after} % were recalled");
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_counter_that_only_other_owners_hold_is_recalled_after_many_rounds() {
    const COUNTERS: usize = 40;
    output_of(run(Settings::new(1), |world| async move {
        let cluster = Cluster::new(world, NODES, Tuning::default(), Writers::Anyone);
        for (node, bytes) in [200_000, 2_000_000, 2_000_000].into_iter().enumerate() {
            cluster
                .limit_memory(node, MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::AllKeysLru });
        }
        cluster.start_all().await;
        // Counters are evicted last just after a start.
        sleep(30 * SECOND).await;
        let cache = cluster.cache(0).unwrap();
        let counters =
            Vec::from_iter((0..COUNTERS).map(|number| cache.counter(format!("+counted-{number}"))));
        for counter in &counters {
            counter.add(40).await.unwrap();
        }
        write(&cluster, 0..2_000).await;
        // Two routine rounds forget the evictions themselves.
        sleep(Duration::from_mins(17)).await;
        assert!(cache.engine().key_use(b"+counted-0").is_none());

        for counter in &counters {
            assert_eq!(counter.add(1).await, Ok(41));
        }
        cluster.end().await;
    }));
}
