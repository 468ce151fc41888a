//! Executes commands for other nodes: forwarded commands on keys that this node owns, and routed commands.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::executor::Executor;
use super::forwardable::forwardable;
use super::pipeline::Pipeline;
use crate::base::consistency::Consistency;
use crate::base::worker;
use crate::engine::{Engine, Outcome};
use crate::error::CacheError;
use crate::redis::command::{Command, KeyUse, category, flag};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, BufferShare, CommandError, Parser, Protocol, Reply, UNCOUNTED_BYTES};
use crate::redis::server_state::ServerState;
use crate::services::routing::{Job, JobResult};

/// The maximum total size of the replies to one message. The largest value fits. Beyond the limit, the other
/// node fetches the keys instead.
const REPLIES_BYTES_LIMIT: usize = 9 * 1024 * 1024;

/// The maximum size of the reply to a short command, and of all replies to a pipeline of them.
const SHORT_REPLY_BYTES_LIMIT: usize = 64 * 1024;
const SHORT_REPLIES_BYTES_LIMIT: usize = 4 * 1024 * 1024;

/// The size of a collection above which the other node must fetch it in order to take several elements out. Their
/// reply may not fit into a message.
const POPPED_KEY_BYTES_LIMIT: usize = 2 * 1024 * 1024;

/// The outcome of each command of a pipeline, and all replies.
type Outcomes = (Vec<Option<Outcome>>, Bytes);

/// Executes commands for other nodes, on the engine of this node and without a connection.
#[derive(Debug)]
pub(crate) struct QueryExecutor {
    server: Arc<ServerState>,
}

impl QueryExecutor {
    pub(crate) fn new(engine: Engine) -> Self {
        // No client connects to this server state, so it needs no real address.
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self { server: Arc::new(ServerState::new(engine, nowhere, Arc::default(), COMMANDS.names())) }
    }

    /// Returns the reply to each command. A reply is `None` if the command is not a single-key read, if this
    /// node does not hold the whole key, or if the replies are too long.
    pub(crate) async fn answer(&self, commands: Vec<Bytes>, resp3: bool) -> Vec<Option<Bytes>> {
        let mut executor = self.executor(resp3);
        let (mut replies, mut room) = (Vec::with_capacity(commands.len()), REPLIES_BYTES_LIMIT);
        for command in commands {
            if !replies.is_empty() {
                // Yield between commands, so that other tasks can run.
                worker::yield_between_steps().await;
            }
            let (mut parser, mut input) = (Parser::new(&self.server.buffer_budget), BytesMut::from(command));
            let (args, mut output) = (parser.next(&mut input, true).ok().flatten(), BytesMut::new());
            let outcome = args.and_then(|args| {
                let request = forwardable(COMMANDS.find(args.at(0))?, args)?;
                read(&mut executor, request, args, Patience::Long, (&mut output, room))
            });
            let reply = outcome.map(|_| output.freeze());
            room -= reply.as_ref().map_or(0, Bytes::len);
            replies.push(reply);
        }
        replies
    }

    /// Like [`answer`](Self::answer), for a pipeline of short commands. Returns the outcome of each command,
    /// and all replies. Stops at the first malformed command, or after `limit` commands.
    pub(crate) fn answer_short(&self, commands: Bytes, resp3: bool, limit: usize) -> Outcomes {
        execute_pipeline(self.executor(resp3), commands, limit, false)
    }

    /// Like [`answer_short`](Self::answer_short), for commands that may be updates. The other node has checked the
    /// user's permissions, and has sent them at its time `sent`. On error, nothing was executed.
    pub(crate) fn execute_updates(
        &self,
        commands: Bytes,
        resp3: bool,
        limit: usize,
        sent: Hlc,
    ) -> Result<Outcomes, &'static str> {
        let mut executor = self.executor(resp3);
        executor.session.set_consistency(Consistency::One.into());
        // As in a transaction, a long change cannot be continued later.
        executor.session.in_transaction = true;
        // A script may hold the lock for long, so the age is checked afterwards.
        let _guard = self.server.execution_lock.shared();
        executor.session.engine.check_forwarded_updates(sent)?;
        Ok(execute_pipeline(executor, commands, limit, true))
    }

    /// Executes commands that were routed to this node.
    pub(crate) async fn execute_job(&self, job: Job) -> JobResult {
        let addr = self.server.local_addr;
        let client = self.server.clients.unlisted(addr, addr, Instant::now());
        let mut result = Box::pin(Pipeline::new(Arc::clone(&self.server), client).execute_job(job)).await;
        if result.replies.len() > UNCOUNTED_BYTES {
            // The outcome of a write must be sent in any case. Further large reads are refused meanwhile.
            let mut share = BufferShare::of(&self.server.buffer_budget);
            share.take(result.replies.len());
            result.replies = Bytes::from_owner(Counted { message: result.replies, _share: share });
        }
        result
    }

    fn executor(&self, resp3: bool) -> Executor {
        let addr = self.server.local_addr;
        let client = self.server.clients.unlisted(addr, addr, Instant::now());
        let mut executor = Executor::new(Arc::clone(&self.server), client);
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

/// Whether a command may take a millisecond or more.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Patience {
    Short,
    Long,
}

fn execute_pipeline(mut executor: Executor, commands: Bytes, limit: usize, may_update: bool) -> Outcomes {
    let mut output = BytesMut::with_capacity(commands.len().min(SHORT_REPLY_BYTES_LIMIT));
    let (mut parser, mut input, mut outcomes) = (Parser::default(), BytesMut::from(commands), Vec::new());
    // The other node executes a command that is left out, so no later command on its key may overtake it.
    let mut left_out = BTreeSet::<Vec<u8>>::new();
    executor.session.engine.freeze_time();
    while outcomes.len() < limit {
        if parser.look_ahead(&mut input, true) > 1 {
            executor.session.engine.prefetch(parser.ahead(&input).filter_map(|args| args.get(1)));
        }
        let Ok(Some(args)) = parser.next(&mut input, true) else { break };
        let has_room = output.len() + SHORT_REPLY_BYTES_LIMIT <= SHORT_REPLIES_BYTES_LIMIT;
        let request = executor.finder.find(args.at(0)).and_then(|named| forwardable(named, args));
        let outcome = request.filter(|(_, key)| has_room && !left_out.contains(*key)).and_then(|request| {
            match may_update && request.0.has(flag::WRITE) {
                true => update(&mut executor, request, args, &mut output),
                false => read(
                    &mut executor,
                    request,
                    args,
                    Patience::Short,
                    (&mut output, SHORT_REPLY_BYTES_LIMIT),
                ),
            }
        });
        if may_update && outcome.is_none() {
            left_out.extend(request.map(|(_, key)| key).or(args.get(1)).map(<[u8]>::to_vec));
        }
        outcomes.push(outcome);
    }
    (outcomes, output.freeze())
}

/// Executes a read and appends its reply of at most `room` bytes to `output`. Returns `None` and appends
/// nothing if the other node must read the key in another way.
fn read(
    executor: &mut Executor,
    (command, key): (&Command, &[u8]),
    args: Args<'_>,
    patience: Patience,
    (output, room): (&mut BytesMut, usize),
) -> Option<Outcome> {
    let (takes_long, engine) = (executor.takes_long(command, args), &executor.session.engine);
    if command.has(flag::WRITE)
        || !engine.is_serving()
        || !engine.has_full_state(key, command.read_intent())
        || takes_long && patience == Patience::Short
    {
        return None;
    }
    let start = output.len();
    let (outcome, error) = call(executor, command, takes_long, args, (output, room));
    let is_too_long = matches!(error, Some(CommandError::ReplyTooLong { .. })) || output.len() - start > room;
    if executor.session.deferred.take().is_some() || is_too_long {
        output.truncate(start);
        return None;
    }
    Some(outcome)
}

/// Executes an update and appends its reply to `output`. Returns `None` only if nothing has changed, in which case
/// the other node fetches the key and executes the update itself.
fn update(
    executor: &mut Executor,
    (command, key): (&Command, &[u8]),
    args: Args<'_>,
    output: &mut BytesMut,
) -> Option<Outcome> {
    let (takes_long, engine) = (executor.takes_long(command, args), &executor.session.engine);
    let takes_elements_out = command.categories & category::COLLECTIONS != 0
        && !command.has(flag::DENYOOM)
        && command.use_of_key(args, 0) == KeyUse::ReadWrite;
    let may_exceed_message =
        takes_elements_out && args.len() > 2 && engine.record_bytes(key) > Some(POPPED_KEY_BYTES_LIMIT);
    let is_full = command.has(flag::DENYOOM) && engine.check_memory().is_err();
    if !engine.is_serving() || engine.notifies() || is_full || may_exceed_message {
        return None;
    }
    let has_state = match command.is_update(args) && !command.is_if_absent(args) {
        true => engine.reserve(key),
        false => engine.has_full_state(key, command.read_intent()),
    };
    if !has_state {
        return None;
    }
    let start = output.len();
    let (outcome, error) = call(executor, command, takes_long, args, (output, REPLIES_BYTES_LIMIT));
    // A change of many elements runs in steps, and the node may stop between two of them.
    let has_steps = takes_long || takes_elements_out || command.may_read_all_elements();
    match error {
        Some(CommandError::Write(CacheError::Evicted | CacheError::NotForSource)) => {}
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
    (output, room): (&mut BytesMut, usize),
) -> (Outcome, Option<CommandError>) {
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
    (Outcome { reply_bytes: (output.len() - start) as u32, is_hit: hits > 0 }, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{engine_at, engine_within, evict};
    use crate::engine::{Query, SetOptions, VALUE_BYTES_LIMIT};
    use crate::redis::execution::forwardable::query_for_owner;

    /// Returns the query that would be forwarded to an owner for `request`, if any.
    fn query(request: &str) -> Option<Query> {
        let (mut parser, mut input) =
            (Parser::default(), BytesMut::from(format!("{request}\r\n").as_bytes()));
        let args = parser.next(&mut input, true).expect("it is one").expect("it is whole");
        query_for_owner(args, &mut BytesMut::new())
    }

    fn commands(requests: &[&str]) -> Vec<Bytes> {
        requests.iter().map(|request| query(request).expect(request).command).collect()
    }

    #[test]
    fn only_single_key_reads_are_forwarded() {
        for request in ["HGET k f", "zrange k 0 1", "EXISTS k", "OBJECT ENCODING k", "SINTERCARD 1 k"] {
            assert_eq!(query(request).map(|query| query.key), Some("k".into()), "{request}");
        }
        for request in [
            "HSET k f v",
            "GETDEL k",
            "EXISTS k l",
            "SDIFF k l",
            "SCAN 0",
            "PING",
            "HGET k",
            "WATCH k",
            "NONE k",
        ] {
            assert!(query(request).is_none(), "{request}");
        }
    }

    fn answer(answerer: &QueryExecutor, commands: Vec<Bytes>, resp3: bool) -> Vec<Option<String>> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let replies = runtime.block_on(answerer.answer(commands, resp3));
        replies.iter().map(|reply| Some(reply.as_ref()?.escape_ascii().to_string())).collect()
    }

    fn put(engine: &Engine, member: &[u8]) {
        let put = engine.write(b"set", |key| key.members().map(|mut set| set.put(member, (), None)));
        put.expect("it serves").expect("a set");
    }

    #[test]
    fn owner_answers_forwarded_reads_and_refuses_writes() {
        let engine = Engine::offline(engine_at(1, 1_000_000));
        put(&engine, b"a");
        let answerer = QueryExecutor::new(engine.clone());
        let mut asked = commands(&["SISMEMBER set a", "SMEMBERS set", "GET none", "HGET set a"]);
        asked.push(Bytes::from_static(b"*2\r\n$3\r\nDEL\r\n$3\r\nset\r\n"));
        asked.push(Bytes::from_static(b"*2\r\n$3\r\nGET"));
        let replies = answer(&answerer, asked.clone(), true);
        let expected = [Some(r":1\r\n"), Some(r"~1\r\n$1\r\na\r\n"), Some(r"_\r\n")];
        assert_eq!(replies[..3], expected.map(|reply| reply.map(str::to_owned)));
        assert!(replies[3].as_ref().is_some_and(|reply| reply.starts_with("-WRONGTYPE")), "{replies:?}");
        assert_eq!(replies[4..], [None, None]);
        assert_eq!(answer(&answerer, asked, false)[1].as_deref(), Some(r"*1\r\n$1\r\na\r\n"));
    }

    #[test]
    fn pipeline_of_short_commands_reports_hits_and_leaves_out_long_replies() {
        let engine = Engine::offline(engine_at(1, 1_000_000));
        put(&engine, b"a");
        let long = vec![b'x'; SHORT_REPLY_BYTES_LIMIT + 1];
        engine.set(b"long", long.into(), SetOptions::default()).expect("it serves");
        let mut pipeline = commands(&["SISMEMBER set b", "GET long", "SCARD none"]).concat();
        pipeline.extend_from_slice(b"DEL set\r\nSCARD set\r\n*1\r\n$x\r\nSCARD set\r\n");
        let answerer = QueryExecutor::new(engine.clone());
        let (outcomes, replies) = answerer.answer_short(pipeline.clone().into(), false, 10);
        let hits = Vec::from_iter(outcomes.iter().map(|outcome| outcome.map(|outcome| outcome.is_hit)));
        assert_eq!(hits, [Some(true), None, Some(false), None, Some(true)]);
        assert_eq!(replies, ":0\r\n:0\r\n:1\r\n");
        assert_eq!(answerer.answer_short(pipeline.into(), false, 2).0.len(), 2);
        assert_eq!(engine.namespace(b"set").1.hits, 0, "the node that forwards counts the lookups");
    }

    fn forward(engine: &Engine, sent_ms: u64, pipeline: &str) -> Result<(Vec<bool>, Bytes), &'static str> {
        let (commands, sent) =
            (Bytes::from(pipeline.replace(", ", "\r\n") + "\r\n"), Hlc::from_parts(sent_ms, 0));
        let (outcomes, replies) =
            QueryExecutor::new(engine.clone()).execute_updates(commands, false, 10, sent)?;
        Ok((outcomes.iter().map(Option::is_some).collect(), replies))
    }

    #[test]
    fn owner_executes_updates_in_order_unless_they_are_too_old() {
        let engine = Engine::offline(engine_at(1, 1_000_000));
        let pipeline = "INCR n, GET n, DEL n, INCRBY n 5, SET blind 1, LPUSH routed a, DEL one two";
        let executed = [true, true, true, true, false, false, false].to_vec();
        assert_eq!(
            forward(&engine, 1_000_000, pipeline),
            Ok((executed, ":1\r\n$1\r\n1\r\n:1\r\n:5\r\n".into()))
        );
        assert!(forward(&engine, 995_000, "INCR n").is_err());
        assert_eq!(engine.get(b"n"), Some("5".into()));
    }

    #[test]
    fn no_command_overtakes_one_on_its_key_that_was_left_out() {
        let engine = Engine::offline(engine_at(1, 1_000_000));
        let long = vec![b'x'; SHORT_REPLY_BYTES_LIMIT + 1];
        engine.set(b"long", long.into(), SetOptions::default()).expect("it serves");
        let outcome = forward(&engine, 1_000_000, "GET long, DEL long, INCR n, EXISTS long");
        assert_eq!(outcome, Ok(([false, false, true, false].to_vec(), ":1\r\n".into())));
        let (executed, reply) = forward(&engine, 1_000_000, "GETDEL long").expect("it serves");
        assert!(executed == [true] && reply.len() > SHORT_REPLY_BYTES_LIMIT, "an update is always answered");
    }

    #[test]
    fn owner_leaves_out_an_update_of_an_evicted_key() {
        let replica = engine_within(1, 1_000_000, 60_000);
        replica.store.set_alone(false);
        let engine = Engine::offline(replica);
        put(&engine, b"a");
        evict(&engine, b"set");
        assert_eq!(forward(&engine, 1_000_000, "SADD set b"), Ok((vec![false], Bytes::new())));
    }

    #[test]
    fn unsent_replies_to_peers_are_limited_by_the_buffer_budget() {
        let answerer = QueryExecutor::new(Engine::offline(engine_at(1, 1_000_000)));
        let long = Bytes::from(vec![0; 8 << 20]);
        let mut unsent = Vec::from_iter((0..100).map_while(|_| answerer.count(long.clone())));
        assert_eq!(unsent.len(), 64);
        assert!(answerer.count(long.slice(..UNCOUNTED_BYTES)).is_some(), "short replies are always sent");
        unsent.pop();
        assert!(answerer.count(long).is_some());
    }

    #[test]
    fn owner_answers_only_plain_reads_of_an_evicted_key_and_limits_the_length_of_replies() {
        let replica = engine_within(1, 1_000_000, 60_000);
        replica.store.set_alone(false);
        let engine = Engine::offline(replica);
        put(&engine, b"a");
        evict(&engine, b"set");
        let replies = answer(&QueryExecutor::new(engine), commands(&["GET set", "SCARD set"]), false);
        assert_eq!(replies, [Some(r"$-1\r\n".to_owned()), None]);

        let engine = Engine::offline(engine_at(1, 1_000_000));
        engine.set(b"k", vec![b'x'; VALUE_BYTES_LIMIT].into(), SetOptions::default()).expect("it serves");
        let replies = answer(&QueryExecutor::new(engine), commands(&["GET k", "GET k", "STRLEN k"]), false);
        let lengths = replies.iter().map(|reply| reply.as_ref().map(|reply| reply.len() > VALUE_BYTES_LIMIT));
        assert_eq!(lengths.collect::<Vec<_>>(), [Some(true), None, Some(false)]);
    }
}
