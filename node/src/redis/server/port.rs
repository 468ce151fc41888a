//! Accepts the clients of the Redis port or the Sentinel port, and starts a task for each connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{self, Admitted};
use crate::base::worker;
use crate::door::DoorTls;
use crate::redis::server_state::{RedisStats, ServerState};

/// The pause after a failed accept. The usual cause is a lack of file descriptors, and some are soon freed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long connections may take to write their last replies when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Port {
    listener: TcpListener,
    pub(super) addr: SocketAddr,
    is_sentinel: bool,
}

impl Port {
    pub(super) async fn bind(addr: SocketAddr, is_sentinel: bool) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        Ok(Self { addr: listener.local_addr()?, listener, is_sentinel })
    }

    /// Serves clients until `stop` completes. Then it answers the requests that have been read, and closes this
    /// port's connections.
    pub(super) async fn serve(
        self,
        server: &Arc<ServerState>,
        tls: Option<&DoorTls>,
        mut stop: BoxFuture<'_, ()>,
    ) {
        let mut connections = JoinSet::new();
        let has_stopped = loop {
            tokio::select! {
                biased;
                () = &mut stop => break true,
                accepted = self.listener.accept() => match accepted {
                    // Its first command would close the connection. If it is refused, a load balancer tries another node.
                    Ok(_) if server.engine.is_stopping() && server.engine.routes_any() => break false,
                    Ok((stream, peer)) => self.admit(server, stream, peer, tls, &mut connections),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a Redis connection");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                // Removes connections that have ended.
                Some(_) = connections.join_next() => {}
            }
        };
        drop(self.listener);
        if !has_stopped {
            stop.await;
        }
        for client in server.clients.list() {
            if client.update(|details| details.is_sentinel) == self.is_sentinel {
                client.closed.cancel();
            }
        }
        let ended = async { while connections.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::debug!("closing Redis connections that do not read their replies");
            connections.shutdown().await;
        }
    }

    /// Starts to serve a connection, or refuses it if too many are open.
    fn admit(
        &self,
        server: &Arc<ServerState>,
        stream: TcpStream,
        peer: SocketAddr,
        tls: Option<&DoorTls>,
        connections: &mut JoinSet<()>,
    ) {
        while connections.try_join_next().is_some() {}
        let Some(seat) = server.admission.admit(peer.ip()) else {
            RedisStats::add(&server.stats.rejected_connections, 1);
            // With TLS, sending the error would need a handshake, which is the cost that the limit should avoid.
            if tls.is_none() {
                connection::turn_away(&stream);
            }
            return;
        };
        let admitted = Admitted::new(server, &stream, peer, seat, self.is_sentinel);
        let client = Arc::clone(&admitted.client);
        let task = connections.spawn(worker::spawned(connection::serve(admitted, stream, tls.cloned())));
        client.task.get_or_init(|| task);
    }
}
