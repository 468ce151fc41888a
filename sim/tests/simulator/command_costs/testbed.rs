//! Loads keys of two sizes at an owner, and measures the traffic of samples at a non-owner.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::LocalServer;
use rumour_sim::cluster::Cluster;
use tokio::time::sleep;

use super::client::Client;
use super::commands::EXPECTED_ERROR;
use super::notation::{Filling, Notation, key_names};
use super::sample::{Form, Growth, Sample, Variant};

const NON_OWNER: usize = 0;
/// The allowance for longer numbers, hedged reads and ordinary background traffic.
const SLACK_BYTES: u64 = 4_000;
/// The most that periodic tasks add when they coincide. A measurement that exceeds its bound by less is repeated.
const BURST_BYTES: u64 = 40_000;
const ATTEMPTS: usize = 4;
/// A hedged read receives its reply twice, and packets have headers.
const REPLY_FACTOR: u64 = 3;
const REGISTERS_BYTES: u64 = 12 * 1024;
/// The network is quiet if it carries less than [`SLACK_BYTES`] in this time, which is three round trips.
const QUIET_TIME: Duration = Duration::from_millis(12);
const POLLS_LIMIT: usize = 500;
/// The number of elements that one command loads.
const CHUNK: usize = 2_500;

/// The numbers of elements to compare.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) small: usize,
    pub(super) large: usize,
}

pub(super) struct Testbed {
    cluster: Cluster,
    sizes: Sizes,
    /// A hash tag that [`NON_OWNER`] does not own.
    tag: String,
    servers: Vec<LocalServer>,
    owner: Client,
    notation: Notation,
    loaded: BTreeSet<String>,
    notifies: bool,
    runs: usize,
}

struct Cost {
    total_bytes: u64,
    /// The part that was sent to the non-owner.
    received_bytes: u64,
    reply_bytes: u64,
}

impl Cost {
    /// Returns the bytes that must not depend on the size of the keys.
    fn bounded_bytes(&self, growth: Growth) -> u64 {
        match growth {
            Growth::Nothing => self.total_bytes,
            Growth::Change => self.received_bytes,
            Growth::Registers => self.received_bytes.saturating_sub(REGISTERS_BYTES),
            Growth::Reply => self.received_bytes.saturating_sub(REPLY_FACTOR * self.reply_bytes),
        }
    }
}

impl Testbed {
    pub(super) async fn new(cluster: Cluster, sizes: Sizes) -> Self {
        // All nodes become members and catch up.
        sleep(Duration::from_secs(20)).await;
        let engines = Vec::from_iter((0..cluster.len()).map(|node| cluster.engine(node).unwrap()));
        let mut tags = (0..100).map(|tag| format!("{{{tag}}}"));
        let tag = tags.find(|tag| !engines[NON_OWNER].holds(tag.as_bytes())).unwrap();
        let owner = engines.iter().position(|engine| engine.holds(tag.as_bytes())).unwrap();
        let servers = Vec::from_iter(engines.into_iter().map(LocalServer::new));

        let mut subscriber = servers[NON_OWNER].connect();
        subscriber.exchange(b"PSUBSCRIBE __keyevent*\r\n").await;
        tokio::spawn(async move { while subscriber.pushes().await.is_some() {} });

        let mut owner = Client::connect(&servers[owner]);
        let notation = Notation::new(&mut owner).await;
        // The first routed command makes the nodes choose their primaries, whatever its keys are.
        Client::connect(&servers[NON_OWNER]).require(&format!("LPOP {tag}absent")).await;
        sleep(Duration::from_secs(5)).await;
        let loaded = BTreeSet::new();
        Self { cluster, sizes, tag, servers, owner, notation, loaded, notifies: false, runs: 0 }
    }

    /// Fails if the sample gets an error, or costs more with large keys than with small ones.
    pub(super) async fn check(&mut self, sample: Sample, variant: Variant) -> Result<(), String> {
        self.set_notifications(variant.notifies).await;
        let mut large = self.measure(sample, variant, self.sizes.large).await?;
        if large.bounded_bytes(sample.growth) <= SLACK_BYTES {
            // No cost of the small keys could fail the comparison.
            return Ok(());
        }

        let small = self.measure(sample, variant, self.sizes.small).await?;
        let bound = small.bounded_bytes(sample.growth) + SLACK_BYTES;
        let excess = |cost: &Cost| cost.bounded_bytes(sample.growth).saturating_sub(bound);
        for _ in 1..ATTEMPTS {
            if (1..BURST_BYTES).contains(&excess(&large)) {
                large = self.measure(sample, variant, self.sizes.large).await?;
            }
        }
        if excess(&large) == 0 {
            return Ok(());
        }
        Err(format!(
            "{} -> {} bytes on all links, {} -> {} to the non-owner, {} -> {} in the reply",
            small.total_bytes,
            large.total_bytes,
            small.received_bytes,
            large.received_bytes,
            small.reply_bytes,
            large.reply_bytes,
        ))
    }

    async fn set_notifications(&mut self, notifies: bool) {
        if self.notifies == notifies {
            return;
        }
        self.notifies = notifies;
        let events = if notifies { "KEA" } else { "" };
        for server in &self.servers {
            Client::connect(server).call(&["CONFIG", "SET", "notify-keyspace-events", events]).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
    }

    async fn measure(&mut self, sample: Sample, variant: Variant, size: usize) -> Result<Cost, String> {
        self.runs += 1;
        self.prepare(sample, size).await.map_err(|error| format!("the setup failed: {error}"))?;
        let total_before = self.total_bytes();
        let received_before = self.bytes_to(NON_OWNER);
        let reply_bytes = self.execute(sample, variant, size).await;
        self.await_quiet().await;
        Ok(Cost {
            total_bytes: self.total_bytes() - total_before,
            received_bytes: self.bytes_to(NON_OWNER) - received_before,
            reply_bytes: reply_bytes.map_err(|error| format!("with {size} elements: {error}"))? as u64,
        })
    }

    async fn prepare(&mut self, sample: Sample, size: usize) -> Result<(), String> {
        let replies_before = self.owner.reply_bytes;
        for name in key_names(sample.text) {
            self.await_no_copy(&self.expand(name, size)).await?;
            if name == "@victim" {
                self.load("@string", size).await?;
                self.owner.call(&self.words("COPY @string @victim REPLACE", size)).await?;
            } else {
                self.load(name, size).await?;
            }
        }
        for command in sample.setup().into_iter().flat_map(|setup| setup.split("; ")) {
            self.owner.call(&self.words(command, size)).await?;
        }
        if self.owner.reply_bytes != replies_before {
            self.await_quiet().await;
        }
        Ok(())
    }

    /// Fills a key at its first use, if it is one of those that have the size under test.
    async fn load(&mut self, name: &str, size: usize) -> Result<(), String> {
        let Some(filling) = Filling::of(name) else { return Ok(()) };
        if !self.loaded.insert(self.expand(name, size)) {
            return Ok(());
        }
        for start in (0..size).step_by(CHUNK) {
            self.owner.call(&self.words(&filling.command(start..size.min(start + CHUNK)), size)).await?;
            self.await_quiet().await;
        }
        for command in filling.final_commands() {
            self.owner.call(&self.words(command, size)).await?;
        }
        Ok(())
    }

    /// Runs a sample at the non-owner, and returns the size of its reply.
    async fn execute(&self, sample: Sample, variant: Variant, size: usize) -> Result<usize, String> {
        let level = variant.level;
        if let Some(call) = sample.call {
            let cache = self.cluster.cache(NON_OWNER).unwrap().with(level);
            let cache = if variant.form == Form::RoutedHandle { cache.routed() } else { cache };
            let result =
                (call.run)(cache, self.expand(sample.request(), size), self.expand("new#", size)).await;
            return result.map(|printed| printed.len()).map_err(|error| error.to_string());
        }

        let mut client = Client::connect(&self.servers[NON_OWNER]);
        client.require(&format!("RUMOUR.CONSISTENCY READ {level:?} WRITE {level:?}")).await;
        if let Some(tracking) = variant.tracking {
            client.require("HELLO 3").await;
            client.require(&format!("CLIENT TRACKING {tracking}")).await;
        }
        client.reply_bytes = 0;
        for command in self.notation.in_form(sample, variant.form).split("; ") {
            if let Err(error) = client.call(&self.words(command, size)).await
                && !error.contains(EXPECTED_ERROR)
            {
                return Err(error);
            }
        }
        Ok(client.reply_bytes)
    }

    fn expand(&self, text: &str, size: usize) -> String {
        text.replace('@', &format!("{}{size:05}:", self.tag)).replace('#', &self.runs.to_string())
    }

    fn words(&self, command: &str, size: usize) -> Vec<Bytes> {
        self.notation.words(&self.expand(command, size))
    }

    /// Waits until the non-owner has dropped its copy from an earlier run, which would hide a fetch.
    async fn await_no_copy(&self, key: &str) -> Result<(), String> {
        let engine = self.cluster.engine(NON_OWNER).unwrap();
        for _ in 0..POLLS_LIMIT {
            if engine.key_use(key.as_bytes()).is_none() {
                return Ok(());
            }
            sleep(QUIET_TIME).await;
        }
        Err(format!("the non-owner keeps a copy of {key}"))
    }

    /// Waits until replication has ended.
    async fn await_quiet(&self) {
        for _ in 0..POLLS_LIMIT {
            let before = self.total_bytes();
            sleep(QUIET_TIME).await;
            if self.total_bytes() - before < SLACK_BYTES {
                return;
            }
        }
    }

    fn total_bytes(&self) -> u64 {
        (0..self.cluster.len()).map(|node| self.bytes_to(node)).sum()
    }

    fn bytes_to(&self, node: usize) -> u64 {
        let cluster = &self.cluster;
        let network = cluster.world().network();
        (0..cluster.len()).map(|from| network.link_bytes(cluster.address(from), cluster.address(node))).sum()
    }
}
