//! Tests that a memory limit has no effect before it is reached.

use std::time::Duration;

use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use rumour_sim::cluster::{Cluster, Cut, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::sleep;

use crate::output_of;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 300;

fn run_limited<F: Future<Output = ()> + 'static>(tuning: Tuning, script: fn(Cluster) -> F) {
    output_of(run(Settings::new(1), move |world| async move {
        let cluster = Cluster::new(world, 3, tuning, Writers::Anyone);
        for node in 0..3 {
            cluster
                .limit_memory(node, MemoryLimit { bytes: Some(400_000), policy: EvictionPolicy::AllKeysLfu });
        }
        cluster.start_all().await;
        sleep(5 * SECOND).await;
        for key in 0..KEYS {
            cluster.cache(0).unwrap().set(format!("old-{key}"), "value").await.unwrap();
        }
        sleep(30 * SECOND).await;
        script(cluster.clone()).await;
        cluster.end().await;
    }));
}

async fn delete_all(cluster: &Cluster) {
    for key in 0..KEYS {
        cluster.cache(0).unwrap().delete(format!("old-{key}")).await.unwrap();
    }
}

fn has_any_evicted(cluster: &Cluster) -> bool {
    (0..3).any(|node| cluster.engine(node).unwrap().has_evicted_keys())
}

#[test]
fn many_deletes_start_no_eviction() {
    run_limited(Tuning { tombstones_limit: 10, ..Tuning::default() }, |cluster| async move {
        cluster.stall(2);
        delete_all(&cluster).await;
        sleep(20 * SECOND).await;
        assert!(!has_any_evicted(&cluster));
        cluster.heal();
    });
}

#[test]
fn long_absence_starts_no_eviction_and_a_later_one_revives_nothing() {
    run_limited(Tuning::default(), |cluster| async move {
        cluster.cut(Cut::BothWays, &[0, 1], &[2]);
        delete_all(&cluster).await;
        sleep(200 * SECOND).await;
        assert!(cluster.removals().forced > 0 && !has_any_evicted(&cluster), "{:?}", cluster.removals());

        for key in 0..3_000 {
            cluster.cache(0).unwrap().set(format!("filler-{key}"), vec![b'v'; 200]).await.unwrap();
            sleep(SECOND / 1_000).await;
        }
        sleep(5 * SECOND).await;
        assert!(has_any_evicted(&cluster));
        cluster.join_sides();
        sleep(90 * SECOND).await;

        for (node, key) in (0..3).flat_map(|node| (0..KEYS).map(move |key| (node, key))) {
            assert_eq!(
                cluster.cache(node).unwrap().get(format!("old-{key}")).await,
                Ok(None),
                "{key} at {node}"
            );
        }
    });
}
