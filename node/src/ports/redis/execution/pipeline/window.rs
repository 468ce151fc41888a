//! Forwards the requests of a pipeline together, so that they share one round trip.
//!
//! The next requests with one key each form a *window*. Those on foreign keys are forwarded together. The requests
//! are then answered in order, and this node executes those that no owner has executed.

use std::collections::VecDeque;

use bytes::BytesMut;
use rumour_transport::codec;
use tokio::time::Instant;

use super::Pipeline;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Dependency, Levels};
use crate::ports::redis::command::{Command, flag};
use crate::ports::redis::execution::authorization::is_permitted;
use crate::ports::redis::execution::databases::in_database;
use crate::ports::redis::execution::forwardable::{encode, is_short, needs_no_owner, single_key};
use crate::ports::redis::execution::plan::Tried;
use crate::ports::redis::protocol::{Args, OwnedArgs, Protocol};
use crate::ports::redis::session::Session;
use crate::protocols::forwarding::{ExecutingNode, ForwardedAnswer, ForwardedCommands, TurnUse, Work};
use crate::protocols::routing::Job;

/// Maximum size of a short request. A longer one would delay the others in its batch.
const REQUEST_BYTES_LIMIT: usize = 64 * 1024;

/// The requests of a window that are not answered yet. They are still in the parser.
#[derive(Debug, Default)]
pub(super) struct Window {
    steps: VecDeque<Step>,
    forwarded: ForwardedCommands,
    /// The levels of all forwarded requests.
    levels: Levels,
    /// Whether the forwarded requests may share their batches with other clients.
    is_short: bool,
    /// The number of change notices that this node had received before the requests were forwarded.
    notices: u64,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    command: &'static Command,
    slot: u16,
    level: Consistency,
    /// Its index among the forwarded commands.
    forwarded: Option<usize>,
}

/// What a window knows about the next request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stepped {
    /// An owner has executed it, and its reply is written.
    Relayed,
    /// It needs nothing from other nodes, and has passed the gate.
    Ready,
    Unplanned,
}

impl Window {
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Returns those of the `next` requests that may share a fetch with the current one.
    pub(super) fn unanswered<'a>(
        &self,
        next: impl Iterator<Item = Args<'a>>,
    ) -> impl Iterator<Item = Args<'a>> {
        let is_answered =
            |at: usize| self.steps.get(at).and_then(|step| self.forwarded.answer(step.forwarded?)).is_some();
        let within = next.take(if self.is_open() { self.steps.len() } else { usize::MAX });
        within.enumerate().filter(move |(at, _)| !is_answered(*at)).map(|(_, args)| args)
    }
}

impl Pipeline {
    /// Returns whether a window may begin with the next request.
    #[inline(always)]
    pub(super) fn may_open_window(&self) -> bool {
        !self.executor.session.engine.serves_all() && !self.window.is_open() && self.fetched.followers == 0
    }

    /// Makes a window of the leading requests. Returns whether any of them must be [forwarded](Self::forward).
    #[inline(never)]
    pub(super) fn open_window<'a>(
        &mut self,
        next: impl Iterator<Item = Args<'a>>,
        database: u8,
        routes_by_default: bool,
    ) -> bool {
        let session = &self.executor.session;
        let is_refused = !session.authenticated || session.expects_messages() || session.is_monitor;
        if is_refused || self.executor.transaction.open().is_some() || session.is_forwarded {
            return false;
        }
        let may_route = self.may_route(routes_by_default);
        self.window.is_short = true;
        // A sampled request is forwarded alone, once its span has begun.
        for args in next.take(self.spans.unsampled()) {
            let Ok(rewritten) = in_database(args, database) else { break };
            let args = rewritten.as_ref().map_or(args, OwnedArgs::args);
            if may_route && self.slot_of(args).is_some() || self.add_step(args).is_none() {
                break;
            }
        }
        !self.window.forwarded.is_empty()
    }

    /// Adds a request to the window. Returns `None` if the window must end before it.
    #[inline]
    fn add_step(&mut self, args: Args<'_>) -> Option<()> {
        let (command, key) = single_key(self.executor.finder.find(args.at(0))?, args)?;
        let engine = &self.executor.session.engine;
        let slot = slot_of(key);
        let level_of =
            |access| if engine.is_tracked() { engine.level(key, access) } else { Consistency::One };
        let level = level_of(command.access());
        let mut forwarded = None;
        if !engine.serves_slot(slot) && self.forwards(command, key, args, level) {
            // The owner would execute this request before an earlier one that runs here.
            if self.window.steps.iter().any(|earlier| earlier.slot == slot && earlier.forwarded.is_none()) {
                return None;
            }
            let levels = Levels { read: Some(level_of(Access::Read)), write: Some(level_of(Access::Write)) };
            if levels != self.window.levels && !self.window.forwarded.is_empty() {
                return None;
            }
            self.window.levels = levels;
            let is_update = command.has(flag::WRITE);
            self.window.is_short &= level == Consistency::One
                && args.bytes() <= REQUEST_BYTES_LIMIT
                && is_short(command, args)
                && (is_update || self.executor.session.tracking.is_none())
                && !(engine.notifies() && (is_update || engine.pubsub().events().has('m')));
            forwarded = Some(self.window.forwarded.push([(key, slot)], is_update, |out| encode(args, out)));
        }
        self.window.steps.push_back(Step { command, slot, level, forwarded });
        Some(())
    }

    /// Returns whether an owner may execute a request. A request that this node would refuse stays here.
    fn forwards(&self, command: &'static Command, key: &[u8], args: Args<'_>, level: Consistency) -> bool {
        let session = &self.executor.session;
        let engine = &session.engine;
        !needs_no_owner(engine, command, args, level)
            // Only `admit` checks the permissions for keys that a pattern names.
            && (command.pattern_option)(args).is_none()
            && engine.may_run_elsewhere(key)
            && !engine.prefers_copy(key, command.access())
            // Only a job reports which changes were the client's own.
            && !session.tracking.as_ref().is_some_and(|tracking| tracking.skips_own)
            && (!command.has(flag::DENYOOM) || engine.check_memory().is_ok())
            && (session.user.allows_all() || is_permitted(session, command, args))
    }

    /// Lets the owners execute their part of the window.
    pub(super) async fn forward(&mut self) {
        let steps = &self.window.steps;
        let takes_turn = steps.len() > 1 && steps.iter().any(|step| step.command.has(flag::WRITE));
        let Session { engine, protocol, tracking, database, .. } = &self.executor.session;
        let forwarded = &mut self.window.forwarded;
        let is_tracking = tracking.is_some();
        forwarded.is_tracked = is_tracking;
        self.window.notices = engine.replica().tracked.notices();
        let resp3 = *protocol == Protocol::Resp3;
        let database = *database;
        let Levels { read, write } = self.window.levels;
        forwarded.needs_quorum = write != Some(Consistency::One);
        let pipeline = move || {
            Work::Pipeline(
                codec::encode(&Job { database, resp3, read, write, ..Job::default() }).unwrap_or_default(),
            )
        };
        let work = if self.window.is_short { Work::Short { resp3 } } else { pipeline() };
        let began = Instant::now();
        engine
            .forward(forwarded, work, pipeline, if takes_turn { TurnUse::Take } else { TurnUse::Follow })
            .await;
        if is_tracking {
            // The owner reports the change too, but the client could read its old copy until then.
            engine.forget_copies(forwarded.updated_keys());
        }
        if forwarded.lacks_replies() {
            self.note_failed_wait(began);
        }
    }

    /// Takes the step for the request that was just read, and writes its reply if an owner has executed it.
    #[inline(always)]
    pub(super) fn step(&mut self, args: Args<'_>, output: &mut BytesMut) -> Stepped {
        let Some(step) = self.window.steps.pop_front() else { return Stepped::Unplanned };
        let is_relayed = step.forwarded.is_some_and(|index| self.relay_answer(step, index, args, output));
        if !self.window.is_open() {
            self.window.forwarded.clear();
        }
        if is_relayed {
            return Stepped::Relayed;
        }
        let engine = &self.executor.session.engine;
        let is_served = engine.serves_slot(step.slot);
        let has_state =
            is_served && !engine.has_evicted_keys() && step.command.dependency(args) == Dependency::Nothing;
        let needs_nothing = step.level == Consistency::One && has_state
            || needs_no_owner(engine, step.command, args, step.level);
        let gate = &engine.forwarding().gate;
        if needs_nothing
            && (!step.command.has(flag::WRITE)
                || gate.try_enter(&mut self.gate.visit, step.slot, ExecutingNode::Here))
        {
            return Stepped::Ready;
        }
        self.tried = step.forwarded.filter(|_| !is_served).map(|_| Tried::Owners);
        Stepped::Unplanned
    }

    /// Returns `false` if the request has no answer.
    #[inline(never)]
    fn relay_answer(&mut self, step: Step, index: usize, args: Args<'_>, output: &mut BytesMut) -> bool {
        let Some(answer) = self.window.forwarded.answer(index) else { return false };
        if let ForwardedAnswer::Reply { owner, .. } = answer
            && step.command.has(flag::WRITE)
        {
            self.executor.session.forwarded_writes.note(owner);
            self.executor.session.engine.remember(|| step.slot);
        }
        if step.command.reads_keys() && self.executor.session.keeps_copies() {
            self.executor.session.track_relayed(step.command.key_args(args), self.window.notices);
        }
        let start = output.len();
        self.executor.relay_forwarded(step.command, args, answer, output);
        self.spans.execute(output, start);
        true
    }
}
