//! A member gains slots, and copies old values from a node to which later writes are still on their way. Their writer did
//! not know of the move, and evicts them before it has synced with that member. It must owe the member a purge, although
//! every owner has confirmed its log.

use super::stale::{NEW_OR_MISS, NO_OLD_VALUE};
use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "overtaken-fill",
    summary: "a new owner copies old values just before later writes reach its source, and those are evicted: it drops \
              the copies",
    evidence: &[EVICTION],
    ..Scenario::on(4, |world, _| {
        let world = world.with_replicas(THREE_OWNERS);
        play(cluster_of(&world, &[LARGE, SMALL, LARGE, LARGE], Tuning::default()), steps)
    })
};

const SOURCE: usize = 0;
const WRITER: usize = 1;
const LEAVER: usize = 2;
const GAINER: usize = 3;
const WRITE_DELAY_MS: u64 = 700;
/// The writes go on until the slots have moved, so that some are in flight then.
const WRITE_INTERVAL: Duration = Duration::from_millis(70);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 4).await;
    // The founders hold all slots until they have released them.
    sleep(SPREAD).await;
    let writer = cluster.try_cache(WRITER)?;
    let gainer = cluster.try_engine(GAINER)?;
    let mut keys = keys(240);
    keys.retain(|key| key.is_string() && !gainer.holds(key.name.as_bytes()));
    write_old(&writer.with(Consistency::All), &keys).await?;
    sleep(SPREAD).await;

    let latency_ms = cluster.world().rng("distance").random_range(150..300);
    cluster.slow_down_both_ways(GAINER, &[WRITER, LEAVER], Some(LinkFaults::latency(latency_ms)));
    cluster.slow_down(WRITER, SOURCE, Some(LinkFaults::latency(WRITE_DELAY_MS)));
    cluster.slow_down(LEAVER, GAINER, Some(LinkFaults::latency(WRITE_DELAY_MS)));
    tokio::select! {
        biased;
        evicted = write_and_evict(cluster, &writer, &keys) => evicted?,
        _ = cluster.leave(LEAVER) => {}
    }

    // The writer alone is left to tell the gainer of its writes.
    cluster.crash(SOURCE);
    cluster.crash(LEAVER);
    cluster.join_sides();
    start_each(cluster, &[SOURCE, LEAVER]).await;
    cluster.converge(RECOVERY_BOUND).await;
    expect_everywhere(cluster, &keys, NEW_OR_MISS, NO_OLD_VALUE).await;
    Ok(())
}

async fn write_and_evict(cluster: &Cluster, writer: &Cache, keys: &[Key]) -> Result<(), Setback> {
    let names = names(keys);
    let write = async {
        for key in keys.chunks(1) {
            write_new(writer, key).await?;
            sleep(WRITE_INTERVAL).await;
        }
        Ok::<_, CacheError>(())
    };
    let cut_after_copy = async {
        let has_copied = || names.iter().all(|name| cluster.stores(GAINER, name.as_bytes()));
        poll_until(SPREAD, Duration::from_millis(2), has_copied).await;
        // The source must not pass the writes on when they arrive.
        cluster.cut(Cut::BothWays, &[SOURCE], &[GAINER]);
        cluster.slow_down(WRITER, SOURCE, None);
    };
    join(write, cut_after_copy).await.0?;
    sleep(cluster.world().rng("eviction").millis(0..1_500)).await;
    evict(cluster, WRITER, &[WRITER], &names).await
}
