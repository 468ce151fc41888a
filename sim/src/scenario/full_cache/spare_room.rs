//! An owner that has room again must not leave the only copy of a changing key with its writer.

use super::keys::{Key, keys, names};
use super::{
    EVICTED, FILLER_BYTES, FILLERS_MAX, LARGE, SPREAD, Setback, cache_of, cluster_of, found, play, write_keys,
};
use crate::harness::prelude::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "spare-room",
    summary: "a delta of an evicted key reaches an owner that has room again: it recalls the key",
    nodes_default: 3,
    nodes_min: 3,
    evidence: EVICTED,
    script: |world, _| play(cluster_of(&world, &[LARGE, LIMIT, LARGE], Tuning::default()), steps),
};

const WRITER: usize = 0;
const EVICTOR: usize = 1;
/// Far more than the tombstones of all fillers take.
const LIMIT: Option<u64> = Some(400_000);
/// Long enough for a background recall, and usually too short for the next sync session.
const RECALL_BOUND: Duration = Duration::from_secs(1);

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let writer = cache_of(cluster, WRITER)?.with(Consistency::All);
    let keys: Vec<Key> = keys(6).into_iter().filter(|key| !key.is_string()).collect();
    for key in &keys {
        key.write_old(&writer).await?;
    }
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

    for key in &keys {
        key.extend(&writer).await?;
    }
    sleep(RECALL_BOUND).await;
    let rule = "an owner with room recalls a key that changes";
    require(cluster, keys.iter().all(is_stored), rule, || format!("one of {:?} is absent", names(&keys)));
    Ok(())
}
