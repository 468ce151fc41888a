//! Holds a write while a large result is built from one of its [keys](crate::base::reserved_keys).

use std::sync::Arc;

use super::{Batch, Pipeline};
use crate::base::reserved_keys::KeyGroup;
use crate::ports::redis::command::KeyUse;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::protocol::Args;

#[derive(Debug, Default)]
pub(super) struct ReservationWait {
    /// The reservations for which the held request waits.
    groups: Vec<Arc<KeyGroup>>,
    /// Whether the batch follows such a wait. It then ignores later reservations, which could starve it.
    has_waited: bool,
}

impl ReservationWait {
    #[inline]
    pub(super) fn end_batch(&mut self, batch: Batch) {
        self.has_waited &= matches!(batch, Batch::LacksKeys | Batch::Reserved);
    }

    /// Waits for the reservations that hold the request. Returns whether there were any.
    pub(super) async fn await_release(&mut self) -> bool {
        if self.groups.is_empty() {
            return false;
        }
        for group in std::mem::take(&mut self.groups) {
            group.await_release().await;
        }
        self.has_waited = true;
        true
    }
}

impl Pipeline {
    /// Returns whether no reservation holds a request.
    #[cold]
    pub(super) fn passes_reservations(&mut self, args: Args<'_>) -> bool {
        // A blocking pop is not held either, because it would miss its turn.
        if self.reservations.has_waited || self.turns.ticket.is_some() {
            return true;
        }
        let Some(command) = COMMANDS.named(args).filter(|it| it.accepts(args.len())) else { return true };
        let Executor { session, transaction, .. } = &self.executor;
        let mut written = Vec::new();
        for (command, args) in transaction.executed_by(command, args).filter(|(it, _)| it.may_write()) {
            for (at, key) in command.key_args(args).enumerate() {
                if !command.stores_result || command.use_of_key(args, at) != KeyUse::Read {
                    written.push(key);
                }
            }
        }
        self.reservations.groups = session.server.execution_lock.reserved_keys.groups_with(&written);
        self.reservations.groups.is_empty()
    }
}
