//! Holds a request while the [waiters](crate::replica::waiters) of its keys have their turns.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Pipeline;
use super::window::Stepped;
use crate::base::route::Route;
use crate::engine::End;
use crate::ports::redis::command::{Command, Control, Repeatable, category, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::execution::transaction::Transaction;
use crate::ports::redis::protocol::Args;
use crate::replica::waiters::{HOLD_STEP, HeldCommand, Interest, Ticket, Visit, Visitor};

#[derive(Debug, Default)]
pub(super) struct WaiterTurns {
    /// Set while the requests are attempts of a waiter.
    pub(super) ticket: Option<Ticket>,
    /// The keys with waiters that the current request uses.
    pub(super) visit: Option<Visit>,
    held: Option<HeldCommand>,
    held_since: Option<Instant>,
    /// The latest turn that a held request must follow, if it does not name its keys.
    horizon: Option<u64>,
    /// Whether a job has written an awaited key on which the client's next command may not be routed.
    may_be_overtaken: bool,
}

impl WaiterTurns {
    #[inline]
    pub(super) fn end_batch(&mut self) {
        self.visit = None;
        if self.held.is_none() {
            self.held_since = None;
            self.horizon = None;
        }
    }

    /// Returns whether the request has been held for so long that it may time out, or return to its own node.
    pub(super) fn is_overdue(&self) -> bool {
        self.held_since.is_some_and(|since| since.elapsed() >= HOLD_STEP)
    }

    /// Waits until the held request may be admitted, for at most `limit`.
    pub(super) async fn await_release(&mut self, limit: Duration) {
        if let Some(held) = self.held.take() {
            held.wait(limit).await;
        }
    }
}

/// Returns the waiters that get the same element whether or not the command runs before them.
fn spared_by(command: &Command, args: Args<'_>) -> Option<Interest> {
    match command.repeatable {
        Some(Repeatable::Push(End::Head)) => Some(Interest::TakeTail),
        Some(Repeatable::Push(End::Tail)) => Some(Interest::TakeHead),
        _ if (command.spares_consumers)(args) => Some(Interest::Consume),
        _ => command.reads_keys().then_some(Interest::Read),
    }
}

pub(super) fn may_change_any_key(command: &Command, args: Args<'_>) -> bool {
    let is_script = command.categories & category::SCRIPTING != 0 && command.may_depend();
    command.has(flag::FLUSHES) || is_script && command.key_args(args).next().is_none()
}

impl Pipeline {
    /// Returns whether a request may be executed now. It must then be executed or postponed at once.
    #[inline(always)]
    pub(super) fn enter_keys(&mut self, args: Args<'_>) -> bool {
        self.enter_stepped(args, Stepped::Unplanned)
    }

    /// Like [`enter_keys`](Self::enter_keys), for a request that may have passed the gate in its window.
    #[inline(always)]
    pub(super) fn enter_stepped(&mut self, args: Args<'_>, stepped: Stepped) -> bool {
        (!self.gate.may_hold || stepped == Stepped::Ready || self.try_enter_slots(args))
            && (self.executor.session.engine.waiters().is_empty() || self.enter_beside_waiters(args))
    }

    #[inline(never)]
    fn enter_beside_waiters(&mut self, args: Args<'_>) -> bool {
        let Executor { session, transaction, finder, .. } = &mut self.executor;
        let turns = &mut self.turns;
        let command = finder.find(args.at(0)).filter(|command| command.subcommands.is_empty());
        let runs =
            |it: &&Command| it.accepts(args.len()) && (it.never_queued || transaction.open().is_none());
        let Some(command) = command.or_else(|| COMMANDS.named(args)).filter(runs) else { return true };
        let open = transaction.open().filter(|_| command.is(Control::Exec));
        let is_awaited = |key| session.engine.waiters().may_list(key);
        if open.is_none() && !command.key_args(args).any(is_awaited) && !may_change_any_key(command, args) {
            return true;
        }
        let requests = || {
            let queued = open.into_iter().flat_map(Transaction::queued);
            queued.map(|queued| (queued.command, queued.args.args())).chain([(command, args)])
        };
        let keys = || requests().flat_map(|(command, args)| command.key_args(args));
        let waiters = session.engine.waiters();
        let visitor = Visitor { ticket: turns.ticket, spares: spared_by(command, args) };
        turns.visit = None;
        let followed = if requests().any(|(command, args)| may_change_any_key(command, args)) {
            waiters.follow_turns(&mut turns.horizon)
        } else {
            Ok(())
        };
        match followed.and_then(|()| waiters.visit(keys(), visitor)) {
            Ok(visit) => {
                turns.may_be_overtaken |= visit.is_some()
                    && turns.ticket.is_none()
                    && requests().any(|(command, _)| command.may_write())
                    && keys().any(|key| session.engine.route_of(key) != Route::All);
                turns.visit = visit;
                turns.held = None;
                turns.held_since = None;
                turns.horizon = None;
                true
            }
            Err(held) => {
                turns.held = Some(held);
                turns.held_since.get_or_insert_with(Instant::now);
                false
            }
        }
    }

    /// Delays a request that its primary has returned during a burst of turns, by at most the time that it has `waited`.
    /// The attempts of those turns would otherwise queue behind the retries of all workers that were served before.
    pub(super) async fn yield_to_turns(&mut self, command: &'static Command, waited: Duration) {
        let waiting = self.executor.session.engine.waiting();
        let Some(request) = self.routing.held.front().filter(|_| !self.has_waited()) else { return };
        let pause = waiting.backoff(command.key_args(request.args())).min(waited).min(self.hold_limit());
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }

    /// Lets the waiters that a job has called go first, if no primary will hold its client's next command.
    pub(super) async fn let_waiters_pass(&mut self) {
        if self.turns.may_be_overtaken {
            self.executor.session.engine.waiting().await_turns().await;
        }
    }
}
