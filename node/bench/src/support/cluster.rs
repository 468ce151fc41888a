//! A cluster of `rumour run` processes on this machine.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{free_tcp, interrupt};

/// The `rumour` binary built with this benchmark.
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_rumour");
/// The interval at which a node's status is polled.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Nodes that are killed when this is dropped.
pub(crate) struct Cluster {
    binary: PathBuf,
    dir: PathBuf,
    pub(crate) members: Vec<Member>,
    started: usize,
    /// Set after a timeout, so that the logs can be inspected.
    keeps_logs: Cell<bool>,
}

/// A node process.
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) peer: SocketAddr,
    pub(crate) redis: SocketAddr,
    pub(crate) admin: SocketAddr,
    binary: PathBuf,
    process: Child,
}

impl Cluster {
    /// Starts `nodes` nodes. The first founds the cluster.
    pub(crate) fn start(nodes: usize, args: &[&str]) -> Result<Self> {
        Self::start_binary(Path::new(BINARY), nodes, args)
    }

    /// Like [`Self::start`], with another build of `rumour`. The path must be absolute.
    pub(crate) fn start_binary(binary: &Path, nodes: usize, args: &[&str]) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("rumour-cluster-").tempdir()?;
        let made =
            Command::new(binary).args(["keygen", "--out"]).arg(dir.path().join("cluster.key")).output()?;
        ensure!(made.status.success(), "keygen: {}", String::from_utf8_lossy(&made.stderr));
        let mut cluster = Self {
            binary: binary.to_owned(),
            dir: dir.keep(),
            members: Vec::new(),
            started: 0,
            keeps_logs: Cell::default(),
        };
        for _ in 0..nodes {
            cluster.join(args)?;
        }
        Ok(cluster)
    }

    /// Returns the cluster key, with which an embedded node can join.
    pub(crate) fn key(&self) -> Result<rumour::ClusterKey> {
        Ok(std::fs::read_to_string(self.dir.join("cluster.key"))?.trim().parse()?)
    }

    /// Starts one more node.
    pub(crate) fn join(&mut self, args: &[&str]) -> Result<()> {
        self.started += 1;
        let name = format!("node-{}", self.started);
        let peer = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let [redis, admin] = free_tcp()?;
        let mut command = Command::new(&self.binary);
        command.args(["run", "--name", &name, "--key-file"]).arg(self.dir.join("cluster.key"));
        command.args([
            "--listen",
            &peer.to_string(),
            "--redis",
            &redis.to_string(),
            "--admin",
            &admin.to_string(),
        ]);
        for seed in self.members.iter().take(3) {
            command.args(["--seed", &seed.peer.to_string()]);
        }
        let log = std::fs::File::create(self.dir.join(format!("{name}.log")))?;
        command.args(args).env("RUMOUR_LOG", "info").current_dir(&self.dir).stdout(Stdio::null()).stderr(log);
        let process = command.spawn().context("a node does not start")?;
        self.members.push(Member { name, peer, redis, admin, binary: self.binary.clone(), process });
        Ok(())
    }

    /// Kills the most recently started node and restarts it with the same name.
    pub(crate) fn restart_last(&mut self, args: &[&str]) -> Result<()> {
        self.members.pop().context("there is no node")?.kill();
        self.started -= 1;
        self.join(args)
    }

    /// Waits until every node's status satisfies `holds`. Returns the elapsed time.
    pub(crate) fn wait_until(&self, limit: Duration, holds: impl Fn(&Value) -> bool) -> Result<Duration> {
        let started = Instant::now();
        while !self.members.iter().all(|member| member.status().is_ok_and(|status| holds(&status))) {
            interrupt::check()?;
            if started.elapsed() >= limit {
                self.keeps_logs.set(true);
                bail!("not within {limit:?}; the logs are in {}", self.dir.display());
            }
            std::thread::sleep(RECHECK_INTERVAL);
        }
        Ok(started.elapsed())
    }

    /// Waits until all nodes have a configuration with `members` members and have caught up with it.
    pub(crate) fn wait_settled(&self, members: usize, limit: Duration) -> Result<Duration> {
        self.wait_until(limit, |status| {
            let configuration = &status["configuration"];
            configuration["members"].as_array().map(Vec::len) == Some(members)
                && configuration["caught_up"] == true
        })
    }
}

impl Member {
    /// Returns the process ID.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the output of `rumour status --json`.
    pub(crate) fn status(&self) -> Result<Value> {
        let url = format!("http://{}", self.admin);
        let output = Command::new(&self.binary).args(["status", "--json", "--admin", &url]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Kills the process without a graceful shutdown.
    pub(crate) fn kill(mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Runs `rumour leave` and waits for the node to hand over its slots and exit.
    pub(crate) fn leave(mut self, limit: Duration) -> Result<()> {
        let url = format!("http://{}", self.admin);
        let output = Command::new(&self.binary).args(["leave", "--admin", &url]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let started = Instant::now();
        loop {
            if let Some(status) = self.process.try_wait()? {
                ensure!(status.success(), "{} ended with {status}", self.name);
                return Ok(());
            }
            ensure!(started.elapsed() < limit, "{} does not end", self.name);
            std::thread::sleep(RECHECK_INTERVAL);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.process.kill();
            let _ = member.process.wait();
        }
        if !std::thread::panicking() && !self.keeps_logs.get() {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}
