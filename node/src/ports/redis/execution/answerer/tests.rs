use super::*;
use crate::engine::SetOptions;
use crate::engine::testing::{engine_at, engine_within, evict};
use crate::ports::redis::protocol::OwnedArgs;

fn commands(requests: &[&str]) -> Vec<Bytes> {
    requests.iter().map(|request| batch(request)).collect()
}

#[test]
fn only_commands_with_one_key_are_short() {
    let key_of = |request: &str| {
        let request = OwnedArgs::of(&Vec::from_iter(request.split(' ')));
        let args = request.args();
        short_command(COMMANDS.find(args.at(0))?, args).map(|(_, key)| key.to_vec())
    };
    for request in ["HGET k f", "zrange k 0 1", "EXISTS k", "OBJECT ENCODING k", "SINTERCARD 1 k", "SREM k m"]
    {
        assert_eq!(key_of(request), Some("k".into()), "{request}");
    }
    for request in ["EXISTS k l", "SDIFF k l", "SCAN 0", "PING", "HGET k", "WATCH k", "GETDEL k", "NONE k"] {
        assert_eq!(key_of(request), None, "{request}");
    }
}

fn answer(answerer: &QueryExecutor, commands: &[Bytes], resp3: bool) -> Vec<Option<String>> {
    let (outcomes, mut replies) = answerer.answer_short(commands.concat().into(), resp3, COMMANDS_LIMIT);
    let mut reply =
        |outcome: ForwardedOutcome| replies.split_to(outcome.reply_bytes as usize).escape_ascii().to_string();
    outcomes.into_iter().map(|outcome| outcome.map(&mut reply)).collect()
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
    let replies = answer(&answerer, &asked, true);
    let expected = [Some(r":1\r\n"), Some(r"~1\r\n$1\r\na\r\n"), Some(r"_\r\n")];
    assert_eq!(replies[..3], expected.map(|reply| reply.map(str::to_owned)));
    assert!(replies[3].as_ref().is_some_and(|reply| reply.starts_with("-WRONGTYPE")), "{replies:?}");
    assert_eq!(replies[4..], [None], "the write is left out, and the incomplete command ends the pipeline");
    assert_eq!(answer(&answerer, &asked, false)[1].as_deref(), Some(r"*1\r\n$1\r\na\r\n"));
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

fn batch(pipeline: &str) -> Bytes {
    Bytes::from(pipeline.replace(", ", "\r\n") + "\r\n")
}

async fn forward(engine: &Engine, sent_ms: u64, pipeline: &str) -> Result<(Vec<bool>, Bytes), &'static str> {
    let answerer = QueryExecutor::new(engine.clone());
    let (outcomes, replies) =
        answerer.execute_updates(2, Hlc::from_parts(sent_ms, 0), batch(pipeline), false).await?;
    Ok((outcomes.iter().map(Option::is_some).collect(), replies))
}

#[tokio::test(start_paused = true)]
async fn owner_executes_updates_in_order_unless_they_are_too_old() {
    let engine = Engine::offline(engine_at(1, 1_000_000));
    let pipeline = "INCR n, GET n, DEL n, INCRBY n 5, SET blind 1, LPUSH routed a, DEL one two";
    let executed = [true, true, true, true, false, false, false].to_vec();
    assert_eq!(
        forward(&engine, 1_000_000, pipeline).await,
        Ok((executed, ":1\r\n$1\r\n1\r\n:1\r\n:5\r\n".into()))
    );
    assert!(forward(&engine, 995_000, "INCR n").await.is_err());
    assert_eq!(engine.get(b"n"), Some("5".into()));
}

#[tokio::test(start_paused = true)]
async fn no_command_overtakes_one_on_its_key_that_was_left_out() {
    let engine = Engine::offline(engine_at(1, 1_000_000));
    let long = vec![b'x'; SHORT_REPLY_BYTES_LIMIT + 1];
    engine.set(b"long", long.into(), SetOptions::default()).expect("it serves");
    let outcome = forward(&engine, 1_000_000, "GET long, DEL long, INCR n, EXISTS long").await;
    assert_eq!(outcome, Ok(([false, false, true, false].to_vec(), ":1\r\n".into())));
    let (executed, reply) = forward(&engine, 1_000_000, "GETEX long EX 9").await.expect("it serves");
    assert!(executed == [true] && reply.len() > SHORT_REPLY_BYTES_LIMIT, "an update is always answered");
}

#[tokio::test(start_paused = true)]
async fn owner_recalls_the_keys_that_it_may_have_evicted() {
    let replica = engine_within(1, 1_000_000, 60_000);
    replica.store.set_alone(false);
    let engine = Engine::offline(replica);
    put(&engine, b"a");
    evict(&engine, b"set");
    assert_eq!(forward(&engine, 1_000_000, "SCARD set").await, Ok((vec![true], ":0\r\n".into())));
    let outcome = forward(&engine, 1_000_000, "SADD set b, SCARD set").await;
    assert_eq!(outcome, Ok((vec![true; 2], ":1\r\n:1\r\n".into())));
}

#[tokio::test(start_paused = true)]
async fn forwarded_writes_wait_for_compaction_and_keep_their_order() {
    let engine = Engine::offline(engine_within(1, 1_000_000, 500_000));
    let (answerer, began) = (QueryExecutor::new(engine.clone()), Instant::now());
    let send = |pipeline| {
        let execution = answerer.execute_updates(2, Hlc::from_parts(1_000_000, 0), batch(pipeline), false);
        let timed = engine.forwarding().with_time_of_writes(execution);
        async {
            let (executed, written) = timed.await;
            executed.map(|outcomes| (outcomes, written))
        }
    };
    engine.allow_growth(Some(0));
    let (_, written) = send("PERSIST n").await.expect("it serves");
    assert_eq!((began.elapsed(), written), (Duration::ZERO, Hlc::ZERO));
    let (first, second) = join(send("INCR n"), send("GETEX n EX 9")).await;
    assert_eq!(began.elapsed(), forwarding_patience(&engine, 2));
    assert!(first.is_ok_and(|(_, written)| written > Hlc::ZERO));
    assert_eq!(second.map(|((_, replies), _)| replies), Ok("$1\r\n1\r\n".into()));
}

#[tokio::test(start_paused = true)]
async fn routed_commands_wait_for_compaction_if_they_may_take_memory() {
    let engine = Engine::offline(engine_within(1, 1_000_000, 500_000));
    engine.allow_growth(Some(0));
    for (pipeline, waits) in [("GET k, DEL k", false), ("GET k, SET k v", true)] {
        let began = Instant::now();
        let mut job = BytesMut::new();
        for request in pipeline.split(", ") {
            OwnedArgs::of(&Vec::from_iter(request.split(' '))).args().encode(&mut job);
        }
        await_room(&engine, &job.freeze(), began + JOB_BACKLOG_WAIT).await;
        assert_eq!(began.elapsed() == JOB_BACKLOG_WAIT, waits, "{pipeline}");
    }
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
fn owner_answers_only_plain_reads_of_an_evicted_key() {
    let replica = engine_within(1, 1_000_000, 60_000);
    replica.store.set_alone(false);
    let engine = Engine::offline(replica);
    put(&engine, b"a");
    evict(&engine, b"set");
    let replies = answer(&QueryExecutor::new(engine), &commands(&["GET set", "SCARD set"]), false);
    assert_eq!(replies, [Some(r"$-1\r\n".to_owned()), None]);
}
