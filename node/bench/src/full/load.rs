//! Cache-aside clients, and helpers for bulk reads and writes.

use std::iter::Sum;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::support::threads::in_threads;
use crate::support::{Client, Reply, interrupt};

/// Number of clients. Divisible by two and three, so that every node gets the same number.
pub(crate) const CLIENTS: usize = 6;
pub(crate) const VALUE: &str =
    "0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789";
/// Bulk writes wait for the other servers after this many keys, so that no replication queue overflows.
const WRITES_BETWEEN_WAITS: usize = 5_000;

/// Returns a 16-byte key name.
pub(crate) fn key(id: u64) -> String {
    format!("key:{id:012}")
}

pub(crate) fn get(id: u64) -> String {
    format!("GET {}", key(id))
}

pub(crate) fn set(id: u64) -> String {
    format!("SET {} {VALUE}", key(id))
}

/// The results that clients observed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) reads: u64,
    pub(crate) hits: u64,
    /// Reads that failed with `-TRYAGAIN`.
    pub(crate) try_again: u64,
    /// All reads and writes that failed.
    pub(crate) errors: u64,
    /// Duration of the slowest read pipeline that contained a miss.
    pub(crate) slowest_miss: Duration,
}

impl Tally {
    pub(crate) fn hit_ratio(&self) -> f64 {
        self.hits as f64 / self.reads as f64
    }
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), |sum, one| Self {
            reads: sum.reads + one.reads,
            hits: sum.hits + one.hits,
            try_again: sum.try_again + one.try_again,
            errors: sum.errors + one.errors,
            slowest_miss: sum.slowest_miss.max(one.slowest_miss),
        })
    }
}

/// Clients that read the keys of a trace and write those that they miss.
pub(crate) struct Replay<'a> {
    /// The clients are spread evenly over these nodes.
    pub(crate) addrs: &'a [SocketAddr],
    pub(crate) pipeline: usize,
    /// Repeats the trace for this long. Without it, the trace is replayed once.
    pub(crate) duration: Option<Duration>,
    /// How long a client sleeps between pipelines.
    pub(crate) rest: Duration,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(addrs: &'a [SocketAddr], pipeline: usize) -> Self {
        Self { addrs, pipeline, duration: None, rest: Duration::ZERO }
    }

    pub(crate) fn run(&self, trace: &[u64]) -> Result<Tally> {
        Ok(self.run_by_node(trace)?.into_iter().sum())
    }

    /// Returns one tally for each address.
    pub(crate) fn run_by_node(&self, trace: &[u64]) -> Result<Vec<Tally>> {
        let batches: Vec<&[u64]> = trace.chunks(self.pipeline).collect();
        // One shared position keeps the order of the trace even if a node is slow.
        let (position, started, nodes) = (AtomicUsize::new(0), Instant::now(), self.addrs.len());
        let next_batch = || {
            let at = position.fetch_add(1, Relaxed);
            match self.duration {
                Some(duration) => (started.elapsed() < duration).then(|| batches[at % batches.len()]),
                None => batches.get(at).copied(),
            }
        };
        let tallies = in_threads(0..CLIENTS, |number| {
            let mut client = Client::try_connect(self.addrs[number % nodes])?;
            std::iter::from_fn(&next_batch).map(|ids| self.request(&mut client, ids)).sum::<Result<Tally>>()
        })?;
        Ok((0..nodes).map(|node| tallies.iter().skip(node).step_by(nodes).copied().sum()).collect())
    }

    fn request(&self, client: &mut Client, ids: &[u64]) -> Result<Tally> {
        let started = Instant::now();
        let reads = client.exchange(ids.iter().copied().map(get))?;
        let (took, hits) = (started.elapsed(), count(&reads, Reply::is_hit));
        let missed = ids.iter().zip(&reads).filter(|(_, reply)| !reply.is_hit());
        let writes = client.exchange(missed.map(|(id, _)| set(*id)))?;
        interrupt::sleep(self.rest)?;
        Ok(Tally {
            reads: reads.len() as u64,
            hits,
            try_again: count(&reads, |reply| reply.is_error("TRYAGAIN")),
            errors: count(&reads, Reply::has_failed) + count(&writes, Reply::has_failed),
            slowest_miss: if writes.is_empty() { Duration::ZERO } else { took },
        })
    }
}

pub(crate) fn count(replies: &[Reply], matches: impl Fn(&Reply) -> bool) -> u64 {
    replies.iter().filter(|reply| matches(reply)).count() as u64
}

/// Fails if any reply is an error.
pub(crate) fn succeeded(replies: Vec<Reply>) -> Result<Vec<Reply>> {
    replies.into_iter().map(Reply::checked).collect()
}

/// Sends writes no faster than `followers` other servers receive them. Returns the replies that are errors.
pub(crate) fn try_write(
    addr: SocketAddr,
    followers: usize,
    commands: impl Iterator<Item = String>,
) -> Result<Vec<Reply>> {
    let (mut client, mut commands, mut errors) =
        (Client::try_connect(addr)?, commands.peekable(), Vec::new());
    while commands.peek().is_some() {
        let replies = client.exchange(commands.by_ref().take(WRITES_BETWEEN_WAITS))?;
        errors.extend(replies.into_iter().filter(Reply::has_failed));
        client.exchange([format!("WAIT {followers} 1000")])?;
    }
    Ok(errors)
}

/// Writes these keys like [`try_write`], but fails if any write fails.
pub(crate) fn write(addr: SocketAddr, followers: usize, ids: Range<u64>) -> Result<()> {
    succeeded(try_write(addr, followers, ids.map(set))?).map(drop)
}

/// Returns the percentage of these keys that can be read, on the node where it is lowest.
pub(crate) fn percent_held(addrs: &[SocketAddr], ids: impl Iterator<Item = u64>) -> Result<f64> {
    let reads: Vec<String> = ids.map(get).collect();
    addrs.iter().try_fold(100.0, |lowest: f64, addr| {
        let replies = Client::try_connect(*addr)?.exchange(reads.iter().cloned())?;
        Ok(lowest.min(100.0 * count(&replies, Reply::is_hit) as f64 / reads.len() as f64))
    })
}

pub(crate) fn key_count(addr: SocketAddr) -> Result<f64> {
    Ok(Client::try_connect(addr)?.key_count()? as f64)
}
