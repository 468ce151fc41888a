//! A node is slow to merge a batch, and its key is deleted meanwhile. With even seeds the writer crashes, so no report
//! ever covers its write, and the tombstone is removed before the batch is merged.

use super::late::delete_once_there;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "held-batch",
    summary: "a batch waits in its receiver while its key is deleted, and perhaps its writer crashes: the key does not return",
    evidence: &[COLLECTED_TOMBSTONE],
    ..Scenario::on(NODES, |world, _| Box::pin(script(world)))
};

const NODES: usize = 3;
const WRITER: usize = 0;
const DELETER: usize = 1;
const KEY: &str = "held";
/// How long a new cluster runs before the episode, so that it already removes tombstones at its usual pace.
const STEADY: Duration = Duration::from_secs(40);
/// Longer than a tombstone stays, and shorter than the age at which every message is refused.
const CRASHED_DELAY: Duration = Duration::from_secs(18);
/// Shorter than the time after which a running writer sends the batch again.
const RUNNING_DELAY: Duration = Duration::from_secs(9);

async fn script(world: World) -> Figures {
    // With these settings, the members agree through sync sessions before their reports let the tombstone go.
    let tuning = Tuning {
        sync_interval: Duration::from_millis(500),
        max_clock_skew: Duration::from_secs(2),
        ..Tuning::default()
    };
    let crashes = world.seed().is_multiple_of(2);
    let delay = if crashes { CRASHED_DELAY } else { RUNNING_DELAY };
    let cluster = settled_cluster(world, NODES, tuning).await;
    pass(&cluster, STEADY).await;
    // The other node's batch arrives first.
    cluster.slow_down(WRITER, DELETER, Some(LinkFaults::latency(10)));
    cluster.delay_next(1, FaultPoint::Batch, delay);
    let Some(cache) = cluster.cache(WRITER) else { return Figures::default() };
    let is_written = cache.set(KEY, "value").await.is_ok();
    drop(cache);
    sleep(Duration::from_millis(15)).await;
    if crashes {
        Fault::Crash(WRITER).lasting(&cluster, Duration::ZERO).await;
    }
    let is_deleted = is_written && delete_once_there(&cluster, DELETER, KEY).await;
    pass(&cluster, delay + Duration::from_secs(1)).await;
    for node in cluster.running() {
        let is_shown = cluster.shows(node, KEY);
        require(&cluster, !(is_deleted && is_shown), "deleted keys do not return", || node_name(node));
    }
    Figures { acked_writes: u64::from(is_written) + u64::from(is_deleted), ..end(&cluster).await }
}
