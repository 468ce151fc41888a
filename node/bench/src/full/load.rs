//! Cache-aside clients, and helpers for bulk reads and writes.

use std::iter::Sum;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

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
        let tallies = on_each_client(|number| {
            let mut client = Client::with_timeout(self.addrs[number % nodes])?;
            std::iter::from_fn(&next_batch).map(|ids| self.request(&mut client, ids)).sum::<Result<Tally>>()
        })?;
        Ok((0..nodes).map(|node| tallies.iter().skip(node).step_by(nodes).copied().sum()).collect())
    }

    fn request(&self, client: &mut Client, ids: &[u64]) -> Result<Tally> {
        let started = Instant::now();
        let reads = client.exchange(ids.iter().copied().map(get))?;
        let (took, hits) = (started.elapsed(), count(&reads, |reply| reply.text.is_some()));
        let missed = ids.iter().zip(&reads).filter(|(_, reply)| reply.text.is_none());
        let writes = client.exchange(missed.map(|(id, _)| set(*id)))?;
        interrupt::sleep(self.rest)?;
        Ok(Tally {
            reads: reads.len() as u64,
            hits,
            try_again: count(&reads, |reply| reply.line.starts_with("-TRYAGAIN")),
            errors: count(&reads, Reply::is_error) + count(&writes, Reply::is_error),
            slowest_miss: if writes.is_empty() { Duration::ZERO } else { took },
        })
    }
}

/// Runs `work` on one thread for each client, and passes it the client's number.
pub(crate) fn on_each_client<T: Send>(work: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().map(|thread| thread.join().ok().context("a client panicked")?).collect()
    })
}

pub(crate) fn count(replies: &[Reply], matches: impl Fn(&Reply) -> bool) -> u64 {
    replies.iter().filter(|reply| matches(reply)).count() as u64
}

/// Fails if any reply is an error.
pub(crate) fn succeeded(replies: Vec<Reply>) -> Result<Vec<Reply>> {
    if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
        bail!("the server answers {}", error.line);
    }
    Ok(replies)
}

/// Sends writes no faster than `followers` other servers receive them. Returns the replies that are errors.
pub(crate) fn try_write(
    addr: SocketAddr,
    followers: usize,
    commands: impl Iterator<Item = String>,
) -> Result<Vec<Reply>> {
    let (mut client, mut commands, mut errors) =
        (Client::with_timeout(addr)?, commands.peekable(), Vec::new());
    while commands.peek().is_some() {
        let replies = client.exchange(commands.by_ref().take(WRITES_BETWEEN_WAITS))?;
        errors.extend(replies.into_iter().filter(Reply::is_error));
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
        let replies = Client::with_timeout(*addr)?.exchange(reads.iter().cloned())?;
        Ok(lowest.min(100.0 * count(&replies, |reply| reply.text.is_some()) as f64 / reads.len() as f64))
    })
}

pub(crate) fn key_count(addr: SocketAddr) -> Result<f64> {
    let replies = succeeded(Client::with_timeout(addr)?.exchange(["DBSIZE".to_owned()])?)?;
    Ok(replies[0].number().context("DBSIZE returned no number")? as f64)
}
