//! An owner that has room again must not leave the only copy of a changing key with its writer.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "spare-room",
    summary: "a delta of an evicted key reaches an owner that has room again: it recalls the key",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| play(cluster_of(&world, &[LARGE, LIMIT, LARGE], Tuning::default()), steps))
};

const WRITER: usize = 0;
const EVICTOR: usize = 1;
/// Far more than the tombstones of all fillers take.
const LIMIT: Option<u64> = Some(400_000);
/// Long enough for a background recall, and usually too short for the next sync session.
const RECALL_BOUND: Duration = Duration::from_secs(1);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let writer = cluster.try_cache(WRITER)?.with(Consistency::All);
    let keys: Vec<Key> = keys(6).into_iter().filter(|key| !key.is_string()).collect();
    write_old(&writer, &keys).await?;
    sleep(SPREAD).await;

    let writer = writer.with(Consistency::One);
    let is_stored = |key: &Key| cluster.stores(EVICTOR, key.name.as_bytes());
    let mut fillers: Vec<String> = Vec::new();
    while keys.iter().any(is_stored) && fillers.len() < FILLERS_MAX {
        let prefix = format!("filler-{}", fillers.len());
        fillers.extend(write_keys(&writer, &prefix, 2, FILLER_BYTES).await?);
    }
    sleep(SPREAD).await;
    for filler in &fillers {
        writer.delete(filler).await?;
    }
    sleep(Duration::from_millis(200)).await;

    extend(&writer, &keys).await?;
    sleep(RECALL_BOUND).await;
    let rule = "an owner with room recalls a key that changes";
    ensure!(cluster, keys.iter().all(is_stored), rule, "one of {:?} is absent", names(&keys));
    Ok(())
}
