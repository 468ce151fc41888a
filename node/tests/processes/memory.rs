//! Tests of nodes with a small memory limit.

use std::time::Duration;

use crate::shared::process::bytes_in_proc;
use crate::slots::wait_settled;
use crate::support::{Node, Reply, Spec, TempDir, cluster_with, wait_value};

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

#[test]
fn evicted_key_is_a_miss_for_plain_reads_and_is_recalled_for_updates() {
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
        ("INCR number", "41"),
        ("SADD set c", "0"),
        ("SCARD set", "3"),
        ("HSETNX map field other", "0"),
        ("ZINCRBY sorted 1 b", "3"),
        ("SINTERSTORE both set other", "2"),
    ];
    for (command, answer) in answers {
        assert_eq!(text(&here.say(command)), answer, "{command}");
    }
    // In a transaction, all keys are fetched before it runs.
    evict(&small);
    for command in ["MULTI", "APPEND greeting !", "SADD set d", "EXEC"] {
        here.say(command);
    }
    there.wait_reply("GET greeting", &Reply::bulk("hello!"));
    there.wait_reply("SCARD set", &Reply::Number(4));
    there.wait_reply("GET number", &Reply::bulk("41"));
}

#[test]
fn primary_recalls_the_evicted_keys_that_a_request_decides_on() {
    let small = Spec::keyed(&TempDir::new(), "first").with("--max-memory", "300kb");
    let small = small.with("--eviction", "allkeys-lru").with("--route", "all").serve();
    let large = Spec::keyed(&small.spec.dir, "large").seed(small.spec.peer()).with("--route", "all").serve();
    let nodes = [small, large];
    wait_settled(&nodes);
    let slots_led = || nodes[0].status()["routing"]["slots"].as_u64();
    wait_value("the small node is the primary", slots_led, |slots| *slots > Some(0));
    let mut here = nodes[0].client();
    here.say_all(&["MSET plain a lock a pair a watched a read a", "INCRBY counted 40"]);
    assert_eq!(here.say("WAIT 1 0"), Reply::Number(1));
    evict(&nodes[0]);
    let answers = [
        ("GET plain", "nil"),
        ("SET lock b NX", "nil"),
        ("SET new b NX", "OK"),
        ("MSETNX pair b other b", "0"),
        ("WATCH watched", "OK"),
        ("GET watched", "a"),
    ];
    for (command, answer) in answers {
        assert_eq!(text(&here.say(command)), answer, "{command}");
    }
    let script =
        b"return {redis.call('get', 'read'), redis.call('incr', 'counted'), redis.call('incr', 'fresh')}";
    assert_eq!(text(&here.call(&[b"EVAL", script, b"0"])), "a 41 1");
}

#[test]
fn reads_of_collections_recall_them_unless_they_were_emptied_or_deleted() {
    let [small, _large] = small_and_large();
    let mut here = small.client();
    let steps = [
        ("SADD set a b", "SCARD set", "2"),
        ("HSET hash field value", "HGET hash field", "value"),
        ("ZADD sorted 1 a", "ZRANGE sorted 0 -1", "a"),
        ("RPUSH list a b", "LRANGE list 0 -1", "a b"),
        ("XADD stream 1-1 field value", "XLEN stream", "1"),
        ("PFADD distinct a b", "PFCOUNT distinct", "2"),
        ("SET plain value", "GET plain", "nil"),
    ];
    here.say_all(&steps.map(|(write, _, _)| write));
    here.say_all(&["SADD emptied a b", "SADD deleted a b", "SADD queued a", "WAIT 1 0", "SREM emptied a b"]);
    assert_eq!(here.say("WAIT 1 0"), Reply::Number(1));
    evict(&small);
    let replies = here.say_all(&steps.map(|(_, read, _)| read));
    assert_eq!(Vec::from_iter(replies.iter().map(text)), steps.map(|(_, _, answer)| answer));
    assert_eq!(text(&here.say_all(&["MULTI", "SCARD queued", "EXEC"])[2]), "1");
    here.say("DEL deleted");
    for key in ["emptied", "deleted"] {
        assert_eq!(here.say(&format!("SCARD {key}")), Reply::Number(0));
        here.say(&format!("SADD {key} new"));
        assert_eq!(text(&here.say(&format!("SMEMBERS {key}"))), "new");
    }
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_evicted_counter_restarts_without_its_holder_and_merges_later() {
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
fn evicted_hash_that_changes_elsewhere_is_read_whole() {
    let [small, large] = small_and_large();
    (0..10).for_each(|field| _ = small.say(&format!("HSET hash field{field} value")));
    large.client().wait_reply("HLEN hash", &Reply::Number(10));
    evict(&small);
    let mut there = large.client();
    assert_eq!(
        [there.say("HSET hash last value"), there.say("WAIT 1 0")],
        [Reply::Number(1), Reply::Number(1)]
    );
    assert_eq!(small.say("HLEN hash"), Reply::Number(11));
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

/// The transaction itself causes the node's first eviction, in the slot of the keys that it updates afterwards.
#[test]
fn transaction_succeeds_while_its_slot_first_evicts() {
    let [small, _large] = small_and_large();
    let mut client = small.client();
    assert_eq!(client.say("INCRBY {slot}old 40"), Reply::Number(40));
    assert_eq!(client.say("WAIT 1 0"), Reply::Number(1));
    assert_eq!(client.say("MULTI"), Reply::ok());
    for number in 0..400 {
        client.say(&format!("SET {{slot}}filler:{number} {:01000}", 0));
    }
    client.say_all(&["INCR {slot}old", "SADD {slot}new a", "RENAME {slot}new {slot}renamed"]);
    let replies = text(&client.say("EXEC"));
    assert!(replies.ends_with("41 1 OK"), "{replies}");
    assert!(small.status()["memory"]["evicted"].as_u64() > Some(0));
}

/// The values that survive are spread over all pages, so none is free until they are moved.
#[test]
#[ignore = "too slow for the gate"]
fn release_only_memory_between_surviving_values_is_returned() {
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

/// Writes values under new keys from eight clients. Each pipeline ends with a read.
fn write_values(node: &Node, value_bytes: usize, total_bytes: usize) {
    const CLIENTS: usize = 8;
    let (value, depth) = ("x".repeat(value_bytes), (200_000 / value_bytes).max(1));
    let write = |number: usize| {
        let mut client = node.client();
        for batch in 0..total_bytes / CLIENTS / depth / value_bytes {
            let request = |at| {
                let key = format!("{value_bytes}:{number}:{batch}:{at}");
                format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${value_bytes}\r\n{value}\r\n", key.len())
            };
            client.send(((0..depth).map(request).collect::<String>() + "GET absent\r\n").as_bytes());
            (0..depth).for_each(|_| assert_eq!(client.reply(), Reply::ok()));
            assert_eq!(client.reply(), Reply::Nil);
        }
    };
    std::thread::scope(|scope| (0..CLIENTS).for_each(|number| _ = scope.spawn(move || write(number))));
}

#[test]
#[ignore = "takes a minute"]
fn release_only_resident_memory_stays_bounded_while_value_sizes_change() {
    const LIMIT: usize = 200_000_000;
    // Of the 40 MB beyond the quarter, a release build takes 26 when it is empty. This build takes more.
    const BEYOND_EMPTY: usize = LIMIT / 4 * 5 + 14_000_000;
    for sizes in [[500, 100_000], [5_000, 60_000], [100_000, 1_000]] {
        let limited = |spec: Spec| spec.with("--max-memory", "200mb").with("--eviction", "allkeys-lru");
        let node = &cluster_with(&TempDir::new(), 1, limited)[0];
        let status = |name| bytes_in_proc(&format!("{}/status", node.process.id()), name) as usize;
        let empty = status("RssAnon:");
        sizes.into_iter().for_each(|value_bytes| write_values(node, value_bytes, LIMIT / 4 * 5));
        let grown = status("VmHWM:") - status("RssFile:") - empty;
        assert!(grown <= BEYOND_EMPTY, "{sizes:?}: {grown} bytes");
    }
}

#[test]
fn namespace_stays_within_its_limit_after_every_write_in_a_large_store() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let mut client = node.client();
    assert_eq!(client.say("RUMOUR.NAMESPACE SET pages page: max_memory 200kb"), Reply::ok());
    crate::support::write_keys(node.addr(), 0..10_000, "other");

    let value = "v".repeat(2_000);
    client.say(&format!("SET page:hot {value}"));
    for number in 0..300 {
        let replies = client.say_all(&[&format!("SET page:{number} {value}"), "STRLEN page:hot", "DBSIZE"]);
        assert_eq!(replies[1], Reply::Number(2_000), "the hot key is evicted after {number} writes");
        let Reply::Number(keys) = replies[2] else { panic!("{replies:?}") };
        assert!((number.min(90)..=100).contains(&(keys - 10_000)), "{keys} keys after {number} writes");
    }
}
