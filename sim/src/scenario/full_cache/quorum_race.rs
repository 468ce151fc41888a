//! One owner answers a quorum read with an old value and receives the new one just afterwards. The other
//! owners then evict the new value, owe no purge, and answer last. The reader must not mistake the old value
//! for the latest.

use super::stale::{NEW_OR_MISS, NO_OLD_VALUE};
use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "quorum-race",
    summary: "owners evict a write between the first and last reply to a quorum read: the read returns no \
              older value",
    evidence: &[EVICTION],
    ..Scenario::on(4, |world, _| {
        // The reader must wait for its slow links instead of timing out.
        let patience = Duration::from_secs(40);
        let tuning = Tuning { suspicion: patience, consistency_patience: patience, ..Tuning::default() };
        play(cluster_of(&world.with_replicas(THREE_OWNERS), &[SMALL, SMALL, LARGE, LARGE], tuning), steps)
    })
};

const EVICTORS: [usize; 2] = [0, 1];
const LATE: usize = 2;
const READER: usize = 3;

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("events");
    found(cluster, 4).await;
    sleep(SPREAD).await;
    let (writer, reader) = (cluster.try_cache(EVICTORS[0])?, cluster.try_cache(READER)?);
    let is_foreign = |key: &Key| !reader.engine().holds(key.name.as_bytes());
    let keys: Vec<Key> = keys(100).into_iter().filter(is_foreign).take(6).collect();
    write_old(&writer.with(Consistency::All), &keys).await?;
    sleep(SPREAD).await;
    // The late owner reads its copy at once and the others much later, but its answer arrives just before theirs.
    let latency_ms = rng.random_range(1_600..1_850);
    let slow = |latency_ms| Some(LinkFaults::latency(latency_ms));
    EVICTORS.into_iter().for_each(|evictor| cluster.slow_down(READER, evictor, slow(latency_ms)));
    cluster.slow_down(LATE, READER, slow(latency_ms - 10));
    cluster.cut(Cut::OneWay, &EVICTORS, &[LATE]);
    write_new(&writer.with(Consistency::Quorum), &keys).await?;
    let (strings, others): (Vec<Key>, Vec<Key>) = keys.iter().cloned().partition(Key::is_string);
    let reader = reader.with(Consistency::Quorum);
    let deliver_and_evict = async {
        sleep(rng.millis(20..100)).await;
        cluster.join_sides();
        sleep(Duration::from_millis(700)).await;
        evict(cluster, EVICTORS[0], &EVICTORS, &names(&keys)).await
    };
    let (fetched, failed, evicted) = tokio::join!(
        fetch_and_check(cluster, &reader, &strings),
        expect(cluster, &reader, &others, NEW_OR_MISS, NO_OLD_VALUE),
        deliver_and_evict
    );
    fetched?;
    if failed > 0 { Err(format!("{failed} quorum reads failed").into()) } else { evicted }
}

/// Reads strings through the engine, because a [`Cache`] would forward the read to an owner.
async fn fetch_and_check(cluster: &Cluster, reader: &Cache, strings: &[Key]) -> Result<(), CacheError> {
    let engine = reader.engine();
    let keys = Vec::from_iter(strings.iter().map(|key| key.name.as_bytes()));
    // At `Quorum`, the late owner may not be among the first that are asked.
    let _pins = engine.prepare(keys.clone(), Access::Read, Consistency::All).await?;
    let values = Vec::from_iter(keys.into_iter().map(|key| engine.get(key)));
    let are_new = values.iter().flatten().all(|value| value == "new");
    ensure!(cluster, are_new, NO_OLD_VALUE, "n{READER} shows {values:?}");
    Ok(())
}
