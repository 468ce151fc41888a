//! Executes commands for other nodes: forwarded commands on keys that this node owns, and routed commands.

mod preparation;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join;
use rumour_crdt::Hlc;
use tokio::time::Instant;

use self::preparation::{await_room, inbound_barrier, intent_of, prepare};
use super::executor::Executor;
use super::forwardable::short_command;
use super::pipeline::Pipeline;
use crate::base::consistency::Consistency;
use crate::engine::{Engine, Intent, PinGuard};
use crate::ports::redis::command::{Command, KeyUse, category, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::{
    Args, BufferLimits, BufferShare, CommandError, Parser, Protocol, Reply, UNCOUNTED_BYTES,
};
use crate::ports::redis::server_state::{Client, ServerState};
use crate::protocols::forwarding::{COMMANDS_LIMIT, ForwardedOutcome, Outcomes, UPDATE_WAIT_LIMIT, Work};
use crate::protocols::routing::{Job, JobResult};
use crate::replica::error::CacheError;
use crate::replica::state::limits::VALUE_BYTES_MAX;

/// The maximum size of the reply to an update. The largest value fits.
const UPDATE_REPLY_BYTES_LIMIT: usize = VALUE_BYTES_MAX + 1024 * 1024;

/// The maximum size of the reply to a short command, and of all replies to a pipeline of them.
const SHORT_REPLY_BYTES_LIMIT: usize = 64 * 1024;
const SHORT_REPLIES_BYTES_LIMIT: usize = 4 * 1024 * 1024;

/// The size of a collection above which a command that takes several elements out is not short. Their
/// reply may not fit into a message.
const POPPED_KEY_BYTES_LIMIT: usize = 2 * 1024 * 1024;

/// The longest that the writes of a job wait for room in memory or on disk.
const JOB_BACKLOG_WAIT: Duration = Duration::from_millis(500);
/// The number of queues in which forwarded updates await their turn. Peers share them.
const UPDATE_QUEUES: usize = 16;

/// Executes commands for other nodes, on the engine of this node and without a connection.
#[derive(Debug)]
pub(crate) struct QueryExecutor {
    server: Arc<ServerState>,
    /// Keep a peer's batches of updates in order while some of them wait.
    update_queues: [tokio::sync::Mutex<()>; UPDATE_QUEUES],
}

impl QueryExecutor {
    pub(crate) fn new(engine: Engine) -> Self {
        // No client connects to this server state, so it needs no real address.
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let server = Arc::new(ServerState::new(engine, nowhere, Arc::default(), COMMANDS.names()));
        // The client's node has applied its own limit to a routed transaction.
        server.buffer_budget.set_limits(BufferLimits { query_bytes: 0, ..BufferLimits::default() });
        Self { server, update_queues: Default::default() }
    }

    /// Executes the Redis commands that the incarnation `from` has forwarded at its time `sent`.
    pub(crate) async fn execute_forwarded(
        &self,
        from: u64,
        sent: Hlc,
        work: Work,
        commands: Bytes,
        has_updates: bool,
    ) -> Outcomes {
        let (outcomes, replies) = match work {
            Work::Short { resp3 } if has_updates => {
                self.execute_updates(from, sent, commands, resp3).await.unwrap_or_default()
            }
            Work::Short { resp3 } => self.answer_short(commands, resp3, COMMANDS_LIMIT),
            work => {
                Box::pin(await_room(&self.server.engine, &commands, Instant::now() + JOB_BACKLOG_WAIT)).await;
                Box::pin(self.pipeline().execute_forwarded(from, work, commands, sent))
                    .await
                    .unwrap_or_default()
            }
        };
        // The outcome of an update must be sent in any case.
        let has_room = has_updates || BufferShare::of(&self.server.buffer_budget).resize(replies.len());
        if has_room { (outcomes, replies) } else { Outcomes::default() }
    }

    /// Executes a pipeline of short reads. Returns the outcome of each command,
    /// and all replies. Stops at the first malformed command, or after `limit` commands.
    fn answer_short(&self, commands: Bytes, resp3: bool, limit: usize) -> Outcomes {
        let _guard = self.server.execution_lock.shared();
        execute_pipeline(self.executor(resp3), commands, limit, None)
    }

    /// Like [`answer_short`](Self::answer_short), for commands that may be updates. Their sender, the incarnation
    /// `from`, has checked the user's permissions. On error, nothing was executed.
    async fn execute_updates(
        &self,
        from: u64,
        sent: Hlc,
        commands: Bytes,
        resp3: bool,
    ) -> Result<Outcomes, &'static str> {
        let engine = &self.server.engine;
        let mut executor = self.executor(resp3);
        executor.session.set_consistency(Consistency::One.into());
        let barrier = inbound_barrier(&executor.session, &commands);
        let prepared = async {
            let lacks_room = engine.write_backlog().is_some() || engine.lacks_room_for_tombstones();
            if engine.has_evicted_keys() || lacks_room || barrier.is_some() {
                Box::pin(prepare(engine, &commands, barrier, forwarding_patience(engine, from))).await
            } else {
                PinGuard::none()
            }
        };
        let queue = &self.update_queues[(from % UPDATE_QUEUES as u64) as usize];
        let (_turn, recalled) = join(queue.lock(), prepared).await;
        // As in a transaction, no command may defer its reply.
        executor.session.in_transaction = true;
        // A script may hold the lock for long, so the age is checked afterwards.
        let _guard = self.server.execution_lock.shared();
        executor.session.engine.check_forwarded_updates(sent)?;
        Ok(execute_pipeline(executor, commands, COMMANDS_LIMIT, Some(&recalled)))
    }

    /// Executes commands that were routed to this node.
    pub(crate) async fn execute_job(&self, job: Job) -> JobResult {
        await_room(&self.server.engine, &job.commands, Instant::now() + JOB_BACKLOG_WAIT).await;
        let mut result = Box::pin(self.pipeline().execute_job(job)).await;
        if result.replies.len() > UNCOUNTED_BYTES {
            // The outcome of a write must be sent in any case. Further large reads are refused meanwhile.
            let mut share = BufferShare::of(&self.server.buffer_budget);
            share.take(result.replies.len());
            result.replies = Bytes::from_owner(Counted { message: result.replies, _share: share });
        }
        result
    }

    fn client(&self) -> Arc<Client> {
        let addr = self.server.local_addr;
        self.server.clients.unlisted(addr, addr, Instant::now())
    }

    fn pipeline(&self) -> Pipeline {
        Pipeline::new(Arc::clone(&self.server), self.client())
    }

    fn executor(&self, resp3: bool) -> Executor {
        let mut executor = Executor::new(Arc::clone(&self.server), self.client());
        executor.session.protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        executor.stats.lookups().set_peer();
        executor
    }

    /// Charges `message` to the buffer budget until it is sent. Returns `None` if messages to slow nodes have
    /// used up the budget.
    pub(crate) fn count(&self, message: Bytes) -> Option<Bytes> {
        let mut share = BufferShare::of(&self.server.buffer_budget);
        share.resize(message.len()).then(|| Bytes::from_owner(Counted { message, _share: share }))
    }
}

/// A message with its share of the buffer budget.
struct Counted {
    message: Bytes,
    _share: BufferShare,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// Executes updates only if their keys were `recalled`.
fn execute_pipeline(
    mut executor: Executor,
    commands: Bytes,
    limit: usize,
    recalled: Option<&PinGuard>,
) -> Outcomes {
    let may_update = recalled.is_some();
    let mut output = BytesMut::with_capacity(commands.len().min(SHORT_REPLY_BYTES_LIMIT));
    let mut parser = Parser::default();
    let mut input = BytesMut::from(commands);
    let mut outcomes = Vec::new();
    // The other node executes a command that is left out, so no later command on its key may overtake it.
    let mut left_out = BTreeSet::<Vec<u8>>::new();
    executor.session.engine.freeze_time();
    while outcomes.len() < limit {
        if parser.look_ahead(&mut input, true) > 1 {
            executor.session.engine.prefetch(parser.ahead(&input).filter_map(|args| args.get(1)));
        }
        let Ok(Some(args)) = parser.next(&mut input, true) else { break };
        let has_room = output.len() + SHORT_REPLY_BYTES_LIMIT <= SHORT_REPLIES_BYTES_LIMIT;
        let request = executor.finder.find(args.at(0)).and_then(|named| short_command(named, args));
        let outcome =
            request.filter(|(_, key)| has_room && !left_out.contains(*key)).and_then(|(command, key)| {
                has_state(&executor.session.engine, command, key, args, recalled).then_some(())?;
                if may_update && command.has(flag::WRITE) {
                    update(&mut executor, command, key, args, &mut output)
                } else {
                    read(&mut executor, command, args, &mut output)
                }
            });
        if may_update && outcome.is_none() {
            left_out.extend(request.map(|(_, key)| key).or(args.get(1)).map(<[u8]>::to_vec));
        }
        outcomes.push(outcome);
    }
    (outcomes, output.freeze())
}

/// Returns whether this node knows as much about a command's key as the command needs.
fn has_state(
    engine: &Engine,
    command: &Command,
    key: &[u8],
    args: Args<'_>,
    recalled: Option<&PinGuard>,
) -> bool {
    let is_held = match intent_of(command, args) {
        Intent::Write => recalled.is_some() && engine.reserve(key),
        intent => has_full_state(engine, key, intent),
    };
    is_held || recalled.is_some_and(|pins| is_recalled(engine, key, pins))
}

/// Executes a read and appends its reply to `output`. Returns `None` and appends
/// nothing if the other node must read the key in another way.
fn read(
    executor: &mut Executor,
    command: &Command,
    args: Args<'_>,
    output: &mut BytesMut,
) -> Option<ForwardedOutcome> {
    let takes_long = executor.takes_long(command, args);
    let engine = &executor.session.engine;
    if command.has(flag::WRITE) || !engine.is_serving() || takes_long {
        return None;
    }
    let start = output.len();
    let (outcome, error) = call(executor, command, false, args, output, SHORT_REPLY_BYTES_LIMIT);
    let is_too_long = matches!(error, Some(CommandError::ReplyTooLong { .. }))
        || output.len() - start > SHORT_REPLY_BYTES_LIMIT;
    if executor.session.deferred.take().is_some() || is_too_long {
        output.truncate(start);
        return None;
    }
    Some(outcome)
}

/// Executes an update and appends its reply to `output`. Returns `None` only if nothing has changed, in which case
/// the other node sends it again in a request of its own.
fn update(
    executor: &mut Executor,
    command: &Command,
    key: &[u8],
    args: Args<'_>,
    output: &mut BytesMut,
) -> Option<ForwardedOutcome> {
    let takes_long = executor.takes_long(command, args);
    let engine = &executor.session.engine;
    let takes_elements_out = command.categories & category::COLLECTIONS != 0
        && !command.has(flag::DENYOOM)
        && command.use_of_key(args, 0) == KeyUse::ReadWrite;
    let may_exceed_message =
        takes_elements_out && args.len() > 2 && engine.record_bytes(key) > Some(POPPED_KEY_BYTES_LIMIT);
    let is_full = command.has(flag::DENYOOM) && engine.check_memory().is_err();
    if !engine.is_serving() || engine.notifies() || is_full || may_exceed_message {
        return None;
    }
    let start = output.len();
    let (outcome, error) = call(executor, command, takes_long, args, output, UPDATE_REPLY_BYTES_LIMIT);
    // A change of many elements runs in steps, and the node may stop between two of them.
    let has_steps = takes_long || takes_elements_out || command.may_read_all_elements();
    match error {
        Some(CommandError::Write(CacheError::Evicted | CacheError::NotForSource)) => {}
        // Its own request can wait for an earlier write that replaces the value.
        Some(error) if error.is_about_value() => {}
        Some(CommandError::Write(CacheError::Closed | CacheError::ClockFault { .. })) if !has_steps => {}
        _ => return Some(outcome),
    }
    output.truncate(start);
    None
}

/// Calls a command's handler and appends its reply, or its error if it fails or the reply exceeds `room` bytes.
fn call(
    executor: &mut Executor,
    command: &Command,
    takes_long: bool,
    args: Args<'_>,
    output: &mut BytesMut,
    room: usize,
) -> (ForwardedOutcome, Option<CommandError>) {
    let start = output.len();
    let mut reply = Reply::new(output, executor.session.protocol).within(room);
    executor.stats.lookups().count_next(1);
    let error = executor.handle(command, takes_long, args, &mut reply).err();
    let error = error.or_else(|| reply.overflowed().then_some(CommandError::ReplyTooLong { limit: room }));
    if let Some(error) = &error {
        reply.restart();
        reply.error(&error.to_string());
    }
    let (hits, _) = executor.stats.lookups().take();
    (ForwardedOutcome { reply_bytes: (output.len() - start) as u32, is_hit: hits > 0 }, error)
}

/// Returns whether this node holds the complete state of a key, and can serve a read of it.
fn has_full_state(engine: &Engine, key: &[u8], intent: Intent) -> bool {
    engine.replica().store.slots.serves(key) && !engine.lacks(key, intent.search())
}

/// Returns whether a recall that returned `pins` has found all that the owners hold of an owned key.
fn is_recalled(engine: &Engine, key: &[u8], pins: &PinGuard) -> bool {
    engine.serves_key(key)
        && engine.replica().store.is_pinned(key)
        && pins.has_pins()
        && pins.check(key).is_ok()
}

/// Returns how long updates from the incarnation `sender` may wait here before it takes this node for silent.
fn forwarding_patience(engine: &Engine, sender: u64) -> Duration {
    let rtt = engine.services().peers.by_incarnation(sender).map(|peer| peer.rtt());
    UPDATE_WAIT_LIMIT + 2 * rtt.unwrap_or_default()
}

#[cfg(test)]
mod tests;
