//! A node with its doors: what `run` has one of and `demo` several.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumour::admin::{AdminDoor, LeaveDesk};
use rumour::internals::Engine;
use rumour::placement::Replicas;
use rumour::redis::{RedisConfig, RedisDoor, RedisStats, Shutdown};
use rumour::{Node, NodeBuilder, NodeError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::args::RedisKeys;
use super::{Failure, malloc_trim, output};

/// How long doors may take to close after the node has left.
const DOORS_TIMEOUT: Duration = Duration::from_secs(3);

/// A running node with the doors that were asked for.
pub(super) struct Server {
    pub(super) node: Node,
    /// Where an operator's word to leave comes in.
    pub(super) leave: LeaveDesk,
    doors: JoinSet<()>,
    stop: CancellationToken,
}

impl Server {
    /// Takes all ports first, so that one that is in use is reported before anything runs; then launches the node.
    pub(super) async fn launch(
        node: NodeBuilder,
        redis: Option<(RedisConfig, RedisKeys)>,
        admin: Option<SocketAddr>,
        shutdown: Option<mpsc::Sender<Shutdown>>,
    ) -> Result<Self, Failure> {
        let redis = match redis {
            Some((config, keys)) => {
                let door = RedisDoor::bind(config).await.map_err(Failure::failed)?;
                let door = shutdown.into_iter().fold(door, RedisDoor::stopping);
                Some(if keys == RedisKeys::Node { door.telling_own_keys() } else { door })
            }
            None => None,
        };
        let admin = match admin {
            Some(addr) => Some(AdminDoor::bind(addr).await.map_err(Failure::failed)?),
            None => None,
        };
        let node = node.launch().await?;
        node.engine()
            .extend_status(|status| _ = status.refused.insert("log_lines".to_owned(), output::lost()));
        let leave = LeaveDesk::default();
        let (mut doors, stop) = (JoinSet::new(), CancellationToken::new());
        if let Some(door) = redis {
            let stats = Arc::new(RedisStats::default());
            count_refusals(&node.engine(), stats.clone());
            doors.spawn(door.run(node.engine(), stop.clone(), stats));
        }
        let (engine, stopped) = (node.engine(), stop.clone());
        doors.spawn(async move {
            stopped.run_until_cancelled(malloc_trim::give_back(engine)).await;
        });
        if let Some(door) = admin {
            doors.spawn(door.leaving(leave.clone()).run(node.engine(), stop.clone()));
        }
        Ok(Self { node, leave, doors, stop })
    }

    /// Says so in the log if the cluster turns out to have another number of owners than this node was given: who founded it decided.
    pub(super) fn compare_replicas(&mut self, given: Replicas) {
        let (engine, stop) = (self.node.engine(), self.stop.clone());
        let compare = async move {
            let mut events = engine.events();
            loop {
                if let Some(known) = engine.configuration() {
                    if known.replicas() != given {
                        let holds = known.replicas();
                        tracing::warn!(%given, %holds, "the cluster was founded with another number of replicas, which holds");
                    }
                    return;
                }
                if events.next().await.is_none() {
                    return;
                }
            }
        };
        self.doors.spawn(async move {
            stop.run_until_cancelled(compare).await;
        });
    }

    /// Stops the node in good order, to be started again, and closes the doors.
    pub(super) async fn stop(self, how: Shutdown) -> Result<(), NodeError> {
        let left = match how {
            Shutdown::AsConfigured => self.node.stop().await,
            said => self.node.stop_saving(said == Shutdown::WithSnapshot).await,
        };
        close(self.doors, &self.stop).await;
        left
    }

    /// Has the node leave for good, in a hurry once a signal comes, tells whoever asked for it, and closes the doors.
    pub(super) async fn leave(self) -> Result<(), NodeError> {
        let signal = async {
            // Without signals there is all the time that it takes.
            if told_to_stop().await.is_err() {
                std::future::pending::<()>().await;
            }
            tracing::info!("leaving in a hurry; a second signal stops at once");
        };
        let left = self.node.leave_before(signal).await;
        self.leave.ended(left.as_ref().err().map(ToString::to_string)).await;
        close(self.doors, &self.stop).await;
        left
    }
}

async fn close(mut doors: JoinSet<()>, stop: &CancellationToken) {
    stop.cancel();
    let closed = async { while doors.join_next().await.is_some() {} };
    if tokio::time::timeout(DOORS_TIMEOUT, closed).await.is_err() {
        tracing::warn!("a door did not close in time");
    }
}

/// Shows in the status what the Redis door turns away.
fn count_refusals(engine: &Engine, stats: Arc<RedisStats>) {
    engine.extend_status(move |status| {
        let counts = [
            ("redis_protocol_errors", &stats.protocol_errors),
            ("redis_rejected_connections", &stats.rejected_connections),
            ("redis_memory", &stats.refused_for_memory),
            ("redis_wrong_passwords", &stats.wrong_passwords),
        ];
        for (reason, count) in counts {
            status.refused.insert(reason.to_owned(), count.load(Relaxed));
        }
    });
}

/// Waits for Ctrl-C or SIGTERM.
pub(super) async fn told_to_stop() -> Result<(), Failure> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Failure::failed),
            _ = terminate.recv() => Ok(()),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await.map_err(Failure::failed)
}
