//! Tests the comparisons behind `rumour inspect` and `rumour verify`.

use std::num::{NonZeroU16, NonZeroU64};
use std::time::Duration;

use rumour::internals::{Agreement, SetOptions, Verification};
use rumour::{EvictionPolicy, Tuning};
use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;
use rumour_sim::net::LinkFaults;
use tokio::time::sleep;

use crate::output_of;

/// Returns a simulation in which periodic sync repairs nothing, and the models of the data are off.
fn without_sync() -> Simulation {
    let tuning = Tuning { sync_interval: Duration::from_secs(3_600), ..Tuning::default() };
    Simulation::new(1).tuning(tuning).configure(|_, node| node)
}

async fn fill(cluster: &Cluster, prefix: &str, keys: usize) {
    sleep(Duration::from_secs(15)).await;
    let engine = cluster.engine(0).unwrap();
    for key in 0..keys {
        engine
            .set(format!("{prefix}{key}").as_bytes(), vec![b'v'; 100].into(), SetOptions::default())
            .unwrap();
        if key % 100 == 0 {
            sleep(Duration::from_millis(20)).await;
        }
    }
    sleep(Duration::from_secs(10)).await;
}

async fn verify(cluster: &Cluster, node: usize) -> Verification {
    cluster.engine(node).unwrap().verify().await.unwrap()
}

fn differing_keys(report: &Verification) -> Vec<&str> {
    report.differences.iter().map(|name| name.key.as_str()).collect()
}

fn bytes_received(cluster: &Cluster, node: usize) -> u64 {
    let network = cluster.world().network();
    (0..cluster.len()).map(|from| network.link_bytes(cluster.address(from), cluster.address(node))).sum()
}

#[test]
fn non_owner_finds_a_difference_and_repairs_nothing() {
    let simulation = without_sync().nodes(4).replicas(NonZeroU16::new(2).unwrap());
    output_of(simulation.run(|cluster| async move {
        fill(&cluster, "key-", 500).await;
        assert_eq!(verify(&cluster, 0).await.agreement, Agreement::Agree);
        let holds = |node: usize| cluster.engine(node).unwrap().holds(b"key-7");
        let owner = (0..4).find(|node| holds(*node)).unwrap();
        let other = (0..4).find(|node| !holds(*node)).unwrap();
        cluster.engine(owner).unwrap().plant_difference(b"key-7", "planted".into());

        for node in [other, owner] {
            let report = verify(&cluster, node).await;
            assert_eq!(report.agreement, Agreement::Differ);
            assert_eq!(differing_keys(&report), ["key-7"]);
            let inspection = cluster.engine(node).unwrap().inspect_key(b"key-7").await.unwrap();
            assert_eq!(inspection.agreement, Agreement::Differ);
            assert_eq!(inspection.copies.len(), 2);
        }
    }));
}

#[test]
fn only_unequal_slots_are_listed_and_a_large_one_in_pages() {
    output_of(without_sync().nodes(2).run(|cluster| async move {
        fill(&cluster, "{tag}", 34_000).await;
        let engine = cluster.engine(1).unwrap();
        engine.plant_difference(b"extra", "planted".into());
        let before = bytes_received(&cluster, 0);
        assert_eq!(differing_keys(&verify(&cluster, 0).await), ["extra"]);
        // The digests take 160 kB, and the versions of all keys would take 700 kB.
        let received = bytes_received(&cluster, 0) - before;
        assert!(received < 300_000, "{received} bytes");

        // The owners' pages end at different keys, because only one of them has these.
        for key in 0..99 {
            engine.plant_difference(format!("{{tag}}extra-{key}").as_bytes(), "planted".into());
        }
        let report = verify(&cluster, 0).await;
        assert_eq!((report.differences.len(), report.in_flight, report.is_truncated), (100, 0, false));
        engine.plant_difference(b"one more", "planted".into());
        assert!(verify(&cluster, 0).await.is_truncated);
    }));
}

#[test]
fn continuous_writes_are_no_difference() {
    output_of(without_sync().run(|cluster| async move {
        fill(&cluster, "key-", 100).await;
        cluster.slow_down(0, 2, Some(LinkFaults { latency_ms: 200, ..LinkFaults::NONE }));
        let cache = cluster.cache(0).unwrap();
        let write = async {
            for round in 0..3_000 {
                cache.counter("busy").add(1).await.unwrap();
                cache.set(format!("key-{round}"), "new").await.unwrap();
                cache.delete(format!("key-{}", round / 2)).await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
        };
        let compare = async {
            sleep(Duration::from_secs(2)).await;
            verify(&cluster, 1).await
        };
        let report = tokio::select! {
            biased;
            report = compare => report,
            () = write => panic!("the comparison does not end"),
        };
        assert_eq!(report.agreement, Agreement::Agree, "{report:?}");
        assert!(report.in_flight > 0 && report.changing == 1, "{report:?}");
    }));
}

#[test]
fn backlog_on_a_slow_link_is_no_difference() {
    output_of(without_sync().run(|cluster| async move {
        fill(&cluster, "key-", 1).await;
        cluster.world().network().set_bandwidth(
            cluster.address(0),
            cluster.address(2),
            NonZeroU64::new(50_000),
        );
        // The value does not compress, so it takes 12 s.
        let words = (0..75_000_u64).map(|word| xxhash_rust::xxh3::xxh3_64(&word.to_le_bytes()));
        let value: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        cluster.cache(0).unwrap().set("large", value).await.unwrap();
        let report = verify(&cluster, 1).await;
        assert_eq!((report.agreement, report.in_flight), (Agreement::Agree, 1), "{report:?}");
    }));
}

#[test]
fn evictions_are_no_difference_and_hide_none() {
    let simulation = without_sync().configure(|number, node| {
        if number == 2 { node.max_memory(100_000).eviction(EvictionPolicy::AllKeysLru) } else { node }
    });
    output_of(simulation.run(|cluster| async move {
        fill(&cluster, "key-", 3_000).await;
        let report = verify(&cluster, 0).await;
        assert_eq!(report.agreement, Agreement::Agree, "{report:?}");
        assert!(report.evicted > 1_000, "{report:?}");
        cluster.engine(1).unwrap().plant_difference(b"key-7", "planted".into());
        assert_eq!(differing_keys(&verify(&cluster, 0).await), ["key-7"]);
    }));
}

#[test]
fn eviction_of_expiring_keys_does_not_excuse_a_persistent_one() {
    let simulation = without_sync().nodes(2).configure(|number, node| {
        if number == 1 { node.max_memory(100_000).eviction(EvictionPolicy::VolatileTtl) } else { node }
    });
    output_of(simulation.run(|cluster| async move {
        sleep(Duration::from_secs(15)).await;
        let cache = cluster.cache(0).unwrap();
        for key in 0..400 {
            cache.set(format!("{{tag}}{key}"), vec![b'v'; 500]).ttl(Duration::from_secs(600)).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_secs(10)).await;
        cache.engine().plant_difference(b"{tag}persistent", "planted".into());
        let report = verify(&cluster, 0).await;
        assert!(report.evicted > 0, "{report:?}");
        assert_eq!(differing_keys(&report), ["{tag}persistent"]);
    }));
}

#[test]
fn unreachable_owner_never_counts_as_agreeing() {
    output_of(without_sync().run(|cluster| async move {
        fill(&cluster, "key-", 1).await;
        cluster.crash(2);
        let inspection = cluster.engine(0).unwrap().inspect_key(b"key-0").await.unwrap();
        assert_eq!((inspection.agreement, inspection.copies.len()), (Agreement::Unknown, 2));
        let report = verify(&cluster, 0).await;
        assert_eq!(report.agreement, Agreement::Unknown);
        assert_eq!(Vec::from_iter(report.unchecked.keys().map(ToString::to_string)), ["n2"]);
    }));
}

#[test]
fn inspection_is_no_use_of_the_key() {
    let simulation =
        without_sync().configure(|_, node| node.max_memory(10_000_000).eviction(EvictionPolicy::AllKeysLfu));
    output_of(simulation.run(|cluster| async move {
        fill(&cluster, "key-", 2).await;
        for _ in 0..20 {
            cluster.engine(0).unwrap().inspect_key(b"key-0").await.unwrap();
        }
        for node in 0..cluster.len() {
            let engine = cluster.engine(node).unwrap();
            assert_eq!(engine.key_use(b"key-0").unwrap(), engine.key_use(b"key-1").unwrap());
        }
    }));
}
