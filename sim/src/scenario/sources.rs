//! Clients on all nodes write and read through a source that is slow, fails, reports conflicts and applies
//! writes late, while nodes are partitioned and crash.

use rumour::NamespaceSettings;

use crate::cluster::ROW_PREFIX;
use crate::harness::prelude::*;
use crate::table::{POISON, TIME_LIMIT, Table};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sources",
    summary: "write-through and write-behind, while the source fails and nodes are partitioned and crash: \
              the source receives every write, and the cache agrees with it",
    nodes_default: 4,
    nodes_min: 3,
    evidence: &[Evidence::new("a write that reached the source", |report| report.figures.acked_writes > 0)],
    script: |world, nodes| Box::pin(script(world, nodes)),
};

const KEYS: usize = 16;
/// Writes that are further apart than this have their stamps in the same order, regardless of clock skew.
const SKEW: Duration = Duration::from_millis(600);
const SPREAD_BOUND: Duration = Duration::from_secs(120);

/// A write that a client attempted.
struct Tried {
    key: usize,
    node: usize,
    value: Option<Bytes>,
    began: Instant,
    /// The time by which the write has taken effect, if it ever does.
    ended: Instant,
    is_safe: bool,
}

impl Tried {
    /// Records a write that has just returned.
    fn new((key, node): (usize, usize), value: Option<Bytes>, began: Instant, is_safe: bool) -> Self {
        let ended = Instant::now() + if is_safe { Duration::ZERO } else { 2 * TIME_LIMIT };
        Self { key, node, value, began, ended, is_safe }
    }

    /// Returns whether the key may have `value` after this write.
    fn allows(&self, value: Option<&Bytes>, tried: &[Tried]) -> bool {
        let mut of_key = tried.iter().filter(|write| write.key == self.key);
        of_key.any(|write| write.value.as_ref() == value && write.ended + SKEW >= self.began)
    }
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
    tried: Vec<Tried>,
    reads: Vec<Read>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let trial = ["cut", "crash", "outage", "flush", "island"][rng.random_range(0..5)];
    let is_behind = trial == "island" || rng.random_ratio(2, 3);
    let (keeps_stamps, replicas) = (is_behind || rng.random(), NonZeroU16::new(3).filter(|_| rng.random()));
    world.parameter("behind_stamps_replicas_trial", (is_behind, keeps_stamps, replicas, trial));
    let cluster = draw_cluster(&replicas.into_iter().fold(world.clone(), World::with_replicas), nodes);
    let table = Table::new(world.rng("source"), keeps_stamps);
    let (of_nodes, delay) = (table.clone(), Duration::from_millis(rng.random_range(0..3_000)));
    cluster.add_stores(move |node, builder| {
        let source = of_nodes.source(node, is_behind.then_some(delay));
        builder.namespace(NamespaceSettings::new("rows", ROW_PREFIX)).source("rows", source)
    });
    let limit = MemoryLimit { bytes: Some(200_000), policy: EvictionPolicy::AllKeysLru };
    (0..nodes).for_each(|node| cluster.limit_memory(node, limit));
    skew_clocks(&cluster, &mut rng);
    start_settled(&cluster).await;

    let books = RefCell::default();
    // Crash trials use quorums, because a write that only one node has may be lost with it.
    let level = if trial == "crash" { Consistency::Quorum } else { Consistency::One };
    let clients = join_all((0..nodes).map(|node| client(&cluster, node, level, &books)));
    tokio::join!(clients, disturb(&cluster, &table, trial, &books, &mut rng));
    sleep(2 * TIME_LIMIT).await;
    let Books { tried, reads } = books.into_inner();
    // A restarted node has lost its own writes, so crash trials skip this check.
    if let Some(stale) = reads.iter().filter(|_| trial != "crash").find_map(|read| stale_read(read, &tried)) {
        world.violation("a node returns nothing older than its own writes", stale);
    }
    let waits = async || {
        cluster.running().into_iter().find_map(|node| {
            Some(format!(
                "n{node}: {:?}",
                cluster.engine(node)?.status().sources.values().find(|source| source.queued > 0)?
            ))
        })
    };
    eventually(&cluster, "no write stays queued for a healthy source", SPREAD_BOUND, waits).await;
    eventually(&cluster, "the source receives the latest write", SPREAD_BOUND, async || {
        lost_write(&table, &tried)
    })
    .await;
    eventually(&cluster, "the cache agrees with its source", SPREAD_BOUND, || disagreement(&cluster, &table))
        .await;
    if trial == "island" {
        eventually(&cluster, "a source purges old deletes", 3 * SPREAD_BOUND, async || {
            table.remembered_delete()
        })
        .await;
    }
    cluster.end().await;
    Figures { acked_writes: tried.iter().filter(|write| write.is_safe).count() as u64, ..Figures::default() }
}

fn name(key: usize) -> String {
    format!("{ROW_PREFIX}{key}")
}

async fn client(cluster: &Cluster, node: usize, level: Consistency, books: &RefCell<Books>) {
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
                let values = cache.get_many((key..KEYS).map(name)).await.unwrap_or_default();
                let reads = (key..).zip(values).map(|(key, value)| Read { key, node, value, began });
                books.borrow_mut().reads.extend(reads);
                continue;
            }
        };
        books.borrow_mut().tried.push(Tried::new((key, node), value, began, written.is_ok()));
    }
}

async fn disturb(cluster: &Cluster, table: &Table, trial: &str, books: &RefCell<Books>, rng: &mut SmallRng) {
    sleep(Duration::from_millis(rng.random_range(0..10_000))).await;
    let (node, time) =
        (rng.random_range(0..cluster.len()), Duration::from_millis(rng.random_range(0..20_000)));
    let others = Vec::from_iter((0..cluster.len()).filter(|other| *other != node));
    match trial {
        "cut" => {
            cluster.cut(Cut::BothWays, &[node], &others);
            sleep(time).await;
            cluster.join_sides();
        }
        // The isolated node's writes reach the source long after the other nodes have deleted those keys.
        "island" => {
            cluster.cut(Cut::BothWays, &[node], &others);
            table.set_down_for(vec![node]);
            sleep(Duration::from_secs(25)).await;
            let Some(cache) = cluster.cache(others[0]) else { return };
            for key in 0..KEYS {
                let began = Instant::now();
                let written = cache.delete(name(key)).await;
                books.borrow_mut().tried.push(Tried::new((key, others[0]), None, began, written.is_ok()));
            }
            sleep(ACCEPT_LOSS_AFTER + Duration::from_secs(30)).await;
            table.set_down_for(Vec::new());
            sleep(time).await;
            cluster.join_sides();
        }
        "crash" => {
            cluster.crash(node);
            sleep(time).await;
            start(cluster, node).await;
        }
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
        let latest =
            tried.iter().filter(|write| write.key == key && write.is_safe).max_by_key(|write| write.began)?;
        (!latest.allows(row.as_ref(), tried))
            .then(|| format!("{} is {row:?} after {:?}", name(key), latest.value))
    })
}

fn stale_read(Read { key, node, value, began }: &Read, tried: &[Tried]) -> Option<String> {
    let is_own =
        |write: &&Tried| (write.key, write.node) == (*key, *node) && write.is_safe && write.ended <= *began;
    let own = tried.iter().rfind(is_own)?;
    (!own.allows(value.as_ref(), tried))
        .then(|| format!("{} shows {value:?} at n{node} after {:?}", name(*key), own.value))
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
