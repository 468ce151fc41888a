//! Redis connections that select a route with `RUMOUR.ROUTE`, and whose commands have a timeout.

use std::time::Duration;

use futures_util::future::join_all;
use rumour::Consistency;
use tokio::time::timeout;

use super::resp::{Connection, Failed, Reply};
use crate::cluster::{Cluster, node_name};
use crate::process::SimProcess;

/// Maximum time for any reply, and maximum time without a successful command in a partition.
pub(crate) const REPLY_BOUND: Duration = Duration::from_secs(15);

pub(crate) struct Client {
    client: Connection,
    /// The node's process. The connection waits while it is paused, and closes when it crashes.
    process: SimProcess,
}

impl Client {
    /// Opens a connection without selecting a route. Returns `None` if the node is down.
    pub(crate) fn open(cluster: &Cluster, node: usize, level: Consistency) -> Option<Self> {
        Some(Self {
            client: Connection::connect(&cluster.engine(node)?, level),
            process: cluster.process(node)?,
        })
    }

    pub(crate) async fn connect(cluster: &Cluster, node: usize, route: &str) -> Result<Self, Failed> {
        Self::connect_at(cluster, node, route, Consistency::One).await
    }

    pub(crate) async fn connect_at(
        cluster: &Cluster,
        node: usize,
        route: &str,
        level: Consistency,
    ) -> Result<Self, Failed> {
        let down = || Failed::Other(format!("{} is down", node_name(node)));
        let mut client = Self::open(cluster, node, level).ok_or_else(down)?;
        client.call(&["RUMOUR.ROUTE", route]).await?;
        Ok(client)
    }

    /// Sends a command. A timeout returns [`Failed::Other`], after which the caller must drop the client.
    pub(crate) async fn call(&mut self, command: &[&str]) -> Result<Reply, Failed> {
        let reply = timeout(REPLY_BOUND, self.process.serve(self.client.call(command))).await;
        let late = |_| Failed::Other(format!("no reply to {command:?} within {REPLY_BOUND:?}"));
        reply.map_err(late)?.ok_or(Failed::Closed)?
    }

    /// Like [`call`](Self::call), for several commands at once. Fails with the first error.
    pub(crate) async fn pipeline(&mut self, commands: &[&[&str]]) -> Result<Vec<Reply>, Failed> {
        let replies = timeout(REPLY_BOUND, self.send(commands)).await;
        let late = |_| Failed::Other(format!("no reply to a pipeline within {REPLY_BOUND:?}"));
        replies.map_err(late)?.into_iter().collect()
    }

    /// Sends the commands at once, and returns the outcome of each. Has no timeout.
    pub(crate) async fn send(&mut self, commands: &[&[&str]]) -> Vec<Result<Reply, Failed>> {
        let replies = self.process.serve(self.client.pipeline(commands)).await;
        replies.unwrap_or_else(|| commands.iter().map(|_| Err(Failed::Closed)).collect())
    }

    /// Sends a blocking command, and disconnects once a future of `has_left` completes. Returns `None` if the node
    /// noticed that before it replied.
    pub(crate) async fn call_until<F: Future<Output = ()>>(
        self,
        command: &[&str],
        has_left: impl Fn() -> F,
    ) -> Result<Option<Reply>, Failed> {
        self.process.serve(self.client.call_until(command, has_left)).await.ok_or(Failed::Closed)?
    }

    /// Waits for messages on the subscribed channels. Returns `None` once the node has closed the connection.
    pub(crate) async fn messages(&mut self) -> Result<Option<Vec<String>>, Failed> {
        let payload = |push: Reply| {
            let payload = push.items()?.pop().map(Reply::value).transpose()?.flatten();
            Ok(String::from_utf8_lossy(&payload.unwrap_or_default()).into_owned())
        };
        let pushes = self.process.serve(self.client.pushes()).await.unwrap_or(Ok(None))?;
        pushes.map(|pushes| pushes.into_iter().map(payload).collect()).transpose()
    }
}

pub(crate) async fn call_once(
    cluster: &Cluster,
    node: usize,
    route: &str,
    command: &[&str],
) -> Result<Reply, Failed> {
    Client::connect(cluster, node, route).await?.call(command).await
}

/// Sends a command to all nodes at once, and returns their replies as numbers.
pub(crate) async fn read_everywhere(
    cluster: &Cluster,
    route: &str,
    command: &[&str],
) -> Result<Vec<i64>, Failed> {
    let replies = join_all((0..cluster.len()).map(|node| call_once(cluster, node, route, command))).await;
    replies.into_iter().map(|reply| reply.and_then(Reply::number)).collect()
}
