//! Compares an embedded node with other in-process caches.
//!
//! Each cache runs in its own process, so that the process's memory usage can be attributed to it.

mod caches;
pub(crate) mod caching;
pub(crate) mod growth;

use std::process::Command;
use std::time::Instant;

use crate::shared::embedded::single;
use crate::shared::process::resident_bytes;
use crate::support::runtime;
use crate::support::threads::in_threads;
use crate::support::trace::Pattern;
use crate::support::{median, name};
use anyhow::{Result, ensure};
use bytes::Bytes;
use caches::{Cache, Elements, Key, Local, Type};
use clap::ValueEnum;
use dashmap::DashMap;
use serde_json::{Value, json};

/// Measures nanoseconds per operation and bytes per key.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Data types to measure. All but strings use a fifth of the keys, and only rumour and quick_cache.
    #[arg(long, value_delimiter = ',', default_value = "string,counter,hash,set,sorted-set")]
    types: Vec<Type>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Operations per thread and round.
    #[arg(long, default_value_t = 1_000_000)]
    operations: usize,
    /// Thread counts to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2])]
    threads: Vec<usize>,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// Measures one cache, once.
    #[arg(long, hide = true)]
    only: Option<Kind>,
    /// The data type for `--only`.
    #[arg(long, hide = true, default_value = "string")]
    only_type: Type,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Kind {
    Rumour,
    Moka,
    QuickCache,
    /// A plain map, without eviction or usage tracking.
    Dashmap,
}

const ZIPF_EXPONENT: f64 = 0.99;
/// The name of each load, and its number of writes per ten operations.
const LOADS: [(&str, usize); 3] = [("get", 0), ("50/50", 5), ("set", 10)];

pub(crate) fn run(args: &Args) -> Result<()> {
    if let Some(only) = args.only {
        println!("{}", measure_one(args, only)?);
        return Ok(());
    }
    let is_measured = |(data, kind): &(Type, Kind)| {
        *data == Type::String || matches!(kind, Kind::Rumour | Kind::QuickCache)
    };
    let cases = args.types.iter().flat_map(|data| Kind::value_variants().iter().map(|kind| (*data, *kind)));
    let cases: Vec<_> = cases.filter(is_measured).collect();
    let mut rounds = vec![Vec::new(); cases.len()];
    for _ in 0..args.rounds {
        for (case, rounds) in cases.iter().zip(&mut rounds) {
            rounds.push(in_a_process(*case)?);
        }
    }
    let medians = |rounds: &Vec<Vec<f64>>| {
        Vec::from_iter((0..rounds[0].len()).map(|at| median(rounds.iter().map(|round| round[at]))))
    };
    report(args, &cases, &Vec::from_iter(rounds.iter().map(medians)));
    Ok(())
}

/// Measures one cache in a child process that gets this process's arguments.
fn in_a_process((data, kind): (Type, Kind)) -> Result<Vec<f64>> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).args(["--only", &name(&kind), "--only-type", &name(&data)]);
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Returns the bytes per key, followed by the nanoseconds per operation for each thread count and load.
fn measure_one(args: &Args, kind: Kind) -> Result<Value> {
    let (data, keys) = (args.only_type, args.keys / if args.only_type == Type::String { 1 } else { 5 });
    // The capacity exceeds the number of keys, so nothing is evicted.
    let room = keys * 5 / 4;
    let runtime = runtime(1)?;
    // Declared here so that the node outlives its cache handle.
    let node;
    let cache: Box<dyn Cache> = match kind {
        Kind::Rumour => {
            node = runtime.block_on(single().start())?;
            match data {
                Type::String => Box::new(node.engine()),
                _ => Box::new(Elements(node.engine(), data)),
            }
        }
        Kind::QuickCache if data != Type::String => {
            Box::new(Local(quick_cache::sync::Cache::new(usize::try_from(room)?), data))
        }
        Kind::Moka => Box::new(moka::sync::Cache::<Box<[u8]>, Bytes>::new(room)),
        Kind::QuickCache => {
            Box::new(quick_cache::sync::Cache::<Box<[u8]>, Bytes>::new(usize::try_from(room)?))
        }
        Kind::Dashmap => Box::new(DashMap::<Box<[u8]>, Bytes>::new()),
    };
    let value = vec![b'v'; args.value_bytes];
    let traces = (0..args.threads.iter().copied().max().unwrap_or(1))
        .map(|thread| trace(keys, args.operations, thread as u64))
        .collect::<Result<Vec<_>>>()?;
    let empty_bytes = resident_bytes(std::process::id());
    (0..keys).for_each(|number| cache.create(&key(number), &value));
    let mut measured = vec![(resident_bytes(std::process::id()) - empty_bytes) as f64 / keys as f64];
    for threads in &args.threads {
        for (_, writes) in LOADS {
            measured.push(time(cache.as_ref(), &traces[..*threads], &value, writes)?);
        }
    }
    Ok(json!(measured))
}

/// Returns the mean nanoseconds per operation and thread.
fn time(cache: &dyn Cache, traces: &[Vec<u64>], value: &[u8], writes: usize) -> Result<f64> {
    let serve = |trace: &Vec<u64>| {
        let started = Instant::now();
        for (at, number) in trace.iter().enumerate() {
            let key = key(*number);
            if at * 3 % 10 < writes {
                cache.set(&key, value);
            } else {
                assert!(cache.get(&key), "a key is gone");
            }
        }
        Ok(started.elapsed().as_nanos() as f64 / trace.len() as f64)
    };
    Ok(in_threads(traces, serve)?.iter().sum::<f64>() / traces.len() as f64)
}

/// Returns the key numbers that a thread requests, in order.
fn trace(keys: u64, operations: usize, seed: u64) -> Result<Vec<u64>> {
    Ok(Pattern::Zipf.trace(keys, ZIPF_EXPONENT, seed)?.take(operations).map(|rank| rank - 1).collect())
}

fn key(number: u64) -> Key {
    let mut key = Key::default();
    key[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    key[8..].copy_from_slice(&number.to_le_bytes());
    key
}

fn report(args: &Args, cases: &[(Type, Kind)], medians: &[Vec<f64>]) {
    let loads: Vec<_> =
        args.threads.iter().flat_map(|threads| LOADS.map(|(load, _)| (load, *threads))).collect();
    let caches = cases.iter().map(|(data, kind)| (name(data), name(kind))).zip(medians);
    if args.json {
        let row = |((data, cache), measured): ((String, String), &Vec<f64>)| {
            let took = |((load, threads), ns): (&(&str, usize), &f64)| json!({"load": load, "threads": threads, "ns": ns});
            let loads: Vec<_> = loads.iter().zip(&measured[1..]).map(took).collect();
            json!({"type": data, "cache": cache, "bytes_a_key": measured[0], "loads": loads})
        };
        println!(
            "{}",
            json!({"keys": args.keys, "value_bytes": args.value_bytes, "caches": caches.map(row).collect::<Vec<_>>()})
        );
        return;
    }
    println!(
        "{} keys of 16 bytes, values of {}, Zipf access; ns an operation takes a thread\n",
        args.keys, args.value_bytes
    );
    let titles: Vec<_> = loads.iter().map(|(load, threads)| format!("{load}, {threads} T")).collect();
    println!("| type | cache | {} | bytes/key |", titles.join(" | "));
    println!("|{}", " --- |".repeat(titles.len() + 3));
    for ((data, cache), measured) in caches {
        let took: Vec<_> = measured[1..].iter().map(|ns| format!("{ns:.0}")).collect();
        println!("| {data} | {cache} | {} | {:.0} |", took.join(" | "), measured[0]);
    }
}
