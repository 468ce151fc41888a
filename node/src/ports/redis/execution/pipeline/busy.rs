//! The requests that are answered while a long script holds the execution lock: those that kill the script, and
//! those with which a client opens the connection to do so.

use bytes::BytesMut;
use tokio::time::Instant;

use super::{Batch, Pipeline};
use crate::ports::redis::command::{Action, Command, category, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::{Parser, Reply};

fn needs_no_lock(command: &Command) -> bool {
    let kills = command.categories & category::SCRIPTING != 0 && command.short_name() == "kill";
    matches!(command.action, Some(Action::Handler(_)))
        && (kills || command.has(flag::NO_AUTH) || command.name == "client|setinfo")
}

impl Pipeline {
    /// Returns whether to try [`answer_while_busy`](Self::answer_while_busy). A kill never waits for the lock, which a
    /// script takes before it turns out to be long.
    #[inline]
    pub(super) fn may_skip_lock(&self, input: &[u8]) -> bool {
        self.is_killing
            || input.last_chunk::<6>().is_some_and(|end| end.eq_ignore_ascii_case(b"kill\r\n"))
            || self.executor.session.server.engine.services().long_scripts.is_running()
    }

    /// Answers the next request if it is one of those, and no earlier one is unfinished. Otherwise returns `None`.
    #[cold]
    pub(super) fn answer_while_busy(
        &mut self,
        parser: &mut Parser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Option<Batch> {
        if std::mem::take(&mut self.is_killing) && input.is_empty() {
            return Some(Batch::Drained);
        }
        let is_behind = self.pending.is_some()
            || self.window.is_open()
            || self.is_blocked()
            || self.fetched.followers > 0
            || !self.routing.held.is_empty()
            || self.routing.routed_for.is_some();
        let executor = &mut self.executor;
        let session = &mut executor.session;
        if is_behind
            || session.closing
            || session.deferred.is_some()
            || session.engine.is_unconfirmed()
            || executor.transaction.open().is_some()
        {
            return None;
        }
        session.refresh_user();
        let authenticated = session.authenticated;
        let protocol = session.protocol;
        parser.look_ahead(input, authenticated);
        if !COMMANDS.named(parser.ahead(input).next()?).is_some_and(needs_no_lock) {
            return None;
        }
        let args = parser.next(input, authenticated).ok()??;
        let error = Reply::new(output, protocol).complete(|reply| match executor.admit(args) {
            Ok(Some(command)) => {
                executor.session.last_command = command.name;
                executor.run(command, args, reply)
            }
            Ok(None) => Ok(()),
            Err(error) => Err(executor.refuse(args, error)),
        });
        executor.stats.error(error.as_deref());
        parser.discard(input);
        let now = Instant::now();
        self.count_batch(1, now, now);
        self.is_killing = self.executor.session.deferred.is_some();
        Some(match &self.executor.session {
            session if session.closing => Batch::Closing,
            _ if self.is_killing => Batch::Deferred,
            // Another batch would wait for the lock, and keep the connection from reading.
            _ if input.is_empty() => Batch::Drained,
            _ => Batch::Full,
        })
    }
}
