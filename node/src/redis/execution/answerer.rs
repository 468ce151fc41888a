//! Executes commands for other nodes: forwarded reads of keys that this node owns, and routed commands.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::executor::Executor;
use super::pipeline::Pipeline;
use super::remote_read::single_key_read;
use crate::base::worker;
use crate::engine::{Engine, Outcome};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, BufferShare, Parser, Protocol, Reply, UNCOUNTED_BYTES};
use crate::redis::server_state::ServerState;
use crate::services::routing::{Job, JobResult};

/// The maximum total size of the replies to one message. The largest value fits. Beyond the limit, the other
/// node fetches the keys instead.
const REPLIES_BYTES_LIMIT: usize = 9 * 1024 * 1024;

/// The maximum size of the reply to a short command, and of all replies to a pipeline of them.
const SHORT_REPLY_BYTES_LIMIT: usize = 64 * 1024;
const SHORT_REPLIES_BYTES_LIMIT: usize = 4 * 1024 * 1024;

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
            let outcome =
                args.and_then(|args| execute(&mut executor, args, Patience::Long, (&mut output, room)));
            let reply = outcome.map(|_| output.freeze());
            room -= reply.as_ref().map_or(0, Bytes::len);
            replies.push(reply);
        }
        replies
    }

    /// Like [`answer`](Self::answer), for a pipeline of short commands. Returns the outcome of each command,
    /// and all replies. Stops at the first malformed command, or after `limit` commands.
    pub(crate) fn answer_short(
        &self,
        commands: Bytes,
        resp3: bool,
        limit: usize,
    ) -> (Vec<Option<Outcome>>, Bytes) {
        let (mut executor, mut parser) = (self.executor(resp3), Parser::new(&self.server.buffer_budget));
        let mut output = BytesMut::with_capacity(4 * commands.len().min(SHORT_REPLY_BYTES_LIMIT));
        let (mut input, mut outcomes) = (BytesMut::from(commands), Vec::new());
        executor.session.engine.freeze_time();
        while outcomes.len() < limit {
            if parser.look_ahead(&mut input, true) > 1 {
                executor.session.engine.prefetch(parser.ahead(&input).filter_map(|args| args.get(1)));
            }
            let Ok(Some(args)) = parser.next(&mut input, true) else { break };
            let has_room = output.len() + SHORT_REPLY_BYTES_LIMIT <= SHORT_REPLIES_BYTES_LIMIT;
            let to = (&mut output, SHORT_REPLY_BYTES_LIMIT);
            outcomes.push(has_room.then(|| execute(&mut executor, args, Patience::Short, to)).flatten());
        }
        (outcomes, output.freeze())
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

/// Executes a command and appends its reply of at most `room` bytes to `output`. Returns `None` and appends
/// nothing if the other node must read the key in another way.
fn execute(
    executor: &mut Executor,
    args: Args<'_>,
    patience: Patience,
    (output, room): (&mut BytesMut, usize),
) -> Option<Outcome> {
    let (command, key) = single_key_read(args)?;
    let takes_long = executor.takes_long(command, args);
    let engine = &executor.session.engine;
    if !engine.is_serving()
        || !engine.has_full_state(key, command.read_intent())
        || takes_long && patience == Patience::Short
    {
        return None;
    }
    let start = output.len();
    let mut reply = Reply::new(output, executor.session.protocol).within(room);
    executor.stats.lookups().count_next(1);
    let result = executor.handle(command, takes_long, args, &mut reply);
    let (hits, _) = executor.stats.lookups().take();
    let is_answered = executor.session.deferred.take().is_none() && !reply.overflowed();
    if let Err(error) = result {
        reply.restart();
        reply.error(&error.to_string());
    }
    if !is_answered || output.len() - start > room {
        output.truncate(start);
        return None;
    }
    Some(Outcome { reply_bytes: (output.len() - start) as u32, is_hit: hits > 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{engine_at, engine_within, evict};
    use crate::engine::{Query, SetOptions, VALUE_BYTES_LIMIT};
    use crate::redis::execution::remote_read::query_for_owner;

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
