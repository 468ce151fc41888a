//! Measures the cost of loaders and tags for an application.
//!
//! Each round measures all rows in turn. Ratios compare rows of the same round.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::shared::embedded::single;
use crate::support::median;
use crate::support::table::Output;
use anyhow::Result;
use bytes::Bytes;
use rumour::{Cache, NamespaceSettings, Node, NodeBuilder};
use serde_json::json;
use tokio::task::JoinSet;

/// Compares loading and tags with plain reads and writes.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    #[command(flatten)]
    output: Output,
}

/// The name of each measured operation, and the index of the row that it is compared with.
const ROWS: [(&str, Option<usize>); 10] = [
    ("get", None),
    ("get_with, a hit", Some(0)),
    ("moka: get", None),
    ("moka: get_with, a hit", Some(2)),
    ("set", None),
    ("set with a tag", Some(4)),
    ("invalidate_tag", None),
    ("get_with, a load", None),
    ("set and get, 1 namespace", None),
    ("set and get, 1,000 namespaces", Some(8)),
];

struct Caches {
    rumour: Cache,
    /// Two more caches with the same keys, in one namespace and in a thousand namespaces.
    by_namespaces: [Cache; 2],
    moka: moka::sync::Cache<Bytes, Bytes>,
    keys: Vec<Bytes>,
    value: Bytes,
    /// A counter that makes each invalidated tag and each loaded key unique.
    used: u64,
}

impl Caches {
    /// Returns the nanoseconds per operation for a row.
    async fn measure(&mut self, row: usize) -> Result<f64> {
        let (cache, began) = (&self.rumour, Instant::now());
        let load = async || Ok::<_, Infallible>(self.value.clone());
        for key in &self.keys {
            match row {
                0 => anyhow::ensure!(cache.get(key).await?.is_some()),
                1 => anyhow::ensure!(cache.get_with(key.clone(), load).await?.is_some()),
                2 => anyhow::ensure!(self.moka.get(key).is_some()),
                3 => _ = self.moka.get_with(key.clone(), || self.value.clone()),
                4 => _ = cache.set(key.clone(), self.value.clone()).await?,
                5 => _ = cache.set(key.clone(), self.value.clone()).tags(["tag"]).await?,
                6 => cache.invalidate_tag(self.used.to_le_bytes()).await?,
                8 | 9 => {
                    let cache = &self.by_namespaces[row - 8];
                    cache.set(key.clone(), self.value.clone()).await?;
                    anyhow::ensure!(cache.get(key).await?.is_some());
                }
                _ => {
                    let key = format!("user:new:{}", self.used);
                    anyhow::ensure!(cache.get_with(key, load).await?.is_some());
                }
            }
            self.used += 1;
        }
        Ok(began.elapsed().as_nanos() as f64 / self.keys.len() as f64)
    }

    /// Returns the number of loads that a thousand readers of one expired key cause.
    async fn readers_of_one_key(&self) -> Result<u64> {
        self.rumour.set("user:one", self.value.clone()).ttl(Duration::from_millis(1)).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
        let (loads, mut readers) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        for _ in 0..1_000 {
            let (cache, loads, value) = (self.rumour.clone(), Arc::clone(&loads), self.value.clone());
            readers.spawn(async move {
                let load = async || {
                    loads.fetch_add(1, Relaxed);
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    Ok::<_, Infallible>(value)
                };
                cache.get_with("user:one", load).await
            });
        }
        while let Some(read) = readers.join_next().await {
            anyhow::ensure!(read??.is_some());
        }
        Ok(loads.load(Relaxed))
    }
}

async fn start(namespaces: impl IntoIterator<Item = NamespaceSettings>) -> Result<Node> {
    Ok(namespaces.into_iter().fold(single(), NodeBuilder::namespace).start().await?)
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let users = NamespaceSettings::new("users", "user:").load_within(Duration::from_secs(10));
    let node = start([users]).await?;
    let one = start([NamespaceSettings::new("all", "user:")]).await?;
    let many =
        start((0..1_000).map(|n| NamespaceSettings::new(format!("n{n}"), format!("user:{n:03}:")))).await?;
    let moka = moka::sync::Cache::new(2 * args.keys as u64);
    let keys: Vec<Bytes> =
        (0..args.keys).map(|number| format!("user:{:03}:{number}", number % 1_000).into()).collect();
    let value = Bytes::from(vec![b'v'; args.value_bytes]);
    for key in &keys {
        node.cache().set(key.clone(), value.clone()).await?;
        moka.insert(key.clone(), value.clone());
    }
    let mut caches = Caches {
        rumour: node.cache(),
        by_namespaces: [one.cache(), many.cache()],
        moka,
        keys,
        value,
        used: 0,
    };
    let mut rounds: Vec<[f64; ROWS.len()]> = Vec::new();
    for _ in 0..args.rounds.max(1) {
        let mut round = [0.0; ROWS.len()];
        for (row, took) in round.iter_mut().enumerate() {
            *took = caches.measure(row).await?;
        }
        rounds.push(round);
    }
    let loads = caches.readers_of_one_key().await?;
    let row = |(row, (name, other)): (usize, (&str, Option<usize>))| {
        let ratio = other.map(|other| median(rounds.iter().map(|round| round[row] / round[other])));
        let ns = median(rounds.iter().map(|round| round[row]));
        json!({"row": name, "ns": ns, "per_second": 1e9 / ns, "ratio": ratio})
    };
    let rows = Vec::from_iter(ROWS.into_iter().enumerate().map(row));
    let report = json!({"keys": args.keys, "rows": rows, "loads_for_1000_readers": loads});
    args.output.print(&report, "row ns per_second ratio");
    Ok(())
}
