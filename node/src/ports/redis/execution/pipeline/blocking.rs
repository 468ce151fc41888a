//! Blocking commands. They wait at the client's node, which sends a non-blocking attempt to the primary whenever
//! that [calls](crate::protocols::waiting) it.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::{Either, select};
use rumour_crdt::{Entry, Stream};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Pipeline;
use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::ports::redis::command::{Command, flag};
use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::commands::streams::last_ids::fetch_last_ids;
use crate::ports::redis::execution::authorization::is_permitted;
use crate::ports::redis::execution::strong::is_strong;
use crate::ports::redis::protocol::{Args, CommandError, OwnedArgs, Reply};
use crate::ports::redis::server_state::Unblock;
use crate::protocols::waiting::Waiter;
use crate::replica::consumer_groups::{ConsumerId, Group};
use crate::replica::waiters::{HOLD_STEP, HOLD_STEP_MAX, Interest};

/// The room for a reply of which it only matters whether it is null.
const NULL_BYTES_LIMIT: usize = 16;

pub(super) fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

pub(super) fn is_wrong_type(reply: &[u8]) -> bool {
    reply.starts_with(b"-WRONGTYPE")
}

/// A request that has found no element yet.
#[derive(Debug)]
pub(super) struct Blocked {
    command: &'static Command,
    request: OwnedArgs,
    waiter: Waiter,
    deadline: Option<Instant>,
    /// The attempts that remain before the request waits again.
    attempts: VecDeque<OwnedArgs>,
    /// The number of times that all keys were tried, including the current one.
    rounds: u64,
    /// Whether `CLIENT CACHING` preceded the request. It applies to each attempt.
    caching: bool,
    /// A hash of the request as the client sent it.
    fingerprint: u64,
    /// Whether the request joins the queues without an attempt, once it has been rewritten.
    joins_first: bool,
}

impl Blocked {
    /// Returns whether the second key is a destination, and not a further source.
    fn moves(&self) -> bool {
        self.command.has(flag::MOVES_ELEMENT)
    }

    /// Returns whether the wait goes on if a value of another type appears under a key, as it does in Redis.
    fn ignores_other_types(&self) -> bool {
        !self.moves() && self.command.group_reader.is_none()
    }

    /// Plans one attempt, or one for each key if the keys may have different primaries.
    fn begin_round(&mut self, has_one_primary: bool) {
        let args = self.request.args();
        let places = Vec::from_iter(self.command.key_positions(args));
        let shares_slot = || places.iter().all(|at| slot_of(args.at(*at)) == slot_of(args.at(places[0])));
        self.rounds += 1;
        let reads_streams = self.command.has(flag::READONLY) || self.command.group_reader.is_some();
        if has_one_primary || self.moves() || reads_streams || shares_slot() {
            return self.attempts.push_back(args.to_owned());
        }
        for place in &places {
            let mut words = Vec::from_iter(args.from(0));
            if self.command.has(flag::MOVABLE_KEYS) {
                words[places[0] - 1] = b"1";
            }
            words.splice(places[0]..places[0] + places.len(), [args.at(*place)]);
            self.attempts.push_back(OwnedArgs::of(&words));
        }
    }
}

impl Pipeline {
    /// Takes over a request that may have to wait for an element.
    pub(super) fn begin_blocking(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        timeout: Option<Duration>,
    ) {
        self.executor.session.last_command = command.name;
        let session = &self.executor.session;
        let mut keys = Vec::from_iter(command.key_args(args).map(owned));
        let interest = (command.interest)(args);
        let destination = keys.pop_if(|_| command.has(flag::MOVES_ELEMENT));
        let group = command.group_reader.and_then(|reader| reader(args)).map(|(group, _)| owned(group));
        let waiter =
            session.engine.waiting().add(keys, destination, group, interest.unwrap_or(Interest::Take));
        self.turns.ticket = Some(waiter.ticket());
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let request = args.to_owned();
        let attempts = VecDeque::new();
        let caching = session.tracking.as_ref().is_some_and(|tracking| tracking.caching);
        let fingerprint = args.from(0).fold(0, |hash, word| xxh3_64_with_seed(word, hash));
        let mut blocked = Box::new(Blocked {
            command,
            request,
            waiter,
            deadline,
            attempts,
            rounds: 0,
            caching,
            fingerprint,
            joins_first: false,
        });
        let is_repeated = self.timed_out.take() == Some(fingerprint);
        if interest.is_some() && self.finds_nothing_here(&mut blocked) {
            blocked.rounds = 1;
            blocked.waiter.join();
        } else if is_repeated && self.may_await_call(command, args, timeout) {
            blocked.joins_first = true;
            blocked.waiter.forget_versions();
        }
        if blocked.rounds > 0 || blocked.joins_first {
            self.executor.stats.begin(&self.executor.session.engine, command, args);
            self.executor.finish(command, args, false);
            self.executor.is_repeating = true;
        }
        // Ending the batch first would cost each pop of a pipeline a write to the socket and a barrier.
        let attempts_now = blocked.rounds == 0
            && !blocked.joins_first
            && command.before_blocking.is_none()
            && blocked.waiter.may_attempt()
            && self.fetched.followers == 0
            && !self.window.is_open();
        self.blocked = Some(blocked);
        if attempts_now {
            self.hold_next_attempt();
        }
    }

    fn is_admitted(&mut self, command: &'static Command, args: Args<'_>) -> bool {
        let session = &self.executor.session;
        // A refusal by `admit` would be logged a second time by the attempt.
        (session.user.allows_all() || is_permitted(session, command, args))
            && matches!(self.executor.admit(args), Ok(Some(_)))
    }

    /// Returns whether an idle client that repeats its request can leave it to the primaries to look at its keys. If
    /// this node's copies say nothing, only that keeps its timeouts independent of a primary that may have crashed.
    fn may_await_call(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        timeout: Option<Duration>,
    ) -> bool {
        let engine = &self.executor.session.engine;
        // Only attempts show that a consumer is alive.
        command.group_reader.is_none()
            && !command.key_args(args).all(|key| engine.may_trust_copy(key))
            && command.key_args(args).all(|key| engine.waiting().can_queue_for(key))
            && timeout.is_some_and(|timeout| engine.waiting().calls_within(timeout))
            && self.is_admitted(command, args)
    }

    /// Returns whether this node's copies show that the first attempt would find nothing.
    fn finds_nothing_here(&mut self, blocked: &mut Blocked) -> bool {
        let session = &self.executor.session;
        let command = blocked.command;
        let args = blocked.request.args();
        let engine = &session.engine;
        let only_reads = command.has(flag::READONLY);
        let reader = command.group_reader.and_then(|reader| reader(args));
        let is_shown_empty = |key: &[u8]| {
            let is_empty = match reader {
                Some((group, consumer)) => is_consumer_idle(engine, key, group, consumer),
                None => only_reads || !engine.shows(key),
            };
            is_empty && engine.may_trust_copy(key)
        };
        if is_strong(engine, command, args)
            || only_reads && (!engine.replica().fanout.has_peers() || session.tracking.is_some())
            || !command.key_args(args).take(if blocked.moves() { 1 } else { usize::MAX }).all(is_shown_empty)
            || !self.is_admitted(command, args)
        {
            return false;
        }
        if let Some(rewrite) = command.before_blocking {
            blocked.request = rewrite(&self.executor.session, blocked.request.args());
        }
        if !only_reads {
            return true;
        }
        let mut output = BytesMut::new();
        let mut reply = Reply::new(&mut output, self.executor.session.protocol).within(NULL_BYTES_LIMIT);
        self.executor.stats.lookups().count_next(0);
        self.executor.handle(command, false, blocked.request.args(), &mut reply).is_ok() && is_null(&output)
    }

    #[inline]
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Returns how long the next request may be held before it must check its deadline, or return to its own node.
    pub(super) fn hold_limit(&self) -> Duration {
        match self.blocked.as_ref().and_then(|blocked| blocked.deadline) {
            Some(deadline) => deadline.saturating_duration_since(Instant::now()).max(HOLD_STEP),
            None if self.has_client() => HOLD_STEP_MAX,
            None => HOLD_STEP,
        }
    }

    /// Ends a blocked request whose timeout has passed while its attempt was held.
    pub(super) fn time_out_held_attempt(&mut self, output: &mut BytesMut) {
        if self.blocked.as_ref().and_then(|blocked| blocked.deadline).is_some_and(|at| at <= Instant::now()) {
            self.routing.drop_held();
            Reply::new(output, self.executor.session.protocol).null_array();
            self.end_blocking();
        }
    }

    /// Returns whether the blocked request has found its keys empty before.
    pub(super) fn has_waited(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.rounds > 1)
    }

    /// Waits until the blocked request has another attempt, or replies that it has timed out. This may be
    /// cancelled and called again.
    pub(super) async fn unblock(&mut self, output: &mut BytesMut) {
        let Some(blocked) = &mut self.blocked else { return };
        let session = &mut self.executor.session;
        if blocked.rounds == 0
            && let Some(rewrite) = blocked.command.before_blocking
        {
            let (request, _pins) = Box::pin(fetch_last_ids(&session.engine, blocked.request.args())).await;
            blocked.request = rewrite(session, request.args());
        }
        if std::mem::take(&mut blocked.joins_first) {
            blocked.rounds = 1;
            blocked.waiter.join();
        }
        // While a node stops, the request waits. Once this node has stopped, an attempt sends the client away.
        let is_paused = !blocked.waiter.may_attempt() && session.engine.is_serving();
        if (is_paused || blocked.rounds > 0) && blocked.attempts.is_empty() {
            // A client counts as blocked only once it has its place.
            blocked.waiter.await_joined(blocked.deadline).await;
            let ended = match select(
                pin!(session.client.block()),
                pin!(session.engine.await_element(&mut blocked.waiter, blocked.deadline)),
            )
            .await
            {
                Either::Left((how, _)) => Some(how),
                Either::Right((may_succeed, _)) => (!may_succeed).then_some(Unblock::Timeout),
            };
            // The time spent waiting is not latency.
            self.executor.stats.received(0);
            if let Some(how) = ended {
                self.timed_out = (blocked.rounds > 0).then_some(blocked.fingerprint);
                match how {
                    Unblock::Timeout => Reply::new(output, session.protocol).null_array(),
                    Unblock::Error => self.executor.reply_error(&CommandError::Unblocked.to_string(), output),
                }
                return self.end_blocking();
            }
        }
        self.hold_next_attempt();
    }

    fn hold_next_attempt(&mut self) {
        let Some(blocked) = &mut self.blocked else { return };
        let engine = &self.executor.session.engine;
        if blocked.attempts.is_empty() {
            blocked.begin_round(!engine.replica().fanout.has_peers() || engine.routing().has_one_primary());
        }
        self.routing.held.extend(blocked.attempts.pop_front());
    }

    /// Ends the blocked request if the reply at `start` is its result. Otherwise takes the reply back.
    #[cold]
    pub(super) fn judge_attempt(&mut self, output: &mut BytesMut, start: usize) {
        let Some(blocked) = &mut self.blocked else { return };
        let reply = &output[start..];
        let is_empty =
            is_null(reply) || is_wrong_type(reply) && blocked.rounds > 1 && blocked.ignores_other_types();
        if !is_empty {
            if !reply.starts_with(b"-") {
                blocked.waiter.note_served();
            }
            return self.end_blocking();
        }
        if blocked.attempts.is_empty() {
            blocked.waiter.join();
        }
        output.truncate(start);
        self.executor.is_repeating = true;
        self.executor.session.set_caching(blocked.caching);
    }

    pub(super) fn end_blocking(&mut self) {
        if self.blocked.take().is_some() {
            self.executor.is_repeating = false;
            self.turns.ticket = None;
            self.executor.session.set_caching(false);
            self.executor.session.client.end_block();
        }
    }
}

/// Returns whether a read of new entries by a consumer would neither find nor need to record anything.
fn is_consumer_idle(engine: &Engine, key: &[u8], group: &[u8], consumer: &[u8]) -> bool {
    /// How much the idle time of a consumer that keeps blocking may be overstated.
    const SEEN_AGE_MS_MAX: u64 = 5_000;
    let now_ms = engine.now_ms();
    let consumer = ConsumerId::of(consumer);
    let seen_ms = |entry: &Entry| {
        let (group, _) = Group::open(Stream::of(entry.values()?)?, group)?;
        group.consumer(consumer).map(|consumer| consumer.seen_ms)
    };
    engine.replica().key_state(key, Some(group)).elements == 0
        && engine
            .replica()
            .store
            .peek(key, now_ms, seen_ms)
            .flatten()
            .is_some_and(|at| now_ms < at.saturating_add(SEEN_AGE_MS_MAX))
}
