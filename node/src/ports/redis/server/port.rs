//! Accepts the clients of the Redis port or the Sentinel port, and starts a task for each connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{self, Admitted};
use crate::base::worker;
use crate::ports::common::DoorTls;
use crate::ports::redis::server_state::cluster_view::{is_stopping, routes_by_default};
use crate::ports::redis::server_state::{Client, RedisStats, ServerState};

/// The pause after a failed accept. The usual cause is a lack of file descriptors, and some are soon freed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long connections may take to write their last replies when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// More connections than the listener's backlog holds.
const QUEUED_LIMIT: usize = 8 * 1024;

#[derive(Debug)]
pub(super) struct Port {
    listener: TcpListener,
    pub(super) addr: SocketAddr,
    is_sentinel: bool,
    /// The end of the latest pause whose connections have been closed.
    resumed_ms: u64,
}

impl Port {
    pub(super) async fn bind(addr: SocketAddr, is_sentinel: bool) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        Ok(Self { addr: listener.local_addr()?, listener, is_sentinel, resumed_ms: 0 })
    }

    /// Serves clients until `stop` completes. Then it answers the requests that have been read, and closes this
    /// port's connections.
    pub(super) async fn serve(
        mut self,
        server: &Arc<ServerState>,
        tls: Option<&DoorTls>,
        mut stop: BoxFuture<'_, ()>,
    ) {
        let mut connections = JoinSet::new();
        let routing = server.engine.routing();
        self.resumed_ms = routing.resumed_ms();
        let has_stopped = loop {
            tokio::select! {
                biased;
                () = &mut stop => break true,
                () = routing.await_pause(self.resumed_ms) => self.close_after_pause(server).await,
                accepted = self.listener.accept() => match accepted {
                    // Its first command would close the connection. If it is refused, a load balancer tries another node.
                    Ok(_) if is_stopping(&server.engine) && routes_by_default(&server.engine) => break false,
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
        for client in clients_of_port(server, self.is_sentinel) {
            client.closed.cancel();
        }
        let ended = async { while connections.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::debug!("closing Redis connections that do not read their replies");
            connections.shutdown().await;
        }
    }

    /// Closes the open and the queued connections unread, because their clients may have continued at another node.
    async fn close_after_pause(&mut self, server: &ServerState) {
        let resumed_ms = server.engine.routing().resumed_ms();
        tracing::warn!(addr = %self.addr, "this node was paused: closing its clients' connections");
        for client in clients_of_port(server, self.is_sentinel) {
            client.kill();
        }
        match self.close_queued() {
            Ok(()) => self.resumed_ms = resumed_ms,
            Err(error) => {
                tracing::warn!(%error, "cannot close the queued Redis connections yet");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    /// Empties the kernel's queue directly, because the runtime may not have noticed those connections yet.
    fn close_queued(&self) -> io::Result<()> {
        for _ in 0..QUEUED_LIMIT {
            match SockRef::from(&self.listener).accept() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() != io::ErrorKind::ConnectionAborted => return Err(error),
                _ => {}
            }
        }
        Ok(())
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
        let admitted = Admitted::new(server, &stream, peer, seat, self.is_sentinel, self.resumed_ms);
        let client = Arc::clone(&admitted.client);
        let task = connections.spawn(worker::spawned(connection::serve(admitted, stream, tls.cloned())));
        client.task.get_or_init(|| task);
    }
}

fn clients_of_port(server: &ServerState, is_sentinel: bool) -> Vec<Arc<Client>> {
    let mut clients = server.clients.list();
    clients.retain(|client| client.update(|details| details.is_sentinel) == is_sentinel);
    clients
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::ports::redis::command_table::COMMANDS;
    use crate::ports::redis::{Password, Users};

    /// Returns the start of the reply to a `PING` from a client that appears to be at `peer`.
    async fn ping(peer: &str, is_sentinel: bool, change: fn(&mut ServerState)) -> String {
        let port = Port::bind((Ipv4Addr::LOCALHOST, 0).into(), is_sentinel).await.unwrap();
        let mut server =
            ServerState::new(engine_at(1, 1_000_000).engine(), port.addr, Arc::default(), COMMANDS.names());
        server.admission.set_limits(crate::ports::common::ClientLimits::new(10));
        change(&mut server);
        let mut client = TcpStream::connect(port.addr).await.unwrap();
        let mut connections = JoinSet::new();
        let stream = port.listener.accept().await.unwrap().0;
        port.admit(&Arc::new(server), stream, peer.parse().unwrap(), None, &mut connections);
        client.write_all(b"PING\r\n").await.unwrap();
        let mut start = [0; 7];
        client.read_exact(&mut start).await.unwrap();
        String::from_utf8_lossy(&start).trim().to_owned()
    }

    #[tokio::test]
    async fn port_without_credentials_serves_only_loopback() {
        const REMOTE: &str = "192.0.2.1:9";
        for is_sentinel in [false, true] {
            assert_eq!(ping(REMOTE, is_sentinel, |_| {}).await, "-DENIED");
            assert_eq!(ping("[::ffff:127.0.0.2]:9", is_sentinel, |_| {}).await, "+PONG");
            assert_eq!(ping(REMOTE, is_sentinel, |server| server.is_protected = false).await, "+PONG");
            let with_password =
                |server: &mut ServerState| server.users.set_password(&Password::new("secret"));
            assert_eq!(ping(REMOTE, is_sentinel, with_password).await, "-NOAUTH");
            let open_sentinel =
                |server: &mut ServerState| server.sentinel.users = Some(Users::with_password(None));
            assert_eq!(
                ping(REMOTE, is_sentinel, open_sentinel).await,
                if is_sentinel { "+PONG" } else { "-DENIED" }
            );
        }
    }
}
