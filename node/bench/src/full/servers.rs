//! The scale of a run, and the two systems that it compares.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::Args;
use crate::support::cluster::{Cluster, Member};
use crate::support::report::Pair;
use crate::support::{self, Server, interrupt, process, replicas};
use crate::trace::Pattern;

pub(crate) const NODES: usize = 3;
/// How long servers may take to start, to catch up or to notice a failure.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(90);
/// The approximate memory of one entry, for sizing floods.
const ENTRY_BYTES: u64 = 165;

pub(crate) struct Setup {
    pub(crate) rumour: PathBuf,
    /// The program to compare with, if one is installed.
    pub(crate) valkey: Option<&'static str>,
    /// The memory limit of each node.
    pub(crate) memory_bytes: u64,
    pub(crate) keys: u64,
    pub(crate) tagged_keys: u64,
    /// Number of requests that fill the cache before counting starts.
    pub(crate) warm_up: usize,
    /// Number of requests that are counted.
    pub(crate) counted: usize,
    /// How long rates are measured.
    pub(crate) window: Duration,
    pub(crate) skew: f64,
    pub(crate) seed: u64,
    pub(crate) pipeline: usize,
}

impl Setup {
    pub(crate) fn new(args: &Args) -> Result<Self> {
        let divisor: u32 = if args.quick { 5 } else { 1 };
        Ok(Self {
            rumour: args.rumour.canonicalize().with_context(|| args.rumour.display().to_string())?,
            valkey: ["valkey-server", "redis-server"]
                .into_iter()
                .find(|name| support::version(name).is_some()),
            memory_bytes: 20_000_000 / u64::from(divisor),
            keys: 2_000_000 / u64::from(divisor),
            tagged_keys: args.tagged_keys / u64::from(divisor),
            warm_up: 600_000 / divisor as usize,
            counted: 300_000 / divisor as usize,
            window: Duration::from_secs(if args.quick { 2 } else { 6 }),
            skew: args.skew,
            seed: args.seed,
            pipeline: args.pipeline,
        })
    }

    /// Returns roughly how many entries fit into a node.
    pub(crate) fn capacity(&self) -> u64 {
        self.memory_bytes / ENTRY_BYTES
    }

    /// Returns the keys of the warm-up and of the `requests` requests that follow it.
    pub(crate) fn trace(&self, pattern: Pattern, requests: usize) -> Result<(Vec<u64>, Vec<u64>)> {
        let mut trace = pattern.trace(self.keys, self.skew, self.seed)?;
        Ok((trace.by_ref().take(self.warm_up).collect(), trace.take(requests).collect()))
    }

    /// Starts a cluster with one node for each memory limit.
    pub(crate) fn cluster(&self, limits: [Option<u64>; NODES], args: &[&str]) -> Result<Cluster> {
        let mut cluster = Cluster::start_binary(&self.rumour, 0, &[])?;
        for limit in limits {
            let limit = limit.map(|bytes| format!("--max-memory={bytes}"));
            cluster.join(&[args, limit.as_deref().as_slice()].concat())?;
        }
        cluster.wait_settled(NODES, SETTLE_LIMIT)?;
        Ok(cluster)
    }

    pub(crate) fn start_rumour(&self, args: &[&str]) -> Result<Servers> {
        self.cluster([Some(self.memory_bytes); NODES], args).map(Servers::Rumour)
    }

    /// Runs `measure` on a new primary with two replicas, unless no such server is installed.
    pub(crate) fn on_valkey<T>(&self, measure: impl FnOnce(Servers) -> Result<T>) -> Result<Option<T>> {
        let Some(program) = self.valkey else { return Ok(None) };
        let memory = self.memory_bytes.to_string();
        let limits =
            ["--maxmemory", &memory, "--maxmemory-policy", "allkeys-lfu", "--repl-backlog-size", "1mb"];
        let args = [&limits[..], &replicas::ARGS].concat();
        let mut servers = vec![Server::like_redis(program, &args)?];
        let port = servers[0].addr.port().to_string();
        let args = [&args[..], &["--replicaof", "127.0.0.1", &port]].concat();
        for _ in 1..NODES {
            servers.push(Server::like_redis(program, &args)?);
        }
        let servers = Servers::Valkey(servers);
        servers.settle()?;
        measure(servers).map(Some)
    }

    /// Runs `measure` on each system in turn.
    pub(crate) fn on_both<T>(&self, measure: impl Fn(Servers) -> Result<T>) -> Result<Pair<T>> {
        let rumour = measure(self.start_rumour(&[])?)?;
        Ok(Pair { rumour, valkey: self.on_valkey(measure)? })
    }
}

/// Running servers, which are killed when this is dropped.
pub(crate) enum Servers {
    Rumour(Cluster),
    /// The first server is the primary.
    Valkey(Vec<Server>),
}

impl Servers {
    /// Returns the addresses that clients use. For Valkey that is only the primary, because reads at a
    /// replica would not affect the primary's eviction.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        match self {
            Self::Rumour(cluster) => cluster.members.iter().map(|member| member.redis).collect(),
            Self::Valkey(servers) => vec![servers[0].addr],
        }
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        match self {
            Self::Rumour(cluster) => cluster.members.iter().map(Member::id).collect(),
            Self::Valkey(servers) => servers.iter().map(Server::id).collect(),
        }
    }

    /// Waits until no write is queued for another server.
    pub(crate) fn settle(&self) -> Result<()> {
        match self {
            Self::Rumour(cluster) => {
                cluster.wait_until(SETTLE_LIMIT, |status| status["replication"]["queued"] == 0).map(drop)
            }
            Self::Valkey(servers) => replicas::wait(servers[0].addr, servers.len() - 1, SETTLE_LIMIT),
        }
    }

    /// Sends SIGKILL to the last server, which for Valkey is a replica.
    pub(crate) fn kill_last(&mut self) {
        match self {
            Self::Rumour(cluster) => cluster.members.pop().into_iter().for_each(Member::kill),
            Self::Valkey(servers) => drop(servers.pop()),
        }
    }

    /// Returns the total CPU time of all servers so far.
    pub(crate) fn processor_time(&self) -> Result<Duration> {
        self.process_ids().into_iter().map(process::processor_time).sum()
    }

    /// Returns the average number of cores that all servers together use while `work` runs.
    pub(crate) fn cores_during(&self, work: impl FnOnce() -> Result<()>) -> Result<f64> {
        let (before, started) = (self.processor_time()?, Instant::now());
        work()?;
        Ok(self.processor_time()?.saturating_sub(before).div_duration_f64(started.elapsed()))
    }

    /// Waits until background work has ended, or for at most `limit` because the work may never end.
    pub(crate) fn wait_quiet(&self, limit: Duration) -> Result<()> {
        let started = Instant::now();
        while self.cores_during(|| interrupt::sleep(Duration::from_secs(1)))? > 0.05
            && started.elapsed() < limit
        {}
        Ok(())
    }
}
