//! Services keep copies of keys that their nodes do not own, and drop them only when they are told to: no copy stays old.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rumour::Cache;
use rumour::cache::Change;
use tokio::time::{Instant, sleep, timeout};

use super::common::{all_count, cut_for_a_while, draw_links, start, start_skewed};
use super::{Evidence, Figures, Scenario, Script};
use crate::cluster::{Cluster, node_name};
use crate::runner::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "notices",
    summary: "services keep copies of keys that others own, through cuts and restarts: they are told of every change",
    nodes_default: 4,
    nodes_min: 4,
    evidence: &[Evidence { what: "a copy that was kept", met: |report| report.figures.reads > 0 }],
    script: |world, nodes| -> Script { Box::pin(script(world, nodes)) },
};

const OWNERS: NonZeroU16 = NonZeroU16::new(2).unwrap();
const PREFIX: &str = "copied:";
const KEYS: usize = 12;
/// So many nodes have a service that keeps copies. They never crash.
const SERVICES: usize = 2;
/// How long owners may take to agree, and how long it may take from then on until old copies are dropped.
const SPREAD_BOUND: Duration = Duration::from_secs(90);
const NOTICE_BOUND: Duration = Duration::from_secs(8);

type Copies = Arc<Mutex<BTreeMap<Bytes, Option<Bytes>>>>;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = start_skewed(&world.clone().with_replicas(OWNERS), nodes, &mut rng).await;
    let services: Vec<(Cache, Copies)> =
        (0..SERVICES).filter_map(|node| Some((cluster.cache(node)?, Copies::default()))).collect();
    let tasks: Vec<_> =
        services.iter().cloned().map(|(cache, copies)| tokio::spawn(keep_copies(cache, copies))).collect();
    let mut reads = 0;
    for round in 0..3 {
        draw_links(&world);
        tokio::join!(write(&cluster, round), disturb(&cluster, &mut rng));
        cluster.heal();
        cluster.converge(SPREAD_BOUND).await;
        for (node, (cache, copies)) in services.iter().enumerate() {
            let until = Instant::now() + NOTICE_BOUND;
            while let Some(old) = old_copy(cache, copies).await {
                if Instant::now() >= until {
                    world.violation(
                        "who keeps a copy is told of its change",
                        format!("{}: {old}", node_name(node)),
                    );
                    break;
                }
                sleep(Duration::from_millis(500)).await;
            }
            reads += copies.lock().len() as u64;
        }
    }
    tasks.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.end().await;
    Figures { reads, ..Figures::default() }
}

fn name(key: usize) -> Bytes {
    format!("{PREFIX}{key}").into()
}

/// Reads each key again as soon as its copy is dropped, when owners are likeliest to differ.
async fn keep_copies(cache: Cache, copies: Copies) {
    let mut changes = cache.changes(PREFIX);
    loop {
        let missing: Vec<Bytes> =
            (0..KEYS).map(name).filter(|key| !copies.lock().contains_key(key)).collect();
        if let Ok(values) = cache.get_many(&missing).await {
            copies.lock().extend(missing.into_iter().zip(values));
        }
        let mut wait = Duration::from_millis(500);
        while let Ok(change) = timeout(std::mem::take(&mut wait), changes.next()).await {
            match change {
                Change::Key(key) => _ = copies.lock().remove(&key),
                _ => copies.lock().clear(),
            }
        }
    }
}

async fn write(cluster: &Cluster, round: usize) {
    let mut rng = cluster.world().rng(&format!("writes {round}"));
    for count in 0..rng.random_range(1..25) {
        sleep(Duration::from_millis(rng.random_range(0..400))).await;
        let Some(cache) = cluster.running().choose(&mut rng).and_then(|node| cluster.cache(*node)) else {
            continue;
        };
        let (key, value) =
            (name(rng.random_range(0..KEYS)), Bytes::from(format!("write {count} of round {round}")));
        cluster.ledger().lock().issue(&key, &value);
        // Whatever comes of it: copies are compared with what the cluster shows.
        match rng.random_range(0..10) {
            0 => _ = cache.invalidate_tag("tag").await,
            1 => _ = cache.delete(key).await,
            2 => _ = cache.set(key, value).ttl(Duration::from_secs(1)).await,
            3..6 => _ = cache.set(key, value).tags(["tag"]).await,
            _ => _ = cache.set(key, value).await,
        }
    }
}

async fn disturb(cluster: &Cluster, rng: &mut SmallRng) {
    sleep(Duration::from_millis(rng.random_range(0..2_000))).await;
    match rng.random_range(0..4) {
        0 => {}
        1 => {
            let node = rng.random_range(SERVICES..cluster.len());
            cluster.crash(node);
            sleep(Duration::from_millis(rng.random_range(0..4_000))).await;
            start(cluster, node).await;
            all_count(cluster, &cluster.running()).await;
        }
        _ => cut_for_a_while(cluster, rng, Duration::from_secs(12)).await,
    }
}

async fn old_copy(cache: &Cache, copies: &Copies) -> Option<String> {
    let copies = copies.lock().clone();
    for (key, copy) in copies {
        let shown = cache.get(&key).await;
        if shown.as_ref() != Ok(&copy) {
            return Some(format!("{} is kept as {copy:?} and shows {shown:?}", key.escape_ascii()));
        }
    }
    None
}
