//! Periodic sync finds that a large collection differs whenever a write to it is in flight. It must leave those writes
//! to replication, and still repair the ones that replication cannot deliver.

use rumour_crdt::ValueType;

use super::large_keys::{MEMBERS, add, key_of};
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "busy-keys",
    summary: "sync does not send a large collection that is being written, but still repairs it",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

/// Writes follow each other faster than they arrive.
const WRITE_INTERVAL: Duration = Duration::from_millis(25);
const LINKS: LinkFaults = LinkFaults::latency(30);
/// The most that all links may carry in five seconds, for each node. One copy of a key takes over 100 kB.
const BYTES_BOUND: u64 = 300_000;
const REPAIR_BOUND_S: u32 = 30;
const TYPES: [ValueType; 2] = [ValueType::Set, ValueType::List];

async fn script(world: World, nodes: usize) -> Figures {
    let tuning = Tuning { sync_interval: SECOND, ..Tuning::default() };
    let cluster = Cluster::new(world, nodes, tuning, Writers::Anyone);
    cluster.stop_watching();
    start_settled(&cluster).await;
    cluster.world().network().set_faults(LINKS);
    let mut acked_writes = 0;
    let checked = tokio::select! {
        biased;
        failed = write(&cluster, &mut acked_writes) => failed.map(drop),
        checked = check(&cluster) => checked,
    };
    require_ok(&cluster, checked, SERVES_CLIENTS);
    Figures { acked_writes, ..end(&cluster).await }
}

/// Returns an owner of the set. The first three differ.
fn owner(cluster: &Cluster, rank: usize) -> Result<(usize, Cache), CacheError> {
    let node = *cluster.owners_of(&key_of(ValueType::Set)).get(rank).ok_or(CacheError::Closed)?;
    Ok((node, cluster.try_cache(node)?))
}

async fn write(cluster: &Cluster, writes: &mut u64) -> Result<Infallible, CacheError> {
    let (cache, mut members) = (owner(cluster, 0)?.1, 0..MEMBERS);
    loop {
        for value_type in TYPES.into_iter().filter(|it| cache.engine().holds(key_of(*it).as_bytes())) {
            add(&cache, value_type, members.clone()).await?;
            *writes += 1;
        }
        members = members.end..members.end + 1;
        sleep(WRITE_INTERVAL).await;
    }
}

async fn check(cluster: &Cluster) -> Result<(), CacheError> {
    // The first sessions compare the keys.
    sleep(8 * SECOND).await;
    let spent = || {
        let entries = cluster.sync_entries_sent() + cluster.entries_handed();
        (entries, cluster.world().network().traffic().delivered_bytes)
    };
    let before = spent();
    sleep(5 * SECOND).await;
    let (entries, bytes) = (spent().0 - before.0, spent().1 - before.1);
    let is_cheap = entries == 0 && bytes < BYTES_BOUND * cluster.len() as u64;
    let rule = "sync leaves a busy key to replication";
    ensure!(cluster, is_cheap, rule, "it sent {entries} entries, and the links carried {bytes} bytes");
    let ((writer, writing), (reader, reading)) = (owner(cluster, 1)?, owner(cluster, 2)?);
    cluster.cut(Cut::BothWays, &[writer], &[reader]);
    writing.set_of(key_of(ValueType::Set)).insert("missed").await?;
    for _ in 0..REPAIR_BOUND_S {
        sleep(SECOND).await;
        if reading.set_of(key_of(ValueType::Set)).contains("missed").await? {
            return Ok(());
        }
    }
    let detail = "a write that only the log of a broken link has did not arrive";
    cluster.violation("sync repairs a busy key", detail);
    Ok(())
}
