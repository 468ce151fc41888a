//! Holds a write while other clients of this node have writes of its slots in flight at another node.

use smallvec::SmallVec;

use super::{Batch, Pipeline};
use crate::cluster::slot::slot_of;
use crate::ports::redis::command::Command;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::protocol::Args;
use crate::protocols::forwarding::{ExecutingNode, SlotVisit};

type Slots = SmallVec<u16, 8>;

#[derive(Debug, Default)]
pub(super) struct EnteredSlots {
    /// Whether the writes of the current batch must enter the gate.
    pub(super) is_needed: bool,
    /// Whether the gate or a reservation may hold a write of the current batch.
    pub(super) may_hold: bool,
    /// Kept until the batch has logged its writes.
    pub(super) visit: SlotVisit,
    /// The slots for which the held request waits.
    wanted: Option<Slots>,
}

impl Executor {
    /// Returns the slots that a request must enter, or `None` if it writes nothing.
    fn written_slots(&self, command: &'static Command, args: Args<'_>) -> Option<Slots> {
        let engine = &self.session.engine;
        if self.transaction.open().is_none() {
            return command.may_write().then(|| engine.gated_slots(command.key_args(args)));
        }
        let writes = self.transaction.executed_by(command, args).any(|(command, _)| command.may_write());
        writes.then(|| engine.gated_slots(self.transaction.keys_of(command, args).into_iter()))
    }
}

impl Pipeline {
    /// Must be called under the execution lock. The requests of other nodes have passed their own gates.
    #[inline]
    pub(super) fn check_gate(&mut self) {
        self.gate.is_needed = self.executor.session.engine.is_gated() && self.has_client();
        self.gate.may_hold = self.gate.is_needed || self.has_reserved_keys();
    }

    #[inline]
    fn has_reserved_keys(&self) -> bool {
        self.executor.session.server.execution_lock.reserved_keys.has_any()
    }

    /// Returns whether a request may run here now. If not, it must wait for reserved keys, or for its slots.
    #[inline(never)]
    pub(super) fn try_enter_slots(&mut self, args: Args<'_>) -> bool {
        if self.has_reserved_keys() && !self.passes_reservations(args) {
            return false;
        }
        if !self.gate.is_needed {
            return true;
        }
        let plain = self.executor.finder.find(args.at(0)).filter(|command| command.subcommands.is_empty());
        let command = plain.or_else(|| COMMANDS.named(args)).filter(|command| command.accepts(args.len()));
        let slots = command.and_then(|command| self.executor.written_slots(command, args));
        let gate = &self.executor.session.engine.forwarding().gate;
        let visit = &mut self.gate.visit;
        self.gate.wanted =
            slots.filter(|slots| !slots.iter().all(|slot| gate.try_enter(visit, *slot, ExecutingNode::Here)));
        self.gate.wanted.is_none()
    }

    /// Enters the slots that the held request wants. Returns whether there were any.
    pub(super) async fn await_slots(&mut self) -> bool {
        let Some(mut slots) = self.gate.wanted.take() else { return false };
        self.gate.visit = SlotVisit::default();
        self.gate.visit =
            self.executor.session.engine.forwarding().enter(&mut slots, ExecutingNode::Here).await;
        true
    }

    /// Enters the slots of pending writes before their keys are fetched, so that no other executor outdates the copies.
    pub(super) async fn enter_pending_slots(&mut self) {
        self.gate.wanted = self.pending.as_ref().and_then(|pending| {
            let args = pending.args.args();
            let mut slots = self.executor.written_slots(COMMANDS.named(args)?, args)?;
            slots.extend(pending.keys().map(slot_of));
            Some(slots)
        });
        self.await_slots().await;
    }

    /// Leaves the slots at the end of a batch, because the client may then stop reading. Writes that share a fetch keep
    /// them only during a confirmation, and otherwise fetch again.
    #[inline]
    pub(super) fn leave_slots(&mut self, batch: Batch) {
        let shares_fetch = self.fetched.followers > 0 && self.fetched.pins.is_some();
        if self.gate.visit.is_empty() || shares_fetch && batch == Batch::Unconfirmed {
            return;
        }
        if shares_fetch {
            self.fetched.followers = 0;
        }
        self.gate.visit = SlotVisit::default();
    }
}
