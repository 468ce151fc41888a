//! Requests that wait for a primary: holding them, finding that primary, and confirming their replies.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;

use super::receipts::ReceiptDraft;
use super::{Batch, Pipeline};
use crate::base::execution_lock::ExecutionGuard;
use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::ports::redis::command::{Command, Control, category, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::databases::in_database;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::execution::fetched_keys::FetchedKeys;
use crate::ports::redis::execution::plan::Plan;
use crate::ports::redis::execution::route_choice::{bypasses_primary, routed_slot};
use crate::ports::redis::execution::transaction::Transaction;
use crate::ports::redis::protocol::{Args, CommandError, OwnedArgs, Parser};
use crate::protocols::routing::{Capability, Hold, Mandate, Primary, TermGuard};
use crate::replica::error::CacheError;

/// The maximum number of requests that are routed together.
const HELD_LIMIT: usize = 1024;

/// The routing state of one connection.
#[derive(Debug, Default)]
pub(super) struct Routing {
    /// The requests that were read but not executed, oldest first. Their keys have the database's prefix.
    pub(super) held: VecDeque<OwnedArgs>,
    /// The oldest request's wait for a primary.
    pub(super) hold: Option<Hold>,
    /// If another node routed the requests, the slot that this node must lead to execute them.
    pub(super) routed_for: Option<u16>,
    /// If those requests may write, their next receipt. Each batch is then one unit.
    pub(super) receipt: Option<Box<ReceiptDraft>>,
    /// The slot that this node was last found to lead in this batch, or `None` for all, and for which commands.
    pub(super) led: Option<(Option<u16>, Capability)>,
    /// Delays a handover until the end of the batch, and until its messages are delivered.
    pub(super) term: Option<TermGuard>,
    /// The mandate of the oldest routed request whose reply is not confirmed yet.
    mandate: Option<Mandate>,
    /// Whether the primary has shown itself available to the next request, which does not go there.
    pub(super) has_reached_primary: bool,
    /// Whether the replies must wait until the other nodes have what they show.
    needs_barrier: bool,
    has_written: bool,
    /// Whether a reply of this batch may show another connection's write that is not queued for the peers yet.
    pub(super) shows_unqueued: bool,
    /// Whether a reply may show any key, even one that is read after the batch.
    shows_any_key: bool,
}

impl Routing {
    pub(super) fn drop_held(&mut self) {
        self.held.clear();
        self.hold = None;
    }

    /// Forgets the mandate at the end of a batch, unless its replies must be confirmed.
    #[inline]
    pub(super) fn keep_mandate_if_needed(&mut self, engine: &Engine) {
        if self.mandate.is_some() && !self.needs_barrier {
            self.needs_barrier = engine.routing().may_outrun_majority();
            self.mandate.take_if(|_| !self.needs_barrier);
        }
    }
}

impl Pipeline {
    pub(super) fn slot_of(&self, args: Args<'_>) -> Option<(&'static Command, u16)> {
        let command = COMMANDS.named(args)?;
        let executor = &self.executor;
        let slot = self.routing.routed_for;
        Some((
            command,
            slot.or_else(|| routed_slot(&executor.session, &executor.transaction, command, args))?,
        ))
    }

    /// Returns what a primary must be able to execute for a request, including the transaction that it ends.
    pub(super) fn capability_for(&self, command: &'static Command) -> Capability {
        let queued = self.executor.transaction.open().into_iter().flat_map(Transaction::queued);
        let mut commands = queued.map(|queued| queued.command).chain([command]);
        let has_script = commands.any(|command| command.categories & category::SCRIPTING != 0);
        if has_script { Capability::Scripts } else { Capability::Commands }
    }

    fn primary(&self, command: &'static Command, slot: u16) -> Primary {
        self.executor.session.engine.routing().primary_for(slot, self.capability_for(command))
    }

    /// Returns whether this node may execute a request now. It must then do so within the current batch.
    pub(in crate::ports::redis::execution) fn runs_here(&mut self, args: Args<'_>) -> bool {
        self.executor.session.is_routed = false;
        if let Some(requests) = &self.for_peer {
            return requests.admits(&self.executor, args);
        }
        if !self.executor.session.engine.needs_primary() && self.routing.routed_for.is_none() {
            return true;
        }
        let Some((command, slot)) = self.slot_of(args) else { return self.runs_unrouted(args) };
        let needed = self.capability_for(command);
        // The guard of the term keeps the slot here until the batch ends.
        if self.routing.led != Some((None, needed)) && self.routing.led != Some((Some(slot), needed)) {
            let Primary::Here(term) = self.primary(command, slot) else { return false };
            self.routing.led = Some(((!term.has_all_slots).then_some(slot), needed));
            self.routing.mandate.get_or_insert(term.mandate);
            self.routing.term.get_or_insert(term);
        }
        self.routing.hold = None;
        self.executor.session.is_routed = true;
        self.executor.session.leads_all_slots = self.routing.led == Some((None, needed));
        true
    }

    /// Like [`runs_here`](Self::runs_here), for a request without a primary. A change that would outlast the majority's
    /// later ones runs only where a routed write would be answered, which [`route`](Self::route) finds out.
    fn runs_unrouted(&mut self, args: Args<'_>) -> bool {
        let Executor { session, transaction, .. } = &self.executor;
        let Some(command) = COMMANDS.named(args) else { return true };
        let is_bypassing = transaction
            .executed_by(command, args)
            .any(|(command, args)| bypasses_primary(session, command, args));
        if is_bypassing && !self.routing.has_reached_primary && session.engine.routing().needs_majority() {
            return false;
        }
        // Later commands may go to any primary, so all nodes must have these writes.
        self.routing.needs_barrier |= is_bypassing || command.has(flag::FLUSHES);
        true
    }

    /// Makes the reply to a routed request wait if it shows a write that a crash of this node could still lose.
    pub(super) fn note_routed(&mut self, args: Args<'_>) {
        let engine = &self.executor.session.engine;
        let Some(command) = COMMANDS.named(args) else { return };
        let routing = &mut self.routing;
        let writes = command.may_write() || command.is(Control::Exec);
        routing.has_written |= writes;
        routing.needs_barrier |= writes;
        if command.reads_unnamed_keys(args) {
            routing.shows_any_key = true;
            routing.needs_barrier = true;
        }
        let keys = || command.key_args(args);
        routing.shows_unqueued = routing.shows_unqueued || keys().any(|key| engine.has_unqueued_change(key));
        routing.needs_barrier = routing.needs_barrier
            || routing.shows_unqueued
            || keys().any(|key| engine.replica().fanout.holds(key));
    }

    /// Counts a routed request, before it is executed, if some of its keys have another primary.
    pub(super) fn count_if_spanning(&self, args: Args<'_>) {
        let Executor { session, transaction, .. } = &self.executor;
        let queued = transaction.open().into_iter().flat_map(Transaction::queued);
        let own = COMMANDS.named(args).map(|command| (command, args));
        let requests = queued.map(|queued| (queued.command, queued.args.args())).chain(own);
        let watched = transaction.watched_keys().filter(|_| transaction.open().is_some());
        let slots = requests.flat_map(|(command, args)| command.key_args(args).map(slot_of));
        session.engine.routing().count_if_spanning(slots.chain(watched.map(|key| slot_of(key))));
    }

    /// Holds a request that cannot run now.
    pub(super) fn hold(&mut self, request: OwnedArgs) {
        self.fetched = FetchedKeys::default();
        self.routing.held.push_front(request);
    }

    /// Also holds the routed requests that follow, so that they share one round trip.
    pub(super) fn hold_following(&mut self, parser: &mut Parser, input: &mut BytesMut) {
        let may_follow = |args: Args<'_>| {
            COMMANDS.named(args).is_some_and(|command| !command.never_queued && !command.has(flag::BLOCKING))
        };
        // An owner may have executed the requests of an open window.
        if self.window.is_open()
            || !self.has_client()
            || !self.routing.held.iter().all(|held| may_follow(held.args()))
        {
            return;
        }
        while self.routing.held.len() < HELD_LIMIT {
            parser.look_ahead(input, true);
            let Some(args) = parser.ahead(input).next().filter(|args| may_follow(*args)) else { return };
            let Ok(rewritten) = in_database(args, self.executor.session.database) else { return };
            let request = rewritten.unwrap_or_else(|| args.to_owned());
            if self.slot_of(request.args()).is_none() {
                return;
            }
            self.routing.held.push_back(request);
            // The request was just read ahead, so this cannot fail.
            let _ = parser.next(input, true);
        }
    }

    /// Executes the oldest held request if this node has become its primary. Otherwise ends the batch.
    pub(super) fn resume(
        &mut self,
        request: OwnedArgs,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
    ) -> Option<Batch> {
        if let Some(barrier) = self.executor.session.due_barrier.take() {
            self.hold(request);
            return Some(Batch::LacksWrites(barrier));
        }
        let args = request.args();
        if self.routing.receipt.is_some() && self.needs_own_receipt(args) {
            self.routing.held.push_front(request);
            let is_unconfirmed = self.executor.session.engine.is_unconfirmed();
            return Some(if is_unconfirmed { Batch::Unconfirmed } else { Batch::Full });
        }
        let tried = self.tried;
        let plan = self.plan_attempt(args);
        if matches!(plan, Plan::Route | Plan::FetchScripts) {
            self.hold(request);
            return matches!(plan, Plan::Route).then_some(Batch::Routed);
        }
        if let Plan::AwaitWrites(barrier) = plan {
            self.hold(request);
            return Some(Batch::LacksWrites(barrier));
        }
        if matches!(plan, Plan::Forward) {
            self.hold(request);
            return Some(Batch::Forwarded);
        }
        if !self.enter_keys(args) {
            self.tried = tried;
            self.hold(request);
            return Some(Batch::Reserved);
        }
        if let Plan::Fetch(pending) = plan {
            self.pending = Some(pending);
            return Some(Batch::LacksKeys);
        }
        (!self.run(args, None, output, guard)).then_some(Batch::LacksKeys)
    }

    /// Returns whether the replies must not be sent before [`pass_barrier`](Self::pass_barrier).
    #[inline]
    pub(crate) fn needs_barrier(&self) -> bool {
        self.routing.needs_barrier || self.executor.session.outgoing.is_awaited()
    }

    /// Waits until the other nodes have the writes and the messages that the replies in `output` show. Returns
    /// `false` if another primary may have taken over. The replies are then dropped, and the connection must close.
    pub(crate) async fn pass_barrier(&mut self, output: &mut BytesMut) -> bool {
        if self.executor.session.outgoing.is_awaited() {
            self.executor.session.settle_messages(output).await;
            self.routing.term = None;
        }
        if !self.routing.needs_barrier {
            return true;
        }
        let routing = self.executor.session.engine.routing();
        if std::mem::take(&mut self.routing.has_written) {
            routing.count_writes();
        }
        if self.routing.shows_any_key {
            routing.await_logged().await;
        }
        match self.routing.mandate {
            Some(mandate) if !routing.confirm(mandate).await => {
                output.clear();
                self.executor.session.closing = true;
                return false;
            }
            Some(_) => {}
            None => routing.barrier().await,
        }
        // A deferred reply may write too, so the barrier is passed again after it.
        self.routing.needs_barrier = self.executor.session.deferred.is_some();
        self.routing.shows_any_key &= self.routing.needs_barrier;
        self.routing.mandate.take_if(|_| !self.routing.needs_barrier);
        true
    }

    /// Makes one attempt to have the held requests executed by their primary. `is_gone` returns whether the
    /// client has closed the connection.
    pub(super) async fn route(&mut self, output: &mut BytesMut, is_gone: impl Fn() -> bool) {
        let routing = self.executor.session.engine.routing().clone();
        self.has_fetched_scripts = false;
        self.routing.has_reached_primary = false;
        let Some(first) = self.routing.held.pop_front() else { return };
        let held_since = self.routing.hold.get_or_insert_with(Hold::begin).since;
        let is_overdue = routing.is_overdue(held_since) || routing.is_cut_off();
        if COMMANDS.named(first.args()).is_some_and(|command| self.executor.sends_away(command, first.args()))
        {
            return;
        }
        // A stopping node could not wait for the reply.
        let is_stopping =
            self.executor.session.engine.check_serving().err().filter(|it| *it == CacheError::Closed);
        let refused = self.executor.admit(first.args()).err().or(is_stopping.map(CommandError::from));
        if let Some(error) = refused.or(is_overdue.then_some(CommandError::NoPrimary)) {
            self.routing.hold.take_if(|_| self.routing.held.is_empty());
            return self.refuse(first.args(), error, output);
        }
        let slot = self.slot_of(first.args());
        self.routing.held.push_front(first);
        let Some((command, slot)) = slot else { return self.reach_primary().await };
        let has_progressed = match self.primary(command, slot) {
            Primary::Here(_) => true,
            Primary::Other(primary) => self.route_to(&primary, slot, output, is_gone).await,
            Primary::Undecided => false,
        };
        if !has_progressed {
            self.note_handover(slot);
            routing.await_change().await;
            let waited = self.routing.hold.as_ref().map_or(Duration::ZERO, |hold| hold.since.elapsed());
            self.yield_to_turns(command, waited).await;
            self.time_out_held_attempt(output);
        }
    }

    /// Makes one attempt to let a held request [run without a primary](Self::runs_unrouted).
    async fn reach_primary(&mut self) {
        let routing = self.executor.session.engine.routing();
        self.routing.has_reached_primary = !routing.needs_majority() || routing.reaches_primary().await;
        if self.routing.has_reached_primary {
            self.routing.hold = None;
        } else {
            routing.await_change().await;
        }
    }
}
