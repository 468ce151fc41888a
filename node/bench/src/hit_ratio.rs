//! Compares the hit ratios of the eviction policies with other caches on the same traces:
//! `cargo bench --bench hit_ratio`.
//!
//! The node's limit is in bytes, so the other caches are sized to the node's average number of entries during
//! the counted part of the trace. `bench/run full` measures the hit ratio of a cluster.

#![allow(clippy::disallowed_types, reason = "the map of the reference is never walked")]

#[path = "support/trace.rs"]
mod trace;

use std::collections::HashMap;
use std::fmt::Write as _;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::Parser;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour::internals::{Engine, SetOptions};
use rumour::{ClusterKey, EvictionPolicy, Node};
use serde_json::json;
use trace::Pattern;

/// Measures hit ratios on Zipf traces.
#[derive(Parser)]
struct Args {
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
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Passed by `cargo bench`. Without it, nothing is measured.
    #[arg(long, hide = true)]
    bench: bool,
}

const VALUE_BYTES: usize = 100;
/// The approximate memory of one entry, used to convert the requested capacity to a limit in bytes.
const ENTRY_BYTES: f64 = 200.0;

/// A cache that a trace can be replayed on.
trait Cache {
    /// Looks up the key and inserts it on a miss. Returns whether it was a hit.
    fn ask(&mut self, key: u64) -> bool;

    /// Returns the number of entries.
    fn len(&self) -> usize;
}

struct Rumour(Engine);

impl Cache for Rumour {
    fn ask(&mut self, key: u64) -> bool {
        let name = format!("{key:016x}");
        let hit = self.0.get(name.as_bytes()).is_some();
        if !hit {
            let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
            self.0.set(name.as_bytes(), value, SetOptions::default()).expect("a node alone takes writes");
        }
        hit
    }

    fn len(&self) -> usize {
        self.0.len()
    }
}

struct Moka(moka::sync::Cache<u64, ()>);

impl Cache for Moka {
    fn ask(&mut self, key: u64) -> bool {
        let hit = self.0.get(&key).is_some();
        if !hit {
            self.0.insert(key, ());
        }
        hit
    }

    fn len(&self) -> usize {
        usize::try_from(self.0.entry_count()).unwrap_or(usize::MAX)
    }
}

struct Quick(quick_cache::sync::Cache<u64, ()>);

impl Cache for Quick {
    fn ask(&mut self, key: u64) -> bool {
        let hit = self.0.get(&key).is_some();
        if !hit {
            self.0.insert(key, ());
        }
        hit
    }

    fn len(&self) -> usize {
        self.0.len()
    }
}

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
}

impl Cache for Sampled {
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

    fn len(&self) -> usize {
        self.entries.len()
    }
}

/// Replays a trace. Returns the hit ratio and the average number of entries in the counted part.
fn run(cache: &mut dyn Cache, trace: &[u64], counted: usize) -> (f64, usize) {
    const EVERY: usize = 4_096;
    let warming = trace.len() - counted;
    trace[..warming].iter().for_each(|key| {
        cache.ask(*key);
    });
    let (mut hits, mut held, mut looks) = (0, 0, 0);
    for (at, key) in trace[warming..].iter().enumerate() {
        hits += usize::from(cache.ask(*key));
        if at % EVERY == 0 {
            (held, looks) = (held + cache.len(), looks + 1);
        }
    }
    (hits as f64 / counted as f64, held / looks)
}

async fn run_rumour(
    policy: EvictionPolicy,
    bytes: u64,
    trace: &[u64],
    counted: usize,
) -> Result<(f64, usize)> {
    let node = Node::builder().name("bench").cluster_key(ClusterKey::from_bytes([7; 32]));
    let node = node.listen("127.0.0.1:0").max_memory(bytes).eviction(policy).start().await?;
    let measured = run(&mut Rumour(node.engine()), trace, counted);
    node.leave().await?;
    Ok(measured)
}

struct Row {
    trace: String,
    entries: usize,
    ratios: Vec<(&'static str, f64)>,
}

async fn measure(args: &Args, skew: f64, polluted: bool, room: f64) -> Result<Row> {
    let pattern = if polluted { Pattern::Scan } else { Pattern::Zipf };
    let trace = pattern.trace(args.keys, skew, args.seed)?.take(args.requests * 3 / 2);
    // Keys of similar popularity must not be neighbours in any table.
    let trace: Vec<u64> = trace.map(|key| key.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
    let bytes = (args.keys as f64 * room / 100.0 * ENTRY_BYTES) as u64;
    let (lru, lru_entries) = run_rumour(EvictionPolicy::AllKeysLru, bytes, &trace, args.requests).await?;
    let (lfu, lfu_entries) = run_rumour(EvictionPolicy::AllKeysLfu, bytes, &trace, args.requests).await?;
    // The policies hold nearly the same number of entries. Use the larger, so that neither has a size
    // advantage over the other caches.
    let entries = lru_entries.max(lfu_entries);
    let mut others: [(&'static str, Box<dyn Cache>); 4] = [
        ("sampled LRU, 5", Box::new(Sampled::new(entries, 5, args.seed))),
        ("sampled LRU, 16", Box::new(Sampled::new(entries, 16, args.seed))),
        ("moka", Box::new(Moka(moka::sync::Cache::new(entries as u64)))),
        ("quick_cache", Box::new(Quick(quick_cache::sync::Cache::new(entries)))),
    ];
    let mut ratios = vec![("allkeys-lru", lru), ("allkeys-lfu", lfu)];
    ratios
        .extend(others.iter_mut().map(|(name, cache)| (*name, run(cache.as_mut(), &trace, args.requests).0)));
    let trace = format!("Zipf {skew}{}", if polluted { ", walks" } else { "" });
    Ok(Row { trace, entries, ratios })
}

fn main() -> Result<()> {
    let args = Args::parse();
    if !args.bench {
        println!("nothing measured: run it by `cargo bench`");
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let plain = args.skews.iter().map(|skew| (*skew, false));
    let middle = *args.skews.get(args.skews.len() / 2).context("a skew")?;
    let mut rows = Vec::new();
    for (skew, polluted) in plain.chain([(middle, true)]) {
        for room in &args.rooms {
            let row = runtime.block_on(measure(&args, skew, polluted, *room))?;
            if !args.json {
                if rows.is_empty() {
                    println!("{} keys, {} requests counted; share of hits", args.keys, args.requests);
                    let names = row.ratios.iter().fold(String::new(), |mut line, (name, _)| {
                        let _ = write!(line, " {name:>15}");
                        line
                    });
                    println!("{:<16} {:>8}{names}", "trace", "entries");
                }
                let ratios = row.ratios.iter().fold(String::new(), |mut line, (_, ratio)| {
                    let _ = write!(line, " {ratio:>15.4}");
                    line
                });
                println!("{:<16} {:>8}{ratios}", row.trace, row.entries);
            }
            rows.push(row);
        }
    }
    if args.json {
        let rows: Vec<_> = rows
            .iter()
            .map(|row| {
                let ratios: serde_json::Map<_, _> =
                    row.ratios.iter().map(|(name, ratio)| ((*name).to_owned(), json!(ratio))).collect();
                json!({"trace": row.trace, "entries": row.entries, "hit_ratios": ratios})
            })
            .collect();
        println!("{}", json!({"keys": args.keys, "requests": args.requests, "rows": rows}));
    }
    Ok(())
}
