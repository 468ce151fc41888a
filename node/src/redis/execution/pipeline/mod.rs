//! The requests of one connection, which are executed in batches. No batch ever waits for the network.
//!
//! A request that has to wait ends its batch. The connection's task writes the replies so far,
//! [awaits](Pipeline::wait) what the request needs, and continues with the next batch.

mod blocking;
mod primary;
mod request;
mod routed;
mod runs;
mod waits;

use std::sync::Arc;

use bytes::BytesMut;
use tokio::time::Instant;

use self::runs::Run;
pub(crate) use self::waits::Waited;
use super::command_spans::CommandSpans;
use super::databases::{all_in_database, in_database};
use super::executor::Executor;
use super::fetched_keys::FetchedKeys;
use super::pending_request::{PendingRequest, blind_writes};
use crate::base::route::Route;
use crate::redis::command::{Command, flag};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{OwnedArgs, Parser, Reply};
use crate::redis::server_state::{Client, RedisStats, ServerState};

/// The size of the replies, in bytes, at which a batch ends. The last reply may exceed it.
const BATCH_BYTES_LIMIT: usize = 64 * 1024;

/// The reason that a batch ended, which determines the next action of the connection's task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Batch {
    /// All completely received requests are answered: write the replies and read more.
    Drained,
    /// The replies have reached the batch size limit: write them and continue.
    Full,
    /// Write the replies, fetch the keys of the next request, and continue.
    LacksKeys,
    /// Confirm what the latest requests wrote, and continue.
    Unconfirmed,
    /// Write the replies, finish the latest one, and continue.
    Deferred,
    /// Write the replies, route the next requests to their primary, and continue.
    Routed,
    /// Write the replies, wait until the latest request is unblocked, and continue.
    Blocked,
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
    routing: routed::Routing,
    blocked: Option<Box<blocking::Blocked>>,
    /// Whether the peers were asked for the scripts of the next request.
    has_sought_scripts: bool,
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
            routing: routed::Routing::default(),
            blocked: None,
            has_sought_scripts: false,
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
        let (mut commands, routes_by_default) = (0, self.executor.session.engine.routes_any());
        self.executor.session.is_routed = false;
        if let Some(pending) = self.pending.take().filter(|_| !self.executor.session.closing) {
            // The primary may have changed during the fetch.
            let args = pending.args.args();
            if !self.may_route(routes_by_default) && self.executor.coordinated(args).is_none()
                || self.runs_here(args)
            {
                commands += 1;
                self.execute_pending(pending, output, &mut guard, began);
            } else {
                self.hold(pending.args);
            }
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
            if let Some(request) = self.routing.held.pop_front() {
                match self.resume(request, output, &mut guard) {
                    Some(batch) => break batch,
                    None => continue,
                }
            }
            if self.blocked.is_some() {
                break Batch::Blocked;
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
                    let coordinated = self.executor.coordinated(args).filter(|_| refused.is_none());
                    if coordinated.is_some_and(|command| self.begin_blocking(command, args)) {
                        commands += 1;
                        continue;
                    }
                    let may_route =
                        coordinated.is_some() || self.may_route(routes_by_default) && refused.is_none();
                    if may_route && !self.runs_here(args) || coordinated.is_some() && self.seeks_scripts(args)
                    {
                        self.hold(args.to_owned());
                        self.hold_following(parser, input);
                        commands += self.routing.held.len() as u64;
                        continue;
                    }
                    let Executor { session, transaction, .. } = &self.executor;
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
                    let start = output.len();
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
                    } else if let Some(run) =
                        coordinated.and_then(|it| Run::after(it, args, &output[start..]))
                    {
                        commands += self.continue_run(&run, parser, input, output);
                    }
                }
                Ok(None)
                    if commands > 0 && self.routing.forwarded_for.is_none() && self.has_write_backlog() =>
                {
                    // There is no reply: the client waits for room before more of its requests are read.
                    self.executor.session.defer(|session, _| {
                        Box::pin(async move {
                            if let Some(backlog) = session.engine.write_backlog() {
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
        // A write is visible before it is queued, and the barrier waits only for queued writes.
        if std::mem::take(&mut self.routing.shows_unqueued) {
            guard.exclusive(|| ());
        }
        self.routing.term.take_if(|_| !self.executor.session.outgoing.is_awaited());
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

    /// Returns whether any request of this connection may be routed.
    #[inline]
    fn may_route(&self, by_default: bool) -> bool {
        self.executor.session.route.map_or(by_default, |route| route != Route::Local)
            || self.routing.forwarded_for.is_some()
    }

    /// Returns whether this client's writes cause evictions faster than the disk tier can store them, or tombstones
    /// faster than they are removed.
    fn has_write_backlog(&self) -> bool {
        let session = &self.executor.session;
        let waits = |command: &Command| {
            // A pipeline that adds and deletes keys may end with any command that changes something.
            let may_write = command.has(flag::WRITE) || command.is_coordinated();
            command.has(flag::DENYOOM) || may_write && session.engine.awaits_removal()
        };
        session.engine.write_backlog().is_some()
            && COMMANDS.find(session.last_command.as_bytes()).is_some_and(waits)
    }

    /// Writes the pending messages and invalidations. All earlier reads have their replies by then, so no reply
    /// with an older value can follow its invalidation.
    pub(crate) fn write_pushes(&mut self, output: &mut BytesMut) {
        let session = &mut self.executor.session;
        session.write_pushes(&mut Reply::new(output, session.protocol));
    }

    /// Ends the client's subscriptions.
    pub(crate) fn unsubscribe(&mut self) {
        self.executor.session.unsubscribe_all();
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
