//! Tests consistency levels on real nodes, through the Rust API and the Redis port.

use std::time::Duration;

use crate::shared::embedded::{self, cluster, is_settled, member, new_key};
use crate::support::{Door, PATIENCE, Reply, assert_line, bulk, eventually, line};
use rumour::consistency::Tally;
use rumour::{CacheError, Consistency, ExpiryPolicy, Levels, Namespace, Node, Tuning};
use tokio::runtime::Runtime;

/// The patience of nodes in tests that wait for it to run out. Such tests repeat what should succeed.
const SHORT: Duration = Duration::from_millis(500);

fn tuning(consistency_patience: Duration) -> Tuning {
    Tuning { consistency_patience, ..Tuning::default() }
}

async fn three_nodes(patience: Duration) -> [Node; 3] {
    let nodes = cluster(3, || Node::builder().tuning(tuning(patience))).await;
    nodes.try_into().unwrap_or_else(|_| unreachable!())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_reads_see_writes() {
    let [first, second, third] = three_nodes(PATIENCE).await;
    let (one, two) = (first.cache().with(Consistency::Quorum), second.cache().with(Consistency::Quorum));
    for round in 0..50_i64 {
        let (writer, reader) = if round % 2 == 0 { (&one, &two) } else { (&two, &one) };
        writer.set("k", round.to_string()).await.unwrap();
        assert_eq!(reader.get("k").await.unwrap().as_deref(), Some(round.to_string().as_bytes()));
        assert_eq!(writer.counter("n").add(1).await, Ok(round + 1));
    }
    let all = first.cache().with(Levels { read: Some(Consistency::One), write: Some(Consistency::All) });
    all.set("everywhere", "v").await.unwrap();
    assert!(third.cache().get("everywhere").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_fail_without_quorum() {
    let [first, second, third] = three_nodes(SHORT).await;
    let one = first.cache().with(Consistency::Quorum);
    embedded::eventually(async || one.set("k", "all").consistency(Consistency::All).await.is_ok()).await;
    // The node stops without notifying its peers, as with kill -9.
    drop(third);
    embedded::eventually(async || one.set("k", "two are enough").await == Ok(true)).await;
    let tally = Tally { answered: 2, needed: 3, owners: 3 };
    let level = Consistency::All;
    let refused = Err(CacheError::NoQuorum { level, tally });
    embedded::eventually(async || one.set("k", "three are not there").consistency(level).await == refused)
        .await;
    // The refused write has changed nothing.
    embedded::eventually(async || one.get("k").await == Ok(Some("two are enough".into()))).await;
    drop(second);
    let level = Consistency::Quorum;
    let tally = Tally { answered: 1, needed: 2, owners: 3 };
    assert_eq!(one.get("k").await, Err(CacheError::NoQuorum { level, tally }));
    assert_eq!(one.delete("k").await, Err(CacheError::NoQuorum { level, tally }));
    assert!(first.cache().get("k").await.unwrap().is_some(), "one goes on");
}

/// Starts a node with a Redis port, and two others. The returned function freezes the others for as long as
/// its result lives.
fn door_and_two_others(patience: Duration) -> (Door, [Node; 2], impl FnOnce() -> Runtime) {
    let key = new_key();
    let important = Namespace {
        name: "important".to_owned(),
        prefix: "important:".to_owned(),
        expiry: ExpiryPolicy::default(),
        read: Consistency::One,
        write: Consistency::Quorum,
    };
    let door = Door::open_on(
        |node| node.cluster_key(key.clone()).tuning(tuning(patience)).namespace(important),
        |_| {},
    );
    // The other two nodes run on a separate runtime, so that the test can freeze them.
    let elsewhere = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let builder = || Node::builder().tuning(tuning(patience));
    let start = |name| elsewhere.block_on(member(builder(), name, &key, [&door.node]).start()).unwrap();
    let [second, third] = ["second", "third"].map(start);
    let (halt, halted) = tokio::sync::oneshot::channel();
    let running = std::thread::spawn(move || {
        elsewhere.block_on(async { _ = halted.await });
        elsewhere
    });
    eventually("the cluster has settled", || {
        [&door.node, &second, &third].iter().all(|node| is_settled(node, 3))
    });
    let freeze = move || {
        halt.send(()).unwrap();
        running.join().unwrap()
    };
    (door, [second, third], freeze)
}

#[test]
fn connection_chooses_its_consistency_level() {
    let (door, [second, third], freeze) = door_and_two_others(PATIENCE);
    let mut client = door.client();
    let ok = line("+OK");
    assert_eq!(client.say("SET important:k v"), ok);
    let others = |key: &str| [&second, &third].map(|node| node.engine().get(key.as_bytes()).is_some());
    assert!(others("important:k").contains(&true), "it is with a second one before the reply");
    assert_eq!(client.say("RUMOUR.CONSISTENCY WRITE QUORUM READ all"), ok);
    assert_line(&mut client, "RUMOUR.CONSISTENCY WRITE MOST", "-ERR expected");
    assert_eq!(client.say("SET k v"), ok);
    assert!(others("k").contains(&true), "it is with a second one before the reply");
    assert_eq!(client.say("INCR n"), line(":1"));
    assert_eq!(client.say("MULTI"), ok);
    for command in ["SET a 1", "INCR a"] {
        assert_eq!(client.say(command), line("+QUEUED"));
    }
    client.say("EXEC");
    assert_eq!(client.say("GET a"), bulk("2"));
    // Pipelined requests that wait for other owners keep their order.
    client.send(b"INCR n\r\nINCR n\r\nGET n\r\nPING\r\n");
    let replies: Vec<Reply> = (0..4).map(|_| client.reply()).collect();
    assert_eq!(replies[..2], [":2", ":3"].map(line));
    assert_eq!(replies[2..], [bulk("3"), line("+PONG")]);
    // Consecutive writes, or consecutive reads, are sent to the other owners together.
    let many = |command: &str| (0..100).map(|key| command.replace('#', &key.to_string())).collect::<String>();
    client.send(many("SET many:# #\r\n").as_bytes());
    (0..100).for_each(|_| assert_eq!(client.reply(), ok));
    assert!((0..100).all(|key| others(&format!("many:{key}")).contains(&true)));
    client.send(many("GET many:#\r\n").as_bytes());
    (0..100).for_each(|key| assert_eq!(client.reply(), Reply::Text('$', key.to_string())));
    assert_eq!(client.say("WAIT 2 30000"), line(":2"));
    assert_eq!(client.say("WAIT 3 1"), line(":2"));
    assert_eq!(client.say("MULTI"), ok);
    client.say("WAIT 3 0");
    let Reply::Many(_, replies) = client.say("EXEC") else { panic!("no replies") };
    assert_eq!(replies, [line(":2")], "a transaction does not wait");
    // A long removal is also confirmed, and has a single reply.
    let members: Vec<String> = (0..6_000).map(|member| member.to_string()).collect();
    client.call(&["SADD", "many"].into_iter().chain(members.iter().map(String::as_str)).collect::<Vec<_>>());
    client.send(b"SPOP many 3000\r\nSCARD many\r\n");
    assert!(matches!(client.reply(), Reply::Many(_, popped) if popped.len() == 3_000));
    assert_eq!(client.reply(), line(":3000"));
    freeze();
}

#[test]
fn connection_is_refused_at_its_level_while_other_owners_are_frozen() {
    let (door, _others, freeze) = door_and_two_others(4 * SHORT);
    let (mut client, ok) = (door.client(), line("+OK"));
    client.wait_reply("SET important:k v", &ok);
    assert_eq!(client.say("RUMOUR.CONSISTENCY WRITE QUORUM READ all"), ok);
    client.wait_reply("GET important:k", &bulk("v"));
    let _still = freeze();
    let refused = client.say("SET k w").line();
    assert!(refused.starts_with("-UNCONFIRMED ") && refused.contains("1 of 3"), "sent already: {refused}");
    let refused = client.say("SET k w").line();
    assert!(refused.starts_with("-NOQUORUM ") && refused.contains("1 of 3"), "{refused}");
    assert_line(&mut client, "GET k", "-NOQUORUM ");
    client.send(b"SET k 1\r\nSET l 2\r\nGET k\r\nPING\r\n");
    let replies: Vec<Reply> = (0..4).map(|_| client.reply()).collect();
    let refused = |reply: &Reply| matches!(reply, Reply::Line(line) if line.starts_with("-NOQUORUM "));
    assert!(replies[..3].iter().all(refused) && replies[3] == line("+PONG"), "{replies:?}");
    assert_eq!(client.say("RESET"), line("+RESET"));
    assert_eq!(client.say("GET k"), bulk("w"), "what was not confirmed stays");
    assert_eq!(client.say("SET k x"), ok);
    assert_line(&mut client, "SET important:k w", "-NOQUORUM ");
    assert_eq!(client.say("GET important:k"), bulk("v"));
    assert_eq!(client.say("RUMOUR.CONSISTENCY WRITE ONE"), ok);
    assert_eq!(client.say("SET important:k w"), ok);
    assert_eq!(client.say("WAIT 1 100"), line(":0"));
    // The server must stop waiting when a client disconnects during `WAIT`.
    client.send(b"WAIT 1 0\r\n");
}
