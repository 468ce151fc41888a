//! Clients that keep the memory of nodes full, so that keys are evicted or tombstones removed all the time.

use rumour::internals::SetExpiry;

use crate::harness::prelude::*;

/// Enough keys to overflow the largest limit, and few enough to be compared quickly.
const KEYS: usize = 150;
/// A TTL that does not pass during a run.
const LASTING_MS: u64 = 24 * 3_600_000;

/// The running client.
pub(crate) struct Pressure(JoinHandle<()>);

impl Pressure {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        Self(tokio::spawn(write_fillers(cluster.clone(), None)))
    }

    /// Starts a client whose keys have an expiry, so that `volatile-ttl` may evict them.
    pub(crate) fn start_expiring(cluster: &Cluster) -> Self {
        Self(tokio::spawn(write_fillers(cluster.clone(), Some(LASTING_MS))))
    }

    /// Starts a client whose tombstones take a quarter of `limit_bytes` every few seconds.
    pub(crate) fn start_deleting(cluster: &Cluster, limit_bytes: u64) -> Self {
        Self(tokio::spawn(write_tombstones(cluster.clone(), limit_bytes as usize / 200)))
    }

    pub(crate) async fn stop(self) {
        abort_tasks([self.0]).await;
    }
}

async fn write_fillers(cluster: Cluster, ttl_ms: Option<u64>) {
    let mut rng = cluster.world().rng("pressure");
    let (pause_ms_max, value_bytes) = (rng.random_range(40..=400), rng.random_range(2_000..=8_000));
    // Tombstones are evicted only when there are many.
    let deletes = if rng.random_ratio(1, 3) { 8 } else { 0 };
    cluster.world().parameter("pressure", (pause_ms_max, value_bytes, deletes));
    for count in 0..=u64::MAX {
        sleep(rng.millis(1..=pause_ms_max)).await;
        let engine = cluster.responsive().choose(&mut rng).and_then(|node| cluster.engine(*node));
        let Some(engine) = engine.filter(|_| !cluster.clients_rest()) else { continue };
        let key = format!("filler-{}", rng.random_range(0..KEYS));
        let value = issue(&cluster, &key, format!("{count:.<value_bytes$}"));
        let expiry = ttl_ms.map_or(SetExpiry::Clear, |ttl_ms| SetExpiry::At(engine.now_ms() + ttl_ms));
        // A refused filler is harmless, because another one follows.
        let _ = engine.set(key.as_bytes(), value, SetOptions { expiry, ..SetOptions::default() });
        for _ in 0..deletes {
            let key = format!("deleted-{}", rng.random_range(0..KEYS));
            let _ = engine.overwrite(key.as_bytes(), |key| {
                key.replace();
            });
        }
    }
}

/// Writes and deletes long keys, so that a few tombstones fill their share of the memory.
async fn write_tombstones(cluster: Cluster, key_bytes: usize) {
    let mut rng = cluster.world().rng("pressure");
    for count in 0..=u64::MAX {
        sleep(rng.millis(1..=100)).await;
        let cache = cluster.endpoints().choose(&mut rng).and_then(|node| cluster.cache(*node));
        let Some(cache) = cache.filter(|_| !cluster.clients_rest()) else { continue };
        let key = format!("{count:.<key_bytes$}");
        let value = issue(&cluster, &key, format!("deleted {count}"));
        if matches!(cache.set(key.clone(), value).await, Err(CacheError::OutOfMemory)) {
            let detail = format!("{}: {:?}", cache.engine().node(), cache.engine().memory());
            return cluster.violation("tombstones leave room for live data", detail);
        }
        // Few deletes are refused, and their keys fit into the memory.
        let _ = cache.delete(key).await;
    }
}
