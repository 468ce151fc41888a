//! The loop that executes one batch of requests.

use std::sync::Arc;

use bytes::BytesMut;
use tokio::time::Instant;

use super::runs::Run;
use super::window::Stepped;
use super::{Batch, Pipeline};
use crate::base::consistency::Consistency;
use crate::base::execution_lock::ExecutionGuard;
use crate::engine::Access;
use crate::ports::redis::command::{Command, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::databases::{all_in_database, in_database};
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::execution::pending_request::{PendingRequest, blind_writes};
use crate::ports::redis::execution::plan::Plan;
use crate::ports::redis::protocol::{Args, OwnedArgs, Parser};
use crate::ports::redis::server_state::{InputDetails, RedisStats, cluster_view};

/// The size of the replies, in bytes, at which a batch ends. The last reply may exceed it.
pub(super) const BATCH_BYTES_LIMIT: usize = 64 * 1024;

/// Returns the word that is most likely a key, without looking up the command. Prefetching any other word is harmless.
#[inline(always)]
fn likely_key(args: Args<'_>) -> Option<&[u8]> {
    let is_eval =
        |start: &[u8; 4]| start.eq_ignore_ascii_case(b"eval") || start.eq_ignore_ascii_case(b"fcal");
    let is_script = args.len() > 3 && args.at(0).first_chunk::<4>().is_some_and(is_eval);
    args.get(if is_script { 3 } else { 1 })
}

impl Pipeline {
    /// Executes and removes the requests in `input` until one has to wait, none is left, or `output` reaches
    /// the batch size limit.
    pub(crate) fn answer(
        &mut self,
        parser: &mut Parser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Batch {
        if self.executor.session.is_sentinel {
            self.close_if_paused();
            return self.answer_as_sentinel(parser, input, output);
        }
        let server = Arc::clone(&self.executor.session.server);
        #[cfg(feature = "scripts")]
        if self.may_skip_lock(input)
            && let Some(batch) = self.answer_while_busy(parser, input, output)
        {
            return batch;
        }
        self.executor.session.refresh_namespaces();
        self.executor.session.refresh_user();
        let lock = &server.execution_lock;
        let has_receipt = self.routing.receipt.is_some();
        let mut guard = if has_receipt { self.lock_for_receipt(lock) } else { lock.shared() };
        // A pause may have begun during the wait for the lock.
        self.close_if_paused();
        let began = Instant::now();
        let mut ended = None;
        let mut commands = 0;
        // Each forwarded request is checked where a routed one would be.
        let routes_by_default =
            cluster_view::routes_by_default(&self.executor.session.engine) || self.for_peer.is_some();
        self.check_gate();
        self.executor.session.is_routed = false;
        if self.window.is_open() {
            self.prepare_together(parser, input);
        } else if self.pending.as_ref().is_some_and(|pending| pending.fetched.followers > 0) {
            self.executor.session.engine.freeze_time();
        }
        if let Some(pending) = self.pending.take().filter(|_| !self.executor.session.closing) {
            commands += u64::from(self.resume_pending(pending, routes_by_default, output, &mut guard, began));
        }
        let batch = loop {
            if self.pending.is_some() {
                break Batch::LacksKeys;
            }
            if let Some(batch) = self.finish_earlier(output, &mut guard) {
                break batch;
            }
            if !parser.has_ahead()
                && self.executor.stats.lookups().take_absent_delete()
                && self.defers_for_tombstones()
            {
                continue;
            }
            let (ahead, database) = self.look_ahead(parser, input);
            if self.may_open_window() && self.open_window(parser.ahead(input), database, routes_by_default) {
                break Batch::Forwarded;
            }
            if ahead > 1 {
                self.prepare_together(parser, input);
            }
            let args = match parser.next(input, self.executor.session.authenticated) {
                Ok(Some(args)) => args,
                Ok(None) if commands > 0 && self.defers_for_backlog() => continue,
                Ok(None) => break Batch::Drained,
                Err(error) => {
                    commands += u64::from(error.is_skipped());
                    self.refuse_unparsed(error, output);
                    continue;
                }
            };
            let (rewritten, refused) = match in_database(args, database) {
                Ok(None) => (None, None),
                // The client's node has rewritten the request already.
                _ if self.for_peer.is_some() => (None, None),
                Ok(rewritten) => (rewritten, None),
                Err(error) => (None, Some(error)),
            };
            let args = rewritten.as_ref().map_or(args, OwnedArgs::args);
            self.spans.arrive(&self.executor.session, args);
            let command = self.executor.finder.find(args.at(0));
            let repeatable = command.filter(|command| command.repeatable.is_some() && refused.is_none());
            let stepped = self.step(args, output);
            let plan = match stepped {
                Stepped::Relayed => {
                    commands += 1;
                    continue;
                }
                Stepped::Unplanned if refused.is_none() => self.plan(args, command, routes_by_default),
                Stepped::Unplanned | Stepped::Ready => Plan::Run,
            };
            match plan {
                Plan::Run if refused.is_none() && !self.enter_stepped(args, stepped) => {
                    self.hold(args.to_owned());
                    commands += 1;
                }
                Plan::Run => {
                    self.fetched.followers = self.fetched.followers.saturating_sub(1);
                    let start = output.len();
                    if !self.run(args, refused, output, &mut guard) {
                        break Batch::LacksKeys;
                    }
                    commands += 1;
                    if (ahead, commands) == (1, 1) {
                        self.log_if_slow(args, *ended.insert(Instant::now()) - began);
                    } else if let Some(run) = repeatable.and_then(|it| Run::after(it, args, &output[start..]))
                    {
                        commands += self.continue_run(&run, parser, input, output);
                    }
                }
                Plan::Fetch(pending) => {
                    self.postpone(pending, parser.ahead(input), database);
                    break Batch::LacksKeys;
                }
                Plan::AwaitWrites(barrier) => {
                    self.hold(args.to_owned());
                    commands += 1;
                    break Batch::LacksWrites(barrier);
                }
                Plan::Forward => {
                    self.hold(args.to_owned());
                    commands += 1;
                    break Batch::Forwarded;
                }
                Plan::Route | Plan::FetchScripts => {
                    self.hold(args.to_owned());
                    self.hold_following(parser, input);
                    commands += self.routing.held.len() as u64;
                }
                Plan::Block(command, timeout) => {
                    self.begin_blocking(command, args, timeout);
                    commands += 1;
                }
            }
        };
        // A fetch sends the replies so far, which must be confirmed first.
        let is_early = matches!(batch, Batch::LacksKeys | Batch::LacksWrites(_))
            && self.executor.session.engine.is_unconfirmed();
        let batch = if is_early { Batch::Unconfirmed } else { batch };
        if has_receipt {
            self.log_receipt(output);
        }
        self.release(guard, batch);
        parser.discard(input);
        self.executor.session.input =
            InputDetails { used_bytes: input.len(), free_bytes: input.capacity() - input.len() };
        self.count_batch(commands, began, ended.filter(|_| commands == 1).unwrap_or_else(Instant::now));
        batch
    }

    /// Executes the held requests. Returns the end of the batch, unless the next request may be read.
    #[inline(always)]
    fn finish_earlier(&mut self, output: &mut BytesMut, guard: &mut ExecutionGuard<'_>) -> Option<Batch> {
        loop {
            let session = &self.executor.session;
            // Requests that were fetched together are confirmed together.
            if session.engine.is_unconfirmed()
                && (self.fetched.followers == 0
                    || session.deferred.is_some()
                    || output.len() >= BATCH_BYTES_LIMIT)
            {
                return Some(Batch::Unconfirmed);
            }
            if self.fetched.followers == 0 {
                self.fetched.pins = None;
            }
            if session.closing {
                return Some(Batch::Closing);
            }
            if session.deferred.is_some() {
                return Some(Batch::Deferred);
            }
            if output.len() >= BATCH_BYTES_LIMIT {
                return Some(Batch::Full);
            }
            let Some(request) = self.routing.held.pop_front() else {
                return self.is_blocked().then_some(Batch::Blocked);
            };
            if let Some(batch) = self.resume(request, output, guard) {
                return Some(batch);
            }
        }
    }

    /// Parses the next requests, and finds the blind writes among them. Returns the number that it parsed, and the
    /// database of the first.
    #[inline(always)]
    fn look_ahead(&mut self, parser: &mut Parser, input: &mut BytesMut) -> (usize, u8) {
        let Executor { session, transaction, .. } = &mut self.executor;
        let ahead = parser.look_ahead(input, session.authenticated);
        let database = if session.is_forwarded { 0 } else { transaction.database(session.database) };
        if self.fetched.followers == 0 && session.engine.asks_others() && !session.has_waited_in_vain {
            let next = self.window.unanswered(parser.ahead(input));
            self.fetched.followers = match database {
                0 => blind_writes(next, session, transaction),
                _ => {
                    let next = all_in_database(next, database);
                    blind_writes(next.iter().map(OwnedArgs::args), session, transaction)
                }
            };
        }
        (ahead, database)
    }

    /// Prefetches the keys of the next requests that run here, and reads the clock once for them. A window does this
    /// after its round trip, during which the memory would leave the caches again.
    #[inline]
    fn prepare_together(&mut self, parser: &Parser, input: &[u8]) {
        let engine = &mut self.executor.session.engine;
        let is_read_from_quorum = |key: &[u8]| engine.level(key, Access::Read) != Consistency::One;
        if self.window.is_open() {
            engine.prefetch(self.window.unanswered(parser.ahead(input)).filter_map(likely_key));
        } else if engine.is_tracked()
            && self.fetched.followers == 0
            && parser.ahead(input).next().and_then(likely_key).is_some_and(is_read_from_quorum)
        {
            // A quorum read prefetches its keys itself, on the thread that sends the request.
        } else {
            engine.prefetch(parser.ahead(input).filter_map(likely_key));
        }
        engine.freeze_time();
    }

    /// Keeps a request until its keys are fetched, together with those of the `next` requests.
    fn postpone<'a>(
        &mut self,
        mut pending: Box<PendingRequest>,
        next: impl Iterator<Item = Args<'a>>,
        database: u8,
    ) {
        let session = &self.executor.session;
        let next = self.window.unanswered(next);
        match database {
            0 => pending.add_following_keys(next, session),
            _ => pending
                .add_following_keys(all_in_database(next, database).iter().map(OwnedArgs::args), session),
        }
        self.pending = Some(pending);
    }

    /// Makes the client wait for room before more of its requests are read, if it has caused a backlog. Returns
    /// whether it must wait.
    #[inline(always)]
    fn defers_for_backlog(&mut self) -> bool {
        let must_wait = self.has_client() && self.has_write_backlog();
        self.executor.session.has_grown = false;
        if must_wait {
            // The deferred work writes no reply.
            self.executor.session.defer(|session, _| {
                Box::pin(async move {
                    if let Some(backlog) = session.engine.write_backlog() {
                        backlog.await;
                    }
                    Ok(())
                })
            });
        }
        must_wait
    }

    /// Makes a client that has deleted absent keys wait while tombstones lack room. Returns whether it must wait.
    #[inline(never)]
    fn defers_for_tombstones(&mut self) -> bool {
        let must_wait = self.has_client() && self.executor.session.engine.lacks_room_for_tombstones();
        if must_wait {
            self.executor.session.defer(|session, _| {
                Box::pin(async move {
                    session.engine.await_room_for_tombstones().await;
                    Ok(())
                })
            });
        }
        must_wait
    }

    /// Returns whether this client's writes cause evictions faster than the disk tier can store them, tombstones
    /// faster than they are removed, or gaps in memory faster than they are closed.
    fn has_write_backlog(&self) -> bool {
        let session = &self.executor.session;
        let waits = |command: &Command| {
            // A pipeline that adds and deletes keys may end with any command that changes something.
            let may_write = command.has(flag::WRITE) || command.may_depend();
            command.has(flag::DENYOOM) || may_write && session.engine.awaits_removal()
        };
        session.engine.write_backlog().is_some()
            && (session.has_grown || COMMANDS.find(session.last_executed.as_bytes()).is_some_and(waits))
    }

    /// Releases what the requests of a batch have shared.
    #[inline(always)]
    fn release(&mut self, mut guard: ExecutionGuard<'_>, batch: Batch) {
        // A write is visible before it is queued, and the barrier waits only for queued writes.
        if std::mem::take(&mut self.routing.shows_unqueued) {
            guard.exclusive(|| ());
        }
        self.routing.led = None;
        self.delays.has_awaited_handover &= batch != Batch::Drained;
        if batch == Batch::Drained {
            self.executor.session.passed_barrier = None;
        }
        self.routing.has_reached_primary &= !self.routing.held.is_empty() || self.pending.is_some();
        self.turns.end_batch();
        self.reservations.end_batch(batch);
        self.routing.keep_mandate_if_needed(&self.executor.session.engine);
        self.routing.term.take_if(|_| !self.executor.session.outgoing.is_awaited());
        self.executor.session.engine.unfreeze_time();
        // Releasing the lock logs the writes, which the next executor of their slots waits for.
        drop(guard);
        self.leave_slots(batch);
        self.tried.take_if(|_| self.routing.held.is_empty());
    }

    #[inline(always)]
    pub(super) fn count_batch(&mut self, commands: u64, began: Instant, ended: Instant) {
        self.executor.stats.worked(began, ended);
        self.requests += commands;
        if commands > 0 {
            RedisStats::add(&self.executor.session.server.stats.commands, commands);
        }
        // A batch without new requests may have completed earlier ones.
        self.executor.publish(ended);
    }
}
