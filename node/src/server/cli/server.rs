//! A node together with its client ports. `run` starts one, and `demo` several.

use std::time::Duration;

use futures_util::FutureExt;
use rumour::admin::LeaveDesk;
use rumour::placement::Replicas;
use rumour::redis::{LimitsHandle, RedisDoor, Shutdown};
use rumour::settings::bound_ports::{BoundPorts, name_listen_setting};
use rumour::settings::ports::ClientPorts;
use rumour::{Node, NodeBuilder, NodeError};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::signals::shutdown_signal;
use super::{Failure, malloc_trim, otlp, output};

/// How long the ports may take to close after the node has left.
const PORTS_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A running node with its configured ports.
pub(super) struct Server {
    pub(super) node: Node,
    /// Receives an operator's request to leave the cluster.
    pub(super) leave: LeaveDesk,
    pub(super) redis_limits: Option<LimitsHandle>,
    doors: JoinSet<()>,
    stop: CancellationToken,
    /// Closes the clients' connections if a stop or a leave is cancelled.
    _stop_guard: DropGuard,
}

impl Server {
    /// Binds all ports and then launches the node. `empower` is passed to [`BoundPorts::bind`].
    /// `nodes` is the number of nodes in this process.
    pub(super) async fn launch(
        node: NodeBuilder,
        doors: ClientPorts,
        nodes: u64,
        empower: impl FnOnce(RedisDoor) -> RedisDoor,
    ) -> Result<Self, Failure> {
        let ports = BoundPorts::bind(doors, empower).await?;
        let redis_limits = ports.redis_limits();
        let node = node.launch().await.map_err(|error| name_listen_setting(error, "--listen"))?;
        node.engine().extend_status(|status| {
            status
                .refused
                .extend([("log_lines".to_owned(), output::lost()), ("spans".to_owned(), otlp::lost())]);
        });
        let leave = LeaveDesk::default();
        let stop = CancellationToken::new();
        let mut doors = ports.serve(&node.engine(), &stop, Some(&leave));
        let engine = node.engine();
        let stopped = stop.clone();
        doors.spawn(async move {
            stopped.run_until_cancelled(malloc_trim::trim_loop(engine, nodes)).await;
        });
        Ok(Self { node, leave, redis_limits, doors, _stop_guard: stop.clone().drop_guard(), stop })
    }

    /// Logs a warning if the cluster's replica count differs from `given`. The node that founded the cluster
    /// chose the count.
    pub(super) fn compare_replicas(&mut self, given: Replicas) {
        let engine = self.node.engine();
        let stop = self.stop.clone();
        let compare = async move {
            let mut events = engine.events();
            loop {
                if let Some(known) = engine.configuration() {
                    if known.replicas() != given {
                        let holds = known.replicas();
                        tracing::warn!(
                            %given,
                            %holds,
                            "the cluster has a different number of replicas, which overrides \
                             this node's setting; it can only switch to `all`, once all members ask for that"
                        );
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

    /// Stops the node gracefully for a later restart, and closes the ports.
    pub(super) async fn stop(self, how: Shutdown) -> Result<(), NodeError> {
        let left = match how {
            Shutdown::AsConfigured => self.node.stop().await,
            requested => self.node.stop_saving(requested == Shutdown::WithSnapshot).await,
        };
        close(self.doors, &self.stop).await;
        left
    }

    /// Stops the node without notifying its peers, and closes the ports.
    pub(super) async fn kill(self) {
        drop(self.node);
        close(self.doors, &self.stop).await;
    }

    /// Makes the node leave the cluster permanently, reports the result to the requester, and closes the
    /// ports. A signal speeds up leaving. If `stays` is set, the ports stay open until a signal arrives.
    pub(super) async fn leave(self, stays: bool) -> Result<(), NodeError> {
        let signal = async {
            // If signals are unavailable, leave without a deadline.
            if shutdown_signal().await.is_err() {
                std::future::pending::<()>().await;
            }
            tracing::info!("leaving faster; a second signal stops at once");
        };
        let signal = signal.boxed().shared();
        let left = self.node.leave_or_stop(signal.clone()).await;
        self.leave.ended(left.as_ref().err().map(ToString::to_string)).await;
        if stays {
            tracing::info!("the node has left, and the process waits for a signal");
            signal.await;
        }
        close(self.doors, &self.stop).await;
        left
    }
}

/// Closes the ports, and then exports the remaining spans, because no new spans can start.
async fn close(mut doors: JoinSet<()>, stop: &CancellationToken) {
    stop.cancel();
    let closed = async { while doors.join_next().await.is_some() {} };
    if tokio::time::timeout(PORTS_CLOSE_TIMEOUT, closed).await.is_err() {
        tracing::warn!("a port did not close in time");
    }
    otlp::flush().await;
}
