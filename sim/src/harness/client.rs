//! Redis connections that select a route with `RUMOUR.ROUTE`, and whose commands have a timeout.

use super::prelude::*;
use crate::process::SimProcess;

/// Maximum time for any reply, and maximum time without a successful command in a partition.
pub(crate) const REPLY_BOUND: Duration = Duration::from_secs(15);

/// A Redis client of one node.
pub(crate) struct Client {
    connection: Connection,
    /// The node's process. The connection waits while it is paused, and closes when it crashes.
    process: SimProcess,
}

impl Client {
    /// Opens a connection without selecting a route. Returns `None` if the node is down.
    pub(crate) fn open(cluster: &Cluster, node: usize, level: Consistency) -> Option<Self> {
        Some(Self {
            connection: Connection::connect(&cluster.engine(node)?, level),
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
        let reply = timeout(REPLY_BOUND, self.process.serve(self.connection.call(command))).await;
        let late = |_| Failed::Other(format!("no reply to {command:?} within {REPLY_BOUND:?}"));
        reply.map_err(late)?.ok_or(Failed::Closed)?
    }

    /// Like [`call`](Self::call), for a command whose words are separated by spaces.
    pub(crate) async fn run(&mut self, command: &str) -> Result<Reply, Failed> {
        self.call(&words(command)).await
    }

    /// Like [`call`](Self::call), for several commands at once. Fails with the first error.
    pub(crate) async fn pipeline<W: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[W]>],
    ) -> Result<Vec<Reply>, Failed> {
        let replies = timeout(REPLY_BOUND, self.send(commands)).await;
        let late = |_| Failed::Other(format!("no reply to a pipeline within {REPLY_BOUND:?}"));
        replies.map_err(late)?.into_iter().collect()
    }

    /// Sends the commands at once, and returns the outcome of each. It has no timeout, and uses the level that an
    /// earlier [`call`](Self::call) has selected.
    pub(crate) async fn send<W: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[W]>],
    ) -> Vec<Result<Reply, Failed>> {
        let requests = Vec::from_iter(commands.iter().flat_map(|command| encode_command(command.as_ref())));
        // Without input, every reply is `Failed::Closed`.
        let mut input =
            self.process.serve(self.connection.local.exchange(&requests)).await.unwrap_or_default();
        commands.iter().map(|_| parse_reply(&mut input)).collect()
    }

    /// Sends a blocking command, and disconnects once a future of `has_left` completes. Returns `None` if the node
    /// noticed that before it replied.
    pub(crate) async fn call_until<F: Future<Output = ()>>(
        &mut self,
        command: &[impl AsRef<[u8]>],
        has_left: impl Fn() -> F,
    ) -> Result<Option<Reply>, Failed> {
        let request = encode_command(command);
        let reply = self.process.serve(self.connection.local.exchange_until(&request, has_left)).await;
        reply.ok_or(Failed::Closed)?.map(|mut reply| parse_reply(&mut reply)).transpose()
    }

    /// Waits for messages on the subscribed channels. Returns `None` once the node has closed the connection.
    pub(crate) async fn messages(&mut self) -> Result<Option<Vec<String>>, Failed> {
        let Some(mut input) = self.process.serve(self.connection.local.pushes()).await.flatten() else {
            return Ok(None);
        };
        let mut messages = Vec::new();
        while !input.is_empty() {
            messages.push(parse_reply(&mut input)?.last_text()?);
        }
        Ok(Some(messages))
    }
}

/// Splits a command at its spaces.
pub(crate) fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

/// Sends one command through a new connection.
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
