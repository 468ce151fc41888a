//! Runs a sample at one node, on keys of its own, and records the reply and what has become of the keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::LocalServer;
use rumour_sim::cluster::Cluster;
use tokio::time::sleep;

use super::outcome::Outcome;
use super::setup::{MEMORY_LIMIT, SERVER, Setup};
use crate::command_costs::client::Client;
use crate::command_costs::notation::{Filling, Notation, key_names};
use crate::command_costs::sample::{Form, Sample};

/// The samples use the elements up to this number.
const ELEMENTS: usize = 62;
/// The value of `#`. It need not change, because every run has new keys.
const NUMBER: &str = "7";
/// Enough for a write to reach every owner.
const REPLICATION_TIME: Duration = Duration::from_millis(15);
const BALLAST_BYTES: usize = 16 * 1024;

/// The state of a sample's keys before it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    Absent,
    Existing,
    /// They exist, and a worker has its near copies of them.
    RecentlyRead,
}

pub(super) struct Bench {
    cluster: Cluster,
    setup: Setup,
    servers: Vec<LocalServer>,
    notation: Notation,
    /// A hash tag that [`SERVER`] owns.
    tag: String,
    runs: usize,
}

impl Bench {
    pub(super) async fn new(cluster: Cluster, setup: Setup) -> Self {
        // All servers become members and catch up.
        sleep(Duration::from_secs(10)).await;
        let engines = Vec::from_iter((0..cluster.len()).map(|node| cluster.engine(node).unwrap()));
        let mut tags = (0..100).map(|tag| format!("{{{tag}}}"));
        let tag = tags.find(|tag| engines[SERVER].holds(tag.as_bytes())).unwrap();
        let servers = Vec::from_iter(engines.into_iter().map(LocalServer::new));

        let mut client = Client::connect(&servers[SERVER]);
        let notation = Notation::new(&mut client).await;
        if setup.evicts {
            overfill_and_empty(&mut client).await;
            assert!(cluster.engine(SERVER).unwrap().status().memory.evicted > 0);
        }
        // The first routed command makes the nodes choose their primaries.
        client.require("LPOP absent").await;
        sleep(Duration::from_secs(3)).await;
        Self { cluster, setup, servers, notation, tag, runs: 0 }
    }

    pub(super) async fn run(&mut self, node: usize, sample: Sample, form: Form, keys: Keys) -> Outcome {
        self.runs += 1;
        let mut server = Client::connect(&self.servers[SERVER]);
        let mut reader = Client::connect(&self.servers[node]);
        let mut names = BTreeSet::from_iter(key_names(sample.text).into_iter().map(|name| self.expand(name)));
        if keys != Keys::Absent {
            self.prepare(&mut server, sample).await;
        }
        if keys == Keys::RecentlyRead {
            self.read_into_near_copies(node, &names).await;
        }

        let reply = self.execute(node, sample, form).await;
        let keys_at_node = self.describe(&mut reader, &names).await;
        sleep(REPLICATION_TIME).await;
        // A call may derive further keys from its own.
        let listed = server.require(&self.expand("KEYS @*")).await.items;
        names.extend(listed.iter().map(|name| String::from_utf8_lossy(&name.text).into_owned()));
        let keys_at_server = self.describe(&mut server, &names).await;

        for name in &names {
            server.require(&format!("DEL {name}")).await;
        }
        Outcome { reply, keys_at_node, keys_at_server }
    }

    async fn prepare(&self, server: &mut Client, sample: Sample) {
        let mut commands = Vec::new();
        for name in key_names(sample.text) {
            if let Some(filling) = Filling::of(name) {
                commands.push(filling.command(0..ELEMENTS));
                commands.extend(filling.final_commands().iter().copied().map(str::to_owned));
            } else if name == "@victim" {
                commands.push("SET @victim old EX 80000".to_owned());
            }
        }
        commands.extend(sample.setup().into_iter().flat_map(|setup| setup.split("; ")).map(str::to_owned));
        for command in commands {
            // A strong key refuses to become a collection, and the sample then finds it absent.
            if let Err(error) = server.call(&self.words(&command)).await {
                assert!(self.setup.is_strong, "{command:.80}: {error}");
            }
        }
        sleep(REPLICATION_TIME).await;
    }

    async fn read_into_near_copies(&self, node: usize, names: &BTreeSet<String>) {
        let cache = self.cluster.cache(node).unwrap();
        for name in names {
            // Only a repeated read leaves a copy. It does so even if it fails because the key is a collection.
            for _ in 0..3 {
                let _ = cache.get(name).await;
            }
        }
    }

    async fn execute(&self, node: usize, sample: Sample, form: Form) -> String {
        if let Some(call) = sample.call {
            let cache = self.cluster.cache(node).unwrap();
            let cache = if form == Form::RoutedHandle { cache.routed() } else { cache };
            let result = (call.run)(cache, self.expand(sample.request()), self.expand("new#")).await;
            return self.printed(result.unwrap_or_else(|error| format!("-{error}")).as_bytes());
        }
        let mut client = Client::connect(&self.servers[node]);
        let mut replies = String::new();
        for command in self.notation.in_form(sample, form).split("; ") {
            replies += &self.printed(&client.exchange(&self.words(command)).await);
        }
        replies
    }

    /// Returns the type, the content and the expiry of each key.
    async fn describe(&self, client: &mut Client, names: &BTreeSet<String>) -> String {
        let mut description = String::new();
        for name in names {
            let kind = client.require(&format!("TYPE {name}")).await.text;
            description += &self.printed(format!("{name} {}\r\n", kind.escape_ascii()).as_bytes());
            let reads: &[&str] = match &kind[..] {
                b"none" => continue,
                b"hash" => &["HGETALL KEY", "HPTTL KEY FIELDS 2 m00050 new#"],
                b"set" => &["SMEMBERS KEY"],
                b"zset" => &["ZRANGE KEY 0 -1 WITHSCORES"],
                b"list" => &["LRANGE KEY 0 -1"],
                b"stream" => &["XRANGE KEY - +", "XINFO GROUPS KEY", "XPENDING KEY group"],
                _ => &["GET KEY"],
            };
            for read in reads.iter().chain(&["PTTL KEY"]) {
                description += &self.printed(&client.exchange(&self.words(&read.replace("KEY", name))).await);
            }
        }
        description
    }

    fn prefix(&self) -> String {
        format!("{}{:06}:", self.tag, self.runs)
    }

    fn expand(&self, text: &str) -> String {
        text.replace('@', &self.prefix()).replace('#', NUMBER)
    }

    fn words(&self, command: &str) -> Vec<Bytes> {
        self.notation.words(&self.expand(command))
    }

    /// Returns a reply as lines of text that do not depend on the run.
    fn printed(&self, reply: &[u8]) -> String {
        String::from_utf8_lossy(reply).replace(&self.prefix(), "@")
    }
}

/// Makes the servers evict, which changes how they treat every absent key. The room that is left afterwards keeps
/// them from evicting the keys of a sample.
async fn overfill_and_empty(client: &mut Client) {
    let value = "v".repeat(BALLAST_BYTES);
    let keys = 0..2 * MEMORY_LIMIT / BALLAST_BYTES;
    for key in keys.clone() {
        client.require(&format!("SET ballast:{key} {value}")).await;
        sleep(REPLICATION_TIME).await;
    }
    for key in keys {
        client.require(&format!("DEL ballast:{key}")).await;
    }
}
