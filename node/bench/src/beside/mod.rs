//! Compares `rumour run` with other installed servers under the same load.
//!
//! For each cluster size, memory limit and data type, all servers are started and filled. Each load is then
//! applied to them in turn, so that background activity on the machine affects all servers equally.

pub(crate) mod memory;
mod plan;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::shared::process::bytes_in_proc;
use crate::support::absolute;
use crate::support::load::{Load, Outcome};
use crate::support::peers::{Fleet, Peer, Size};
use crate::support::protocol::{Batch, Digits, KEY_BYTES, Protocol, digits};
use crate::support::{Binary, cores, process};
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use plan::{Access, Case, Kind, Memory};
use serde_json::json;
use table::{Measures, Row};

#[derive(clap::Args)]
pub(crate) struct Comparison {
    /// Runs the same cases with fewer keys, shorter rounds and one other server, within five minutes.
    #[arg(long, conflicts_with = "full")]
    quick: bool,
    /// Runs all string loads with all value sizes and access patterns. Takes more than an hour.
    #[arg(long)]
    full: bool,
    /// Loads to run; mixed is 70 % reads [default: all but mixed]
    #[arg(long, value_delimiter = ',')]
    loads: Vec<Kind>,
    /// Pipeline depths: requests that a connection sends at once [default: 16]
    #[arg(long, value_delimiter = ',')]
    pipelines: Vec<usize>,
    /// Value sizes in bytes [default: 100]
    #[arg(long, value_delimiter = ',')]
    values: Vec<usize>,
    /// Key distributions [default: uniform]
    #[arg(long, value_delimiter = ',')]
    access: Vec<Access>,
    /// Whether the servers have room for all keys [default: roomy,full]
    #[arg(long, value_delimiter = ',')]
    memory: Vec<Memory>,
    /// Copies of each key, in clusters of at least that size.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    replicas: u8,
    /// Cluster sizes [default: 1,3,5]
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<usize>,
    /// Servers to measure [default: all that are installed]
    #[arg(long, value_delimiter = ',')]
    servers: Vec<Peer>,
    #[command(flatten)]
    rumour: Binary,
    /// Another rumour binary to measure in the same rounds. The ratios then refer to it.
    #[arg(long, value_name = "PATH", value_parser = absolute)]
    baseline: Option<PathBuf>,
    /// Number of rounds; results are medians [default: 3]
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds per load and round [default: 1]
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of keys [default: 300000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1_000..100_000_000))]
    keys: Option<u32>,
    /// Number of client connections.
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Number of client threads [default: one per four processors]
    #[arg(long)]
    threads: Option<usize>,
    /// Prints JSON, for --compare.
    #[arg(long)]
    json: bool,
    /// Compares two saved --json outputs instead of measuring. Shows the second run with ratios to the first.
    #[arg(long, num_args = 2, value_names = ["OLD", "NEW"])]
    compare: Vec<PathBuf>,
}

/// An upper bound on a key's memory in any server, relative to [`Kind::key_bytes`].
const MEMORY_FACTOR: u64 = 3;
/// Number of keys written before waiting for the other nodes. Small enough that no replication queue
/// overflows.
const FILLED_AT_ONCE: usize = 50_000;

impl Comparison {
    /// Fills in the defaults of omitted options.
    pub(crate) fn complete(mut self) -> Self {
        fn default<T: Clone>(given: &mut Vec<T>, values: &[T]) {
            if given.is_empty() {
                given.extend_from_slice(values);
            }
        }
        let types = [Kind::Set, Kind::Get, Kind::Incr, Kind::Hset, Kind::Sadd, Kind::Zincrby, Kind::Zadd];
        default(&mut self.loads, if self.full { &[Kind::Set, Kind::Get, Kind::Mixed] } else { &types });
        default(&mut self.pipelines, if self.full { &[1, 16, 64] } else { &[16] });
        default(&mut self.memory, Memory::value_variants());
        default(&mut self.values, if self.full { &[16, 100, 4096] } else { &[100] });
        default(&mut self.access, if self.full { Access::value_variants() } else { &[Access::Uniform] });
        default(&mut self.nodes, &[1, 3, 5]);
        // With fewer keys, the limit of a full Valkey is too small for its own buffers.
        self.keys.get_or_insert(if self.quick { 60_000 } else { 300_000 });
        self.rounds.get_or_insert(if self.quick { 2 } else { 3 });
        self.seconds.get_or_insert(if self.quick { 0.2 } else { 1.0 });
        self.threads.get_or_insert((cores() / 4).max(1));
        self
    }

    /// Returns the binary of a server that is a build of rumour.
    fn binary(&self, server: Peer) -> Option<&Path> {
        match server {
            Peer::Rumour => Some(&self.rumour.path),
            Peer::Baseline => self.baseline.as_deref(),
            _ => None,
        }
    }
}

pub(crate) fn run(args: &Comparison) -> Result<()> {
    if let [old, new] = args.compare.as_slice() {
        let (old, new) = (table::read(old)?, table::read(new)?);
        table::print(&new, |case| old.iter().find(|row| row.case == *case));
        return Ok(());
    }
    let versions = installed(args)?;
    let bench = Bench::new(args)?;
    let mut measured = BTreeMap::<Case, Vec<Measures>>::new();
    let rounds = args.rounds.unwrap_or(1);
    let writers: BTreeSet<Kind> = args.loads.iter().map(|load| load.writer()).collect();
    for (value_bytes, nodes) in
        args.values.iter().flat_map(|bytes| args.nodes.iter().map(|nodes| (*bytes, *nodes)))
    {
        for (memory, load) in
            args.memory.iter().flat_map(|memory| writers.iter().map(|load| (*memory, *load)))
        {
            eprintln!("nodes: {nodes}, memory: {memory:?}, {}, values of {value_bytes} bytes", load.label());
            let (access, server) = (Access::Uniform, Peer::Rumour);
            let fill = Case { nodes, memory, value_bytes, access, load, pipeline: 64, copies: 1, server };
            let filled: Result<Vec<_>> =
                versions.keys().map(|server| bench.fill(Case { server: *server, ..fill })).collect();
            let filled: Vec<Filled> = filled?.into_iter().flatten().collect();
            for _ in 0..rounds {
                for filled in &filled {
                    for (case, measures) in bench.measure(filled)? {
                        measured.entry(case).or_default().push(measures);
                    }
                }
            }
        }
    }
    let rows: Vec<Row> = measured.iter().map(|(case, rounds)| Row::of(*case, rounds)).collect();
    if args.json {
        let rows: Vec<_> = rows.iter().map(Row::to_json).collect();
        let load = json!({"keys": bench.keys.len(), "key_bytes": KEY_BYTES, "connections": args.connections});
        println!(
            "{}",
            json!({"cores": cores(), "versions": versions, "load": load, "rounds": rounds, "rows": rows})
        );
        return Ok(());
    }
    let base = versions.keys().next().copied().unwrap_or(Peer::Rumour);
    println!(
        "{} keys of {KEY_BYTES} bytes, {} connections, {} cores for servers and load; medians of {rounds}, ratios to {} in parentheses",
        bench.keys.len(),
        args.connections,
        cores(),
        base.name(),
    );
    table::print(&rows, |case| {
        let base = Case { server: base, ..*case };
        rows.iter().find(|row| row.case == base)
    });
    Ok(())
}

/// Returns the versions of the installed servers, and prints which servers are missing.
fn installed(args: &Comparison) -> Result<BTreeMap<Peer, String>> {
    let wanted = if args.servers.is_empty() { Peer::value_variants() } else { &args.servers };
    let mut versions = BTreeMap::new();
    if let Some(baseline) = &args.baseline {
        let version = process::version(baseline).context("--baseline is not a rumour binary")?;
        versions.insert(Peer::Baseline, version);
    }
    for peer in wanted {
        if args.quick && args.servers.is_empty() && !versions.is_empty() && *peer != Peer::Rumour {
            continue;
        }
        if let Some(version) = args.binary(*peer).map_or_else(|| peer.version(), process::version) {
            eprintln!("{} {version}", peer.name());
            versions.insert(*peer, version);
        } else {
            eprintln!("{} is not installed and left out: {}", peer.name(), peer.source());
        }
    }
    Ok(versions)
}

/// Running servers that hold the keys of one data type.
struct Filled {
    fleet: Fleet,
    /// The load that wrote the keys.
    fill: Case,
    bytes_a_key: f64,
}

struct Bench<'a> {
    args: &'a Comparison,
    /// Every key once.
    keys: Vec<Digits>,
    draws: Vec<(Access, Vec<Digits>)>,
}

impl<'a> Bench<'a> {
    fn new(args: &'a Comparison) -> Result<Self> {
        let keys = args.keys.unwrap_or_default();
        let draws =
            args.access.iter().map(|access| Ok((*access, access.draw(keys)?))).collect::<Result<_>>()?;
        Ok(Self { args, keys: (0..keys).map(digits).collect(), draws })
    }

    fn replicas(&self, nodes: usize) -> usize {
        nodes.min(self.args.replicas.into())
    }

    /// Starts fresh servers and writes all keys. Returns `None` if the server does not support the case.
    fn fill(&self, fill: Case) -> Result<Option<Filled>> {
        let Case { server, nodes, memory, load, value_bytes, .. } = fill;
        let (replicas, is_full) = (self.replicas(nodes), memory == Memory::Full);
        // A single sorted set can only be evicted as a whole.
        if server.copies(replicas).is_empty()
            || server.protocol() == Protocol::Memcached && (load != Kind::Set || is_full)
            || load == Kind::Zadd && is_full
        {
            return Ok(None);
        }
        let data_bytes = self.keys.len() as u64 * load.key_bytes(value_bytes);
        let bytes = data_bytes * MEMORY_FACTOR;
        if bytes_in_proc("meminfo", "MemAvailable:") < bytes * replicas as u64 {
            eprintln!("left out: takes {} MB", bytes * replicas as u64 / 1_000_000);
            return Ok(None);
        }
        let limit_bytes = is_full.then_some(data_bytes / 2 + server.empty_bytes());
        let size = Size { nodes, replicas, bytes, limit_bytes };
        let fleet = match self.args.binary(server) {
            Some(binary) => Fleet::start_rumour(binary, size, &[])?,
            None => Fleet::start(server, size)?,
        };
        let empty_bytes = fleet.resident_bytes();
        for keys in self.keys.chunks(FILLED_AT_ONCE) {
            self.run(&fleet, &fill, &fill.filling(), keys, None)?;
            fleet.settle()?;
        }
        let held_bytes = fleet.resident_bytes().saturating_sub(empty_bytes);
        let bytes_a_key = held_bytes as f64 / replicas as f64 / self.keys.len() as f64;
        Ok(Some(Filled { fleet, fill, bytes_a_key }))
    }

    /// Measures all loads on the keys of these servers, once.
    fn measure(&self, Filled { fleet, fill, bytes_a_key }: &Filled) -> Result<Vec<(Case, Measures)>> {
        let mut measured = Vec::new();
        for (access, keys) in &self.draws {
            for load in self.args.loads.iter().filter(|load| load.writer() == fill.load) {
                for pipeline in &self.args.pipelines {
                    for copies in fill.server.copies(self.replicas(fill.nodes)) {
                        let case =
                            Case { access: *access, load: *load, pipeline: *pipeline, copies, ..*fill };
                        let before = fleet.processor_time()?;
                        let lasts = Duration::from_secs_f64(self.args.seconds.unwrap_or(1.0));
                        let outcome = self.run(fleet, &case, &case.batches(), keys, Some(lasts))?;
                        // The remaining replication work counts towards the CPU time of the load.
                        fleet.settle()?;
                        let spent = fleet.processor_time()?.saturating_sub(before);
                        measured.push((case, measures(&outcome, spent, *bytes_a_key)));
                    }
                }
            }
        }
        Ok(measured)
    }

    fn run(
        &self,
        fleet: &Fleet,
        case: &Case,
        batches: &[Batch],
        keys: &[Digits],
        lasts: Option<Duration>,
    ) -> Result<Outcome> {
        let load = Load {
            addr: fleet.addrs()[0],
            protocol: case.server.protocol(),
            may_miss: case.memory == Memory::Full,
            prelude: case.server.prelude(case.copies),
            connections: self.args.connections,
            threads: self.args.threads.unwrap_or(1),
            batches,
            keys,
            lasts,
        };
        let outcome = load.run()?;
        ensure!(outcome.requests > 0, "nothing was answered");
        Ok(outcome)
    }
}

fn measures(outcome: &Outcome, spent: Duration, bytes_a_key: f64) -> Measures {
    let requests = outcome.requests as f64;
    let [p50, p99, p999] =
        [0.5, 0.99, 0.999].map(|quantile| outcome.latency_us.value_at_quantile(quantile) as f64);
    [requests / outcome.took.as_secs_f64(), p50, p99, p999, spent.as_secs_f64() * 1e6 / requests, bytes_a_key]
}
