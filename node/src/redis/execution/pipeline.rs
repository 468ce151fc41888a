//! The requests of one connection, which are executed in batches. No batch ever waits for the network.
//!
//! A request that has to wait ends its batch. The connection's task writes the replies so far, awaits what
//! the request needs, and continues with the next batch.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::command_spans::CommandSpans;
use super::databases::{all_in_database, in_database};
use super::executor::Executor;
use super::fetched_keys::FetchedKeys;
use super::pending_request::{PendingRequest, blind_writes};
use super::shown_request::for_display;
use crate::error::CacheError;
use crate::redis::command::flag;
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, CommandError, OwnedArgs, Parser, ProtocolError, Reply};
use crate::redis::server_state::{Client, ExecutionGuard, RedisStats, ServerState};

/// The size of the replies, in bytes, at which a batch ends. The last reply may exceed it.
const BATCH_BYTES_LIMIT: usize = 64 * 1024;

/// The reason that a batch ended, which determines the next action of the connection's task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Batch {
    /// All completely received requests are answered: write the replies and read more.
    Drained,
    /// The replies have reached the batch size limit: write them and continue.
    Full,
    /// Write the replies, [fetch](Pipeline::fetch) the keys of the next request, and continue.
    LacksKeys,
    /// [Confirm](Pipeline::confirm) what the latest requests wrote, and continue.
    Unconfirmed,
    /// Write the replies, [finish](Pipeline::finish_deferred) the latest one, and continue.
    Deferred,
    /// Write the replies and close the connection.
    Closing,
}

/// The replies to requests whose writes are not confirmed yet.
#[derive(Debug, Clone, Copy, Default)]
struct Unconfirmed {
    /// The offset of the first reply in the output.
    start: usize,
    count: usize,
}

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Pipeline {
    executor: Executor,
    /// The next request, if its keys have to be fetched first.
    pending: Option<PendingRequest>,
    /// The fetched keys of the current request and its followers.
    fetched: FetchedKeys,
    unconfirmed: Unconfirmed,
    /// The number of requests executed and not yet [counted](Self::take_requests).
    requests: u64,
    spans: CommandSpans,
}

impl Pipeline {
    pub(crate) fn new(server: Arc<ServerState>, client: Arc<Client>) -> Self {
        Self {
            spans: CommandSpans::new(&server.engine),
            executor: Executor::new(server, client),
            pending: None,
            fetched: FetchedKeys::default(),
            unconfirmed: Unconfirmed::default(),
            requests: 0,
        }
    }

    /// Executes and removes the requests in `input` until one has to wait, none is left, or `output` reaches
    /// the batch size limit.
    pub(crate) fn answer(
        &mut self,
        parser: &mut Parser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Batch {
        let server = Arc::clone(&self.executor.session.server);
        self.executor.session.refresh_namespaces();
        self.executor.session.refresh_user();
        let mut guard = server.execution_lock.shared();
        let (began, mut ended) = (Instant::now(), None);
        let mut commands = 0;
        if let Some(pending) = self.pending.take().filter(|_| !self.executor.session.closing) {
            commands += 1;
            self.execute_pending(pending, output, &mut guard, began);
        }
        let batch = loop {
            // Requests that were fetched together are confirmed together.
            if self.executor.session.engine.is_unconfirmed()
                && (self.fetched.followers == 0
                    || self.executor.session.deferred.is_some()
                    || output.len() >= BATCH_BYTES_LIMIT)
            {
                break Batch::Unconfirmed;
            }
            if self.fetched.followers == 0 {
                self.fetched.pins = None;
            }
            if self.executor.session.closing {
                break Batch::Closing;
            }
            if self.executor.session.deferred.is_some() {
                break Batch::Deferred;
            }
            if output.len() >= BATCH_BYTES_LIMIT {
                break Batch::Full;
            }
            let ahead = parser.look_ahead(input, self.executor.session.authenticated);
            if ahead > 1 {
                // For nearly all commands the first argument is a key. Prefetching any other word is
                // harmless.
                self.executor.session.engine.prefetch(parser.ahead(input).filter_map(|args| args.get(1)));
                self.executor.session.engine.freeze_time();
            }
            let Executor { session, transaction, .. } = &self.executor;
            let database = transaction.database(session.database);
            if self.fetched.followers == 0 && session.engine.asks_others() {
                self.fetched.followers = match database {
                    0 => blind_writes(parser.ahead(input), session, transaction),
                    _ => {
                        let next = all_in_database(parser.ahead(input), database);
                        blind_writes(next.iter().map(OwnedArgs::args), session, transaction)
                    }
                };
            }
            match parser.next(input, session.authenticated) {
                Ok(Some(args)) => {
                    let (rewritten, refused) = match in_database(args, database) {
                        Ok(rewritten) => (rewritten, None),
                        Err(error) => (None, Some(error)),
                    };
                    let args = rewritten.as_ref().map_or(args, OwnedArgs::args);
                    self.spans.arrive(session, args);
                    if self.fetched.followers == 0
                        && refused.is_none()
                        && let Some(mut pending) = PendingRequest::of(args, session, transaction)
                    {
                        if database == 0 {
                            pending.add_following_keys(parser.ahead(input), &session.engine);
                        } else {
                            let next = all_in_database(parser.ahead(input), database);
                            pending.add_following_keys(next.iter().map(OwnedArgs::args), &session.engine);
                        }
                        self.pending = Some(pending);
                        break Batch::LacksKeys;
                    }
                    self.fetched.followers = self.fetched.followers.saturating_sub(1);
                    // An eviction since the check above, even by an earlier request of this batch, can make
                    // an absent key doubtful.
                    if !self.execute(args, refused, output, &mut guard, true) {
                        let Executor { session, transaction, .. } = &self.executor;
                        self.pending = PendingRequest::of(args, session, transaction);
                        if self.pending.is_some() {
                            self.fetched = FetchedKeys::default();
                            break Batch::LacksKeys;
                        }
                        self.execute(args, None, output, &mut guard, false);
                    }
                    commands += 1;
                    if (ahead, commands) == (1, 1) {
                        let now = Instant::now();
                        self.log_if_slow(args, now - began);
                        ended = Some(now);
                    }
                }
                Ok(None) if commands > 0 && self.outruns_disk() => {
                    // There is no reply: the client waits for the disk before more of its requests are read.
                    self.executor.session.defer(|session, _| {
                        Box::pin(async move {
                            if let Some(backlog) = session.engine.disk_backlog() {
                                backlog.await;
                            }
                            Ok(())
                        })
                    });
                }
                Ok(None) => break Batch::Drained,
                Err(error) if error.is_skipped() => {
                    commands += 1;
                    self.refuse_skipped(error, output);
                }
                Err(error) => {
                    RedisStats::add(&server.stats.protocol_errors, 1);
                    tracing::debug!(client = session.client.id, %error, "closing a Redis connection");
                    self.executor.reply_error(&format!("ERR {error}"), output);
                    self.executor.session.closing = true;
                }
            }
        };
        self.executor.session.engine.unfreeze_time();
        parser.discard(input);
        let now = ended.filter(|_| commands == 1).unwrap_or_else(Instant::now);
        self.executor.stats.worked(began, now);
        self.requests += commands;
        if commands > 0 {
            RedisStats::add(&server.stats.commands, commands);
            self.executor.publish(now);
        }
        batch
    }

    /// Returns whether this client's writes cause evictions faster than the disk tier can store them.
    fn outruns_disk(&self) -> bool {
        let session = &self.executor.session;
        session.engine.disk_backlog().is_some()
            && COMMANDS
                .find(session.last_command.as_bytes())
                .is_some_and(|command| command.has(flag::DENYOOM))
    }

    /// Executes the request whose keys were [fetched](Self::fetch).
    fn execute_pending(
        &mut self,
        pending: PendingRequest,
        output: &mut BytesMut,
        guard: &mut ExecutionGuard<'_>,
        began: Instant,
    ) {
        let PendingRequest { args, depends, fetched, .. } = pending;
        let (args, engine) = (args.args(), &self.executor.session.server.engine);
        let lacks = |key: &Bytes| engine.is_state_uncertain(key);
        let is_state_uncertain = !fetched.failed() && depends.iter().any(lacks);
        self.fetched = fetched;
        if is_state_uncertain {
            // The result would depend on keys that cannot be read.
            self.refuse(args, CacheError::Evicted.into(), output);
        } else {
            self.execute(args, None, output, guard, false);
            self.log_if_slow(args, began.elapsed());
        }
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
            self.unconfirmed = Unconfirmed { start: output.len(), count: 0 };
        }
        self.unconfirmed.count += 1;
        if !self.fetched.answers.is_empty() || self.executor.answer.is_some() {
            self.executor.answer = self.fetched.answers.pop_front().flatten();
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
        if let Some(error) = refused.or_else(fetched) {
            self.refuse(args, error, output);
        } else if !self.executor.execute(args, output, guard, may_postpone && !self.fetched.is_in_doubt()) {
            return false;
        }
        self.spans.execute(output, start);
        true
    }

    /// Answers a request that is not executed.
    fn refuse(&mut self, args: Args<'_>, error: CommandError, output: &mut BytesMut) {
        let (start, error) = (output.len(), self.executor.refuse(args, error).to_string());
        self.executor.reply_error(&error, output);
        self.spans.execute(output, start);
    }

    /// Replies with an error to a request that the parser skipped as too long.
    fn refuse_skipped(&mut self, error: ProtocolError, output: &mut BytesMut) {
        self.executor.transaction.fail();
        let code = match error {
            ProtocolError::NoRoom => {
                RedisStats::add(&self.executor.session.server.stats.refused_for_memory, 1);
                "OOM"
            }
            _ => "ERR",
        };
        self.executor.reply_error(&format!("{code} {error}"), output);
    }

    /// Adds a slow request to the slow log, unless its arguments may contain a password.
    fn log_if_slow(&self, args: Args<'_>, took: Duration) {
        let session = &self.executor.session;
        if session.server.is_slow(took)
            && let Some(command) = COMMANDS.named(args).filter(|command| !command.is_confidential())
        {
            let client = (session.client.peer, session.client.update(|details| details.name.clone()));
            session.server.slow_log().add(
                for_display(command, args).args(),
                took,
                session.engine.now_ms(),
                client,
            );
        }
    }

    /// Fetches the keys that the next request needs from their owners.
    pub(crate) async fn fetch(&mut self) {
        if let Some(pending) = &mut self.pending {
            let session = &mut self.executor.session;
            session.begin_fetch();
            pending.fetch(&session.engine, session.protocol, session.tracking.is_some()).await;
        }
    }

    /// Waits until enough owners have acknowledged the latest writes. On failure, errors replace their
    /// replies.
    pub(crate) async fn confirm(&mut self, output: &mut BytesMut) {
        if let Err(error) = self.executor.session.engine.confirm().await {
            // The error replaces the deferred reply as well.
            self.executor.session.deferred = None;
            output.truncate(self.unconfirmed.start);
            let error = CommandError::from(error).to_string();
            self.spans.fail(&error);
            (0..self.unconfirmed.count).for_each(|_| self.executor.reply_error(&error, output));
        }
        if self.fetched.followers == 0 {
            self.fetched.pins = None;
        }
    }

    /// Returns whether the latest request may wait without a limit, as `WAIT` does.
    pub(crate) fn may_block(&self) -> bool {
        self.executor.session.deferred.as_ref().is_some_and(|deferred| deferred.may_block)
    }

    /// Completes the deferred work of the latest request and writes its reply.
    pub(crate) async fn finish_deferred(&mut self, output: &mut BytesMut) {
        let Executor { session, stats, .. } = &mut self.executor;
        let Some(deferred) = session.deferred.take() else { return };
        let mut reply = Reply::new(output, session.protocol);
        let finished = deferred.finish(session, &mut reply).await;
        stats.error(reply.complete(|_| finished).as_deref());
    }

    /// Writes the pending invalidation messages. All earlier reads have their replies by then, so no reply
    /// with an older value can follow its invalidation.
    pub(crate) fn write_pushes(&mut self, output: &mut BytesMut) {
        let session = &mut self.executor.session;
        session.write_pushes(&mut Reply::new(output, session.protocol));
    }

    /// Counts bytes that the client sent.
    pub(crate) fn count_received(&mut self, bytes: usize) {
        self.executor.stats.received(bytes);
    }

    /// Adds this connection's counts and the `output_bytes` of the pending replies to the server's
    /// statistics.
    pub(crate) fn flush_stats(&mut self, output_bytes: usize) {
        let Executor { session, stats, .. } = &mut self.executor;
        stats.settle(&session.server, output_bytes);
        if session.deferred.is_none() {
            stats.answered(&session.server);
            self.spans.answered();
        }
    }

    /// Returns whether the client has not authenticated yet.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        !self.executor.session.authenticated
    }

    /// Returns the number of requests executed since the last call.
    pub(crate) fn take_requests(&mut self) -> u64 {
        std::mem::take(&mut self.requests)
    }

    /// Sets the bytes of replies that the client has not read yet. Returns whether the client may send more
    /// requests.
    pub(crate) fn set_backlog(&mut self, bytes: usize) -> bool {
        self.executor.set_backlog(bytes)
    }
}
