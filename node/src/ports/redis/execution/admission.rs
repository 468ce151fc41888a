//! Checks whether a request may be executed now.

use super::authorization::authorize;
use super::executor::Executor;
use super::strong;
use super::unknown_command::{unknown_at_sentinel, unknown_command, unknown_subcommand};
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::command_table::{COMMANDS, SENTINEL_COMMANDS};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult};
use crate::ports::redis::server_state::RedisStats;
use crate::ports::redis::server_state::cluster_view::is_stopping;

impl Executor {
    /// Returns whether a request is [coordinated](Command::is_coordinated).
    #[inline(always)]
    pub(super) fn is_coordinated(&mut self, args: Args<'_>) -> bool {
        self.finder.find(args.at(0)).is_some_and(|command| command.is_coordinated(args))
    }

    /// Returns the request's command if it may be executed now, or `None` if the request gets no reply.
    #[inline(always)]
    pub(super) fn admit(&mut self, args: Args<'_>) -> Result<Option<&'static Command>, CommandError> {
        let Some(command) = self.finder.find(args.at(0)) else {
            return self.refuse_unknown(args).map(|()| None);
        };
        let command = self.resolve(command, args)?;
        self.check_user(command, args)?;
        if self.transaction.open().is_some() && command.has(flag::NO_MULTI) {
            return Err(CommandError::InsideMulti);
        }
        self.check_mode(command)?;
        if let Err(error) = self.check_loading(command) {
            return if self.sends_away(command, args) { Ok(None) } else { Err(error) };
        }
        if command.has(flag::DENYOOM)
            && let Err(error) = self.session.engine.check_memory()
            && !strong::is_strong(&self.session.engine, command, args)
        {
            return Err(error.into());
        }
        Ok(Some(command))
    }

    /// Like [`admit`](Self::admit), at the Sentinel port. Only administrative commands need a permission there.
    pub(super) fn admit_as_sentinel(
        &mut self,
        args: Args<'_>,
    ) -> Result<Option<&'static Command>, CommandError> {
        let Some(command) = SENTINEL_COMMANDS.find(args.at(0)).or_else(|| COMMANDS.find(args.at(0))) else {
            return self.refuse_unknown(args).map(|()| None);
        };
        let command = self.resolve(command, args)?;
        if !command.has(flag::SENTINEL) {
            return Err(unknown_at_sentinel(args));
        }
        if command.has(flag::ADMIN) {
            self.check_user(command, args)?;
        }
        self.check_mode(command).map(|()| Some(command))
    }

    /// Returns the subcommand that a request names, or else `command`. Checks the arity and the authentication.
    #[inline(always)]
    fn resolve(
        &self,
        mut command: &'static Command,
        args: Args<'_>,
    ) -> Result<&'static Command, CommandError> {
        if !command.subcommands.is_empty()
            && let Some(name) = args.get(1)
        {
            command = command.subcommand(name).ok_or_else(|| unknown_subcommand(command, name))?;
        }
        if command.action.is_none() || !command.accepts(args.len()) {
            return Err(CommandError::Arity { command: command.name });
        }
        if !self.session.authenticated && !command.has(flag::NO_AUTH) {
            return Err(CommandError::AuthRequired);
        }
        Ok(command)
    }

    #[inline]
    pub(super) fn check_user(&self, command: &'static Command, args: Args<'_>) -> CommandResult {
        if self.session.user.allows_all() { Ok(()) } else { authorize(&self.session, command, args) }
    }

    /// Refuses commands whose replies the client could mistake for the messages or monitor lines that it receives.
    #[inline]
    fn check_mode(&self, command: &Command) -> CommandResult {
        if self.session.expects_messages() && !command.has(flag::WHILE_SUBSCRIBED) {
            return Err(CommandError::WhileSubscribed { command: command.name });
        }
        if self.session.is_monitor && command.has(flag::READONLY | flag::WRITE) {
            return Err(CommandError::WhileMonitoring);
        }
        Ok(())
    }

    /// Refuses commands that read data while the node is still loading, because keys would appear to be
    /// missing.
    #[inline]
    pub(super) fn check_loading(&self, command: &Command) -> CommandResult {
        if !command.has(flag::LOADING) && !command.has(flag::STALE) {
            self.session.engine.check_serving().map_err(|error| self.explain_loading(error.into()))?;
        }
        Ok(())
    }

    /// Replaces the error of a node that does not serve, if it waits for silent seeds.
    #[cold]
    fn explain_loading(&self, error: CommandError) -> CommandError {
        match self.session.engine.check_seeds() {
            Ok(()) => error,
            Err(reason) => CommandError::Loading(reason.to_string()),
        }
    }

    /// Closes the connection if this node is stopping and the client relies on routing. Returns whether it did.
    ///
    /// Such applications were written for one Redis. They reconnect after a closed connection, but fail on an error.
    #[cold]
    pub(super) fn sends_away(&mut self, command: &Command, args: Args<'_>) -> bool {
        let session = &mut self.session;
        session.closing |= is_stopping(&session.engine)
            && session.server.has_sockets
            && (session.routes_any() || command.is_coordinated(args));
        session.closing
    }

    /// Counts a refused request. It makes an open transaction fail, and a refused `EXEC` discards the transaction.
    pub(crate) fn refuse(&mut self, args: Args<'_>, error: CommandError) -> CommandError {
        let command = COMMANDS.named(args);
        self.stats.reject(&self.session, command, args);
        self.session.last_command = command.map_or("NULL", |command| command.name);
        if command.is_some_and(|command| command.is(Control::Exec)) {
            self.transaction.reset();
            self.session.strong_watches.clear();
            self.show_transaction();
            return CommandError::ExecRefused(Box::new(error));
        }
        self.transaction.fail();
        error
    }

    fn refuse_unknown(&mut self, args: Args<'_>) -> CommandResult {
        let name = args.at(0);
        if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
            // A hostile web page may have pointed a browser at this port. Nothing that it sends may be
            // executed.
            RedisStats::add(&self.session.server.stats.protocol_errors, 1);
            let unlogged = self.session.server.failures.lock().record("HTTP", tokio::time::Instant::now());
            if let Some(unlogged) = unlogged {
                let client = self.session.client.id;
                tracing::warn!(client, unlogged, "closing a Redis connection that sent an HTTP request");
            }
            self.session.closing = true;
            return Ok(());
        }
        Err(unknown_command(args))
    }
}
