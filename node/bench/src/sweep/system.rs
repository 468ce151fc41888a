//! The running servers of one side of the sweep, and the measurement of one recipe on them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::Args;
use super::recipes::{Dataset, PIPELINE_MAX, Recipe, Round, TAG, is_repeated, steps};
use crate::shared::process::TempDir;
use crate::shared::resp::encode;
use crate::support::cpu::CpuReading;
use crate::support::layout::Layout;
use crate::support::peers::{Fleet, Peer};
use crate::support::{Client, Reply, interrupt, process, quantile};

/// A round that takes this much CPU time for each server is long enough for its round trips not to matter.
const ROUND_CPU_US: f64 = 5_000.0;
/// Slow commands get fewer rounds: a measurement has this much time for each round that was asked for.
const ROUND_TIME: Duration = Duration::from_millis(25);
const WAIT: [&str; 3] = ["WAIT", "2", "30000"];

/// The cost of one request.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) cpu_us: f64,
    pub(super) peer_bytes: f64,
    pub(super) reply_bytes: f64,
    /// The number of requests that have shared the fixed costs of a round.
    pub(super) requests: u64,
    /// Whether all replies were null, zero or empty.
    pub(super) is_blank: bool,
}

pub(super) struct System {
    pub(super) peer: Peer,
    pub(super) client: Client,
    addr: SocketAddr,
    fleet: Fleet,
    has_replicas: bool,
    rounds: u32,
    /// The number of elements of the current dataset.
    size: u64,
    next_unique: u64,
}

impl System {
    pub(super) fn start(peer: Peer, layout: Layout, config: &str, args: &Args) -> Result<Self> {
        let dir = TempDir::new();
        let config_file = dir.path().join("rumour.toml");
        std::fs::write(&config_file, config.replace("; ", "\n"))?;
        let mut fleet =
            layout.start(peer, &args.rumour.path, &["--config", &config_file.to_string_lossy()], 0)?;
        if layout == Layout::Three {
            fleet.put_primary_first()?;
        }
        let addr =
            if peer.is_rumour() && layout == Layout::Five { non_owner(&fleet)? } else { fleet.addrs()[0] };
        let client = Client::try_connect(addr)?;
        let has_replicas = layout.nodes() > 1;
        Ok(Self {
            peer,
            client,
            addr,
            fleet,
            has_replicas,
            rounds: args.rounds,
            size: 0,
            next_unique: 100_000_000,
        })
    }

    /// Replaces all keys with the dataset.
    pub(super) fn fill(&mut self, dataset: &Dataset, size: u64) -> Result<()> {
        // A failed recipe may have left replies unread.
        self.client = Client::try_connect(self.addr)?;
        self.size = size;
        self.client.ask("FLUSHALL SYNC")?;
        self.write_keys(dataset)
    }

    fn write_keys(&mut self, dataset: &Dataset) -> Result<()> {
        let round = self.next_round(self.size);
        self.run_unmeasured(dataset.fill, &round).map(drop)
    }

    /// Returns the median cost. Fails if the recipe has changed the size of the dataset.
    pub(super) fn measure(&mut self, dataset: &Dataset, recipe: &Recipe, is_write: bool) -> Result<Cost> {
        // WAIT covers all earlier writes of its connection, so it would charge this recipe for those of others.
        self.client = Client::try_connect(self.addr)?;
        let size_command = dataset.size.replace('@', TAG);
        let size_before = self.client.ask(&size_command)?;

        let requests_max = if recipe.is_unpiped { 1 } else { PIPELINE_MAX };
        let round_cpu_us = ROUND_CPU_US * self.fleet.process_ids().len() as f64;
        let mut requests = 1;
        let mut costs = Vec::new();
        let mut started = Instant::now();
        while costs.len() < 2
            || (costs.len() < self.rounds as usize && started.elapsed() < ROUND_TIME * self.rounds)
        {
            let cost = self.measure_round(recipe, requests, is_write)?;
            if recipe.refills {
                self.write_keys(dataset)?;
            }
            costs.push(cost);
            let fitting = (round_cpu_us / cost.cpu_us) as u64;
            if fitting >= requests_max.min(2 * requests) && requests < requests_max {
                requests = fitting.min(requests_max);
                costs.clear();
                started = Instant::now();
            }
        }

        let size_after = self.client.ask(&size_command)?;
        ensure!(size_after == size_before, "the size went from {size_before:?} to {size_after:?}");
        // Noise only adds, so this takes the lower of two middle values.
        let median = |figure: fn(&Cost) -> f64| quantile(costs.iter().map(figure), 0.499);
        Ok(Cost {
            cpu_us: median(|cost| cost.cpu_us),
            peer_bytes: median(|cost| cost.peer_bytes),
            reply_bytes: median(|cost| cost.reply_bytes),
            requests,
            is_blank: costs.iter().all(|cost| cost.is_blank),
        })
    }

    fn next_round(&mut self, requests: u64) -> Round {
        let first_unique = self.next_unique;
        self.next_unique += requests;
        Round { size: self.size, requests, first_unique, replies: Vec::new() }
    }

    fn measure_round(&mut self, recipe: &Recipe, requests: u64, is_write: bool) -> Result<Cost> {
        let mut round = self.next_round(requests);
        round.replies = self.run_unmeasured(recipe.before, &round)?;
        let command = recipe.valkey.filter(|_| !self.peer.is_rumour()).unwrap_or(recipe.command);
        let mut pipeline = Vec::new();
        for index in 0..requests {
            for step in steps(command) {
                pipeline.push(round.encode(step, index)?);
            }
        }

        let changes_before = self.changes()?;
        let cpu_before = CpuReading::take(&self.fleet)?;
        let traffic_before = traffic()?;
        let (replies, client_bytes) = self.exchange(pipeline, is_write)?;
        let cpu = CpuReading::take(&self.fleet)?.since(&cpu_before);
        let peer_bytes =
            if self.has_replicas { traffic()? - traffic_before - client_bytes as f64 } else { 0.0 };

        if let Some((before, after)) = changes_before.zip(self.changes()?) {
            ensure!(!is_write || recipe.varies || after >= before + requests, "a write has changed nothing");
        }
        self.run_unmeasured(recipe.after, &round)?;
        let reply_bytes = replies.iter().map(checked_bytes).sum::<Result<usize>>()?;
        Ok(Cost {
            cpu_us: cpu.as_secs_f64() * 1e6 / requests as f64,
            peer_bytes: peer_bytes.max(0.0) / requests as f64,
            reply_bytes: reply_bytes as f64 / requests as f64,
            requests,
            is_blank: replies.iter().all(is_blank),
        })
    }

    /// Returns the number of changes so far, which only Valkey counts.
    fn changes(&mut self) -> Result<Option<u64>> {
        if self.peer.is_rumour() {
            return Ok(None);
        }
        self.client.info("persistence", "rdb_changes_since_last_save").map(Some)
    }

    /// Runs commands that prepare or undo a round. Returns the strings that the last one has returned.
    fn run_unmeasured(&mut self, commands: &str, round: &Round) -> Result<Vec<Vec<u8>>> {
        const PIPELINE: u64 = 2_000;
        let is_rumour = self.peer.is_rumour();
        let mut strings = Vec::new();
        for step in steps(commands).filter(|step| is_rumour || !step.starts_with("RUMOUR.")) {
            strings.clear();
            let count = if is_repeated(step) { round.requests } else { 1 };
            for first in (0..count).step_by(PIPELINE as usize) {
                let pipeline = (first..count.min(first + PIPELINE)).map(|index| round.encode(step, index));
                let (replies, _) =
                    self.exchange(pipeline.collect::<Result<_>>()?, true).with_context(|| step.to_owned())?;
                strings.extend(replies.into_iter().filter_map(last_string));
            }
        }
        Ok(strings)
    }

    /// Sends a pipeline, and waits until the replicas have its writes. Returns the replies, and the bytes in both
    /// directions.
    fn exchange(&mut self, mut pipeline: Vec<Vec<u8>>, is_write: bool) -> Result<(Vec<Reply>, usize)> {
        interrupt::check()?;
        let waits = is_write && self.has_replicas;
        if waits {
            pipeline.push(encode(&WAIT));
        }
        let requests = pipeline.concat();
        self.client.send(&requests);
        let mut replies = Vec::from_iter(pipeline.iter().map(|_| self.client.reply()));
        let reply_bytes = replies.iter().map(checked_bytes).sum::<Result<usize>>()?;
        if waits {
            ensure!(replies.pop().and_then(|copies| copies.count()) >= Some(2), "a replica lacks the writes");
        }
        Ok((replies, requests.len() + reply_bytes))
    }
}

/// Returns the bytes sent over loopback without TCP's headers, so that the client's share is known exactly.
fn traffic() -> Result<f64> {
    Ok(process::loopback_bytes()? as f64 - process::tcp_header_bytes()? as f64)
}

/// Returns a node that does not own the keys with [`TAG`].
fn non_owner(fleet: &Fleet) -> Result<SocketAddr> {
    let addrs = fleet.addrs();
    let mut client = Client::try_connect(addrs[0])?;
    client.ask_all([format!("SET {TAG} value"), WAIT.join(" ")])?;
    // The writer may keep a copy without being an owner, but one of the others is no owner either.
    let find_empty = || -> Result<Option<SocketAddr>> {
        for addr in &addrs[1..] {
            if Client::try_connect(*addr)?.key_count()? == 0 {
                return Ok(Some(*addr));
            }
        }
        Ok(None)
    };
    // Former owners keep their slots for a while after the cluster has formed.
    interrupt::poll(Duration::from_secs(120), Duration::from_millis(100), || Ok(find_empty()?.is_some()))?;
    find_empty()?.context("every node has the key")
}

/// Returns the encoded length of a reply. Fails if it contains an error.
fn checked_bytes(reply: &Reply) -> Result<usize> {
    let header = |length: usize| length.max(1).ilog10() as usize + 4;
    Ok(match reply {
        Reply::Error(error) => bail!("-{error}"),
        Reply::Status(text) => text.len() + 3,
        Reply::Number(number) => header(number.unsigned_abs() as usize) + usize::from(*number < 0),
        Reply::Nil => 5,
        Reply::Bulk(bytes) => header(bytes.len()) + bytes.len() + 2,
        Reply::Many(items) => header(items.len()) + items.iter().map(checked_bytes).sum::<Result<usize>>()?,
    })
}

fn is_blank(reply: &Reply) -> bool {
    match reply {
        Reply::Nil | Reply::Number(..=0) => true,
        Reply::Many(items) => items.iter().all(is_blank),
        _ => false,
    }
}

fn last_string(reply: Reply) -> Option<Vec<u8>> {
    match reply {
        Reply::Bulk(bytes) => Some(bytes),
        Reply::Many(mut items) => last_string(items.pop()?),
        _ => None,
    }
}
