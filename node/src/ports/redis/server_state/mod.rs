//! The state shared by all connections of a server: settings, connected clients, locks, limits and
//! statistics.

mod batch_turns;
mod client_requests;
mod clients;
pub(super) mod cluster_view;
mod command_stats;
mod load_turns;
mod monitors;
mod samples;
mod sentinel;
mod slow_log;
mod stats;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::time::Instant;

use batch_turns::BatchTurns;
pub(crate) use clients::{
    Client, Clients, IDLE_TIME, InputDetails, Redirect, TrackingDetails, TransactionDetails, Unblock,
};
pub(crate) use command_stats::{Calls, Totals};
use load_turns::ClientLoadLeases;
use monitors::Monitors;
pub(crate) use samples::SAMPLE_INTERVAL;
use sentinel::Sentinel;
pub(crate) use sentinel::{ListedReplica, Master};
use slow_log::SLOW;
pub(crate) use slow_log::{ENTRIES_LIMIT, SlowLog};
pub use stats::RedisStats;

use crate::base::execution_lock::ExecutionLock;
use crate::base::lock_order::{Mutex, MutexGuard, rank};
use crate::engine::Engine;
use crate::ports::common::{Admission, ClientLimits, FailureLog};
use crate::ports::redis::acl::{DenialLog, Users};
use crate::ports::redis::config::{LogFilter, ScriptLimits};
use crate::ports::redis::protocol::{BufferBudget, Parser};
#[cfg(feature = "scripts")]
use crate::ports::redis::{protocol::CommandError, scripting::Interpreter};
use crate::replica::report::status::ExpiryStatus;
use command_stats::CommandStats;
use samples::{Flow, ProcessMemory, Samples};

/// The Redis version reported to clients, which use it to decide which features are available.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// The idle time after which the kernel starts to send TCP keepalive probes.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(300);

/// The kind of shutdown that a client has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// `SHUTDOWN`: with a snapshot if the settings say so.
    AsConfigured,
    /// `SHUTDOWN SAVE`.
    WithSnapshot,
    /// `SHUTDOWN NOSAVE`.
    WithoutSnapshot,
}

/// The state of one server.
pub(crate) struct ServerState {
    pub(crate) engine: Engine,
    pub(crate) users: Users,
    /// Whether only local clients are served while no credentials are needed.
    pub(crate) is_protected: bool,
    pub(crate) denials: Mutex<DenialLog>,
    pub(crate) failures: Mutex<FailureLog>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) log_filter: Option<Arc<dyn LogFilter>>,
    pub(crate) monitors: Monitors,
    /// The slow log threshold in microseconds. A negative value disables the log.
    pub(crate) slow_us: AtomicI64,
    pub(crate) script_limits: Arc<Mutex<ScriptLimits>>,
    /// Whether `SCAN`, `KEYS` and `RANDOMKEY` return only the keys that this node holds.
    pub(crate) lists_own_keys: bool,
    /// Whether `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK` cover the clients of all nodes.
    pub(crate) covers_all_clients: bool,
    pub(crate) sentinel: Sentinel,
    /// Whether the clients are connected through sockets, so that the server can send them to another node by
    /// closing their connections.
    pub(crate) has_sockets: bool,
    /// The channel on which `SHUTDOWN` requests are sent to the program that runs the node.
    pub(crate) shutdown: Option<mpsc::Sender<Shutdown>>,
    /// Each `BGSAVE` of this server holds a clone until its snapshot is taken.
    pub(crate) background_saves: Arc<()>,
    pub(crate) local_addr: SocketAddr,
    pub(crate) started: Instant,
    pub(crate) stats: Arc<RedisStats>,
    pub(crate) command_stats: CommandStats,
    pub(crate) clients: Clients,
    pub(crate) execution_lock: Arc<ExecutionLock>,
    pub(crate) batch_turns: BatchTurns,
    pub(crate) load_turns: ClientLoadLeases,
    pub(crate) buffer_budget: Arc<BufferBudget>,
    /// The random generator for commands that choose at random.
    pub(crate) rng: Mutex<SmallRng, rank::RedisRng>,
    /// The Lua interpreter, which is created for the first script.
    #[cfg(feature = "scripts")]
    interpreter: Mutex<Option<Interpreter>, rank::Interpreter>,
    samples: Mutex<Samples>,
    slow_log: Mutex<SlowLog>,
    /// The counter values at the latest `CONFIG RESETSTAT`.
    discounted: Mutex<Totals, rank::RedisTotals>,
}

impl ServerState {
    /// Creates the state of a server that admits no clients yet. `commands` names the commands to keep
    /// statistics for.
    pub(crate) fn new(
        engine: Engine,
        local_addr: SocketAddr,
        stats: Arc<RedisStats>,
        commands: impl Iterator<Item = &'static str>,
    ) -> Self {
        let buffer_budget = BufferBudget::default();
        buffer_budget.scale_default(engine.replica().memory_plan().clients);
        Self {
            execution_lock: engine.execution_lock(),
            clients: Clients::new(engine.incarnation(), local_addr),
            engine,
            users: Users::with_password(None),
            is_protected: true,
            denials: Mutex::default(),
            failures: Mutex::default(),
            admission: Admission::new(ClientLimits::new(0)),
            log_filter: None,
            monitors: Monitors::default(),
            slow_us: AtomicI64::new(SLOW.as_micros() as i64),
            script_limits: Arc::default(),
            lists_own_keys: false,
            covers_all_clients: false,
            sentinel: Sentinel::default(),
            has_sockets: false,
            shutdown: None,
            background_saves: Arc::default(),
            local_addr,
            started: Instant::now(),
            stats,
            command_stats: CommandStats::new(commands),
            batch_turns: BatchTurns::default(),
            load_turns: ClientLoadLeases::default(),
            buffer_budget: Arc::new(buffer_budget),
            rng: Mutex::new(rand::make_rng()),
            #[cfg(feature = "scripts")]
            interpreter: Mutex::default(),
            samples: Mutex::default(),
            slow_log: Mutex::default(),
            discounted: Mutex::default(),
        }
    }

    /// Uses the Lua interpreter. The errors of `work` are complete error replies.
    #[cfg(feature = "scripts")]
    pub(crate) fn interpret<T>(
        &self,
        work: impl FnOnce(&mut Interpreter) -> Result<T, String>,
    ) -> Result<T, CommandError> {
        let mut interpreter = self.interpreter.lock_blocking();
        let result = match &mut *interpreter {
            Some(interpreter) => work(interpreter),
            none => Interpreter::new(rand::RngExt::random(&mut *self.rng.lock()))
                .and_then(|new| work(none.insert(new))),
        };
        result.map_err(CommandError::Answered)
    }

    /// Takes a sample of the totals so far, and of the memory in use.
    pub(crate) fn sample(&self, now: Instant) {
        let stats = &self.stats;
        let [commands, input_bytes, output_bytes] =
            [&stats.commands, &stats.input_bytes, &stats.output_bytes].map(RedisStats::read);
        let mut samples = self.samples.lock();
        samples.take(now, Flow { commands, input_bytes, output_bytes });
        samples.peak(self.engine.memory().used_bytes);
    }

    /// Returns the current rates of commands and bytes per second.
    pub(crate) fn flow(&self) -> Flow {
        self.samples.lock().per_second()
    }

    /// Returns the memory of the process, as it was at most one [`SAMPLE_INTERVAL`] ago.
    pub(crate) fn process_memory(&self) -> ProcessMemory {
        self.samples.lock().process_memory(Instant::now())
    }

    /// Returns the peak memory used by entries, taking `now_bytes` into account.
    pub(crate) fn peak_bytes(&self, now_bytes: u64) -> u64 {
        self.samples.lock().peak(now_bytes)
    }

    #[inline]
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        u64::try_from(self.slow_us.load(Relaxed)).is_ok_and(|slow_us| took >= Duration::from_micros(slow_us))
    }

    /// Returns whether protected mode refuses a client that has shown no certificate.
    pub(crate) fn refuses(&self, peer: SocketAddr, is_sentinel: bool) -> bool {
        // Whoever gives the Sentinel port its own users has decided whether it needs a password.
        let has_own_users = is_sentinel && self.sentinel.users.is_some();
        self.is_protected
            && !peer.ip().to_canonical().is_loopback()
            && !has_own_users
            && self.users.is_default_open()
    }

    /// Closes the connections of users that were removed or replaced.
    pub(crate) fn close_revoked(&self) {
        let is_revoked = |client: &&Arc<Client>| {
            client.update(|details| details.user.as_ref().is_some_and(|user| user.is_revoked()))
        };
        self.clients.list().iter().filter(is_revoked).for_each(|client| client.kill());
    }

    pub(crate) fn slow_log(&self) -> MutexGuard<'_, SlowLog> {
        self.slow_log.lock()
    }

    /// Returns the counts since the latest [reset](Self::reset_totals).
    pub(crate) fn totals(&self, expiry: &ExpiryStatus) -> Totals {
        let discounted = self.discounted.lock();
        Totals::read(&self.stats, &self.command_stats, &self.engine.memory(), expiry).since(&discounted)
    }

    pub(crate) fn expiry_status(&self) -> ExpiryStatus {
        let replica = self.engine.replica();
        replica.store.expiry_use(replica.clock.now_ms())
    }

    /// Restarts the counts that `INFO` reports. The underlying counters are not reset, because metrics read
    /// them too.
    pub(crate) fn reset_totals(&self) {
        let expiry = self.expiry_status();
        let mut discounted = self.discounted.lock();
        *discounted = Totals::read(&self.stats, &self.command_stats, &self.engine.memory(), &expiry);
        drop(discounted);
        self.samples.lock().restart();
    }

    /// Returns a parser for the requests of one client.
    pub(crate) fn parser(&self) -> Parser {
        Parser::new(&self.buffer_budget).with_bulk_limit(self.engine.limits().configured.value_bytes)
    }
}

impl std::fmt::Debug for ServerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerState").field("local_addr", &self.local_addr).finish_non_exhaustive()
    }
}
