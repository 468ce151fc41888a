//! The servers under test: how each starts, alone or with replicas, and how its writes wait for replicas.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::{BINARY, Cluster, Member};
use super::protocol::Protocol;
use super::{Server, cores, process, replicas};

const START_LIMIT: Duration = Duration::from_secs(60);
/// How long the other nodes may take to hold all that was written.
const SETTLE_LIMIT: Duration = Duration::from_secs(120);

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
    pub(crate) fn is_rumour(self) -> bool {
        matches!(self, Self::Rumour | Self::Baseline)
    }

    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::RedisServer => "redis-server",
            Self::ValkeyServer => "valkey-server",
            Self::KeydbServer => "keydb-server",
            Self::Memcached => "memcached",
            Self::Rumour | Self::Baseline => BINARY,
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
        super::version(self.program())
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

/// Servers that replicate the same keys. The load is sent to the first.
pub(crate) struct Fleet {
    pub(crate) addr: SocketAddr,
    processes: Vec<u32>,
    cluster: Option<Cluster>,
    /// The overflow count of rumour's replication queues at the last call to `settle`.
    overflowed: Cell<u64>,
    _servers: Vec<Server>,
}

impl Fleet {
    /// Starts a cluster of `binary`, whose path must be absolute. The first node is also the first by name.
    pub(crate) fn start_rumour(binary: &Path, size: Size, args: &[&str]) -> Result<Self> {
        let Size { nodes, replicas, .. } = size;
        let limit = size.limit_bytes.map(|bytes| (bytes * replicas as u64 / nodes as u64).to_string());
        let replicas = replicas.to_string();
        let mut args = [&["--replicas", &replicas], args].concat();
        args.extend(limit.iter().flat_map(|limit| ["--max-memory", limit]));
        let cluster = Cluster::start_binary(binary, nodes, &args)?;
        cluster.wait_settled(nodes, START_LIMIT)?;
        Ok(Self {
            addr: cluster.members[0].redis,
            processes: cluster.members.iter().map(Member::id).collect(),
            cluster: Some(cluster),
            overflowed: Cell::default(),
            _servers: Vec::new(),
        })
    }

    /// Starts a server other than rumour, with its replicas.
    pub(crate) fn start(peer: Peer, size: Size) -> Result<Self> {
        let replicas = size.replicas;
        let servers = (0..replicas).map(|_| start(peer, size)).collect::<Result<Vec<_>>>()?;
        for (number, server) in servers.iter().enumerate() {
            // Only KeyDB nodes can all replicate from each other.
            let followed = if peer == Peer::KeydbServer { replicas } else { number.min(1) };
            for (_, other) in servers.iter().take(followed).enumerate().filter(|(other, _)| *other != number)
            {
                let port = other.addr.port().to_string();
                let reply = server.client()?.call(&[b"REPLICAOF", b"127.0.0.1", port.as_bytes()])?;
                ensure!(reply.starts_with("+OK"), "{reply}");
            }
        }
        let processes = servers.iter().map(Server::id).collect();
        let fleet = Self {
            addr: servers[0].addr,
            processes,
            cluster: None,
            overflowed: Cell::default(),
            _servers: servers,
        };
        fleet.settle()?;
        Ok(fleet)
    }

    /// Returns the last address that accepts writes. Only a cluster of rumour has more than one.
    pub(crate) fn last_addr(&self) -> SocketAddr {
        let last = self.cluster.as_ref().and_then(|cluster| cluster.members.last());
        last.map_or(self.addr, |member| member.redis)
    }

    /// Waits until all nodes have all writes so far.
    pub(crate) fn settle(&self) -> Result<()> {
        if let Some(cluster) = &self.cluster {
            return self.settle_rumour(cluster);
        }
        replicas::wait(self.addr, self.processes.len() - 1, SETTLE_LIMIT)
    }

    fn settle_rumour(&self, cluster: &Cluster) -> Result<()> {
        cluster.wait_until(SETTLE_LIMIT, |status| status["replication"]["queued"] == 0)?;
        let asked = cluster.members[0].status()?;
        let overflowed = asked["replication"]["overflowed"].as_u64().unwrap_or_default();
        if self.overflowed.replace(overflowed) == overflowed {
            return Ok(());
        }
        // Anti-entropy delivers the writes that overflowed the queues.
        let sessions = |status: &Value| status["sync"]["sessions"].as_u64().unwrap_or_default();
        let enough = sessions(&asked) + self.processes.len() as u64;
        let has_synced = |status: &Value| status["node"] != asked["node"] || sessions(status) >= enough;
        cluster.wait_until(SETTLE_LIMIT, has_synced)?;
        Ok(())
    }

    /// Returns the total resident memory of all processes in bytes.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        self.processes.iter().map(|id| process::resident_bytes(*id)).sum()
    }

    /// Returns the total CPU time of all processes.
    pub(crate) fn processor_time(&self) -> Result<Duration> {
        self.processes.iter().map(|id| process::processor_time(*id)).sum()
    }
}

fn start(peer: Peer, Size { replicas, bytes, limit_bytes, .. }: Size) -> Result<Server> {
    /// What an empty server counts towards its limit, including the replication backlog.
    const EMPTY_BYTES: u64 = 3_000_000;
    let (threads, limit) = (cores().to_string(), limit_bytes.map(|bytes| (bytes + EMPTY_BYTES).to_string()));
    let mut args = Vec::new();
    if let Some(limit) = &limit {
        args.extend([
            "--maxmemory",
            limit,
            "--maxmemory-policy",
            "allkeys-lfu",
            "--repl-backlog-size",
            "1mb",
        ]);
    }
    if replicas > 1 {
        args.extend(replicas::ARGS);
    }
    if peer == Peer::KeydbServer {
        args.extend(["--server-threads", &threads]);
        if replicas > 1 {
            args.extend(["--multi-master", "yes", "--active-replica", "yes"]);
        }
    }
    match peer {
        Peer::Memcached => Server::memcached(bytes),
        _ => Server::like_redis(peer.program(), &args),
    }
}
