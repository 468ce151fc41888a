//! Connections without a socket, through which the simulator drives the same pipeline as a client.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use crate::engine::Engine;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::{Batch, Pipeline, Waited};
use crate::ports::redis::protocol::Parser;
use crate::ports::redis::server_state::{Client, ServerState};

/// A Redis server whose clients are in the same process.
#[derive(Debug, Clone)]
pub struct LocalServer(Arc<ServerState>);

/// A connection to a [`LocalServer`].
#[derive(Debug)]
pub struct LocalConnection {
    pipeline: Pipeline,
    parser: Parser,
    input: BytesMut,
    client: Arc<Client>,
    server: Arc<ServerState>,
    /// The end of the node's latest pause before the connection was opened.
    resumed_ms: u64,
}

impl LocalServer {
    /// Creates a server for the node of `engine`. It has no password.
    #[must_use]
    pub fn new(engine: Engine) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self(Arc::new(ServerState::new(engine, nowhere, Arc::default(), COMMANDS.names())))
    }

    /// Opens a connection.
    #[must_use]
    pub fn connect(&self) -> LocalConnection {
        let client = self.0.clients.unlisted(self.0.local_addr, self.0.local_addr, Instant::now());
        let pipeline = Pipeline::new(self.0.clone(), client.clone());
        let parser = self.0.parser();
        let resumed_ms = self.0.engine.routing().recorded_resumed_ms();
        LocalConnection {
            pipeline,
            parser,
            input: BytesMut::new(),
            client,
            server: self.0.clone(),
            resumed_ms,
        }
    }
}

impl LocalConnection {
    /// Sends bytes of the Redis protocol, and returns the replies to all requests that they complete. Drop the
    /// connection if this future is dropped. The client never gives up, so a pause does not close its connection.
    pub async fn exchange(&mut self, requests: &[u8]) -> Bytes {
        self.answer(requests, pending).await.unwrap_or_default()
    }

    /// Like [`exchange`](Self::exchange), for a client that may disconnect. `has_left` returns a future that
    /// completes once it has. Returns `None` if the server noticed that while a request was blocked, or if the node
    /// was paused. The connection must then be dropped, and also if replies are missing.
    pub async fn exchange_until<F: Future<Output = ()>>(
        &mut self,
        requests: &[u8],
        has_left: impl Fn() -> F,
    ) -> Option<Bytes> {
        let routing = self.server.engine.routing().clone();
        let resumed_ms = self.resumed_ms;
        self.pipeline.close_on_pause_after(resumed_ms);
        tokio::select! {
            biased;
            () = routing.await_pause(resumed_ms) => None,
            replies = self.answer(requests, has_left) => replies,
        }
    }

    async fn answer<F: Future<Output = ()>>(
        &mut self,
        requests: &[u8],
        has_left: impl Fn() -> F,
    ) -> Option<Bytes> {
        let Self { pipeline, parser, input, .. } = self;
        let mut output = BytesMut::new();
        let mut replies = BytesMut::new();
        input.extend_from_slice(requests);
        loop {
            let batch = pipeline.answer(parser, input, &mut output);
            if batch != Batch::Unconfirmed {
                if pipeline.needs_barrier() && !pipeline.pass_barrier(&mut output).await {
                    break;
                }
                pipeline.drop_unwanted_replies(&mut output);
                if batch == Batch::Blocked {
                    pipeline.write_pushes(&mut output);
                }
                replies.unsplit(output.split());
            }
            if matches!(batch, Batch::Drained | Batch::Closing) {
                break;
            }
            match pipeline.wait(batch, &mut output, &has_left).await {
                Waited::Ready => {}
                Waited::Closed => break,
                Waited::ClientLeft => return None,
            }
        }
        pipeline.handle_drained(|| false);
        pipeline.write_pushes(&mut output);
        replies.unsplit(output);
        pipeline.flush_stats(replies.len());
        Some(replies.freeze())
    }

    /// Waits for messages that the server pushes, and returns their bytes. Returns `None` once the server has
    /// disconnected the client. This future may be dropped.
    pub async fn pushes(&mut self) -> Option<Bytes> {
        let mut output = BytesMut::new();
        while output.is_empty() {
            self.client.closed.run_until_cancelled(self.client.inbox.news()).await?;
            self.pipeline.write_pushes(&mut output);
        }
        Some(output.freeze())
    }
}
