//! A cluster of `rumour run` processes on this machine.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::interrupt;
use crate::shared::node::{Node, Spec, binary, is_caught_up};
use crate::shared::process::{TempDir, printed_by};

/// How long servers may take to start, to catch up or to notice a failure.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(180);

/// Nodes that are killed when this is dropped.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Node>,
    binary: PathBuf,
    started: usize,
    /// The overflow count of all replication queues at the last call to `await_overflow`.
    overflowed: Cell<u64>,
    dir: TempDir,
}

impl Cluster {
    /// Creates a cluster without nodes. The path of the binary must be absolute.
    pub(crate) fn new(binary: &Path) -> Self {
        let (binary, dir) = (binary.to_owned(), TempDir::new());
        Self { members: Vec::new(), binary, started: 0, overflowed: Cell::default(), dir }
    }

    /// Starts nodes of this build, and waits until they have settled. The first founds the cluster.
    pub(crate) fn start(nodes: usize, args: &[&str]) -> Result<Self> {
        Self::start_binary(&binary(), nodes, args)
    }

    /// Like [`Self::start`], with another build of `rumour`.
    pub(crate) fn start_binary(binary: &Path, nodes: usize, args: &[&str]) -> Result<Self> {
        let mut cluster = Self::new(binary);
        (0..nodes).for_each(|_| cluster.join(args));
        cluster.wait_settled()?;
        Ok(cluster)
    }

    /// Returns the cluster key, with which an embedded node can join.
    pub(crate) fn key(&self) -> Result<rumour::ClusterKey> {
        Ok(std::fs::read_to_string(self.dir.path().join("cluster.key"))?.trim().parse()?)
    }

    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        self.members.iter().map(Node::addr).collect()
    }

    /// Starts one more node. It inherits the environment, which may tune the allocator.
    pub(crate) fn join(&mut self, args: &[&str]) {
        self.started += 1;
        if !self.dir.path().join("cluster.key").exists() {
            // The spec would ask the build of this checkout for a key, which need not exist.
            printed_by(
                Command::new(&self.binary)
                    .args(["keygen", "--out", "cluster.key"])
                    .current_dir(self.dir.path()),
            );
        }
        let mut spec = Spec::keyed(&self.dir, &format!("node-{}", self.started));
        spec.binary.clone_from(&self.binary);
        let spec = self.members.iter().take(3).fold(spec, |spec, seed| spec.seed(seed.spec.peer()));
        let node = spec
            .start_as(|command| _ = command.args(args).envs(std::env::vars_os()).env("RUMOUR_LOG", "info"));
        self.members.push(node);
    }

    /// Kills the most recently started node and restarts it with the same name.
    pub(crate) fn restart_last(&mut self, args: &[&str]) {
        self.members.pop();
        self.started -= 1;
        self.join(args);
    }

    /// Waits until every node's status satisfies `holds`. Returns the elapsed time.
    pub(crate) fn wait_until(&self, limit: Duration, holds: impl Fn(&Value) -> bool) -> Result<Duration> {
        let all_hold =
            || Ok(self.members.iter().all(|node| node.try_status().is_ok_and(|status| holds(&status))));
        interrupt::poll(limit, Duration::from_millis(100), all_hold)
            .with_context(|| Vec::from_iter(self.members.iter().map(Node::log_tail)).join("\n"))
    }

    /// Waits until exactly the running nodes are members, and all have caught up.
    pub(crate) fn wait_settled(&self) -> Result<()> {
        self.wait_until(SETTLE_LIMIT, |status| is_caught_up(status, self.members.len())).map(drop)
    }

    /// Waits until no write is queued for another node.
    pub(crate) fn drain(&self) -> Result<()> {
        self.wait_until(SETTLE_LIMIT, |status| status["replication"]["queued"] == 0).map(drop)
    }

    /// Waits until anti-entropy has delivered the writes that overflowed the nodes' queues.
    pub(crate) fn await_overflow(&self) -> Result<()> {
        let overflowed = |status: &Value| status["replication"]["overflowed"].as_u64().unwrap_or_default();
        let mut senders = Vec::from_iter(self.members.iter().map(Node::status));
        senders.retain(|status| overflowed(status) > 0);
        let total = senders.iter().map(overflowed).sum();
        if self.overflowed.replace(total) == total {
            return Ok(());
        }
        let sessions = |status: &Value| status["sync"]["sessions"].as_u64().unwrap_or_default();
        let has_synced = |status: &Value| {
            let before = senders.iter().find(|before| before["node"] == status["node"]);
            before.is_none_or(|before| sessions(status) >= sessions(before) + self.members.len() as u64)
        };
        self.wait_until(SETTLE_LIMIT, has_synced).map(drop)
    }
}
