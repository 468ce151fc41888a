//! Directed scenarios for a full cache. Each one provokes one order of events that a simpler eviction protocol gets wrong.

pub(super) mod absent;
pub(super) mod inherited_horizon;
pub(super) mod kept_slots;
mod keys;
pub(super) mod late_write;
pub(super) mod notices;
pub(super) mod outage;
pub(super) mod overtaken_fill;
pub(super) mod quorum_race;
pub(super) mod replacement;
pub(super) mod restart;
pub(super) mod restart_in_outage;
pub(super) mod scan;
pub(super) mod silence;
pub(super) mod slow_dials;
pub(super) mod small_newcomer;
pub(super) mod snapshot;
pub(super) mod spare_room;
pub(super) mod stale;

use self::keys::{Key, Shown, expect, expect_everywhere, extend, keys, names, write_new, write_old};
use crate::harness::prelude::*;

/// A memory limit that a few dozen filler values exceed.
const SMALL: Option<u64> = Some(150_000);
/// A limit that no scenario reaches. Unlike a node without a limit, such a node obeys purges.
const LARGE: Option<u64> = Some(50_000_000);

const FILLER_BYTES: usize = 8_000;
/// Maximum number of filler values written to evict a key.
const FILLERS_MAX: usize = 400;
/// Time in which a write reaches all connected nodes and is confirmed.
const SPREAD: Duration = Duration::from_secs(3);
/// Time in which nodes reconnect, purge and repair after a fault.
const RECOVERY_BOUND: Duration = Duration::from_secs(90);

/// An error that prevented a scenario from setting up its test.
type Setback = Box<dyn std::error::Error>;

/// Creates a cluster with one node for each limit. LRU lets a script decide what is evicted.
fn cluster_of(world: &World, limits: &[Option<u64>], tuning: Tuning) -> Cluster {
    let cluster = Cluster::new(world.clone(), limits.len(), tuning, Writers::Anyone);
    for (node, bytes) in limits.iter().enumerate() {
        cluster.limit_memory(node, MemoryLimit { bytes: *bytes, policy: EvictionPolicy::AllKeysLru });
    }
    skew_clocks(&cluster, &mut world.rng("clocks"));
    cluster
}

/// Runs `steps` on a cluster, then heals it and checks that it recovers.
fn play(cluster: Cluster, steps: impl AsyncFnOnce(&Cluster) -> Result<(), Setback> + 'static) -> Script {
    Box::pin(async move {
        require_ok(&cluster, steps(&cluster).await, "a full cluster serves its clients");
        let evicted = cluster.evicted();
        let mut converged = None;
        if cluster.is_watched() {
            cluster.inspect();
            cluster.heal();
            converged = cluster.converge(RECOVERY_BOUND).await;
            cluster.check_outcome();
        }
        let converged_after_s = converged.map(|took| took.as_secs_f64());
        Figures { evicted, converged_after_s, ..end(&cluster).await }
    })
}

/// Waits up to `bound` until a node is ready.
async fn await_ready(cluster: &Cluster, node: usize, bound: Duration) -> Result<(), Setback> {
    poll_until(bound, Duration::from_millis(10), || cluster.is_ready(node)).await;
    let readiness = cluster.try_engine(node)?.check_ready();
    Ok(readiness.map_err(|reason| format!("{} is not ready: {reason}", node_name(node)))?)
}

/// Writes fillers at `writer` until none of `nodes` stores any of `keys`.
async fn evict(cluster: &Cluster, writer: usize, nodes: &[usize], keys: &[String]) -> Result<(), Setback> {
    let cache = cluster.try_cache(writer)?;
    let is_stored = |key: &String| nodes.iter().any(|node| cluster.stores(*node, key.as_bytes()));
    for _ in 0..FILLERS_MAX {
        if !keys.iter().any(is_stored) {
            return Ok(());
        }
        write_filler(&cache).await?;
    }
    Err(format!("{:?} was not evicted", keys.iter().find(|key| is_stored(key))).into())
}

/// Writes `count` keys of `value_bytes` each and returns their names.
async fn write_keys(
    cache: &Cache,
    prefix: &str,
    count: usize,
    value_bytes: usize,
) -> Result<Vec<String>, Setback> {
    let names: Vec<String> = (0..count).map(|number| format!("{prefix}-{number}")).collect();
    for batch in names.chunks(10) {
        for name in batch {
            cache.set(name.clone(), vec![b'.'; value_bytes]).await?;
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(names)
}

/// Writes a large value under a new key.
async fn write_filler(cache: &Cache) -> Result<(), CacheError> {
    let key = format!("filler-{}-{}", cache.engine().node(), cache.engine().now_ms());
    cache.set(key, vec![b'.'; FILLER_BYTES]).await?;
    sleep(Duration::from_millis(10)).await;
    Ok(())
}

/// Makes a node unreachable, by a partition or a pause, until the cluster is healed.
fn isolate(cluster: &Cluster, node: usize) {
    let is_paused = cluster.world().rng("isolation").random();
    cluster.world().parameter("paused", is_paused);
    if is_paused {
        cluster.stall(node);
    } else {
        cluster.isolate(node);
    }
}

/// Undoes [`isolate`]. Unlike healing, this leaves the clocks as they are.
fn reconnect(cluster: &Cluster, node: usize) {
    cluster.join_sides();
    cluster.resume(node);
}
