//! Clients write and read at all nodes through a source that is slow, fails and takes writes late, while nodes are cut apart and crash.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use rumour::source::{BackingStore, BatchResult, Delete, Source, SourceError, Write, WriteMode, WriteStamp};
use rumour::{Consistency, EvictionPolicy, MemoryLimit, NamespaceSettings};
use tokio::time::{Instant, sleep};

use super::common::{all_settled, draw_cluster, eventually, skew_clocks, start};
use super::{Evidence, Figures, Scenario, Script};
use crate::cluster::{Cluster, Cut};
use crate::runner::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sources",
    summary: "write-through and write-behind, while the source fails and nodes are cut apart and crash: it gets every write, and the cache agrees with it",
    nodes_default: 4,
    nodes_min: 3,
    evidence: &[Evidence {
        what: "a write that reached the source",
        met: |report| report.figures.acked_writes > 0,
    }],
    script: |world, nodes| -> Script { Box::pin(script(world, nodes)) },
};

const PREFIX: &str = "row:";
const KEYS: usize = 16;
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// Writes further apart than this have their stamps in that order, whatever the clocks.
const SKEW: Duration = Duration::from_millis(600);
const SPREAD_BOUND: Duration = Duration::from_secs(120);
/// A value that the source never takes.
const POISON: &str = "poison";

/// A write that a client has tried.
struct Tried {
    key: usize,
    value: Option<Bytes>,
    began: Instant,
    /// By when it has taken effect, if ever.
    ended: Instant,
    is_safe: bool,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let (is_behind, trial) =
        (rng.random_ratio(2, 3), ["cut", "crash", "outage", "flush"][rng.random_range(0..4)]);
    let (keeps_stamps, replicas) = (is_behind || rng.random(), NonZeroU16::new(3).filter(|_| rng.random()));
    world.parameter("behind_stamps_replicas_trial", (is_behind, keeps_stamps, replicas, trial));
    let cluster = draw_cluster(&replicas.into_iter().fold(world.clone(), World::with_replicas), nodes);
    let table = Table(Arc::new(Mutex::new(Rows {
        rows: BTreeMap::new(),
        keeps_stamps,
        is_down: false,
        rng: world.rng("source"),
    })));
    let source = Source::new(table.clone()).time_limit(TIME_LIMIT);
    let source = if is_behind {
        source.write_behind(Duration::from_millis(rng.random_range(0..3_000)))
    } else {
        source.write_through()
    };
    cluster.add_stores(move |_, builder| {
        builder.namespace(NamespaceSettings::new("rows", PREFIX)).source("rows", source.clone())
    });
    let limit = MemoryLimit { bytes: Some(200_000), policy: EvictionPolicy::AllKeysLru };
    (0..nodes).for_each(|node| cluster.limit_memory(node, limit));
    skew_clocks(&cluster, &mut rng);
    cluster.start_all().await;
    all_settled(&cluster, &cluster.running()).await;

    let tried = RefCell::new(Vec::new());
    // What one node alone had may die with it.
    let level = if trial == "crash" { Consistency::Quorum } else { Consistency::One };
    let clients = join_all((0..nodes).map(|node| client(&cluster, node, level, &tried)));
    tokio::join!(clients, disturb(&cluster, &table, trial, &mut rng));
    sleep(2 * TIME_LIMIT).await;
    let tried = tried.into_inner();
    let waits = async || {
        cluster.running().into_iter().find_map(|node| {
            Some(format!(
                "n{node}: {:?}",
                cluster.engine(node)?.status().sources.values().find(|source| source.queued > 0)?
            ))
        })
    };
    eventually(&cluster, "nothing waits for a source that is well", SPREAD_BOUND, waits).await;
    eventually(&cluster, "the source gets the latest write", SPREAD_BOUND, async || {
        lost_write(&table, &tried)
    })
    .await;
    eventually(&cluster, "the cache agrees with its source", SPREAD_BOUND, || disagreement(&cluster, &table))
        .await;
    cluster.end().await;
    Figures { acked_writes: tried.iter().filter(|write| write.is_safe).count() as u64, ..Figures::default() }
}

fn name(key: usize) -> String {
    format!("{PREFIX}{key}")
}

async fn client(cluster: &Cluster, node: usize, level: Consistency, tried: &RefCell<Vec<Tried>>) {
    let mut rng = cluster.world().rng(&format!("client {node}"));
    for count in 0..30 {
        sleep(Duration::from_millis(rng.random_range(0..700))).await;
        let Some(cache) = cluster.cache(node) else { continue };
        let (key, began) = (rng.random_range(0..KEYS), Instant::now());
        let value = Bytes::from(format!("write {count} at n{node}"));
        let (written, value) = match rng.random_range(0..12) {
            0 => (cache.with(level).delete(name(key)).await, None),
            1 => (
                cache.with(level).set(name(key), value.clone()).ttl(Duration::from_millis(200)).await,
                Some(value),
            ),
            2..5 => (cache.with(level).set(name(key), value.clone()).await, Some(value)),
            5 => {
                let _ = cache.set(name(KEYS), POISON).await;
                continue;
            }
            _ => {
                let _ = cache.get_many((key..KEYS).map(name)).await;
                continue;
            }
        };
        let ended = Instant::now() + if written.is_ok() { Duration::ZERO } else { 2 * TIME_LIMIT };
        tried.borrow_mut().push(Tried { key, value, began, ended, is_safe: written.is_ok() });
    }
}

async fn disturb(cluster: &Cluster, table: &Table, trial: &str, rng: &mut SmallRng) {
    sleep(Duration::from_millis(rng.random_range(0..10_000))).await;
    let (node, time) =
        (rng.random_range(0..cluster.len()), Duration::from_millis(rng.random_range(0..20_000)));
    match trial {
        "cut" => {
            cluster.cut(
                Cut::BothWays,
                &[node],
                &Vec::from_iter((0..cluster.len()).filter(|other| *other != node)),
            );
            sleep(time).await;
            cluster.join_sides();
        }
        "crash" => {
            cluster.crash(node);
            sleep(time).await;
            start(cluster, node).await;
        }
        _ => {
            table.0.lock().is_down = true;
            sleep(time).await;
            let Some(cache) = cluster.cache(node) else { return };
            if trial == "flush" {
                let _ = cache.flush().await;
            }
            // So much that all else is evicted.
            for filler in (0..150).filter(|_| trial == "outage") {
                let _ = cache.set(format!("filler {filler}"), vec![0; 4_000]).await;
                sleep(Duration::from_millis(10)).await;
            }
            table.0.lock().is_down = false;
        }
    }
}

/// Names a key of which the source has something that an acknowledged write came after.
fn lost_write(table: &Table, tried: &[Tried]) -> Option<String> {
    (0..KEYS).find_map(|key| {
        let (of_key, row) =
            (|| tried.iter().filter(|write| write.key == key), table.row(key.to_string().as_bytes()));
        let latest = of_key().filter(|write| write.is_safe).max_by_key(|write| write.began)?;
        let may_be_last = of_key().any(|write| write.value == row && write.ended + SKEW >= latest.began);
        (!may_be_last).then(|| format!("{} is {row:?} after {:?}", name(key), latest.value))
    })
}

async fn disagreement(cluster: &Cluster, table: &Table) -> Option<String> {
    for node in cluster.running() {
        let shown = cluster.cache(node)?.get_many((0..=KEYS).map(name)).await;
        for key in 0..=KEYS {
            let (shown, row) =
                (shown.as_ref().map(|shown| &shown[key]), table.row(key.to_string().as_bytes()));
            if shown != Ok(&row) {
                return Some(format!("{} shows {shown:?} at n{node} and is {row:?}", name(key)));
            }
        }
    }
    None
}

/// The source.
#[derive(Clone)]
struct Table(Arc<Mutex<Rows>>);

struct Rows {
    rows: BTreeMap<Bytes, (Option<Bytes>, WriteStamp)>,
    keeps_stamps: bool,
    is_down: bool,
    rng: SmallRng,
}

impl Table {
    fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.0.lock().rows.get(key)?.0.clone()
    }

    /// The way there, or back.
    async fn travel(&self) -> Result<(), SourceError> {
        let time = Duration::from_millis(self.0.lock().rng.random_range(0..300));
        sleep(time).await;
        if self.0.lock().is_down { Err(SourceError::transient("it is down")) } else { Ok(()) }
    }

    async fn write(&self, rows: Vec<(Bytes, Option<Bytes>, WriteStamp)>) -> BatchResult {
        self.travel().await?;
        if rows.iter().any(|(_, value, _)| value.as_ref().is_some_and(|value| value == POISON)) {
            return Err(SourceError::permanent("a constraint is violated"));
        }
        let (table, results) = (self.clone(), vec![Ok(()); rows.len()]);
        let apply = move || {
            let mut table = table.0.lock();
            for (key, value, stamp) in rows {
                if !table.keeps_stamps || table.rows.get(&key).is_none_or(|(_, present)| *present < stamp) {
                    table.rows.insert(key, (value, stamp));
                }
            }
        };
        if self.0.lock().rng.random_ratio(1, 10) {
            tokio::spawn(async move {
                sleep(TIME_LIMIT / 2).await;
                apply();
            });
            return Err(SourceError::transient("the connection broke, and the statement runs on"));
        }
        apply();
        self.travel().await.map(|()| results)
    }
}

#[async_trait]
impl BackingStore for Table {
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        self.travel().await?;
        let row = self.row(key);
        self.travel().await.map(|()| row)
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        self.write(
            writes.iter().map(|write| (write.key.clone(), Some(write.value.clone()), write.stamp)).collect(),
        )
        .await
    }

    async fn remove_many(&self, deletes: &[Delete]) -> BatchResult {
        self.write(deletes.iter().map(|delete| (delete.key.clone(), None, delete.stamp)).collect()).await
    }

    async fn purge(&self, below: WriteStamp) -> Result<(), SourceError> {
        self.0.lock().rows.retain(|_, (value, stamp)| value.is_some() || *stamp >= below);
        Ok(())
    }

    async fn check(&self, _: WriteMode) -> Result<(), SourceError> {
        Ok(())
    }
}
