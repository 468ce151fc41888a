//! Tests that repairs and purges do not cause each other without end.

use std::time::Duration;

use rumour::internals::{SetExpiry, SetOptions};
use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

use crate::output_of;

const WRITER: usize = 0;
const ROOMY_NODE: usize = 1;
const SMALL_NODE: usize = 2;
const KEYS: u64 = 100;
const VALUE_BYTES: usize = 4_000;
const SECOND: Duration = Duration::from_secs(1);

fn write_expiring_values(cluster: &Cluster) {
    let engine = cluster.engine(WRITER).unwrap();
    let options = SetOptions { expiry: SetExpiry::At(engine.now_ms() + 3_600_000), ..SetOptions::default() };
    for number in 0..KEYS {
        engine.set(format!("key-{number}").as_bytes(), vec![b'v'; VALUE_BYTES].into(), options).unwrap();
    }
}

/// No writer confirms the last writes of a crashed node. Each repair sends them to the small node, which evicts them
/// and owes the others a purge for them again.
#[test]
fn purge_for_the_same_writes_requests_no_further_repair() {
    let outcome = run(Settings::new(1), |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        let limit = MemoryLimit { bytes: Some(150_000), policy: EvictionPolicy::VolatileTtl };
        cluster.limit_memory(SMALL_NODE, limit);
        cluster.start_all().await;
        sleep(5 * SECOND).await;
        write_expiring_values(&cluster);
        while cluster.engine(ROOMY_NODE).unwrap().status().keys < KEYS {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.crash(WRITER);
        let traffic_bytes = || cluster.world().network().traffic().delivered_bytes;
        let bytes_before = traffic_bytes();
        let began = Instant::now();

        cluster.start(WRITER).await.unwrap();
        while cluster.engine(WRITER).unwrap().check_ready().is_err() {
            sleep(SECOND / 10).await;
        }
        let until_ready = began.elapsed();
        sleep(10 * SECOND).await;

        let bytes = traffic_bytes() - bytes_before;
        let held = cluster.engine(WRITER).unwrap().status().keys;
        cluster.end().await;
        (until_ready, bytes / (KEYS * VALUE_BYTES as u64), held)
    });
    let (until_ready, copies, held) = output_of(outcome);
    assert!(until_ready < 15 * SECOND, "ready after {until_ready:?}");
    assert!(copies < 30, "the values were sent {copies} times");
    assert_eq!(held, KEYS);
}
