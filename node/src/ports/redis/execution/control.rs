//! Executes the commands that control a connection's transaction, and the queued commands of `EXEC`.

use super::executor::Executor;
use super::strong;
use super::transaction::Queued;
use crate::engine::Engine;
use crate::ports::redis::command::{Control, flag};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::server_state::TransactionDetails;
use crate::ports::redis::session::ReplyMode;

impl Executor {
    /// Executes a command that changes how later requests are executed.
    pub(super) fn control(
        &mut self,
        control: Control,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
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
            Control::Watch => self.transaction.watch(&self.session.engine, args.from(1))?,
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
            if queued.command.has(flag::DENYOOM) {
                self.session.engine.check_overdraft()?;
            }
            self.run(queued.command, queued.args.args(), reply)
        });
        self.stats.error(error.as_deref());
        self.session.in_transaction = false;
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
