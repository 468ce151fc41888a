//! The scale of a run, and the two systems that it compares.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use super::Args;
use crate::support::cluster::Cluster;
use crate::support::peers::{Fleet, Peer, Size};
use crate::support::report::Pair;
use crate::support::trace::Pattern;

pub(crate) const NODES: usize = 3;
/// The approximate memory of one entry, for sizing floods.
const ENTRY_BYTES: u64 = 165;

pub(crate) struct Setup {
    pub(crate) rumour: PathBuf,
    /// The server to compare with and its title, if one is installed.
    pub(crate) valkey: Option<(Peer, String)>,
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
    pub(crate) fn new(args: &Args) -> Self {
        let divisor: u32 = if args.quick { 5 } else { 1 };
        Self {
            rumour: args.rumour.path.clone(),
            valkey: Peer::installed_valkey(),
            memory_bytes: 20_000_000 / u64::from(divisor),
            keys: 2_000_000 / u64::from(divisor),
            tagged_keys: args.tagged_keys / u64::from(divisor),
            warm_up: 600_000 / divisor as usize,
            counted: 300_000 / divisor as usize,
            window: Duration::from_secs(if args.quick { 2 } else { 6 }),
            skew: args.skew,
            seed: args.seed,
            pipeline: args.pipeline,
        }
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
        let mut cluster = Cluster::new(&self.rumour);
        for limit in limits {
            let limit = limit.map(|bytes| format!("--max-memory={bytes}"));
            cluster.join(&[args, limit.as_deref().as_slice()].concat());
        }
        cluster.wait_settled()?;
        Ok(cluster)
    }

    pub(crate) fn start_rumour(&self, args: &[&str]) -> Result<Fleet> {
        self.cluster([Some(self.memory_bytes); NODES], args).map(Fleet::Rumour)
    }

    /// Runs `measure` on a new primary with two replicas, unless no such server is installed.
    pub(crate) fn on_valkey<T>(&self, measure: impl FnOnce(Fleet) -> Result<T>) -> Result<Option<T>> {
        let size = Size { nodes: NODES, replicas: NODES, bytes: 0, limit_bytes: Some(self.memory_bytes) };
        self.valkey.as_ref().map(|(peer, _)| measure(Fleet::start(*peer, size)?)).transpose()
    }

    /// Runs `measure` on each system in turn.
    pub(crate) fn on_both<T>(&self, measure: impl Fn(Fleet) -> Result<T>) -> Result<Pair<T>> {
        let rumour = measure(self.start_rumour(&[])?)?;
        Ok(Pair { rumour, valkey: self.on_valkey(measure)? })
    }
}
