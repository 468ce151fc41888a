//! Listens for Redis clients, and starts a task for each connection.

use std::io;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::connection::{self, Admitted};
use crate::base::worker;
use crate::door::{self, Admission, ClientLimits, DoorTls};
use crate::engine::Engine;
use crate::redis::acl::Users;
use crate::redis::command_table::COMMANDS;
use crate::redis::config::{LogFilter, OutputBufferLimit, RedisConfig, ScriptLimits};
use crate::redis::server_state::{RedisStats, SAMPLE_INTERVAL, ServerState, Shutdown};

/// The pause after a failed accept. The usual cause is a lack of file descriptors, and some are soon freed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long connections may take to write their last replies when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// An error that prevented the server from starting. No port is left open.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RedisError {
    /// The address is in use, does not belong to this machine, or is not permitted.
    #[error("cannot listen for Redis clients on {addr}: {source}; choose another address or port")]
    Listen {
        /// The configured address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// A Redis server that has bound its port but does not serve clients yet.
#[derive(Debug)]
pub struct RedisDoor {
    listener: TcpListener,
    local_addr: SocketAddr,
    config: RedisConfig,
    lists_own_keys: bool,
    shutdown: Option<mpsc::Sender<Shutdown>>,
    users: Users,
    tls: Option<DoorTls>,
    admission: Arc<Admission>,
    log_filter: Option<Arc<dyn LogFilter>>,
    buffer_limit: Option<OutputBufferLimit>,
    script_limits: ScriptLimits,
}

/// A handle for changing the limits of a Redis port, even while it is serving.
#[derive(Debug, Clone)]
pub struct LimitsHandle(Arc<Admission>);

impl LimitsHandle {
    /// Replaces all limits, including the configured `max_clients`. Open connections stay open.
    pub fn set(&self, limits: ClientLimits) {
        self.0.set_limits(limits);
    }
}

// These impls are part of the released API. Shared state is always replaced whole, so a panic cannot leave it
// half changed.
impl UnwindSafe for RedisDoor {}
impl RefUnwindSafe for RedisDoor {}

impl RedisDoor {
    /// Binds the configured address.
    ///
    /// # Errors
    /// Returns [`RedisError::Listen`] if the address cannot be bound. No port is left open.
    pub async fn bind(config: RedisConfig) -> Result<Self, RedisError> {
        let failed = |source| RedisError::Listen { addr: config.addr, source };
        let listener = TcpListener::bind(config.addr).await.map_err(failed)?;
        let local_addr = listener.local_addr().map_err(failed)?;
        Ok(Self {
            listener,
            local_addr,
            lists_own_keys: false,
            shutdown: None,
            users: Users::with_password(config.password.as_ref()),
            tls: None,
            admission: Admission::new(ClientLimits::new(config.max_clients)),
            log_filter: None,
            buffer_limit: None,
            script_limits: ScriptLimits::default(),
            config,
        })
    }

    /// Requires TLS for all connections.
    #[must_use]
    pub fn encrypted(self, tls: DoorTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Authenticates clients against `users`, ignoring the password in the configuration.
    #[must_use]
    pub fn for_users(self, users: Users) -> Self {
        Self { users, ..self }
    }

    /// Lets clients change the log filter with `CONFIG SET loglevel`.
    #[must_use]
    pub fn logging(self, filter: Arc<dyn LogFilter>) -> Self {
        Self { log_filter: Some(filter), ..self }
    }

    /// Sets how far the node's subscribers and monitors may fall behind, including subscribers of the Rust API.
    #[must_use]
    pub fn limiting_subscribers(self, limit: OutputBufferLimit) -> Self {
        Self { buffer_limit: Some(limit), ..self }
    }

    /// Sets the limits of the scripts that this port's clients send, at whichever node they run.
    #[must_use]
    pub fn limiting_scripts(self, script_limits: ScriptLimits) -> Self {
        Self { script_limits, ..self }
    }

    /// Returns a handle for changing the connection and rate limits.
    #[must_use]
    pub fn limits(&self) -> LimitsHandle {
        LimitsHandle(Arc::clone(&self.admission))
    }

    /// Makes `SCAN`, `KEYS` and `RANDOMKEY` return only keys that this node holds, for clients that ask every
    /// node.
    #[must_use]
    pub fn telling_own_keys(self) -> Self {
        Self { lists_own_keys: true, ..self }
    }

    /// Enables the `SHUTDOWN` command, whose requests are sent on this channel. Without a channel the command
    /// is refused.
    #[must_use]
    pub fn stopping(self, shutdown: mpsc::Sender<Shutdown>) -> Self {
        Self { shutdown: Some(shutdown), ..self }
    }

    /// Returns the bound address, including the port that was actually assigned.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Serves clients until `stop` is cancelled. Then it answers the requests that have been read, closes all connections, and returns.
    pub fn run(
        self,
        engine: Engine,
        stop: CancellationToken,
        stats: Arc<RedisStats>,
    ) -> BoxFuture<'static, ()> {
        // Boxing keeps the code of all commands in this crate, so it is not compiled again in each program
        // that starts a server.
        Box::pin(self.serve(engine, stop, stats))
    }

    fn show_in_status(&self, engine: &Engine) {
        let (addr, users, tls, admission) =
            (self.local_addr, self.users.clone(), self.tls.clone(), Arc::clone(&self.admission));
        engine.extend_status(door::status_reporter("redis", addr, admission, tls, move || {
            !users.has_open_user()
        }));
    }

    async fn serve(self, engine: Engine, stop: CancellationToken, stats: Arc<RedisStats>) {
        self.show_in_status(&engine);
        let Self {
            listener,
            local_addr,
            config,
            lists_own_keys,
            shutdown,
            users,
            tls,
            admission,
            log_filter,
            buffer_limit,
            script_limits,
        } = self;
        tracing::info!(addr = %local_addr, "serving Redis clients");
        engine.announce_redis(local_addr, config.advertise);
        buffer_limit.into_iter().for_each(|limit| engine.pubsub().subscribers.set_limits(limit.0));
        let mut server = ServerState::new(engine, local_addr, stats, COMMANDS.names());
        (server.users, server.admission, server.log_filter) = (users, admission, log_filter);
        server.has_sockets = true;
        server.lists_own_keys = lists_own_keys;
        server.shutdown = shutdown;
        server.script_limits = script_limits.into();
        let server = Arc::new(server);
        let (mut connections, mut user_changes) = (JoinSet::new(), 0);
        let mut tick = interval(SAMPLE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                now = tick.tick() => {
                    server.sample(now);
                    server.load_turns.drop_expired();
                    let changes = server.users.changes();
                    if std::mem::replace(&mut user_changes, changes) != changes {
                        server.close_revoked();
                    }
                }
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => admit(&server, stream, peer, tls.as_ref(), &mut connections),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a Redis connection");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                // Removes connections that have ended.
                Some(_) = connections.join_next() => {}
            }
        }
        drop(listener);
        server.clients.list().iter().for_each(|client| client.closed.cancel());
        let ended = async { while connections.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::debug!("closing Redis connections that do not read their replies");
            connections.shutdown().await;
        }
    }
}

/// Starts to serve a connection, or refuses it if too many are open.
fn admit(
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
    let admitted = Admitted::new(server, &stream, peer, seat);
    let client = Arc::clone(&admitted.client);
    let task = connections.spawn(worker::spawned(connection::serve(admitted, stream, tls.cloned())));
    client.task.get_or_init(|| task);
}

/// Binds and runs a Redis server.
///
/// # Errors
/// Returns [`RedisError::Listen`] immediately if the port cannot be bound.
pub async fn serve(
    config: RedisConfig,
    engine: Engine,
    stop: CancellationToken,
    stats: Arc<RedisStats>,
) -> Result<(), RedisError> {
    RedisDoor::bind(config).await?.run(engine, stop, stats).await;
    Ok(())
}
