//! Clients on all nodes write and read through a source that is slow, fails, reports conflicts and applies
//! writes late, while nodes are partitioned and crash.

use crate::harness::prelude::*;
use crate::table::{POISON, TIME_LIMIT, Table};
use crate::workload::{RowWrite, queued_rows, row_name};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sources",
    summary: "write-through and write-behind, while the source fails and nodes are partitioned and crash: \
              the source receives every write, and the cache agrees with it",
    evidence: &[Evidence::new("a write that reached the source", |report| report.figures.acked_writes > 0)],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const KEYS: usize = 16;
/// Writes that are further apart than this have their stamps in the same order, regardless of clock skew.
const SKEW: Duration = Duration::from_millis(600);
const SPREAD_BOUND: Duration = Duration::from_secs(120);

type Tried = Call<RowWrite, bool>;

/// Returns whether the key may have `value` after the write `latest`.
fn allows(latest: &Tried, value: Option<&Bytes>, tried: &[Tried]) -> bool {
    // The time by which a write has taken effect, if it ever does.
    let settled = |write: &Tried| write.answered().unwrap_or(write.ended + 2 * TIME_LIMIT);
    let mut of_key = tried.iter().filter(|write| write.key == latest.key);
    of_key.any(|write| write.value.as_ref() == value && settled(write) + SKEW >= latest.sent)
}

/// The result of a client's read.
struct Read {
    key: usize,
    node: usize,
    value: Option<Bytes>,
    began: Instant,
}

#[derive(Default)]
struct Books {
    writes: History<RowWrite, bool>,
    reads: RefCell<Vec<Read>>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let trial = ["cut", "crash", "outage", "flush", "island"][rng.random_range(0..5)];
    let is_behind = trial == "island" || rng.random_ratio(2, 3);
    let (keeps_stamps, replicas) = (is_behind || rng.random(), NonZeroU16::new(3).filter(|_| rng.random()));
    world.parameter("behind_stamps_replicas_trial", (is_behind, keeps_stamps, replicas, trial));
    let cluster = draw_cluster(&replicas.into_iter().fold(world.clone(), World::with_replicas), nodes);
    let table = Table::new(world.rng("source"), keeps_stamps);
    let (of_nodes, delay) = (table.clone(), rng.millis(0..3_000));
    cluster.add_stores(move |node, builder| {
        let source = of_nodes.source(node, is_behind.then_some(delay));
        builder.namespace(NamespaceSettings::new("rows", ROW_PREFIX)).source("rows", source)
    });
    let limit = MemoryLimit { bytes: Some(200_000), policy: EvictionPolicy::AllKeysLru };
    cluster.limit_all(limit);
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;

    let books = Books::default();
    // Crash trials use quorums, because a write that only one node has may be lost with it.
    let level = if trial == "crash" { Consistency::Quorum } else { Consistency::One };
    let clients = join_all((0..nodes).map(|node| client(&cluster, node, level, &books)));
    tokio::join!(clients, disturb(&cluster, &table, trial, &books, &mut rng));
    sleep(2 * TIME_LIMIT).await;
    let tried = std::mem::take(&mut *books.writes.calls());
    let reads = books.reads.take();
    // A restarted node has lost its own writes, so crash trials skip this check.
    let stale = reads.iter().filter(|_| trial != "crash").find_map(|read| stale_read(read, &tried));
    require_none(&cluster, stale, "a node returns nothing older than its own writes");
    let waits = async || queued_rows(&cluster);
    eventually(&cluster, "no write stays queued for a healthy source", SPREAD_BOUND, waits).await;
    let rule = "the source receives the latest write";
    eventually(&cluster, rule, SPREAD_BOUND, async || lost_write(&table, &tried)).await;
    eventually(&cluster, "the cache agrees with its source", SPREAD_BOUND, || disagreement(&cluster, &table))
        .await;
    if trial == "island" {
        let rule = "a source purges old deletes";
        eventually(&cluster, rule, 3 * SPREAD_BOUND, async || table.remembered_delete()).await;
    }
    let acked_writes = tried.iter().filter_map(Call::answered).count() as u64;
    Figures { acked_writes, ..end(&cluster).await }
}

async fn client(cluster: &Cluster, node: usize, level: Consistency, books: &Books) {
    let mut rng = cluster.world().rng(&format!("client {node}"));
    for count in 0..30 {
        sleep(rng.millis(0..700)).await;
        let Some(cache) = cluster.cache(node) else { continue };
        let (key, began) = (rng.random_range(0..KEYS), Instant::now());
        let value = Bytes::from(format!("write {count} at n{node}"));
        let cache_at_level = cache.with(level);
        let set = || cache_at_level.set(row_name(key), value.clone());
        let write = |value| RowWrite { key, node, value };
        match rng.random_range(0..12) {
            0 => _ = books.writes.record(write(None), cache_at_level.delete(row_name(key))).await,
            1 => _ = books.writes.record(write(Some(value.clone())), set().ttl(SECOND / 5)).await,
            2..5 => _ = books.writes.record(write(Some(value.clone())), set()).await,
            5 => _ = cache.set(row_name(KEYS), POISON).await,
            _ => {
                let values = cache.get_many((key..KEYS).map(row_name)).await.unwrap_or_default();
                let reads = (key..).zip(values).map(|(key, value)| Read { key, node, value, began });
                books.reads.borrow_mut().extend(reads);
            }
        }
    }
}

async fn disturb(cluster: &Cluster, table: &Table, trial: &str, books: &Books, rng: &mut SmallRng) {
    sleep(rng.millis(0..10_000)).await;
    let (node, time) = (rng.random_range(0..cluster.len()), rng.millis(0..20_000));
    let others = cluster.all_but(&[node]);
    match trial {
        "cut" => Fault::Isolation(node).lasting(cluster, time).await,
        // The isolated node's writes reach the source long after the other nodes have deleted those keys.
        "island" => {
            cluster.cut(Cut::BothWays, &[node], &others);
            table.set_down_for(vec![node]);
            sleep(Duration::from_secs(25)).await;
            let Some(cache) = cluster.cache(others[0]) else { return };
            for key in 0..KEYS {
                let write = RowWrite { key, node: others[0], value: None };
                let _ = books.writes.record(write, cache.delete(row_name(key))).await;
            }
            sleep(ACCEPT_LOSS_AFTER + Duration::from_secs(30)).await;
            table.set_down_for(Vec::new());
            sleep(time).await;
            cluster.join_sides();
        }
        "crash" => Fault::Crash(node).lasting(cluster, time).await,
        _ => {
            table.set_down_for(Vec::from_iter(0..cluster.len()));
            sleep(time).await;
            let Some(cache) = cluster.cache(node) else { return };
            if trial == "flush" {
                let _ = cache.flush().await;
            }
            // Write enough to evict everything else.
            for filler in (0..150).filter(|_| trial == "outage") {
                let _ = cache.set(format!("filler {filler}"), vec![0; 4_000]).await;
                sleep(Duration::from_millis(10)).await;
            }
            table.set_down_for(Vec::new());
        }
    }
}

/// Describes a key whose row in the source is older than an acknowledged write.
fn lost_write(table: &Table, tried: &[Tried]) -> Option<String> {
    (0..KEYS).find_map(|key| {
        let row = table.row(key.to_string().as_bytes());
        let latest = tried.iter().rfind(|write| write.key == key && write.outcome.is_ok())?;
        (!allows(latest, row.as_ref(), tried))
            .then(|| format!("{} is {row:?} after {:?}", row_name(key), latest.value))
    })
}

fn stale_read(Read { key, node, value, began }: &Read, tried: &[Tried]) -> Option<String> {
    let is_own = |write: &&Tried| {
        (write.key, write.node) == (*key, *node) && write.outcome.is_ok() && write.ended <= *began
    };
    let own = tried.iter().rfind(is_own)?;
    (!allows(own, value.as_ref(), tried))
        .then(|| format!("{} shows {value:?} at n{node} after {:?}", row_name(*key), own.value))
}

async fn disagreement(cluster: &Cluster, table: &Table) -> Option<String> {
    for node in cluster.running() {
        let shown = cluster.cache(node)?.get_many((0..=KEYS).map(row_name)).await;
        for key in 0..=KEYS {
            let (shown, row) =
                (shown.as_ref().map(|shown| &shown[key]), table.row(key.to_string().as_bytes()));
            if shown != Ok(&row) {
                return Some(format!("{} shows {shown:?} at n{node} and is {row:?}", row_name(key)));
            }
        }
    }
    None
}
