//! The running servers of one side of a row, and their load.

use anyhow::{Context, Result, ensure};
use rumour::placement::SLOTS;

use super::Args;
use super::generator::{Generator, Sequence};
use super::plan::{Case, Load, SCRIPT};
use crate::support::cpu::CpuReading;
use crate::support::layout::Layout;
use crate::support::peers::{Fleet, Peer};
use crate::support::{Client, interrupt};

/// The fewest requests of a round. With fewer, the clients would send only their first pipelines.
const REQUESTS_MIN: u64 = 5_000;

pub(super) struct System {
    peer: Peer,
    fleet: Fleet,
    generator: Generator,
    sequence: Sequence,
    /// The number of requests in a round.
    requests: u64,
}

impl System {
    /// Starts the servers, writes all keys, and finds the number of requests that take the time of a round.
    pub(super) fn prepare(peer: Peer, case: Case, args: &Args) -> Result<Self> {
        let Case { layout, load } = case;
        let keys = load.keys(args.keys) * if layout == Layout::Full { 2 } else { 1 };
        let fleet = layout.start(peer, &args.rumour.path, &[], keys * load.key_bytes())?;
        let is_cluster_aware = layout == Layout::Cluster;
        // A cluster-aware client adds the hash tag of a random slot to each key.
        let (tag, slots) = if is_cluster_aware { ("{tag}", SLOTS as u64) } else { ("", 1) };
        let generator = Generator {
            addrs: layout.client_addrs(&fleet),
            is_cluster_aware,
            numbers: keys.div_ceil(slots),
            value_bytes: load.value_bytes(),
        };
        let sha = if load == Load::Script { load_script(&fleet)? } else { String::new() };
        let expand = |command: &str| {
            let command = command.replace("KEY", &format!("key:{tag}__rand_int__"));
            command.replace("ONE", &format!("key{tag}")).replace(" SHA ", &format!(" {sha} "))
        };

        let filling =
            Sequence { commands: vec![expand(load.filling())], repeats: 16, requests: 1, ascends: true };
        // Random slots need several passes until nearly all keys exist.
        let passes = if is_cluster_aware { 4 } else { generator.addrs.len() as u64 };
        generator.run(&filling, (keys * passes).max(REQUESTS_MIN))?;
        fleet.settle()?;
        if peer.is_rumour() && layout.awaited_copies() == 2 {
            // valkey-benchmark cannot set the level of its connections.
            for addr in fleet.addrs() {
                let rules = ["RUMOUR.NAMESPACE", "SET", "default", "", "read", "quorum", "write", "quorum"];
                Client::try_connect(addr)?.try_call(&rules)?.checked()?;
            }
        }

        let sequence = sequence(peer, case, load.commands().iter().copied().map(expand).collect());
        let mut system = Self { peer, fleet, generator, sequence, requests: REQUESTS_MIN };
        for share in [0.5, 1.0] {
            let [_, rate] = system.round()?;
            system.requests = ((rate * args.seconds * share) as u64).max(REQUESTS_MIN);
        }
        Ok(system)
    }

    /// Applies the load once. Returns the CPU time of all servers per request in µs, and the requests per second.
    pub(super) fn round(&self) -> Result<[f64; 2]> {
        interrupt::check()?;
        let errors = self.error_replies()?;
        let before = CpuReading::take(&self.fleet)?;
        let seconds = self.generator.run(&self.sequence, self.requests).with_context(|| self.peer.name())?;
        // The remaining replication work counts towards the CPU time of the load.
        self.fleet.settle()?;
        let spent = CpuReading::take(&self.fleet)?.since(&before);
        // In cluster mode, valkey-benchmark continues after some errors.
        ensure!(self.error_replies()? == errors, "{} has answered with errors", self.peer.name());
        let requests = self.requests as f64;
        Ok([spent.as_secs_f64() * 1e6 / requests, requests / seconds])
    }

    fn error_replies(&self) -> Result<u64> {
        let count = |addr| Client::try_connect(addr)?.info("stats", "total_error_replies");
        self.fleet.addrs().into_iter().map(count).sum()
    }
}

/// Loads the script wherever clients may call it, and returns its SHA-1.
fn load_script(fleet: &Fleet) -> Result<String> {
    let mut sha = Vec::new();
    for addr in fleet.addrs() {
        sha = Client::try_connect(addr)?.try_call(&["SCRIPT", "LOAD", SCRIPT])?.checked()?.bytes();
    }
    Ok(String::from_utf8(sha)?)
}

/// Fills a pipeline with the commands. For Valkey it ends with `WAIT` if the layout requires that.
fn sequence(peer: Peer, Case { layout, load }: Case, commands: Vec<String>) -> Sequence {
    let repeats = layout.pipeline().div_ceil(commands.len());
    let Some(wait) = peer.end(layout.awaited_copies()).filter(|_| load != Load::Get) else {
        return Sequence { requests: commands.len(), commands, repeats, ascends: false };
    };
    let requests = repeats * commands.len();
    let commands = commands.into_iter().cycle().take(requests).chain([wait.trim_end().to_owned()]).collect();
    Sequence { commands, repeats: 1, requests, ascends: false }
}
