//! Executes or refuses one request of a batch.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::Pipeline;
use super::blocking::{is_null, is_wrong_type};
use crate::base::execution_lock::ExecutionGuard;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::fetched_keys::FetchedKeys;
use crate::ports::redis::execution::pending_request::{PendingRequest, SizeCheck};
use crate::ports::redis::execution::plan::Tried;
use crate::ports::redis::execution::shown_request::for_display;
use crate::ports::redis::protocol::{Args, CommandError, ProtocolError};
use crate::ports::redis::server_state::RedisStats;
use crate::replica::clock::RoutedWrites;
use crate::replica::error::CacheError;

/// How often the keys of one request are fetched. A purge drops even a pinned key, which must then be recalled again.
const FETCHES_LIMIT: u8 = 3;

impl Pipeline {
    /// Executes the request whose keys were fetched, unless it must now be held or needs another fetch. Returns
    /// whether it did.
    pub(super) fn resume_pending(
        &mut self,
        mut pending: Box<PendingRequest>,
        routes_by_default: bool,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
        began: Instant,
    ) -> bool {
        if pending.size == SizeCheck::Failed {
            self.tried = Some(Tried::Copy);
            self.hold(pending.args);
            return false;
        }
        // The primary may have changed during the fetch.
        let args = pending.args.args();
        if (self.may_route(routes_by_default) || self.executor.is_coordinated(args)) && !self.runs_here(args)
            || !self.enter_keys(args)
        {
            self.hold(pending.args);
            return false;
        }
        let engine = &self.executor.session.server.engine;
        let lacks = |key: &Bytes| engine.is_state_uncertain(key);
        let is_state_uncertain =
            pending.fetched.error_of(args).is_none() && pending.depends.iter().any(lacks);
        let may_fetch =
            !pending.depends.is_empty() && pending.fetches < FETCHES_LIMIT && !pending.fetched.is_in_doubt();
        self.fetched = std::mem::take(&mut pending.fetched);
        let must_fetch = pending.fetches == 0 || is_state_uncertain && may_fetch;
        if is_state_uncertain && !must_fetch {
            // The result would depend on keys that cannot be read.
            self.refuse(args, CacheError::Evicted.into(), output);
        } else if !must_fetch && self.execute(args, None, output, guard, may_fetch) {
            self.log_if_slow(args, began.elapsed());
        } else if self.executor.session.due_barrier.is_some() {
            self.hold(pending.args);
            return false;
        } else {
            pending.fetched = std::mem::take(&mut self.fetched);
            self.pending = Some(pending);
            return false;
        }
        true
    }

    /// Executes a request that was planned to run here. Returns `false` if it must recall a key first.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        args: Args<'_>,
        refused: Option<CommandError>,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
    ) -> bool {
        self.execute(args, refused, output, guard, true) || self.run_postponed(args, output, guard)
    }

    /// Handles a request that awaits earlier writes, or a recall. An eviction since the plan was made, even by an earlier
    /// request of this batch, can make an absent key doubtful.
    #[cold]
    fn run_postponed(
        &mut self,
        args: Args<'_>,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
    ) -> bool {
        if self.executor.session.due_barrier.is_some() {
            self.hold(args.to_owned());
            return true;
        }
        self.pending = PendingRequest::of(args, &self.executor.session, &self.executor.transaction);
        if self.pending.is_some() {
            // The earlier writes keep their pins until they are confirmed.
            let pins = self.fetched.pins.take().filter(|_| self.executor.session.engine.is_unconfirmed());
            self.fetched = FetchedKeys { pins, ..FetchedKeys::default() };
            return false;
        }
        self.execute(args, None, output, guard, false)
    }

    /// Executes one request, unless it was `refused` or its keys could not be fetched. Returns whether it
    /// was answered; see [`Executor::execute`].
    fn execute(
        &mut self,
        args: Args<'_>,
        refused: Option<CommandError>,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
        may_postpone: bool,
    ) -> bool {
        if !self.executor.session.engine.is_unconfirmed() {
            self.unconfirmed.clear();
        }
        if self.executor.session.is_routed {
            self.count_if_spanning(args);
        }
        let start = output.len();
        let explained = |error| {
            let is_quorum = matches!(error, CacheError::NoQuorum { .. });
            match is_quorum.then(|| self.executor.session.engine.quorum_obstacle()).flatten() {
                Some(obstacle) => CommandError::QuorumRefused(error, obstacle),
                None => CommandError::from(error),
            }
        };
        let fetched = || self.fetched.check(args, &self.executor.transaction).err().map(explained);
        let refused = refused.or_else(fetched);
        let _routed = self.executor.session.is_routed.then(RoutedWrites::begin);
        let is_refused = refused.is_some();
        if let Some(error) = refused {
            self.refuse(args, error, output);
        } else if !self.executor.execute(args, output, guard, may_postpone && !self.fetched.is_in_doubt()) {
            return false;
        }
        if std::mem::take(&mut self.executor.session.is_routed) {
            self.note_routed(args);
        }
        self.spans.execute(output, start);
        if let Some(visit) = self.turns.visit.take() {
            visit.finish(self.turns.ticket, !is_null(&output[start..]) && !is_wrong_type(&output[start..]));
        }
        if self.blocked.is_some() {
            self.judge_attempt(output, start);
        }
        if !is_refused {
            self.note_unconfirmed(Some(args), start..output.len());
            self.for_peer.iter_mut().for_each(|requests| requests.note_answered(&self.executor));
        }
        true
    }

    /// Answers a request that is not executed.
    pub(super) fn refuse(&mut self, args: Args<'_>, error: CommandError, output: &mut BytesMut) {
        let start = output.len();
        let error = self.executor.refuse(args, error).to_string();
        self.executor.reply_error(&error, output);
        self.spans.execute(output, start);
        self.for_peer.iter_mut().for_each(|requests| requests.note_answered(&self.executor));
        self.end_blocking();
    }

    /// Replies with an error to a request that the parser skipped as too long, or to malformed input, which also
    /// closes the connection.
    #[cold]
    pub(super) fn refuse_unparsed(&mut self, error: ProtocolError, output: &mut BytesMut) {
        if !error.is_skipped() {
            RedisStats::add(&self.executor.session.server.stats.protocol_errors, 1);
            tracing::debug!(client = self.executor.session.client.id, %error, "closing a Redis connection");
            self.executor.session.closing = true;
            return self.executor.reply_error(&format!("ERR {error}"), output);
        }
        self.executor.transaction.fail();
        let code = match error {
            ProtocolError::NoRoom(overflow) => {
                self.executor.report_refusal(overflow);
                overflow.code()
            }
            _ => "ERR",
        };
        self.executor.reply_error(&format!("{code} {error}"), output);
    }

    /// Adds a slow request to the slow log, unless its arguments may contain a password.
    pub(super) fn log_if_slow(&self, args: Args<'_>, took: Duration) {
        let session = &self.executor.session;
        if session.server.is_slow(took)
            && let Some(command) = COMMANDS.named(args).filter(|command| !command.is_confidential())
        {
            let client = session.client.update(|details| details.name.clone());
            session.server.slow_log().add(
                for_display(command, args).args(),
                took,
                session.engine.now_ms(),
                session.client.peer,
                client,
            );
        }
    }
}
