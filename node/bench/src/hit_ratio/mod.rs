//! Compares the hit ratios of the eviction policies with other caches on the same traces.
//!
//! The node's limit is in bytes, so the other caches are sized to its average number of entries under the
//! default policy. `bench/run full` measures the hit ratio of a cluster.

mod references;
mod trace_file;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::shared::embedded::single;
use crate::support::table::Output;
use crate::support::trace::Pattern;
use anyhow::{Context, Result};
use bytes::Bytes;
use clap::builder::RangedU64ValueParser;
use references::{Lru, S3Fifo, Sampled};
use rumour::EvictionPolicy;
use rumour::internals::SetOptions;
use serde_json::{Value, json};

/// Measures hit ratios on synthetic traces, or on a recorded one.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of distinct keys.
    #[arg(long, default_value_t = 200_000)]
    keys: u64,
    /// Number of counted requests per trace. In a synthetic one, half as many warm-up requests precede them.
    #[arg(long, default_value_t = 1_000_000, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    requests: usize,
    /// Replays the first requests of this file, which has one key on each line, or big-endian 32-bit integers. It may
    /// be compressed with xz or gzip. The rooms are then percentages of its distinct keys.
    #[arg(long, value_name = "PATH")]
    trace: Option<PathBuf>,
    /// Memory limits in megabytes, instead of the rooms.
    #[arg(long, value_delimiter = ',', conflicts_with = "rooms")]
    megabytes: Vec<f64>,
    /// The size of each value.
    #[arg(long, default_value_t = 100, value_parser = RangedU64ValueParser::<usize>::new().range(..=1_000_000))]
    value_bytes: usize,
    /// Zipf exponents.
    #[arg(long, value_delimiter = ',', default_values_t = [0.7, 0.9, 1.1])]
    skews: Vec<f64>,
    /// Cache capacities, in percent of the keys.
    #[arg(long, value_delimiter = ',', default_values_t = [1.0, 5.0, 20.0])]
    rooms: Vec<f64>,
    /// Seed of the traces.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    output: Output,
}

/// The approximate memory of one entry apart from its value, used to convert a capacity to a limit in bytes.
const OVERHEAD_BYTES: usize = 100;
const CACHES: [&str; 8] = [
    "allkeys-lru",
    "allkeys-lfu",
    "lru",
    "s3-fifo",
    "sampled-lru-5",
    "sampled-lru-16",
    "moka",
    "quick_cache",
];

/// A sequence of keys, of which the last ones count.
struct Trace {
    name: String,
    keys: Vec<u64>,
    counted: usize,
    /// The number of keys that the rooms are percentages of.
    distinct: u64,
}

impl Trace {
    fn synthetic(args: &Args, pattern: Pattern, skew: f64, suffix: &str) -> Result<Self> {
        let keys = pattern.trace(args.keys, skew, args.seed)?.take(args.requests * 3 / 2);
        // Keys of similar popularity must not be neighbours in any table.
        let keys = keys.map(|key| key.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
        Ok(Self { name: format!("Zipf {skew}{suffix}"), keys, counted: args.requests, distinct: args.keys })
    }

    fn recorded(path: &Path, requests: usize) -> Result<Self> {
        let mut keys = trace_file::read(path)?;
        keys.truncate(requests);
        let distinct = BTreeSet::from_iter(&keys).len() as u64;
        let name = path.file_name().unwrap_or_default().display().to_string();
        Ok(Self { name, counted: keys.len(), keys, distinct })
    }

    /// Returns the hit ratio. `ask` is told whether its request counts, looks up the key, inserts it on a miss, and
    /// returns whether it was a hit.
    fn replay(&self, mut ask: impl FnMut(u64, bool) -> bool) -> f64 {
        let (warm_up, rest) = self.keys.split_at(self.keys.len() - self.counted);
        warm_up.iter().for_each(|key| _ = ask(*key, false));
        rest.iter().filter(|key| ask(**key, true)).count() as f64 / self.counted as f64
    }
}

/// Returns the hit ratio of a node, and its average number of entries while it was full, or else its final number.
async fn replay_on_node(
    args: &Args,
    policy: EvictionPolicy,
    bytes: u64,
    trace: &Trace,
) -> Result<(f64, usize)> {
    const REQUESTS_PER_SIZE: usize = 512;
    let node = single().max_memory(bytes).eviction(policy).start().await?;
    let engine = node.engine();
    let value = Bytes::from(vec![b'v'; args.value_bytes]);
    let mut sizes = Vec::new();
    let mut requests = 0;
    let ratio = trace.replay(|key, counts| {
        let name = format!("{key:016x}");
        let is_hit = engine.get(name.as_bytes()).is_some();
        if !is_hit {
            // A value that does not fit stays a miss.
            _ = engine.set(name.as_bytes(), value.clone(), SetOptions::default());
        }
        if counts && requests % REQUESTS_PER_SIZE == 0 && engine.has_evicted_keys() {
            sizes.push(engine.len());
        }
        requests += usize::from(counts);
        is_hit
    });
    let entries = sizes.iter().sum::<usize>().checked_div(sizes.len()).unwrap_or_else(|| engine.len());
    node.leave().await?;
    Ok((ratio, entries.max(1)))
}

async fn measure(args: &Args, trace: &Trace, bytes: u64) -> Result<Value> {
    let (lru, _) = replay_on_node(args, EvictionPolicy::AllKeysLru, bytes, trace).await?;
    let (lfu, entries) = replay_on_node(args, EvictionPolicy::AllKeysLfu, bytes, trace).await?;
    let of = |ask: &mut dyn FnMut(u64) -> bool| trace.replay(|key, _| ask(key));
    let mut exact_lru = Lru::new(entries);
    let mut s3_fifo = S3Fifo::new(entries);
    let [mut of_5, mut of_16] = [5, 16].map(|samples| Sampled::new(entries, samples, args.seed));
    let moka = moka::sync::Cache::new(entries as u64);
    let quick = quick_cache::sync::Cache::new(entries);
    let ratios = json!({
        "allkeys-lru": lru,
        "allkeys-lfu": lfu,
        "lru": of(&mut |key| exact_lru.ask(key)),
        "s3-fifo": of(&mut |key| s3_fifo.ask(key)),
        "sampled-lru-5": of(&mut |key| of_5.ask(key)),
        "sampled-lru-16": of(&mut |key| of_16.ask(key)),
        "moka": of(&mut |key| moka.get(&key).ok_or_else(|| moka.insert(key, ())).is_ok()),
        "quick_cache": of(&mut |key| quick.get(&key).ok_or_else(|| quick.insert(key, ())).is_ok()),
    });
    Ok(json!({"trace": trace.name, "entries": entries, "hit_ratios": ratios}))
}

fn traces(args: &Args) -> Result<Vec<Trace>> {
    if let Some(path) = &args.trace {
        return Ok(vec![Trace::recorded(path, args.requests)?]);
    }
    let middle = *args.skews.get(args.skews.len() / 2).context("a skew")?;
    let plain = args.skews.iter().map(|skew| (Pattern::Zipf, *skew, ""));
    let others =
        [(Pattern::Scan, ", walks"), (Pattern::Shifting, ", shifting"), (Pattern::Recent, ", by age")];
    let all = plain.chain(others.map(|(pattern, suffix)| (pattern, middle, suffix)));
    all.map(|(pattern, skew, suffix)| Trace::synthetic(args, pattern, skew, suffix)).collect()
}

fn limits_bytes(args: &Args, trace: &Trace) -> Vec<f64> {
    if !args.megabytes.is_empty() {
        return args.megabytes.iter().map(|megabytes| megabytes * 1e6).collect();
    }
    let all_bytes = trace.distinct as f64 * (args.value_bytes + OVERHEAD_BYTES) as f64;
    args.rooms.iter().map(|percent| all_bytes * percent / 100.0).collect()
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let traces = traces(args)?;
    let mut rows = Vec::new();
    for trace in &traces {
        for bytes in limits_bytes(args, trace) {
            rows.push(measure(args, trace, bytes as u64).await?);
        }
    }
    let columns = format!("trace entries hit_ratios/{}", CACHES.join(" hit_ratios/"));
    let Trace { distinct, counted, .. } = traces[0];
    args.output.print(&json!({"keys": distinct, "requests": counted, "rows": rows}), &columns);
    Ok(())
}
