//! A purge removes an old value without a write that replaces it. Whoever keeps a copy of it must be notified all the same.

use std::num::NonZeroU16;
use std::time::Duration;

use rumour::cache::Change;
use rumour::{Consistency, Tuning};
use tokio::time::{sleep, timeout};

use super::keys::{Key, Shown, expect, keys, names};
use super::{
    EVICTED, LARGE, RECOVERY_BOUND, SMALL, SPREAD, Setback, cache_of, cluster_of, evict, found, play, require,
};
use crate::cluster::{Cluster, Cut};
use crate::scenario::Scenario;
use crate::scenario::common::eventually;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "purge-notices",
    summary: "an owner purges old values: near copies of them are dropped and tracking clients are notified",
    nodes_default: 3,
    nodes_min: 3,
    evidence: EVICTED,
    script: |world, _| {
        play(cluster_of(&world.with_replicas(OWNERS), &[SMALL, LARGE, LARGE], Tuning::default()), steps)
    },
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const EVICTOR: usize = 0;
const STALE: usize = 1;
const READER: usize = 2;

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    cluster.add_stores(|_, builder| builder.near_memory(1_000_000));
    found(cluster, 3).await;
    sleep(SPREAD).await;
    let (writer, stale, reader) =
        (cache_of(cluster, EVICTOR)?, cache_of(cluster, STALE)?, cache_of(cluster, READER)?);
    let is_foreign = |key: &Key| key.is_string() && !reader.engine().holds(key.name.as_bytes());
    let keys: Vec<Key> = keys(300).into_iter().filter(is_foreign).take(4).collect();
    for key in &keys {
        key.write_old(&writer.with(Consistency::All)).await?;
    }
    cluster.cut(Cut::BothWays, &[EVICTOR], &[STALE, READER]);
    for key in &keys {
        key.write_new(&writer).await?;
    }
    evict(cluster, EVICTOR, &[EVICTOR], &names(&keys)).await?;
    sleep(Duration::from_secs(10)).await;
    let mut changes = stale.changes("string-");
    for _ in 0..3 {
        expect(cluster, &reader, &keys, &[Shown::Old], "a reachable owner answers").await;
        sleep(Duration::from_millis(200)).await;
    }
    if reader.engine().status().slots.near_hits == 0 {
        return Err("the reader keeps no near copies".into());
    }
    cluster.join_sides();
    let first_old = async |cache| {
        for key in &keys {
            if key.read(cache).await == Ok(Shown::Old) {
                return Some(format!("{} still shows its old value", key.name));
            }
        }
        None
    };
    eventually(cluster, "an old copy is purged", RECOVERY_BOUND, || first_old(&stale)).await;
    eventually(cluster, "a purge drops near copies", SPREAD, || first_old(&reader)).await;
    let mut unnotified = names(&keys);
    while let Ok(change) = timeout(Duration::from_millis(100), changes.next()).await {
        unnotified.retain(|name| matches!(&change, Change::Key(key) if key != name));
    }
    require(cluster, unnotified.is_empty(), "a purge notifies tracking clients", || {
        format!("{unnotified:?}")
    });
    Ok(())
}
