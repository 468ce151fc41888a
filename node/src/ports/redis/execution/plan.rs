//! Decides where a request runs, and what it needs first.
//!
//! The lock group and the sources need no plan. A transaction or a script can reach them too, so the executor
//! chooses them for each command, after it has checked the permissions.

use std::time::Duration;

use super::executor::Executor;
use super::forwardable::{has_other_owner, may_split};
use super::inbound::barrier_before;
use super::pending_request::{PendingRequest, SizeCheck};
use super::pipeline::Pipeline;
use super::route_choice::time_to_block;
use crate::engine::{Access, Dependency};
use crate::ports::redis::command::{Command, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::Args;
use crate::protocols::forwarding::InboundBarrier;

/// The next step of a request.
pub(super) enum Plan {
    /// Execute it on this node now.
    Run,
    /// Fetch or recall its keys first.
    Fetch(Box<PendingRequest>),
    /// Hold it until the peers were asked for its scripts.
    FetchScripts,
    /// Hold it until the earlier writes of other nodes have arrived.
    AwaitWrites(InboundBarrier),
    /// Hold it for an owner of its keys.
    Forward,
    /// Hold it for its primary.
    Route,
    /// Make attempts until one finds an element or the timeout passes. Each attempt gets its own plan.
    Block(&'static Command, Option<Duration>),
}

/// A way to execute the next request that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tried {
    /// A key is too large for a copy.
    Copy,
    /// No owner has executed it.
    Owners,
}

// The planning methods are inlined, so that a local request costs only a few tests and its plan is never stored.
impl Pipeline {
    /// Plans a request that was just read. `command` is the one that its first word names. The plan is valid only
    /// within the current batch.
    #[inline(always)]
    pub(super) fn plan(
        &mut self,
        args: Args<'_>,
        command: Option<&'static Command>,
        routes_by_default: bool,
    ) -> Plan {
        let dependency = command.map_or(Dependency::Nothing, |command| command.dependency(args));
        match command.filter(|command| dependency == Dependency::Value || command.has(flag::BLOCKING)) {
            Some(command) => match time_to_block(command, args).filter(|_| self.may_wait_for_element()) {
                Some(timeout) => Plan::Block(command, timeout),
                None => self.plan_attempt(args),
            },
            None if self.may_route(routes_by_default) && !self.runs_here(args) => Plan::Route,
            None if dependency == Dependency::Nothing => self.plan_here(args),
            None => self.plan_dependent(args),
        }
    }

    /// Plans a request that may need a primary, and that does not block.
    #[inline(always)]
    pub(super) fn plan_attempt(&mut self, args: Args<'_>) -> Plan {
        if !self.runs_here(args) {
            Plan::Route
        } else if self.fetches_scripts(args) {
            Plan::FetchScripts
        } else {
            self.plan_dependent(args)
        }
    }

    /// Plans a request that may depend on the earlier writes of other nodes. The node that executes it waits for them.
    #[inline(never)]
    fn plan_dependent(&mut self, args: Args<'_>) -> Plan {
        let tried = self.tried;
        let plan = self.plan_here(args);
        let Executor { session, transaction, finder, .. } = &mut self.executor;
        let may_wait = session.engine.replica().fanout.has_peers() && session.authenticated;
        // A request that shares the fetch of an earlier one in its pipeline needs no barrier of its own.
        if !may_wait || self.fetched.followers > 0 || matches!(plan, Plan::Forward) {
            return plan;
        }
        let plain = finder.find(args.at(0)).filter(|command| command.subcommands.is_empty());
        let command = plain.or_else(|| COMMANDS.named(args));
        let Some(barrier) = command.and_then(|command| barrier_before(session, transaction, command, args))
        else {
            return plan;
        };
        self.tried = tried;
        Plan::AwaitWrites(barrier)
    }

    #[inline(always)]
    fn plan_here(&mut self, args: Args<'_>) -> Plan {
        if self.fetched.followers > 0 {
            return Plan::Run;
        }
        let Executor { session, transaction, .. } = &self.executor;
        match PendingRequest::of(args, session, transaction) {
            Some(pending) => self.plan_lacking(pending),
            None if session.engine.forwards_blind_writes() => self.plan_without_fetch(args),
            None => Plan::Run,
        }
    }

    /// Plans a request that needs no keys. If it writes any, it goes to their owner all the same.
    #[inline(never)]
    fn plan_without_fetch(&mut self, args: Args<'_>) -> Plan {
        let Executor { session, transaction, .. } = &self.executor;
        let is_untried = self.tried.take().is_none();
        let has_owner = |command| has_other_owner(session, transaction, command, args);
        if is_untried && session.authenticated && COMMANDS.named(args).is_some_and(has_owner) {
            Plan::Forward
        } else {
            Plan::Run
        }
    }

    /// Plans a request that cannot run on what this node has. It goes to the data if it can.
    #[inline(never)]
    fn plan_lacking(&mut self, mut pending: Box<PendingRequest>) -> Plan {
        let Executor { session, transaction, .. } = &self.executor;
        let tried = self.tried.take();
        if session.engine.serves_all()
            || session.is_routed
            || session.is_forwarded
            || tried == Some(Tried::Owners)
        {
            return Plan::Fetch(pending);
        }
        let args = pending.args.args();
        let Some(command) = COMMANDS.named(args) else { return Plan::Fetch(pending) };
        let has_owner = has_other_owner(session, transaction, command, args);
        if !has_owner && !may_split(session, transaction, command, args) {
            return Plan::Fetch(pending);
        }
        let executed = transaction.executed_by(command, args);
        // The reads of a transaction are no reason to execute its writes here.
        let writes = executed.clone().any(|(command, _)| command.access() == Access::Write);
        let access = if writes { Access::Write } else { Access::Read };
        let mut keys = executed.flat_map(|(command, args)| command.key_args(args));
        let wants_copy = keys.any(|key| session.engine.prefers_copy(key, access));
        drop(keys);
        // Small keys of several owners are cheaper to fetch, because a pipeline shares the fetch.
        if tried == Some(Tried::Copy) || has_owner && !wants_copy {
            return Plan::Forward;
        }
        pending.size = SizeCheck::Due;
        Plan::Fetch(pending)
    }

    fn may_wait_for_element(&self) -> bool {
        self.executor.session.authenticated && self.executor.transaction.open().is_none()
    }

    /// If a request names scripts that this node lacks, starts to fetch them from the peers. Returns whether the
    /// request must wait for them.
    #[cfg_attr(not(feature = "scripts"), allow(unused_variables, reason = "there are no scripts to fetch"))]
    fn fetches_scripts(&mut self, args: Args<'_>) -> bool {
        #[cfg(feature = "scripts")]
        if !std::mem::take(&mut self.has_fetched_scripts) {
            self.has_fetched_scripts = self.executor.fetch_scripts(args);
        }
        self.has_fetched_scripts
    }
}
