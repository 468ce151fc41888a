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
use crate::engine::{Engine, Intent, PinGuard};
use crate::ports::redis::command::{Action, Command, Control, Keys, flag};
use crate::ports::redis::command_table::{COMMANDS, CommandFinder};
use crate::ports::redis::protocol::{
    Args, BufferShare, CommandError, CommandResult, Overflow, REPLY_BYTES_LIMIT, Reply, UNCOUNTED_BYTES,
};
use crate::ports::redis::server_state::{Client, RedisStats, ServerState};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;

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
    /// turns out to need a recall or the [earlier writes](Session::due_barrier) changes nothing and gets no reply.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        args: Args<'_>,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
        may_postpone: bool,
    ) -> bool {
        let start = output.len();
        let mut must_wait = false;
        let reply = Reply::new(output, self.session.protocol);
        let error = reply.complete(|reply| match self.admit(args) {
            Ok(Some(command)) => {
                // These commands may change one key before they use another, and cannot be repeated after that.
                let has_steps = command.exclusive || command.has(flag::BLOCKING | flag::MOVABLE_KEYS);
                let pinned = has_steps.then(|| self.pin_keys(command, args));
                if matches!(pinned, Some((_, true))) && may_postpone {
                    must_wait = true;
                    return Err(CacheError::Evicted.into());
                }
                // A reply that the buffers cannot hold must not be built. A write gets more room, because its client
                // must learn the outcome.
                let room = self.session.server.buffer_budget.capacity();
                let is_cramped = room < REPLY_BYTES_LIMIT;
                let only_reads = || {
                    command.has(flag::READONLY) || matches!(command.action, Some(Action::Introspection(_)))
                };
                let write_room = room.max(REPLY_BYTES_LIMIT / 2);
                if is_cramped {
                    reply.limit_to(if only_reads() { room } else { write_room });
                }
                self.dispatch(command, args, reply, guard).inspect_err(|error| {
                    must_wait = may_postpone
                        && command.keys == Keys::ONE
                        && self.may_succeed_later(command, args, error);
                })?;
                if is_cramped && reply.overflowed() {
                    if !only_reads() {
                        return Err(CommandError::ReplyTooLong { limit: write_room });
                    }
                    self.report_refusal(Overflow::Total);
                    return Err(CommandError::NoRoomForReply);
                }
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(error) => Err(self.refuse(args, error)),
        });
        if must_wait {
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

    /// Returns whether a command on one key has failed only for lack of what other nodes have.
    #[cold]
    fn may_succeed_later(&mut self, command: &Command, args: Args<'_>, error: &CommandError) -> bool {
        let session = &mut self.session;
        if error.is_about_value()
            && command.has(flag::WRITE)
            && !session.is_routed
            && session.passed_barrier.is_none()
        {
            session.due_barrier = session.engine.barrier_after_failure(args.at(1));
        }
        session.due_barrier.is_some() || matches!(error, CommandError::Write(CacheError::Evicted))
    }

    /// Pins the keys that an update or a transaction depends on. Returns the guard, and whether one of them must be
    /// recalled first.
    #[inline(never)]
    fn pin_keys(&self, command: &Command, args: Args<'_>) -> (PinGuard, bool) {
        let engine = &self.session.engine;
        match self.transaction.open() {
            Some(open) if command.is(Control::Exec) => {
                let queued = open.queued().filter(|Queued { command, args }| {
                    command.is_update(args.args()) || command.read_intent() == Intent::ReadCollection
                });
                engine.pin_for_steps(queued.flat_map(|queued| queued.command.key_args(queued.args.args())))
            }
            None if command.is_update(args) => engine.pin_for_steps(command.key_args(args)),
            _ => engine.pin_for_steps(std::iter::empty()),
        }
    }

    /// Queues a command. Returns `false` if no transaction is open.
    #[inline]
    pub(super) fn queue(&mut self, command: &'static Command, args: Args<'_>) -> Result<bool, CommandError> {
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
    pub(super) fn run_and_notify(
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
    pub(super) fn run_silently(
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

    #[inline]
    pub(super) fn call(&mut self, command: &Command, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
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
}
