//! Executes one request: calls the handler of its command and completes the reply.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::BytesMut;
use tokio::time::Instant;

use super::connection_stats::ConnectionStats;
use super::notifications::Before;
use super::shown_request::for_display;
use super::transaction::{Queued, TransactionState};
use super::{sources, strong};
use crate::base::execution_lock::ExecutionGuard;
use crate::base::worker;
use crate::engine::{Engine, Intent, PinGuard};
use crate::error::CacheError;
use crate::redis::command::{Action, Command, Control, KeyUse, Keys, flag};
use crate::redis::command_table::{COMMANDS, CommandFinder};
use crate::redis::protocol::{
    Args, BufferShare, CommandError, CommandResult, Overflow, Reply, UNCOUNTED_BYTES,
};
use crate::redis::server_state::{Client, RedisStats, ServerState, TransactionDetails};
use crate::redis::session::{PreparedStore, ReplyMode, Session};

/// The number of arguments above which a request may take a millisecond or more.
const MANY_ARGUMENTS: usize = 1_000;
/// The number of elements above which reading a collection may take a millisecond or more.
const MANY_ELEMENTS: usize = 5_000;

#[inline(never)]
fn uses_several_keys(command: &Command, args: Args<'_>) -> bool {
    command.key_args(args).nth(1).is_some() || (command.pattern_option)(args).is_some()
}

/// Returns the key of a request that uses exactly one, in one step.
pub(super) fn sole_key<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    command.key_args(args).next().filter(|_| !command.exclusive && !uses_several_keys(command, args))
}

/// Executes the requests of one connection, one after the other.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) session: Session,
    pub(crate) transaction: TransactionState,
    pub(crate) stats: ConnectionStats,
    /// Whether the current request is a further attempt of a blocked one, which is not counted or shown again.
    pub(super) is_repeating: bool,
    pub(super) finder: CommandFinder,
    /// The bytes of earlier replies that the client has not read yet.
    backlog: usize,
    /// The share of the global buffer budget used by the backlog and the current replies.
    unsent: BufferShare,
    has_logged_overflow: bool,
}

impl Executor {
    pub(crate) fn new(server: Arc<ServerState>, client: Arc<Client>) -> Self {
        let stats = ConnectionStats::default();
        Self {
            unsent: BufferShare::of(&server.buffer_budget),
            session: Session::new(server, client, stats.lookups()),
            transaction: TransactionState::default(),
            stats,
            is_repeating: false,
            finder: CommandFinder::default(),
            backlog: 0,
            has_logged_overflow: false,
        }
    }

    /// Answers one request, and returns whether it did. If `may_postpone` is set, an update that
    /// turns out to need a recall changes nothing and gets no reply.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        args: Args<'_>,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
        may_postpone: bool,
    ) -> bool {
        let start = output.len();
        let mut needs_recall = false;
        let reply = Reply::new(output, self.session.protocol);
        let error = reply.complete(|reply| match self.admit(args) {
            Ok(Some(command)) => {
                // These commands may change one key before they use another, and cannot be repeated after that.
                let has_steps = command.exclusive || command.has(flag::BLOCKING | flag::MOVABLE_KEYS);
                let pinned = has_steps.then(|| self.pin_keys(command, args));
                if matches!(pinned, Some((_, true))) && may_postpone {
                    needs_recall = true;
                    return Err(CacheError::Evicted.into());
                }
                self.dispatch(command, args, reply, guard).inspect_err(|error| {
                    needs_recall = matches!(error, CommandError::Write(CacheError::Evicted))
                        && command.keys == Keys::ONE;
                })
            }
            Ok(None) => Ok(()),
            Err(error) => Err(self.refuse(args, error)),
        });
        if needs_recall && may_postpone {
            output.truncate(start);
            return false;
        }
        self.stats.error(error.as_deref());
        if let Some(tracking) = &mut self.session.tracking
            && self.transaction.open().is_none()
            && !self.session.last_command.starts_with("client|")
        {
            // `CLIENT CACHING` applies to only one request or one transaction.
            tracking.caching = false;
        }
        // Only replies to reads may be dropped, because a client must learn the outcome of a write.
        let only_reads = || COMMANDS.named(args).is_some_and(|command| command.has(flag::READONLY));
        if output.len() - start > UNCOUNTED_BYTES
            && only_reads()
            && !self.unsent.resize(self.backlog + output.len())
        {
            output.truncate(start);
            self.report_refusal(Overflow::Total);
            self.reply_error(&CommandError::NoRoomForReply.to_string(), output);
        }
        true
    }

    /// Pins the keys that an update or a transaction depends on. Returns the guard, and whether one of them must be
    /// recalled first.
    #[inline(never)]
    fn pin_keys(&self, command: &Command, args: Args<'_>) -> (PinGuard, bool) {
        let engine = &self.session.engine;
        let depends = |command: &Command, args: Args<'_>| {
            command.is_update(args) && (self.session.is_routed || !command.is_if_absent(args))
        };
        match self.transaction.open() {
            Some(open) if command.is(Control::Exec) => {
                let queued = open.queued().filter(|Queued { command, args }| {
                    depends(command, args.args()) || command.read_intent() == Intent::ReadCollection
                });
                engine.pin_for_steps(queued.flat_map(|queued| queued.command.key_args(queued.args.args())))
            }
            None if depends(command, args) => engine.pin_for_steps(command.key_args(args)),
            _ => engine.pin_for_steps(std::iter::empty()),
        }
    }

    #[inline]
    fn dispatch(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        self.session.last_command = command.name;
        if !command.never_queued && self.queue(command, args)? {
            reply.simple("QUEUED");
            return Ok(());
        }
        // Monitors and subscribers see the true order only if no other command runs between a write and its report.
        let is_monitored_write = command.has(flag::WRITE)
            && (self.session.server.monitors.has_any() || self.session.engine.notifies());
        let may_have_several_keys = command.keys.last != 1 || command.has(flag::MOVABLE_KEYS);
        if command.exclusive
            || is_monitored_write
            || may_have_several_keys && uses_several_keys(command, args)
        {
            return self.run_isolated(command, args, reply, guard);
        }
        let may_read_long = !command.has(flag::FAST) && command.reads_keys();
        if may_read_long && !self.is_tracked() && self.takes_long(command, args) {
            command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
            return self.read_snapshots(command, args, reply, guard);
        }
        self.run_shared(command, args, reply)
    }

    /// Like `run`, while other commands run. A write finds notifications on only if it began before they were turned
    /// on. It must not pause expiry, or it could renew a key that a reader has found expired.
    #[inline]
    fn run_shared(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if self.session.engine.notifies() {
            self.run_and_notify(command, args, reply)
        } else {
            self.run_silently(command, args, reply)
        }
    }

    /// Tracking begins in `run`, and would miss the changes since earlier snapshots.
    fn is_tracked(&self) -> bool {
        self.session.tracking.is_some() || self.session.key_log.is_some()
    }

    /// Queues a command. Returns `false` if no transaction is open.
    #[inline]
    fn queue(&mut self, command: &'static Command, args: Args<'_>) -> Result<bool, CommandError> {
        let queued = self.transaction.queue(command, args);
        if let Err(CommandError::TransactionTooLong(overflow)) = queued {
            self.report_refusal(overflow);
        }
        queued
    }

    /// Counts a request that exceeds a buffer limit. Only a connection's first is logged, because many may follow.
    #[cold]
    pub(super) fn report_refusal(&mut self, overflow: Overflow) {
        let Session { server, client, .. } = &self.session;
        RedisStats::add(&server.stats.refused_for_memory, 1);
        if !std::mem::replace(&mut self.has_logged_overflow, true) {
            tracing::warn!(client = client.id, peer = %client.peer, "refusing a Redis request: {overflow}");
        }
    }

    /// Runs a command so that it reads and changes all its keys at one moment. Slow work on large keys uses
    /// snapshots, so that other connections are served meanwhile.
    #[inline(never)]
    fn run_isolated(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        // Notifications or a monitor have started during this batch, whose commands have one key each.
        if guard.has_slots() {
            return self.run_shared(command, args, reply);
        }
        // Other connections need not wait for the cache misses.
        if uses_several_keys(command, args) {
            self.session.engine.prefetch(command.key_args(args));
        }
        // Snapshots are searched one by one, and do not include the keys that a pattern names.
        let uses_snapshots = (command.reads_keys() || command.stores_result || command.prepare.is_some())
            && args.len() <= MANY_ARGUMENTS
            && self.takes_long(command, args)
            && (command.pattern_option)(args).is_none();
        if uses_snapshots && command.may_write() && uses_several_keys(command, args) {
            return self.write_from_snapshots(command, args, reply, guard);
        }
        if !uses_snapshots || self.is_tracked() {
            return guard.exclusive(|| self.run(command, args, reply));
        }
        guard.exclusive(|| command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key)));
        self.read_snapshots(command, args, reply, guard)
    }

    /// Runs a command that only reads the snapshots of its keys.
    #[inline(never)]
    fn read_snapshots(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        let result = guard.unlocked(|| self.run(command, args, reply));
        // Snapshots are dropped in any case, because the next command must read the present values.
        let snapshots = self.session.engine.drop_snapshots();
        if !snapshots.is_empty() {
            worker::occupy(|| drop(snapshots));
        }
        result
    }

    /// Prepares a write from snapshots, and applies it exclusively. If a key has changed in between, the work is
    /// repeated while the other connections wait.
    fn write_from_snapshots(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        let versions = |engine: &Engine| -> Option<Vec<_>> {
            command.key_args(args).map(|key| engine.version(key).ok()).collect()
        };
        let before = versions(&self.session.engine);
        command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
        let prepare = || match command.prepare {
            Some(prepare) => prepare(&mut self.session, args),
            None => self.prepare_store(command, args),
        };
        guard.unlocked(|| worker::occupy(prepare));
        let snapshots = self.session.engine.drop_snapshots();

        let result = guard.exclusive(|| {
            if before.is_none() || before != versions(&self.session.engine) {
                self.session.prepared_store = None;
            }
            self.run(command, args, reply)
        });
        self.session.prepared_rename = None;
        self.session.prepared_store = None;
        worker::occupy(|| drop(snapshots));
        result
    }

    /// Computes the outcome of a `STORE` command, and changes nothing.
    fn prepare_store(&mut self, command: &Command, args: Args<'_>) {
        self.session.prepared_store = Some(Box::default());
        let mut output = BytesMut::new();
        let result = self.call(command, args, &mut Reply::new(&mut output, self.session.protocol));
        match &mut self.session.prepared_store {
            Some(prepared) if result.is_ok() => prepared.reply = output,
            prepared => *prepared = None,
        }
    }

    /// Applies the prepared outcome of a `STORE` command, if there is a valid one, and returns its reply.
    fn commit_store(&mut self, command: &Command, args: Args<'_>) -> Option<BytesMut> {
        let PreparedStore { destination, reply } = *self.session.prepared_store.take()?;
        let (destination, built) = destination?;
        for (at, key) in command.key_args(args).enumerate() {
            if command.use_of_key(args, at) == KeyUse::Read {
                // This counts the hit or miss.
                self.session.engine.inspect(key, |_| ());
            }
        }
        self.session.engine.commit_built(&destination, built).then_some(reply)
    }

    #[inline]
    pub(super) fn run(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if !self.session.engine.notifies() {
            return self.run_silently(command, args, reply);
        }
        if !command.has(flag::WRITE) {
            return self.run_and_notify(command, args, reply);
        }
        // Expiry pauses here. Otherwise the new value could expire first, and the write's events would be lost or late.
        Engine::at_standstill(self, |it| &mut it.session.engine, |it| it.run_and_notify(command, args, reply))
    }

    #[inline(never)]
    fn run_and_notify(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let before = Before::of(&mut self.session, command, args);
        let result = self.run_silently(command, args, reply);
        // The expiry of a value that the command has replaced is reported first.
        let written = command.key_args(args).filter(|_| command.has(flag::WRITE));
        self.session.engine.pubsub().submit_signals_before(written);
        before.notify(&mut self.session, command, args);
        self.session.send_messages();
        result
    }

    #[inline]
    fn run_silently(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        self.session.last_executed = command.name;
        self.session.has_grown |= command.has(flag::DENYOOM);
        let takes_long = self.takes_long(command, args);
        if self.session.tracking.is_some() && command.reads_keys() {
            // Track the keys before reading them, so that no change is missed.
            self.session.track(command.key_args(args));
        }
        if self.session.key_log.is_some() {
            self.log_keys_before(command, args);
        }
        self.stats.begin(&self.session.engine, command, args);
        let result = if strong::is_strong(&self.session.engine, command, args) {
            strong::defer(&mut self.session, &self.transaction, command, args, reply)
        } else if self.session.engine.has_sources() {
            sources::defer(&self.session, command, args).and_then(|deferred| {
                self.session.deferred = deferred;
                if self.session.deferred.is_some() {
                    Ok(())
                } else {
                    self.handle(command, takes_long, args, reply)
                }
            })
        } else {
            self.handle(command, takes_long, args, reply)
        };
        if self.session.key_log.is_some() {
            self.log_keys_after(command, args);
        }
        self.finish(command, args, result.is_err());
        result
    }

    /// Counts an executed command, and shows it to monitors.
    #[inline(always)]
    pub(super) fn finish(&mut self, command: &'static Command, args: Args<'_>, has_failed: bool) {
        if self.is_repeating {
            return;
        }
        let Session { server, client, database, .. } = &self.session;
        self.stats.end(server, command, has_failed);
        // Monitors are notified afterwards, so that `EXEC` follows its commands and `SELECT` shows the new
        // database.
        if server.monitors.has_any() && !command.has(flag::ADMIN) {
            server.monitors.show(
                for_display(command, args).args(),
                client,
                *database,
                server.engine.now_ms(),
                server.engine.pubsub().subscribers.limits(),
            );
        }
    }

    /// Calls a command's handler. If `takes_long` is set, reads use snapshots, and the runtime moves other
    /// tasks off this thread.
    #[inline(always)]
    pub(crate) fn handle(
        &mut self,
        command: &Command,
        takes_long: bool,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if !takes_long {
            return self.call(command, args, reply);
        }
        worker::occupy(|| {
            if let Some(prepared) = self.commit_store(command, args) {
                reply.written(&prepared);
                return Ok(());
            }
            if command.has(flag::READONLY) {
                self.take_snapshots(command, args);
            }
            let result = self.call(command, args, reply);
            drop(self.session.engine.drop_snapshots());
            result
        })
    }

    #[inline]
    fn call(&mut self, command: &Command, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        match command.action {
            Some(Action::Handler(run)) => run(&mut self.session, args, reply),
            Some(Action::Introspection(introspect)) => introspect(&COMMANDS, args, reply),
            Some(Action::Control(control)) => {
                let result = self.control(control, args, reply);
                self.show_transaction();
                result
            }
            #[cfg(feature = "scripts")]
            Some(Action::Script) => super::scripts::eval(self, command, args, reply),
            None => Err(CommandError::Arity { command: command.name }),
        }
    }

    /// Takes snapshots of the command's large keys, which the command then reads.
    fn take_snapshots(&mut self, command: &Command, args: Args<'_>) {
        for key in command.key_args(args) {
            if self.session.engine.elements(key) > MANY_ELEMENTS {
                self.session.engine.take_snapshot(key);
            }
        }
    }

    /// Returns whether a command may take a millisecond or more.
    #[inline]
    pub(crate) fn takes_long(&self, command: &Command, args: Args<'_>) -> bool {
        args.len() > MANY_ARGUMENTS
            || command.may_read_all_elements() && self.visits_many_elements(command, args)
    }

    #[inline(never)]
    fn visits_many_elements(&self, command: &Command, args: Args<'_>) -> bool {
        // A prepared outcome must be committed even if a peer has just shrunk the key.
        if self.session.prepared_store.is_some() {
            return true;
        }
        let engine = &self.session.engine;
        command.key_args(args).any(|key| engine.elements(key) > MANY_ELEMENTS)
            && !(command.is_short)(engine, args)
    }

    /// Relays an owner's reply for `key` to the client. `is_hit` says whether the key existed.
    pub(super) fn relay_reply(
        &self,
        answer: &[u8],
        is_hit: bool,
        key: Option<&[u8]>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        key.into_iter().for_each(|key| self.session.engine.record_remote_read(key));
        if self.stats.lookups().looked(|| is_hit).is_some()
            && let Some(key) = key
        {
            self.session.engine.count_lookup(key, is_hit);
        }
        match answer.strip_prefix(b"-") {
            Some(error) => Err(CommandError::Answered(String::from_utf8_lossy(error).trim_end().to_owned())),
            None => {
                reply.written(answer);
                Ok(())
            }
        }
    }

    /// Executes a command that changes how later requests are executed.
    fn control(&mut self, control: Control, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        match control {
            Control::Multi => self.transaction.multi(&self.session.server.buffer_budget)?,
            Control::Exec if strong::is_strong_transaction(&self.session, &self.transaction) => {
                return strong::exec(&mut self.session, &mut self.transaction);
            }
            Control::Exec => {
                return Engine::at_standstill(self, |it| &mut it.session.engine, |it| it.exec(reply));
            }
            Control::Discard => {
                self.transaction.discard()?;
                self.session.strong_watches.clear();
            }
            Control::Watch => {
                self.session.suggest_routing(args.at(1));
                self.transaction.watch(&self.session.engine, args.from(1))?;
            }
            Control::Unwatch => {
                self.transaction.unwatch();
                self.session.strong_watches.clear();
            }
            Control::Reset => {
                self.transaction.reset();
                self.session.strong_watches.clear();
                self.session.reset();
                reply.switch_to(self.session.protocol);
                match self.session.reply_mode {
                    ReplyMode::Off => self.session.switch_replies(ReplyMode::On, Some("RESET")),
                    ReplyMode::On | ReplyMode::SkipNext => reply.simple("RESET"),
                }
                return Ok(());
            }
        }
        reply.ok();
        Ok(())
    }

    /// Executes the queued commands. `EXEC` holds the execution lock exclusively, so that no other
    /// connection's command runs in between.
    fn exec(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        self.show_executing_transaction();
        let Some(commands) = self.transaction.exec(&self.session.engine)? else {
            reply.null_array();
            return Ok(());
        };
        reply.array(commands.len());
        for queued in commands {
            self.run_queued(&queued, reply.nested());
        }
        self.session.send_messages();
        Ok(())
    }

    /// Executes a command of the transaction, and replies.
    pub(super) fn run_queued(&mut self, queued: &Queued, reply: Reply<'_>) {
        self.session.in_transaction = true;
        let error = reply.in_protocol(self.session.protocol).complete(|reply| {
            // The user's permissions may have changed since the command was queued.
            self.check_user(queued.command, queued.args.args())?;
            self.check_loading(queued.command)?;
            self.run(queued.command, queued.args.args(), reply)
        });
        self.stats.error(error.as_deref());
        self.session.in_transaction = false;
    }

    pub(crate) fn reply_error(&mut self, text: &str, output: &mut BytesMut) {
        self.stats.error(Some(text));
        Reply::new(output, self.session.protocol).error(text);
    }

    /// Sets the bytes of replies that the client has not read yet. Returns whether more of its requests may
    /// be executed, which requires the buffers of all clients to be within their shared limit.
    pub(crate) fn set_backlog(&mut self, bytes: usize) -> bool {
        self.backlog = bytes;
        self.session.client.unsent_bytes.store(bytes, Relaxed);
        self.unsent.take(bytes)
    }

    /// Updates the entry in the list of clients.
    pub(crate) fn publish(&mut self, now: Instant) {
        self.show_transaction();
        self.session.publish(now);
    }

    /// Makes a change of the transaction visible to a `CLIENT INFO` of the same batch.
    pub(super) fn show_transaction(&mut self) {
        self.session.transaction = self.transaction.details();
        self.session.transaction.watched += self.session.strong_watches.len();
    }

    /// As in Redis, the commands of a transaction see it as open, and no key as watched.
    pub(super) fn show_executing_transaction(&mut self) {
        self.session.transaction = TransactionDetails { watched: 0, ..self.transaction.details() };
    }
}
