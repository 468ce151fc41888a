//! Completes a request at the node that received it, after its primary or an owner has replied.

use bytes::BytesMut;

use super::executor::Executor;
use super::route_choice::runs_at_receiver;
use crate::ports::redis::command::{Command, category, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::protocol::{Args, CommandError, Reply, split_reply};
use crate::ports::redis::session::ForwardedTracking;
use crate::protocols::forwarding::ForwardedAnswer;

impl Executor {
    /// Passes an owner's `answer` to the client. The request was admitted before it was forwarded, and cannot be
    /// refused any more.
    pub(super) fn relay_forwarded(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        answer: ForwardedAnswer<'_>,
        output: &mut BytesMut,
    ) {
        self.session.last_command = command.name;
        self.session.last_executed = command.name;
        self.stats.begin(&self.session.engine, command, args);
        let error = Reply::new(output, self.session.protocol).complete(|out| match answer {
            ForwardedAnswer::Reply { reply, is_hit, .. } => {
                self.relay_reply(reply, is_hit, command.key_args(args).next(), out)
            }
            ForwardedAnswer::Lost => Err(CommandError::OwnerLost),
        });
        self.finish(command, args, error.is_some());
        self.stats.error(error.as_deref());
        self.session.set_caching(false);
    }

    /// Passes the primary's `answer` to the client.
    pub(super) fn relay(
        &mut self,
        args: Args<'_>,
        answer: &[u8],
        tracking: &mut ForwardedTracking,
        reply: &mut Reply<'_>,
    ) {
        let Some(command) = COMMANDS.named(args) else { return };
        self.session.last_command = command.name;
        if self.transaction.open().is_some() {
            self.relay_transaction(answer, tracking, reply);
        } else {
            reply.written(answer);
        }
        self.record_relayed(command, args, answer, tracking);
        self.session.set_caching(false);
        self.show_transaction();
    }

    /// Ends the transaction, and executes its commands that concern this connection or this node.
    fn relay_transaction(&mut self, answer: &[u8], tracking: &mut ForwardedTracking, reply: &mut Reply<'_>) {
        self.show_executing_transaction();
        let commands = self.transaction.take_commands().unwrap_or_default();
        let was_executed = answer.starts_with(b"*") && !answer.starts_with(b"*-");
        let Some(header_end) = memchr::memchr(b'\n', answer).filter(|_| was_executed) else {
            return reply.written(answer);
        };
        let mut rest = &answer[header_end + 1..];
        let lock = self.session.engine.execution_lock();
        let _guard = lock.shared();
        // Every `TIME` of a transaction has the same reply.
        self.session.engine.freeze_time();
        reply.array(commands.len());
        for queued in commands {
            let args = queued.args.args();
            if runs_at_receiver(queued.command, args) {
                self.run_queued(&queued, reply.nested());
                continue;
            }
            let answer = split_reply(&mut rest);
            reply.written(answer);
            if queued.command.has(flag::SELECTS_DATABASE) {
                let database = database_index(args.at(1));
                self.session.select_refused = database.is_err();
                database.into_iter().for_each(|database| self.session.select(database));
            }
            self.record_relayed(queued.command, args, answer, tracking);
        }
        self.session.engine.unfreeze_time();
    }

    fn record_relayed(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        answer: &[u8],
        tracking: &mut ForwardedTracking,
    ) {
        let error = answer.strip_prefix(b"-").map(String::from_utf8_lossy);
        self.session.last_executed = command.name;
        self.stats.begin(&self.session.engine, command, args);
        self.finish(command, args, error.is_some());
        self.stats.error(error.as_deref());
        if command.may_write() {
            self.session.engine.note_remote_writes(command.key_args(args));
            if self.session.tracking.is_some() {
                tracking.note_write(command.key_args(args));
            }
        }
        if !self.session.keeps_copies() {
            return;
        }
        if command.categories & category::SCRIPTING != 0 {
            tracking.note_script(command.key_args(args));
        } else if command.reads_keys() {
            tracking.note_read(command.key_args(args));
        }
    }
}
