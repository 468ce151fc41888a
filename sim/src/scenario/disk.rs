//! All nodes have little memory and a disk tier. With healthy disks no key may be lost, and under any disk
//! fault no value may be wrong.

use rumour::disk::DiskStatus;

use super::key_model::{KeyModel, name};
use super::locks::await_ready;
use crate::disk::WriteFault;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "disk",
    summary: "most keys are on disk at all their owners, during partitions, restarts and disk faults",
    evidence: &[Evidence::new("a read from disk", |report| report.figures.recalled > 0)],
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes)))
};

const KEYS: usize = 140;
const VALUE_BYTES: usize = 4_000;
const MEMORY_BYTES: u64 = 120_000;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let replicas = NonZeroU16::new(3).filter(|_| rng.random());
    let replicated = replicas.into_iter().fold(world.clone(), World::with_replicas);
    let cluster = Cluster::new(replicated, nodes, Tuning::default(), Writers::Anyone);
    let disks = Arc::<Mutex<Vec<SimDisk>>>::default();
    let (made, of_disks, latency_ms_max) = (disks.clone(), world.clone(), rng.random_range(0..20));
    cluster.add_stores(move |node, builder| {
        let disk = SimDisk::new(of_disks.rng(&format!("disk {node}")), latency_ms_max);
        made.lock().push(disk.clone());
        builder.disk(DiskSettings::in_storage(Arc::new(disk)))
    });
    let trial = ["alone", "cut", "only copy", "restarts", "hot", "time", "faults"][rng.random_range(0..7)];
    world.parameter("trial", trial);
    // The `hot` trial needs LFU. With LRU, the keys that stay in memory are those that a peer has just read
    // for the fill.
    let policy =
        if rng.random() || trial == "hot" { EvictionPolicy::AllKeysLfu } else { EvictionPolicy::AllKeysLru };
    cluster.limit_all(MemoryLimit { bytes: Some(MEMORY_BYTES), policy });
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;
    let model = KeyModel::new(&cluster, nodes, KEYS, VALUE_BYTES);
    count_at(&cluster, 1).await;
    model.change_some(3 * KEYS, 10, &mut rng).await;
    // A key that a disk has lost is a miss for plain reads. A write recalls it from a peer.
    let disks_lose_keys = matches!(trial, "only copy" | "faults");
    let older = async |node, now: &[usize]| {
        if disks_lose_keys {
            model.older_after_recall(node, now).await
        } else {
            model.older_than(node, now).await
        }
    };
    let check = async |rule| {
        let now = model.now();
        for node in cluster.running() {
            eventually(&cluster, rule, CONVERGENCE_BOUND, || older(node, &now)).await;
        }
    };

    sleep(Duration::from_secs(2)).await;
    match trial {
        "alone" => {
            cluster.crash(1);
            let failed = without_quorum(&cluster, &model).await;
            require_none(&cluster, failed, "a key on disk counts in quorums");
            model.change_some(KEYS, 10, &mut rng).await;
            count_at(&cluster, 2).await;
            sleep(Duration::from_secs(2)).await;
            cluster.crash(2);
            let counted = count_at(&cluster, 0).await;
            let rule = "a delta does not replace a counter on disk";
            ensure!(&cluster, counted == Some(3), rule, "{counted:?} of 3");
            check("incoming entries are merged with entries on disk").await;
        }
        "cut" => {
            cluster.cut(Cut::BothWays, &[0], &cluster.running()[1..]);
            model.change_some(KEYS, 200, &mut rng).await;
            cluster.join_sides();
            check("entries on disk take part in sync").await;
        }
        "only copy" => {
            cluster.cut(Cut::BothWays, &[0], &cluster.running()[1..]);
            for key in model.keys().filter(|key| model.writer(*key) == 0) {
                model.change(key, false).await;
            }
            // Reading all keys makes the node evict the values that it wrote.
            model.older_than(0, &[0; KEYS]).await;
            sleep(Duration::from_secs(15)).await;
            disks.lock()[1..].iter().for_each(SimDisk::clear);
            cluster.join_sides();
            sleep(Duration::from_secs(30)).await;
            check("the only copy on disk survives when peers have lost theirs").await;
        }
        "hot" => {
            let cold = cold_after_restart(&cluster, &model).await;
            require_none(&cluster, cold, "a started node has the hot keys in memory");
        }
        "restarts" => {
            for node in 0..nodes {
                Fault::Crash(node).briefly(&cluster).await;
                all_settled(&cluster, &cluster.running()).await;
            }
            check("a node is filled from the disks of its peers").await;
        }
        "time" => {
            // Wait until tombstones and invalidations have been collected.
            sleep(Duration::from_secs(120)).await;
            let rule = "removed entries do not return from disk";
            check(rule).await;
            let before = total(&cluster, |disk| disk.misses);
            check(rule).await;
            let again = total(&cluster, |disk| disk.misses) - before;
            let rule = "an invalidated entry is read from disk only once";
            ensure!(&cluster, again == 0, rule, "{again} reads");
        }
        _ => {
            let fault = WriteFault::ALL.choose(&mut rng).copied();
            world.parameter("disk_fault", fault);
            // Only one disk is faulty, so its peers still have the keys that it loses.
            let disk = disks.lock()[0].clone();
            disk.set_fault(fault);
            model.change_some(KEYS, 10, &mut rng).await;
            disk.set_latency(rng.random_range(0..1_500));
            model.change_some(KEYS / 4, 10, &mut rng).await;
            disk.set_latency(latency_ms_max);
            check("entries lost or corrupted on disk are restored from peers").await;
        }
    }
    let recalled = total(&cluster, |disk| disk.hits);
    Figures { recalled, ..end(&cluster).await }
}

fn total(cluster: &Cluster, count: fn(&DiskStatus) -> u64) -> u64 {
    cluster.engines().filter_map(|engine| engine.status().disk).map(|disk| count(&disk)).sum()
}

async fn without_quorum(cluster: &Cluster, model: &KeyModel) -> Option<String> {
    let cache = cluster.cache(0)?;
    for key in model.keys() {
        if let Err(error) = KeyModel::read(&cache.with(Consistency::Quorum), key).await {
            return Some(format!("key {key}: {error}"));
        }
    }
    None
}

/// Increments a counter that all nodes write to, so that a delta is only a part of the whole state.
async fn count_at(cluster: &Cluster, node: usize) -> Option<i64> {
    cluster.cache(node)?.counter("shared").add(1).await.ok()
}

/// Restarts a node, and returns a key that is hot on the other nodes but that the restarted node has only on
/// disk.
async fn cold_after_restart(cluster: &Cluster, model: &KeyModel) -> Option<String> {
    let hot: Vec<usize> = model.keys().step_by(7).filter(|key| model.is_there(*key)).take(5).collect();
    for cache in (1..cluster.len()).filter_map(|node| cluster.cache(node)) {
        for key in hot.iter().cycle().take(50 * hot.len()) {
            let _ = KeyModel::read(&cache, *key).await;
        }
    }
    Fault::Crash(0).briefly(cluster).await;
    all_settled(cluster, &cluster.running()).await;
    // A node loads the hot keys once it is ready, which in a full cluster is later than it has caught up.
    await_ready(cluster, 0).await;
    sleep(Duration::from_secs(2)).await;
    let engine = cluster.engine(0)?;
    // Eviction uses sampling, so one cold key is tolerated.
    hot.into_iter().map(name).filter(|key| engine.lacks(key.as_bytes(), Access::Read)).nth(1)
}
