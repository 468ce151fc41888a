//! The Redis server: its settings, and the tasks that run while it serves.

use std::io;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join3};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::port::Port;
use crate::base::lock_order::Mutex;
use crate::engine::Engine;
use crate::ports::common::{self, Admission, ClientLimits, DoorTls};
use crate::ports::redis::acl::Users;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::config::{LogFilter, MasterName, OutputBufferLimit, RedisConfig, ScriptLimits};
use crate::ports::redis::protocol::{BufferBudget, BufferLimits};
use crate::ports::redis::server_state::cluster_view::wants_majority;
use crate::ports::redis::server_state::{IDLE_TIME, RedisStats, SAMPLE_INTERVAL, ServerState, Shutdown};
use crate::replica::report::status::warnings::buffer_warning;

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
    port: Port,
    sentinel: Option<Port>,
    sentinel_users: Option<Users>,
    master_name: MasterName,
    config: RedisConfig,
    lists_own_keys: bool,
    covers_all_clients: bool,
    shutdown: Option<mpsc::Sender<Shutdown>>,
    users: Users,
    is_protected: bool,
    tls: Option<DoorTls>,
    admission: Arc<Admission>,
    log_filter: Option<Arc<dyn LogFilter>>,
    buffer_limit: Option<OutputBufferLimit>,
    script_limits: Arc<Mutex<ScriptLimits>>,
    buffer_budget: Arc<BufferBudget>,
}

/// A handle for changing the limits of a Redis port, even while it is serving.
#[derive(Debug, Clone)]
pub struct LimitsHandle {
    admission: Arc<Admission>,
    scripts: Arc<Mutex<ScriptLimits>>,
    buffers: Arc<BufferBudget>,
}

impl LimitsHandle {
    /// Replaces the connection and rate limits, including the configured `max_clients`. Open connections stay open.
    pub fn set(&self, limits: ClientLimits) {
        self.admission.set_limits(limits);
    }

    /// Replaces the limits of the clients' buffers. A buffer that exceeds them stays, but cannot grow.
    pub fn set_for_buffers(&self, limits: BufferLimits) {
        self.buffers.set_limits(limits);
    }

    /// Replaces the limits of scripts. Those that are running keep theirs.
    pub fn set_for_scripts(&self, limits: ScriptLimits) {
        *self.scripts.lock() = limits;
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
        let addr = config.addr;
        Ok(Self {
            port: Port::bind(addr, false).await.map_err(|source| RedisError::Listen { addr, source })?,
            sentinel: None,
            sentinel_users: None,
            master_name: MasterName::default(),
            lists_own_keys: false,
            covers_all_clients: false,
            shutdown: None,
            users: Users::with_password(config.password.as_ref()),
            is_protected: true,
            tls: None,
            admission: Admission::new(ClientLimits::new(config.max_clients)),
            log_filter: None,
            buffer_limit: None,
            script_limits: Arc::default(),
            buffer_budget: Arc::default(),
            config,
        })
    }

    /// Also binds a Sentinel port, at which clients find the primary under the name `master`. It shares the users,
    /// TLS and limits of the Redis port, and closes as soon as the node begins to stop.
    ///
    /// # Errors
    /// Returns [`RedisError::Listen`] if the address cannot be bound. No port is left open.
    pub async fn bind_sentinel(self, addr: SocketAddr, master: MasterName) -> Result<Self, RedisError> {
        let port = Port::bind(addr, true).await.map_err(|source| RedisError::Listen { addr, source })?;
        Ok(Self { sentinel: Some(port), master_name: master, ..self })
    }

    /// Authenticates the clients of the Sentinel port against `users`, instead of the users of the Redis port. With
    /// `Users::with_password(None)`, every client may use that port, and move the primary.
    #[must_use]
    pub fn for_sentinel_users(self, users: Users) -> Self {
        Self { sentinel_users: Some(users), ..self }
    }

    /// Turns protected mode on or off. It is on by default: a port that needs neither a password nor a client
    /// certificate serves only clients on loopback.
    #[must_use]
    pub fn protected_mode(self, is_protected: bool) -> Self {
        Self { is_protected, ..self }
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

    /// Sets how far the node's clients may fall behind, including subscribers of the Rust API.
    #[must_use]
    pub fn limiting_subscribers(self, limit: OutputBufferLimit) -> Self {
        Self { buffer_limit: Some(limit), ..self }
    }

    /// Sets the limits of the scripts that this port's clients send, at whichever node they run.
    #[must_use]
    pub fn limiting_scripts(self, script_limits: ScriptLimits) -> Self {
        self.limits().set_for_scripts(script_limits);
        self
    }

    /// Returns a handle for changing the limits of connections, rates, buffers and scripts.
    #[must_use]
    pub fn limits(&self) -> LimitsHandle {
        LimitsHandle {
            admission: Arc::clone(&self.admission),
            scripts: Arc::clone(&self.script_limits),
            buffers: Arc::clone(&self.buffer_budget),
        }
    }

    /// Makes `SCAN`, `KEYS` and `RANDOMKEY` return only keys that this node holds, for clients that ask every
    /// node.
    #[must_use]
    pub fn telling_own_keys(self) -> Self {
        Self { lists_own_keys: true, ..self }
    }

    /// Makes `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK` cover the clients of all nodes.
    #[must_use]
    pub fn covering_all_clients(self) -> Self {
        Self { covers_all_clients: true, ..self }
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
        self.port.addr
    }

    /// Returns the bound address of the Sentinel port, if there is one.
    #[must_use]
    pub fn sentinel_addr(&self) -> Option<SocketAddr> {
        self.sentinel.as_ref().map(|port| port.addr)
    }

    /// Serves clients until `stop` is cancelled. Then it answers the requests that have been read, closes all connections, and returns.
    pub fn run(
        self,
        engine: Engine,
        stop: CancellationToken,
        stats: Arc<RedisStats>,
    ) -> BoxFuture<'static, ()> {
        // This must precede the first request to the admin port, however the tasks are scheduled.
        let users = self.users.clone();
        let tls = self.tls.clone();
        let needs_secret =
            move || users.protects_anything() || tls.as_ref().is_some_and(DoorTls::checks_clients);
        engine.services().clients.add_guard(needs_secret);
        // Boxing keeps the code of all commands in this crate, so it is not compiled again in each program
        // that starts a server.
        Box::pin(self.serve(engine, stop, stats))
    }

    fn show_in_status(&self, engine: &Engine) {
        let addr = self.port.addr;
        let users = self.users.clone();
        let tls = self.tls.clone();
        let admission = Arc::clone(&self.admission);
        let is_protected = self.is_protected;
        engine.extend_status(common::status_reporter("redis", addr, admission, tls, move || {
            !users.has_open_user() || is_protected && users.is_default_open()
        }));
        let replica = Arc::downgrade(engine.replica());
        let buffers = Arc::clone(&self.buffer_budget);
        let scripts = Arc::clone(&self.script_limits);
        let warning = move || {
            let script_bytes = scripts.lock().chosen_memory();
            buffer_warning(&replica.upgrade()?.memory_plan(), buffers.capacity(), script_bytes.unwrap_or(0))
        };
        if let Some(warning) = warning() {
            tracing::warn!("{}. {}", warning.cause, warning.action);
        }
        engine.extend_status(move |status| status.warnings.extend(warning()));
    }

    async fn serve(self, engine: Engine, stop: CancellationToken, stats: Arc<RedisStats>) {
        self.buffer_budget.scale_default(engine.replica().memory_plan().clients);
        self.show_in_status(&engine);
        tracing::info!(addr = %self.port.addr, "serving Redis clients");
        engine.announce_redis(self.port.addr, self.config.advertise);
        let mut server = ServerState::new(engine, self.port.addr, stats, COMMANDS.names());
        if let Some(limit) = self.buffer_limit {
            limit.apply_to(&server.engine);
        }
        server.users = self.users;
        server.is_protected = self.is_protected;
        server.admission = self.admission;
        server.log_filter = self.log_filter;
        server.has_sockets = true;
        server.lists_own_keys = self.lists_own_keys;
        server.covers_all_clients = self.covers_all_clients;
        server.sentinel.name = self.master_name;
        server.sentinel.users = self.sentinel_users;
        server.shutdown = self.shutdown;
        server.script_limits = self.script_limits;
        server.buffer_budget = self.buffer_budget;
        let server = Arc::new(server);
        let tls = self.tls.as_ref();
        server.engine.services().clients.add_port(Arc::<ServerState>::downgrade(&server));
        let redis = self.port.serve(&server, tls, Box::pin(stop.cancelled()));
        let sentinel = serve_sentinel(self.sentinel, &server, tls, &stop);
        let chores =
            join3(maintain(&server), wake_idle_clients(&server), close_clients_when_cut_off(&server));
        join3(redis, sentinel, stop.run_until_cancelled(chores)).await;
    }
}

/// Serves the Sentinel port until the node is stopping. Some clients keep asking a Sentinel for as long as it answers.
async fn serve_sentinel(
    port: Option<Port>,
    server: &Arc<ServerState>,
    tls: Option<&DoorTls>,
    stop: &CancellationToken,
) {
    let Some(port) = port else { return };
    let engine = &server.engine;
    tracing::info!(addr = %port.addr, master = %server.sentinel.name, "serving Sentinel clients");
    engine.replica().status.set_sentinel_address(port.addr);
    let own_addr =
        engine.members().into_iter().find(|member| member.node == *engine.node()).and_then(|me| me.redis);
    if own_addr.is_some_and(|addr| addr.is_local()) && !port.addr.ip().to_canonical().is_loopback() {
        tracing::warn!(
            "the Sentinel port names a loopback address, which clients on other machines cannot reach: set --redis or \
             --redis-advertise"
        );
    }
    let stopping = async {
        stop.run_until_cancelled(server.sentinel.follow(engine)).await;
    };
    port.serve(server, tls, Box::pin(stopping)).await;
}

/// Closes all connections whenever the node finds itself in a minority. Libraries look for another node after a closed
/// connection, but not after an error.
async fn close_clients_when_cut_off(server: &ServerState) {
    if !wants_majority(&server.engine) {
        return;
    }
    let mut views = server.engine.routing().watch_primary();
    while views.wait_for(|view| view.is_cut_off).await.is_ok() {
        server.clients.list().iter().for_each(|client| client.kill());
        if views.wait_for(|view| !view.is_cut_off).await.is_err() {
            return;
        }
    }
}

/// Lets idle connections free their buffers. A timer in each connection would add to the cost of every request.
async fn wake_idle_clients(server: &ServerState) {
    loop {
        sleep(IDLE_TIME).await;
        server.clients.wake_idle(Instant::now());
    }
}

/// Does the periodic work of a server.
async fn maintain(server: &ServerState) {
    let mut tick = interval(SAMPLE_INTERVAL);
    let mut user_changes = 0;
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        server.sample(tick.tick().await);
        server.load_turns.drop_expired();
        server.buffer_budget.scale_default(server.engine.replica().memory_plan().clients);
        // The Sentinel port shares the node's limit, which a reload or `CONFIG SET` may have changed.
        server.sentinel.subscribers.set_limits(server.engine.pubsub().subscribers.limits());
        let changes = server.users.changes() + server.sentinel.users.as_ref().map_or(0, Users::changes);
        if std::mem::replace(&mut user_changes, changes) != changes {
            server.close_revoked();
        }
    }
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::protocols::pubsub::{Audience, PublishedMessage, Topic};

    #[tokio::test(start_paused = true)]
    async fn changed_buffer_limit_applies_to_present_subscribers_of_the_sentinel_port() {
        let (engine, addr) = (engine_at(1, 1_000_000).engine(), SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let server = ServerState::new(engine, addr, Arc::default(), COMMANDS.names());
        let (subscribers, mut chores) = (&server.sentinel.subscribers, pin!(maintain(&server)));
        let mut never_reads = subscribers.add(Arc::default(), |_| {});
        never_reads.subscribe(Topic::Channel, b"+sdown");
        let message =
            PublishedMessage { audience: Audience::Channel, channel: "+sdown".into(), payload: "x".into() };
        let message = Arc::new(message);
        for (limit, disconnected) in [("pubsub 1kb 0 0", 0), ("pubsub 100 0 0", 1)] {
            limit.parse::<OutputBufferLimit>().unwrap().apply_to(&server.engine);
            assert!(timeout(2 * SAMPLE_INTERVAL, chores.as_mut()).await.is_err());
            for _ in 0..5 {
                subscribers.deliver(&message);
            }
            assert_eq!(subscribers.disconnected.get(), disconnected, "{limit}");
        }
    }
}
