//! Tests access to evicted keys through nodes that do not own them.

use std::num::NonZeroU16;
use std::time::Duration;

use rumour::internals::{Access, SetOptions};
use rumour::{EvictionPolicy, MemoryLimit, Tuning};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::ownership::Ownership;
use rumour_sim::runner::{Settings, run};
use tokio::time::sleep;

use crate::output_of;

const NODES: usize = 4;
/// Far more keys than fit into memory.
const KEYS: usize = 10_000;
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
