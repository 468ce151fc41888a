//! A cluster is upgraded under loads that remove data. It converges on the right contents with every mix of versions,
//! and frees the memory of the removed data afterwards.

use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use super::{COLLECTION_LIMIT, replace_under_load, start_released_cluster, words};
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, check_replies, local, wait_for};

const NODES: usize = 3;
/// The rounds that all clients together complete with each mix of versions.
const ROUNDS_PER_MIX: usize = 40;
const ITEMS_PER_ROUND: usize = 5;
/// Keeps the load moderate, because the nodes are unoptimised and share the machine.
const CHURN_PAUSE: Duration = Duration::from_millis(250);
const TOP: usize = 100;
/// The number of keys for each check that uses several nodes.
const KEYS: usize = 20;
const SHARE_BYTES: usize = 1_000_000;
const SHARED_VALUE_BYTES: usize = 2_000;
/// What a key may keep for the six incarnations that wrote it.
const WRITERS_BYTES: i64 = 4_096;
const EXPIRY_MS: i64 = 4_102_444_800_000;

#[track_caller]
fn run(client: &mut Client, commands: impl IntoIterator<Item = String>) -> Vec<Reply> {
    let commands = Vec::from_iter(commands);
    let replies = client.say_all(&commands);
    for (command, reply) in commands.iter().zip(&replies) {
        assert!(!reply.is_error(""), "{command:.60}: {reply:?}");
    }
    replies
}

#[track_caller]
fn number(reply: &Reply) -> i64 {
    let Reply::Number(number) = reply else { panic!("{reply:?} is not a number") };
    *number
}

/// Returns `template` for each key, with the key's number in place of `#`.
fn for_keys(template: &str) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |number| template.replace('#', &number.to_string()))
}

fn wait_replies(nodes: &[Node], checks: impl IntoIterator<Item = (String, Reply)>) {
    let checks = Vec::from_iter(checks);
    for node in nodes {
        let what = format!("{} has the right contents", node.spec.name);
        wait_for(&what, 3 * PATIENCE, || check_replies(&mut node.client(), &checks));
    }
}

fn wait_keys(nodes: &[Node], template: &str, expected: &Reply) {
    wait_replies(nodes, for_keys(template).map(|read| (read, expected.clone())));
}

/// Sends one round of the load that continues during the restarts. No two rounds have the same number.
fn churn(port: u16, round: usize) {
    let mut commands = Vec::new();
    for item in round * ITEMS_PER_ROUND..(round + 1) * ITEMS_PER_ROUND {
        commands.extend([
            format!("ZINCRBY top {item} item:{item}"),
            format!("ZREMRANGEBYRANK top 0 -{}", TOP + 1),
            format!("HINCRBY counts field:{item} 1"),
            format!("HDEL counts field:{item}"),
            format!("HINCRBY counts reused:{port} 1"),
            format!("HDEL counts reused:{port}"),
            format!("DEL absent:{item}"),
        ]);
    }
    commands.push("HINCRBY counts rounds 1".to_owned());
    commands.push(format!("SETBIT bits {round} 1"));
    commands.extend((0..5).map(|part| format!("SET shared:{round}:{part} {round:0SHARED_VALUE_BYTES$}")));
    run(&mut Client::connect(local(port)), commands);
}

fn check_churn(nodes: &[Node], rounds: usize) {
    let items = rounds * ITEMS_PER_ROUND;
    let top = (items - TOP..items).flat_map(|item| [format!("item:{item}"), item.to_string()]);
    let top = Reply::Many(top.map(|word| Reply::bulk(&word)).collect());
    wait_replies(nodes, [("HGETALL counts".to_owned(), Reply::bulks(&["rounds", &rounds.to_string()]))]);
    wait_replies(nodes, [(format!("ZRANGE top -{TOP} -1 WITHSCORES"), top)]);

    // Concurrent trims may leave further members, and concurrent edits of a string keep the last one.
    wait_for("the nodes agree", 3 * PATIENCE, || {
        let read = |node: &Node| node.client().say_all(&["ZRANGE top 0 -1", "GET bits"]);
        let replies = Vec::from_iter(nodes.iter().map(read));
        if replies.iter().all(|reply| *reply == replies[0]) { Ok(()) } else { Err(format!("{replies:?}")) }
    });
    assert!(number(&nodes[0].say("ZCARD top")) <= (TOP * NODES) as i64);
    assert!(number(&nodes[0].say("BITCOUNT bits")) > 0);
}

/// Writes keys at one node, and deletes them or sets their expiry at the next.
fn check_changes_at_another_node(nodes: &[Node], mix: usize) {
    for (at, node) in nodes.iter().enumerate() {
        let mut writer = node.client();
        let mut changer = nodes[(at + 1) % NODES].client();
        for name in for_keys(&format!("{mix}:{at}:#")) {
            run(
                &mut writer,
                [format!("SET deleted:{name} value"), format!("HSET expiring:{name} field value")],
            );
            let replies = run(
                &mut changer,
                [format!("DEL deleted:{name}"), format!("PEXPIREAT expiring:{name} {EXPIRY_MS}")],
            );
            assert_eq!(replies[1], Reply::Number(1), "no owner sent expiring:{name} in time");
        }
        wait_keys(nodes, &format!("PEXPIRETIME expiring:{mix}:{at}:#"), &Reply::Number(EXPIRY_MS));
        wait_keys(nodes, &format!("GET deleted:{mix}:{at}:#"), &Reply::Nil);
    }
}

fn check_clearing_by_pattern(nodes: &[Node]) {
    for (at, node) in nodes.iter().enumerate() {
        run(&mut node.client(), for_keys("SET page:# value"));
        wait_keys(nodes, "GET page:#", &Reply::bulk("value"));
        let mut client = nodes[(at + 1) % NODES].client();
        let (keys, _) = client.scan("MATCH page:* COUNT 1000");
        run(&mut client, keys.iter().map(|key| format!("DEL {}", key.escape_ascii())));
        wait_keys(nodes, "GET page:#", &Reply::Nil);
    }
}

/// Waits until `key` is about as small as a new key that `write` gives the same contents.
fn wait_small(nodes: &[Node], key: &str, write: &str) {
    let replies = run(&mut nodes[0].client(), ["DEL fresh", write, "MEMORY USAGE fresh"].map(String::from));
    let limit = 2 * number(&replies[2]) + WRITERS_BYTES;
    for node in nodes {
        wait_for(&format!("{key} is small at {}", node.spec.name), COLLECTION_LIMIT, || {
            let bytes = number(&node.say(&format!("MEMORY USAGE {key}")));
            if bytes <= limit { Ok(()) } else { Err(format!("{bytes} bytes, not {limit}")) }
        });
    }
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_removals_converge_during_an_upgrade_and_free_memory_afterwards() {
    let dir = TempDir::new();
    let namespace =
        format!("[[namespaces]]\nname = 'shared'\nprefix = 'shared:'\nmax_memory = '{SHARE_BYTES}b'\n");
    let config = dir.write("shares.toml", &namespace).display().to_string();
    let (specs, mut nodes) = start_released_cluster(&dir, ("--config", &config));
    let rounds = AtomicUsize::new(0);
    let pause = RwLock::new(());
    let round = |(): &mut (), port| {
        std::thread::sleep(CHURN_PAUSE);
        if let Ok(_running) = pause.read() {
            let number = rounds.fetch_add(1, SeqCst);
            churn(port, number);
        }
    };
    replace_under_load((&specs, &mut nodes), &[Spec::start], (&mut [(); NODES], round), |nodes| {
        let first = rounds.load(SeqCst);
        check_clearing_by_pattern(nodes);
        wait_for("the clients make progress", 3 * PATIENCE, || match rounds.load(SeqCst) - first {
            ROUNDS_PER_MIX.. => Ok(()),
            done => Err(format!("{done} rounds")),
        });
        let _paused = pause.write().expect("no client has failed");
        check_churn(nodes, rounds.load(SeqCst));
        // A change of expiry waits only briefly for the owners, so these must not be overloaded.
        check_changes_at_another_node(nodes, first);
    });

    let rounds = rounds.into_inner();
    check_churn(&nodes, rounds);
    // Besides the share, a node holds the expiring keys of each mix, and three keys of the churn.
    let keys_limit = SHARE_BYTES / SHARED_VALUE_BYTES + (NODES + 1) * NODES * KEYS + 3;
    for node in &nodes {
        node.wait_status(3 * PATIENCE, |status| status["keys"].as_u64() <= Some(keys_limit as u64));
    }
    let mut top = words(nodes[0].say("ZRANGE top 0 -1 WITHSCORES"));
    top.reverse();
    wait_small(&nodes, "counts", "HINCRBY fresh rounds 1");
    wait_small(&nodes, "top", &format!("ZADD fresh {}", top.join(" ")));
    check_churn(&nodes, rounds);
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_writes_after_a_flush_survive_during_an_upgrade() {
    let (specs, mut nodes) = start_released_cluster(&TempDir::new(), ("--replicas", "3"));
    let writes = ["INCR counter:@", "HSET hash:@ a b", "SADD set:@ a", "ZADD zset:@ 1 a", "RPUSH list:@ a"];
    let reads = ["STRLEN counter:@", "HLEN hash:@", "SCARD set:@", "ZCARD zset:@", "LLEN list:@"];
    let round = |(): &mut (), port| drop(run(&mut Client::connect(local(port)), for_keys("DEL absent:#")));
    replace_under_load((&specs, &mut nodes), &[Spec::start], (&mut [(); NODES], round), |nodes| {
        for (at, node) in nodes.iter().enumerate() {
            let own = format!("{at}:#");
            let mut writer = nodes[(at + 1) % NODES].client();
            assert_eq!(node.say("FLUSHALL"), Reply::ok());
            for write in writes {
                run(&mut writer, for_keys(&write.replace('@', &own)));
            }
            for read in reads {
                wait_keys(nodes, &read.replace('@', &own), &Reply::Number(1));
            }
            wait_replies(nodes, [("DBSIZE".to_owned(), Reply::Number((writes.len() * KEYS) as i64))]);
        }
    });
}
