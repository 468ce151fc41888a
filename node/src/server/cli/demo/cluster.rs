//! Starts, stops and partitions the demo's nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, join_all};
use rumour::internals::{Engine, Environment};
use rumour::internals::{MaxMemory, memory_limit_bytes};
use rumour::redis::Shutdown;
use rumour::settings::ports::{AdminSetup, ClientPorts, RedisSetup};
use rumour::{ClusterKey, NamespaceSettings, Node, NodeError};
use tokio::sync::{Mutex, MutexGuard, mpsc};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::network::Network;
use super::{Action, Ports, RECHECK_INTERVAL};
use crate::cli::Failure;
use crate::cli::logging::Log;
use crate::cli::server::Server;

/// Longer than a node waits for seeds that do not answer.
const START_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) struct Cluster {
    pub(super) ports: Vec<Ports>,
    log: Arc<Log>,
    network: Network,
    /// The latest run of each node, by its index.
    runs: Mutex<BTreeMap<usize, Run>>,
}

/// One run of a node, from its launch until its ports have closed.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) engine: Engine,
    key: ClusterKey,
    shutdown: mpsc::Sender<Shutdown>,
    kill: CancellationToken,
    ended: Shared<BoxFuture<'static, Result<(), String>>>,
}

impl Cluster {
    pub(super) fn new(ports: Vec<Ports>, log: Arc<Log>) -> Self {
        Self { ports, log, network: Network::default(), runs: Mutex::default() }
    }

    /// Returns the state of all nodes once the action is complete.
    pub(super) async fn apply(&self, action: Action) -> Result<String, String> {
        let count = self.ports.len();
        match action {
            Action::Status => {}
            Action::Start(nodes) => self.start(&nodes.among(count)?).await?,
            Action::Stop(nodes) => self.end(&nodes.among(count)?, Run::stop).await?,
            Action::Kill(nodes) => self.end(&nodes.among(count)?, Run::kill).await?,
            Action::Partition(nodes) => {
                let side = nodes.among(count)?;
                if (0..count).all(|index| side.contains(&index)) {
                    return Err("a partition needs two sides: name only the nodes of one".to_owned());
                }
                self.network.partition(side.iter().map(|index| self.ports[*index].peers));
            }
            Action::Heal => self.network.heal(),
        }
        let running = self.running().await;
        let lines = (0..count).map(|index| self.describe(index, running.contains_key(&index)));
        Ok(Vec::from_iter(lines).join("\n"))
    }

    /// Launches a node unless it is running. It joins the running nodes, or founds a new cluster without any.
    pub(super) async fn launch(&self, index: usize) -> Result<Run, Failure> {
        let mut running = self.running().await;
        if let Some(run) = running.get(&index) {
            return Ok(run.clone());
        }
        // A cluster with a new key grants locks without a quarantine.
        let key = match running.values().next() {
            Some(run) => run.key.clone(),
            None => ClusterKey::generate().map_err(Failure::failed)?,
        };

        let Ports { peers, redis, admin } = self.ports[index];
        let binding = self.network.bind(peers).map_err(|error| super::cannot_listen(peers, &error))?;
        let nodes = self.ports.len() as u64;
        let memory = Arc::new(move || Some(memory_limit_bytes()? / nodes));
        let mut node = Node::builder()
            .limit_memory(MaxMemory::SERVER)
            .name(format!("node-{index}"))
            .cluster("demo")
            .load_by_default()
            .cluster_key(key.clone())
            .namespace(NamespaceSettings::new("locks", "lock:").strong())
            .listen(peers.to_string())
            .environment(Environment { binding: Some(binding), memory, ..Environment::default() });
        for seed in running.keys() {
            node = node.seed(self.ports[*seed].peers.to_string());
        }
        let doors = ClientPorts {
            redis: Some(RedisSetup::at(redis)),
            admin: Some(AdminSetup::at(admin)),
            ..ClientPorts::default()
        };
        let (shutdown, shutdowns) = mpsc::channel(1);
        let server = Server::launch(node, doors, nodes, |door| {
            door.stopping(shutdown.clone()).logging(self.log.clone())
        })
        .await?;

        let engine = server.node.engine();
        let kill = CancellationToken::new();
        let ended = supervise(server, shutdowns, kill.clone())
            .map(move |result| result.map_err(|error| format!("node-{index} is down: {error}")));
        let run = Run { engine, key, shutdown, kill, ended: ended.boxed().shared() };
        tokio::spawn(run.ended.clone());
        running.insert(index, run.clone());
        Ok(run)
    }

    /// Sends `signal` to those of these nodes that are running, and waits until they are down.
    pub(super) async fn end(&self, indexes: &[usize], signal: fn(&Run)) -> Result<(), String> {
        let mut runs = self.running().await.clone();
        runs.retain(|index, _| indexes.contains(index));
        runs.values().for_each(signal);
        join_all(runs.into_values().map(|run| run.ended)).await.into_iter().collect()
    }

    async fn start(&self, indexes: &[usize]) -> Result<(), String> {
        let started = Instant::now();
        let mut runs = Vec::new();
        for index in indexes {
            runs.push(self.launch(*index).await.map_err(Failure::into_text)?);
        }
        for (index, run) in indexes.iter().zip(runs) {
            while let Err(why) = run.engine.check_serving() {
                if run.ended.peek().is_some() || started.elapsed() > START_TIMEOUT {
                    return Err(format!("node-{index} does not serve: {why}"));
                }
                sleep(RECHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn running(&self) -> MutexGuard<'_, BTreeMap<usize, Run>> {
        let mut runs = self.runs.lock().await;
        runs.retain(|_, run| run.ended.peek().is_none());
        runs
    }

    fn describe(&self, index: usize, is_running: bool) -> String {
        let state = if is_running { "running" } else { "down" };
        let cut_off: Vec<String> = (0..self.ports.len())
            .filter(|other| !self.network.connects(self.ports[index].peers, self.ports[*other].peers))
            .map(|other| format!("node-{other}"))
            .collect();
        let label = if cut_off.is_empty() { "" } else { ", cut off from " };
        format!("node-{index}: {state}{label}{}", cut_off.join(", "))
    }
}

impl Run {
    fn stop(&self) {
        // If the channel is full or closed, the node is already stopping.
        let _ = self.shutdown.try_send(Shutdown::AsConfigured);
    }

    pub(super) fn kill(&self) {
        self.kill.cancel();
    }
}

/// Runs a server until it is stopped, leaves, fails or is killed. A kill also interrupts a stop or a leave.
async fn supervise(
    server: Server,
    mut shutdowns: mpsc::Receiver<Shutdown>,
    kill: CancellationToken,
) -> Result<(), NodeError> {
    let departure = tokio::select! {
        Some(how) = shutdowns.recv() => server.stop(how).boxed(),
        () = server.leave.asked() => server.leave(false).boxed(),
        failed = kill.run_until_cancelled(server.node.failed()) => {
            server.kill().await;
            return failed.map_or(Ok(()), Err);
        }
    };
    kill.run_until_cancelled(departure).await.unwrap_or(Ok(()))
}
