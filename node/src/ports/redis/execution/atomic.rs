//! Refuses a request that promises to be atomic if its keys have no common primary.

use super::executor::Executor;
use super::strong::is_strong;
use crate::cluster::slot::slot_of;
use crate::engine::Dependency;
use crate::ports::redis::command::{Command, Control, category, flag};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult};
use crate::protocols::routing::SeparatePrimaries;

fn is_atomic(command: &Command, args: Args<'_>) -> bool {
    let may_be = command.has(flag::ALL_OR_NOTHING) || command.categories & category::SCRIPTING != 0;
    may_be && command.dependency(args) == Dependency::Value
}

impl Executor {
    /// Checks the keys of a script, of a conditional write of several keys, or of a transaction that has one of these or
    /// watches keys. A refused transaction is discarded.
    pub(super) fn check_atomic(&mut self, command: &'static Command, args: Args<'_>) -> CommandResult {
        let transaction = &self.transaction;
        let is_watching =
            command.is(Control::Exec) && transaction.open().is_some() && transaction.is_watching();
        let mut commands = transaction.executed_by(command, args);
        if !is_watching && !commands.clone().any(|(command, args)| is_atomic(command, args))
            || commands.any(|(command, args)| is_strong(&self.session.engine, command, args))
        {
            return Ok(());
        }
        drop(commands);
        let checked = self.check_slots(transaction.keys_of(command, args).into_iter().map(slot_of));
        if checked.is_err() && command.is(Control::Exec) {
            self.transaction.reset();
            self.show_transaction();
        }
        checked
    }

    /// Checks that this node may use these slots in one step.
    pub(super) fn check_slots(&self, mut slots: impl Iterator<Item = u16> + Clone) -> CommandResult {
        let all = slots.clone();
        let first = slots.next();
        if slots.all(|slot| Some(slot) == first) {
            return Ok(());
        }
        let engine = &self.session.engine;
        if self.session.is_routed && !self.session.leads_all_slots {
            engine.routing().check_one_primary(all).map_err(|separate| match separate {
                SeparatePrimaries::ForGood => CommandError::CrossSlot,
                SeparatePrimaries::WhileSlotsMove => CommandError::SlotsMove,
            })?;
        }
        engine.replica().cluster.lock().note_spanning_command();
        Ok(())
    }
}
