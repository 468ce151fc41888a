//! Compares the hit ratios of the eviction policies with other caches on the same traces.
//!
//! The node's limit is in bytes, so the other caches are sized to the node's average number of entries during
//! the counted part of the trace. `bench/run full` measures the hit ratio of a cluster.

#![allow(clippy::disallowed_types, reason = "the map of the reference is never walked")]

use std::collections::HashMap;

use crate::shared::embedded::single;
use crate::support::table::Output;
use crate::support::trace::Pattern;
use anyhow::{Context, Result};
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::EvictionPolicy;
use rumour::internals::SetOptions;
use serde_json::{Value, json};

/// Measures hit ratios on Zipf traces.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of distinct keys.
    #[arg(long, default_value_t = 200_000)]
    keys: u64,
    /// Number of counted requests per trace. Half as many warm-up requests precede them.
    #[arg(long, default_value_t = 1_000_000)]
    requests: usize,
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

const VALUE_BYTES: usize = 100;
/// The approximate memory of one entry, used to convert the requested capacity to a limit in bytes.
const ENTRY_BYTES: f64 = 200.0;

/// Sampled LRU with exact access order. Equivalent to Redis's algorithm without its candidate pool.
struct Sampled {
    room: usize,
    samples: usize,
    clock: u64,
    places: HashMap<u64, usize>,
    /// Key and last use.
    entries: Vec<(u64, u64)>,
    rng: SmallRng,
}

impl Sampled {
    fn new(room: usize, samples: usize, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { room, samples, clock: 0, places: HashMap::new(), entries: Vec::new(), rng }
    }

    fn evict(&mut self) {
        let looked_at = (0..self.samples).map(|_| self.rng.random_range(0..self.entries.len()));
        let Some(oldest) = looked_at.min_by_key(|at| self.entries[*at].1) else { return };
        let (key, _) = self.entries.swap_remove(oldest);
        self.places.remove(&key);
        if let Some((moved, _)) = self.entries.get(oldest) {
            self.places.insert(*moved, oldest);
        }
    }

    /// Looks up the key and inserts it on a miss. Returns whether it was a hit.
    fn ask(&mut self, key: u64) -> bool {
        self.clock += 1;
        if let Some(at) = self.places.get(&key) {
            self.entries[*at].1 = self.clock;
            return true;
        }
        if self.entries.len() >= self.room {
            self.evict();
        }
        self.places.insert(key, self.entries.len());
        self.entries.push((key, self.clock));
        false
    }
}

/// Replays a trace, of which the last requests count. `ask` is told whether its request counts, looks up the key,
/// inserts it on a miss, and returns whether it was a hit.
fn replay(trace: &[u64], counted: usize, mut ask: impl FnMut(u64, bool) -> bool) -> f64 {
    let (warm_up, rest) = trace.split_at(trace.len() - counted);
    warm_up.iter().for_each(|key| _ = ask(*key, false));
    rest.iter().filter(|key| ask(**key, true)).count() as f64 / counted as f64
}

/// Returns the hit ratio of a node, and its average number of entries in the counted part of the trace.
async fn replay_on_node(
    policy: EvictionPolicy,
    bytes: u64,
    trace: &[u64],
    counted: usize,
) -> Result<(f64, usize)> {
    const REQUESTS_PER_SIZE: usize = 4_096;
    let node = single().max_memory(bytes).eviction(policy).start().await?;
    let (engine, mut sizes, mut requests) = (node.engine(), Vec::new(), 0);
    let ratio = replay(trace, counted, |key, counts| {
        let name = format!("{key:016x}");
        let is_hit = engine.get(name.as_bytes()).is_some();
        if !is_hit {
            let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
            engine.set(name.as_bytes(), value, SetOptions::default()).expect("a node alone takes writes");
        }
        if counts && requests % REQUESTS_PER_SIZE == 0 {
            sizes.push(engine.len());
        }
        requests += usize::from(counts);
        is_hit
    });
    node.leave().await?;
    Ok((ratio, sizes.iter().sum::<usize>() / sizes.len()))
}

async fn measure(args: &Args, skew: f64, polluted: bool, room: f64) -> Result<Value> {
    let pattern = if polluted { Pattern::Scan } else { Pattern::Zipf };
    let trace = pattern.trace(args.keys, skew, args.seed)?.take(args.requests * 3 / 2);
    // Keys of similar popularity must not be neighbours in any table.
    let trace: Vec<u64> = trace.map(|key| key.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
    let bytes = (args.keys as f64 * room / 100.0 * ENTRY_BYTES) as u64;
    let (lru, lru_entries) = replay_on_node(EvictionPolicy::AllKeysLru, bytes, &trace, args.requests).await?;
    let (lfu, lfu_entries) = replay_on_node(EvictionPolicy::AllKeysLfu, bytes, &trace, args.requests).await?;
    // The policies hold nearly the same number of entries. Use the larger, so that neither has a size
    // advantage over the other caches.
    let entries = lru_entries.max(lfu_entries);
    let of = |ask: &mut dyn FnMut(u64) -> bool| replay(&trace, args.requests, |key, _| ask(key));
    let [mut of_5, mut of_16] = [5, 16].map(|samples| Sampled::new(entries, samples, args.seed));
    let (moka, quick) = (moka::sync::Cache::new(entries as u64), quick_cache::sync::Cache::new(entries));
    let ratios = json!({
        "allkeys-lru": lru,
        "allkeys-lfu": lfu,
        "sampled-lru-5": of(&mut |key| of_5.ask(key)),
        "sampled-lru-16": of(&mut |key| of_16.ask(key)),
        "moka": of(&mut |key| moka.get(&key).ok_or_else(|| moka.insert(key, ())).is_ok()),
        "quick_cache": of(&mut |key| quick.get(&key).ok_or_else(|| quick.insert(key, ())).is_ok()),
    });
    let trace = format!("Zipf {skew}{}", if polluted { ", walks" } else { "" });
    Ok(json!({"trace": trace, "entries": entries, "hit_ratios": ratios}))
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let plain = args.skews.iter().map(|skew| (*skew, false));
    let middle = *args.skews.get(args.skews.len() / 2).context("a skew")?;
    let mut rows = Vec::new();
    for (skew, polluted) in plain.chain([(middle, true)]) {
        for room in &args.rooms {
            rows.push(measure(args, skew, polluted, *room).await?);
        }
    }
    let caches = ["allkeys-lru", "allkeys-lfu", "sampled-lru-5", "sampled-lru-16", "moka", "quick_cache"];
    let columns = format!("trace entries hit_ratios/{}", caches.join(" hit_ratios/"));
    args.output.print(&json!({"keys": args.keys, "requests": args.requests, "rows": rows}), &columns);
    Ok(())
}
