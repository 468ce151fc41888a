//! Tests of nodes with a small memory limit.

use std::time::{Duration, Instant};

use crate::slots::wait_settled;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, wait_for, wait_value};

/// Starts a node that evicts and a node that holds everything.
fn small_and_large() -> [Node; 2] {
    let large = Spec::keyed(&TempDir::new(), "large").serve();
    let small = Spec::keyed(&large.spec.dir, "small").seed(large.spec.peer());
    let small = small.with("--max-memory", "300kb").with("--eviction", "allkeys-lru").serve();
    // Until the node has caught up, it forwards writes, and reads a key that it lacks from its peer.
    let nodes = [small, large];
    wait_settled(&nodes);
    nodes
}

/// Formats a reply as plain text.
fn text(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Error(text) => text.clone(),
        Reply::Number(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Nil => "nil".to_owned(),
        Reply::Many(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
    }
}

/// Writes filler keys until the node has evicted the earlier keys.
fn evict(node: &Node) {
    let mut door = node.client();
    let value = vec![b'x'; 1_000];
    for number in 0..1_500 {
        let key = format!("filler:{number}").into_bytes();
        assert_eq!(door.call(&[b"SET", &key, &value]), Reply::ok());
    }
}

/// A recall skips an owner that takes this long, and the key then starts empty.
const OWNER_TIMEOUT: Duration = Duration::from_millis(250);

#[test]
fn evicted_key_is_a_miss_for_reads_and_is_recalled_for_updates() {
    wait_for("the machine runs both nodes without a long pause", 3 * PATIENCE, check_misses_and_recalls);
}

/// Returns an error if a command took so long that its recall may have skipped the peer.
fn check_misses_and_recalls() -> Result<(), String> {
    let [small, large] = small_and_large();
    let (mut here, mut there) = (small.client(), large.client());
    let written = [
        "SET greeting hello",
        "INCRBY number 40",
        "SADD set a b c",
        "HSET map field value",
        "ZADD sorted 1 a 2 b",
        "SADD other b c d",
    ];
    here.say_all(&written);
    // Eviction spares a key until the peer has acknowledged it.
    assert_eq!(here.say("WAIT 1 0"), Reply::Number(1));
    evict(&small);
    let status = small.status();
    assert!(status["memory"]["evicted"].as_u64() > Some(1_000), "{status}");
    let answers = [
        ("GET greeting", "nil"),
        ("SCARD set", "0"),
        ("INCR number", "41"),
        ("SADD set c", "0"),
        ("SCARD set", "3"),
        ("HSETNX map field other", "0"),
        ("ZINCRBY sorted 1 b", "3"),
        ("SINTERSTORE both set other", "2"),
    ];
    let mut say = |command: &str| {
        let (began, reply) = (Instant::now(), here.say(command));
        let took = began.elapsed();
        if took < OWNER_TIMEOUT { Ok(text(&reply)) } else { Err(format!("{command} took {took:?}")) }
    };
    for (command, answer) in answers {
        assert_eq!(say(command)?, answer, "{command}");
    }
    // In a transaction, all keys are fetched before it runs.
    evict(&small);
    for command in ["MULTI", "APPEND greeting !", "SADD set d", "EXEC"] {
        say(command)?;
    }
    there.wait_reply("GET greeting", &Reply::bulk("hello!"));
    there.wait_reply("SCARD set", &Reply::Number(4));
    there.wait_reply("GET number", &Reply::bulk("41"));
    Ok(())
}

/// An evicted collection reads as empty too, but only its next update shows whether it still has elements.
#[test]
fn collection_that_was_emptied_or_deleted_after_a_miss_regains_no_elements() {
    let [small, large] = small_and_large();
    let mut here = small.client();
    here.say_all(&["SADD emptied a b", "SADD deleted a b", "WAIT 1 0", "SREM emptied a b", "WAIT 1 0"]);
    evict(&small);
    assert_eq!([here.say("SCARD emptied"), here.say("SCARD deleted")], [Reply::Number(0), Reply::Number(0)]);
    here.say_all(&["DEL deleted", "SADD deleted new", "SADD emptied new", "WAIT 1 0"]);
    for node in [&small, &large] {
        for key in ["emptied", "deleted"] {
            node.client().wait_reply(&format!("SMEMBERS {key}"), &Reply::Many(vec![Reply::bulk("new")]));
        }
    }
}

#[test]
fn evicted_counter_restarts_without_its_holder_and_merges_later() {
    let [small, large] = small_and_large();
    let mut here = small.client();
    assert_eq!(here.say("INCRBY number 40"), Reply::Number(40));
    assert_eq!(here.say("WAIT 1 0"), Reply::Number(1));
    large.client().wait_reply("GET number", &Reply::bulk("40"));
    evict(&small);
    // Wait for the write to be confirmed, which takes two ticks of 100 ms. Until then, the node treats an
    // unresponsive peer's copy as stale.
    assert_eq!(here.say("WAIT 1 0"), Reply::Number(1));
    std::thread::sleep(Duration::from_secs(1));
    large.signal("STOP");
    assert_eq!(here.say("GET number"), Reply::Nil);
    assert_eq!(here.say("INCR number"), Reply::Number(1));
    large.signal("CONT");
    for node in [&small, &large] {
        node.client().wait_reply("GET number", &Reply::bulk("41"));
    }
}

#[test]
fn evicted_hash_that_changes_elsewhere_is_missing_or_whole() {
    let [small, large] = small_and_large();
    (0..10).for_each(|field| _ = small.say(&format!("HSET hash field{field} value")));
    large.client().wait_reply("HLEN hash", &Reply::Number(10));
    evict(&small);
    let mut there = large.client();
    assert_eq!(
        [there.say("HSET hash last value"), there.say("WAIT 1 0")],
        [Reply::Number(1), Reply::Number(1)]
    );
    // The first miss starts a recall in the background.
    wait_for("the hash is back", PATIENCE, || {
        let fields = text(&small.say("HLEN hash"));
        assert!(fields == "0" || fields == "11", "{fields} fields");
        if fields == "11" { Ok(()) } else { Err(fields) }
    });
}

/// The first eviction in a slot makes its absent keys doubtful, including those of requests that were already
/// checked.
#[test]
fn pipelined_updates_succeed_while_a_node_starts_evicting() {
    let [small, _large] = small_and_large();
    let mut client = small.client();
    for batch in 0..200 {
        // Neighbours share a slot.
        let request = |at| format!("HSET {{{batch}:{}}}{at} field {:0500}\r\n", at % 2, 0);
        client.send((0..32).map(request).collect::<String>().as_bytes());
        (0..32).for_each(|_| assert_eq!(client.reply(), Reply::Number(1)));
    }
    assert!(small.status()["memory"]["evicted"].as_u64() > Some(1_000));
}

/// The values that survive are spread over all pages, so none is free until they are moved.
#[test]
fn memory_between_surviving_values_is_returned() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let (mut client, empty_kib) = (node.client(), node.resident_kib());
    let mut send_all = |request: &dyn Fn(usize) -> String| {
        for batch in 0..160 {
            client.send((batch * 500..(batch + 1) * 500).map(request).collect::<String>().as_bytes());
            (0..500).for_each(|_| assert_eq!(client.reply(), Reply::ok()));
        }
    };
    let set =
        |key, value: &str| format!("*3\r\n$3\r\nSET\r\n$6\r\n{key:06}\r\n${}\r\n{value}\r\n", value.len());
    let value = "x".repeat(1500);
    send_all(&|key| set(key, &value));
    send_all(&|key| set(key, if key % 4 == 0 { &value } else { "" }));
    // The values have shrunk from 120 MB to 30 MB.
    wait_value("the process has shrunk", || node.resident_kib() - empty_kib, |kib| *kib < 70_000);
    assert_eq!(node.say("GET 000400"), Reply::bulk(&value));
}
