//! The servers under test: how each starts, alone or with replicas, and how its writes wait for replicas.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, SETTLE_LIMIT};
use super::protocol::Protocol;
use super::shards::Shards;
use super::{Client, Reply, Server, cores, interrupt, process};
use crate::shared::node::Spec;
use crate::shared::process::{TempDir, free_ports, resident_bytes};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Peer {
    /// Another build of rumour. `--baseline` selects it, and `--servers` does not.
    #[value(skip)]
    Baseline,
    ValkeyServer,
    RedisServer,
    KeydbServer,
    Memcached,
    Rumour,
}

impl Peer {
    /// Returns Valkey, or else Redis, if one is installed, and its name with its version.
    pub(crate) fn installed_valkey() -> Option<(Self, String)> {
        let titled = |peer: Self| Some((peer, format!("{} {}", peer.name(), peer.version()?)));
        titled(Self::ValkeyServer).or_else(|| titled(Self::RedisServer))
    }

    pub(crate) fn is_rumour(self) -> bool {
        matches!(self, Self::Rumour | Self::Baseline)
    }

    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::RedisServer => "redis-server",
            Self::ValkeyServer => "valkey-server",
            Self::KeydbServer => "keydb-server",
            Self::Memcached => "memcached",
            Self::Rumour | Self::Baseline => "rumour",
        }
    }

    /// Returns installation instructions.
    pub(crate) fn source(self) -> &'static str {
        match self {
            Self::RedisServer => "apt install redis-server, or brew install redis",
            Self::ValkeyServer => "apt install valkey-server, or brew install valkey",
            Self::KeydbServer => "https://docs.keydb.dev/docs/download",
            Self::Memcached => "apt install memcached, or brew install memcached",
            Self::Rumour | Self::Baseline => "cargo build --release",
        }
    }

    /// Returns the installed version.
    pub(crate) fn version(self) -> Option<String> {
        process::version(self.program())
    }

    /// Returns the memory that an empty server counts towards its limit, including the replication backlog.
    pub(crate) fn empty_bytes(self) -> u64 {
        if self.is_rumour() { 0 } else { 3_000_000 }
    }

    pub(crate) fn protocol(self) -> Protocol {
        if self == Self::Memcached { Protocol::Memcached } else { Protocol::Redis }
    }

    /// Returns the supported numbers of copies that a write can wait for. Empty if the server cannot keep
    /// `replicas` copies.
    pub(crate) fn copies(self, replicas: usize) -> Vec<usize> {
        match self {
            _ if replicas == 1 => vec![1],
            Self::Rumour | Self::Baseline | Self::RedisServer | Self::ValkeyServer => {
                vec![1, replicas / 2 + 1]
            }
            Self::KeydbServer => vec![1],
            Self::Memcached => Vec::new(),
        }
    }

    /// Returns the command that a connection sends first to make requests wait for `copies` copies.
    pub(crate) fn prelude(self, copies: usize) -> Option<&'static str> {
        (self.is_rumour() && copies > 1).then_some("RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM")
    }

    /// Returns the command that ends each pipeline to wait for `copies` copies.
    pub(crate) fn end(self, copies: usize) -> Option<String> {
        (!self.is_rumour() && copies > 1).then(|| format!("WAIT {} 0\r\n", copies - 1))
    }

    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(|| "baseline".to_owned(), |value| value.get_name().to_owned())
    }

    /// Returns the name shown in tables.
    pub(crate) fn label(self, nodes: usize, copies: usize, writes: bool) -> String {
        let name = self.name();
        match (self, copies) {
            _ if nodes == 1 => name,
            (Self::Rumour | Self::Baseline, 1) => format!("{name}, One"),
            (Self::Rumour | Self::Baseline, _) => format!("{name}, Quorum"),
            _ if copies == 1 || !writes => name,
            _ => format!("{name}, WAIT {}", copies - 1),
        }
    }
}

/// The size of a [`Fleet`].
#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// Number of rumour's nodes. Other servers run one process for each copy.
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    /// An upper bound on the memory of one copy of all keys.
    pub(crate) bytes: u64,
    /// The memory limit for one copy of all keys.
    pub(crate) limit_bytes: Option<u64>,
}

/// Servers that replicate the same keys. They are killed when this is dropped.
pub(crate) enum Fleet {
    Rumour(Cluster),
    /// The first server is the primary.
    Other(Vec<Server>),
    Sharded(Shards),
}

impl Fleet {
    /// Starts a cluster of `binary`, whose path must be absolute.
    pub(crate) fn start_rumour(binary: &Path, size: Size, args: &[&str]) -> Result<Self> {
        let Size { nodes, replicas, .. } = size;
        let limit = size.limit_bytes.map(|bytes| (bytes * replicas as u64 / nodes as u64).to_string());
        // The preset refuses a number, even that of all nodes.
        let replicas = if args.contains(&"--preset") { "all".to_owned() } else { replicas.to_string() };
        let mut args = [&["--replicas", &replicas], args].concat();
        args.extend(limit.iter().flat_map(|limit| ["--max-memory", limit]));
        Cluster::start_binary(binary, nodes, &args).map(Self::Rumour)
    }

    /// Starts a server other than rumour, with its replicas.
    pub(crate) fn start(peer: Peer, size: Size) -> Result<Self> {
        let mut servers = Vec::new();
        for _ in 0..size.replicas {
            servers.push(start(peer, size, servers.first(), ""));
        }
        // KeyDB nodes all replicate from each other.
        for server in servers.iter().filter(|_| peer == Peer::KeydbServer) {
            for other in servers.iter().filter(|other| other.addr != server.addr) {
                Client::try_connect(server.addr)?
                    .ask(&format!("REPLICAOF 127.0.0.1 {}", other.addr.port()))?;
            }
        }
        let fleet = Self::Other(servers);
        fleet.drain()?;
        Ok(fleet)
    }

    /// Starts Valkey or Redis in cluster mode, with a primary and its replicas for each of `size.nodes`.
    pub(crate) fn start_sharded(peer: Peer, size: Size) -> Result<Self> {
        let server = |_| {
            let options = format!(" --cluster-enabled yes --cluster-port {}", free_ports(1));
            start(peer, size, None, &options)
        };
        let shard = |_| (0..size.replicas).map(server).collect();
        Shards::form((0..size.nodes).map(shard).collect()).map(Self::Sharded)
    }

    /// Returns the addresses that clients use. Other servers than rumour have only those of primaries, because
    /// reads at a replica would not affect the primary's eviction.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        match self {
            Self::Rumour(cluster) => cluster.addrs(),
            Self::Other(servers) => vec![servers[0].addr],
            Self::Sharded(shards) => shards.0.iter().map(|shard| shard[0].addr).collect(),
        }
    }

    /// Makes the primary the first of [`Self::addrs`]. Every node must own every key.
    pub(crate) fn put_primary_first(&mut self) -> Result<()> {
        let Self::Rumour(cluster) = self else { return Ok(()) };
        // Nodes choose a primary only when a command needs one.
        Client::try_connect(cluster.members[0].addr())?.ask("LPOP absent")?;
        cluster
            .members
            .sort_by_cached_key(|node| node.status()["routing"]["slots"].as_u64().unwrap_or_default() == 0);
        Ok(())
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        match self {
            Self::Rumour(cluster) => cluster.members.iter().map(|node| node.process.id()).collect(),
            Self::Other(servers) => servers.iter().map(|server| server.process.id()).collect(),
            Self::Sharded(shards) => shards.0.iter().flatten().map(|server| server.process.id()).collect(),
        }
    }

    /// Waits until no write is queued for another server.
    pub(crate) fn drain(&self) -> Result<()> {
        match self {
            Self::Rumour(cluster) => cluster.drain(),
            Self::Sharded(shards) => shards.drain(),
            Self::Other(servers) if servers.len() == 1 => Ok(()),
            Self::Other(servers) => {
                let (mut client, replicas) =
                    (Client::try_connect(servers[0].addr)?, servers.len() as u64 - 1);
                let all_follow = || {
                    // WAIT counts the replicas that have the connection's last write.
                    client.try_call(&["SET", "settled", "yes"])?;
                    Ok(client.ask(&format!("WAIT {replicas} 1000"))?.count() == Some(replicas))
                };
                interrupt::poll(SETTLE_LIMIT, Duration::from_millis(1), all_follow).map(drop)
            }
        }
    }

    /// Waits until all nodes have all writes so far.
    pub(crate) fn settle(&self) -> Result<()> {
        self.drain()?;
        if let Self::Rumour(cluster) = self { cluster.await_overflow() } else { Ok(()) }
    }

    /// Sends SIGKILL to the last server, which is not a primary.
    pub(crate) fn kill_last(&mut self) {
        match self {
            Self::Rumour(cluster) => drop(cluster.members.pop()),
            Self::Other(servers) => drop(servers.pop()),
            Self::Sharded(shards) => drop(shards.0.last_mut().and_then(Vec::pop)),
        }
    }

    /// Returns the total resident memory of all processes in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.process_ids().into_iter().map(resident_bytes).sum()
    }

    /// Returns the total CPU time of all processes.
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

fn start(peer: Peer, size: Size, primary: Option<&Server>, more_options: &str) -> Server {
    let Size { replicas, bytes, limit_bytes, .. } = size;
    if peer == Peer::Memcached {
        let (mut command, port) = (Command::new("memcached"), free_ports(1));
        // memcached refuses to run as root without `-u`, and ignores the option for other users.
        command.args(format!("-l 127.0.0.1 -U 0 -p {port} -u nobody -m {}", bytes >> 20).split(' '));
        return Server::start("memcached", command, TempDir::new(), port);
    }
    let mut options = format!("--databases 2{more_options}");
    if let Some(limit) = limit_bytes {
        options += &format!(" --maxmemory {limit} --maxmemory-policy allkeys-lfu --repl-backlog-size 1mb");
    }
    if replicas > 1 {
        // A replica syncs without delay, and stays connected when it falls behind.
        options += " --repl-diskless-sync-delay 0 --client-output-buffer-limit replica 0 0 0";
    }
    if peer == Peer::KeydbServer {
        options += &format!(" --server-threads {}", cores());
        options += if replicas > 1 { " --multi-master yes --active-replica yes" } else { "" };
    } else if let Some(primary) = primary {
        options += &format!(" --replicaof 127.0.0.1 {}", primary.addr.port());
    }
    Server::like_redis(peer.program(), &Vec::from_iter(options.split(' ')))
}

impl Server {
    /// Starts a single node of this build, without an admin port.
    pub(crate) fn rumour(args: &[&str]) -> Result<Self> {
        let dir = TempDir::new();
        let spec = Spec::keyed(&dir, "bench").replacing("--admin", "off");
        let mut command = spec.command();
        command.args(args).envs(std::env::vars_os()).env("RUMOUR_LOG", "warn");
        let server = Self::start("rumour", command, dir, spec.redis());
        let serves = || Ok(Client::try_connect(server.addr)?.try_call(&["DBSIZE"])? == Reply::Number(0));
        interrupt::poll(SETTLE_LIMIT, Duration::from_millis(50), serves)?;
        Ok(server)
    }

    /// Starts `redis-server` with one database.
    pub(crate) fn plain_redis() -> Self {
        Self::redis(&["--databases", "1"])
    }
}
