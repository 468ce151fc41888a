//! Tests HyperLogLogs against a real Redis, between nodes and through the Rust API.

use std::ops::Range;

use rumour::placement::Replicas;
use rumour::values::ValueType;
use rumour::{CacheError, ClusterKey};
use rumour_crdt::Registers;

use crate::shared::reply::Reply as Value;
use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, eventually, line};

fn elements(numbers: Range<u32>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("{}{number}", "e".repeat(number as usize % 20)))
}

fn pfadd(key: &str, numbers: Range<u32>) -> Vec<String> {
    ["PFADD".to_owned(), key.to_owned()].into_iter().chain(elements(numbers)).collect()
}

/// Returns the bytes of a string, which the client would escape.
fn get(client: &mut Client, key: &str) -> Option<Vec<u8>> {
    Some(client.value(&["GET", key])).filter(|value| *value != Value::Nil).map(Value::bytes)
}

fn shows(client: &mut Client, key: &str, numbers: Range<u32>) -> bool {
    get(client, key).is_some_and(|text| text == Registers::of(elements(numbers)).to_redis())
}

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_match_redis() {
    Beside::open().replay(include_str!("support/hyperloglog.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn counts_match_redis_and_strings_move_both_ways() {
    let mut beside = Beside::open();
    let mut added = 0;
    while added < 100_000 {
        let end = added + 1 + added / 8;
        beside.ask(&pfadd("h", added..end));
        beside.ask(&["PFCOUNT", "h"]);
        let (ours, theirs) = (get(&mut beside.ours, "h").unwrap(), get(&mut beside.real, "h").unwrap());
        beside.ours.call(&[&b"SET"[..], b"moved", &theirs]);
        beside.real.call(&[&b"SET"[..], b"moved", &ours]);
        beside.ask(&["PFCOUNT", "moved"]);
        beside.ask(&pfadd("moved", end - 1..end + 20));
        beside.ask(&["PFCOUNT", "moved", "h"]);
        added = end;
    }
    // Both are dense now, and differ only in the cached count.
    beside.script(
        "STRLEN h
        GETRANGE h 16 -1
        COPY h edited
        SETRANGE edited 15 \u{80}edited
        PFCOUNT edited edited
        PFADD edited
        APPEND h x
        PFCOUNT h",
    );
}

#[test]
fn addition_that_changes_no_register_writes_nothing() {
    let door = Door::open();
    let (mut client, engine) = (door.client(), door.node.engine());
    client.call(&pfadd("h", 0..100));
    let before = engine.version(b"h").unwrap();
    assert_eq!(client.call(&pfadd("h", 10..20)).number(), Some(0));
    assert_eq!(client.say("PFMERGE h h none"), line("+OK"));
    assert_eq!(engine.version(b"h").unwrap(), before);
}

#[test]
fn small_hyperloglogs_take_little_memory() {
    let (_door, mut client) = Door::with_client();
    for (added, bytes_limit) in [(3, 200), (100, 1_500), (1_000, 4_000), (100_000, 32_000)] {
        client.call(&pfadd("h", 0..added));
        let bytes = client.say("MEMORY USAGE h").number().unwrap();
        assert!(bytes <= bytes_limit, "{added} elements take {bytes} bytes");
    }
}

/// Each node creates the missing keys, and converts the stored strings, before it can have heard of the others.
#[test]
fn concurrent_additions_at_three_nodes_all_count() {
    const KEYS: u32 = 20;
    let one_owner = Replicas::Count(1.try_into().unwrap());
    for replicas in [Replicas::All, one_owner] {
        let nodes = Nodes::start(3, move |node| node.replicas(replicas));
        let keys = || (0..KEYS).map(|number| (format!("h{number}"), number % 2 == 0));
        let (mut client, stored) = (nodes[0].client(), Registers::of(elements(0..10)).to_redis());
        for (key, _) in keys().filter(|(_, is_stored)| *is_stored) {
            client.call(&[b"SET", key.as_bytes(), &stored, b"EX", b"1000"]);
            for door in nodes.iter() {
                eventually("the string has arrived", || shows(&mut door.client(), &key, 0..10));
            }
        }
        let together = std::sync::Barrier::new(3);
        std::thread::scope(|scope| {
            for (first, door) in (10..).step_by(100).zip(nodes.iter()) {
                let (mut client, together) = (door.client(), &together);
                scope.spawn(move || {
                    for (key, _) in keys() {
                        together.wait();
                        for start in (first..first + 100).step_by(25) {
                            client.call(&pfadd(&key, start..start + 25));
                        }
                    }
                });
            }
        });
        for mut client in nodes.iter().map(Door::client) {
            for (key, is_stored) in keys() {
                let added = if is_stored { 0..310 } else { 10..310 };
                eventually(&format!("{key} counts all"), || shows(&mut client, &key, added.clone()));
                assert_eq!(client.call(&["TTL", &key]).number() > Some(0), is_stored);
                assert_eq!(client.call(&["TYPE", &key]), line("+string"));
            }
        }
    }
}

#[test]
fn hyperloglogs_and_streams_survive_a_snapshot_and_a_restart() {
    let (folder, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate().unwrap());
    let start = || Door::with_snapshots(folder.path(), &key);
    let door = start();
    let mut client = door.client();
    client.call(&pfadd("small", 0..5));
    client.call(&pfadd("large", 0..20_000));
    for request in ["PFADD empty", "XADD s 1 f v", "XADD s 2 f v", "XDEL s 2"] {
        client.say(request);
    }
    let stream = client.say("XINFO STREAM s FULL");
    door.runtime.block_on(door.node.snapshot()).unwrap();
    door.stop();
    let door = start();
    let mut client = door.client();
    assert!(shows(&mut client, "empty", 0..0) && shows(&mut client, "small", 0..5));
    client.call(&pfadd("large", 20_000..21_000));
    assert!(shows(&mut client, "large", 0..21_000));
    assert_eq!(client.say("XINFO STREAM s FULL"), stream);
}

#[test]
fn rust_api_shares_hyperloglogs_with_redis_clients() {
    let door = Door::open();
    let (mut client, cache) = (door.client(), door.node.cache());
    client.say("PFADD monday ada bob");
    client.say("SET text v");
    client.say("SADD set m");
    door.runtime.block_on(async {
        let week = cache.hyperloglog("week");
        assert_eq!(week.count().await, Ok(0));
        assert_eq!((week.add(["eve"]).await, week.add(["eve"]).await), (Ok(true), Ok(false)));
        let wrong = CacheError::WrongValueType { wanted: ValueType::HyperLogLog };
        for key in ["text", "set"] {
            assert_eq!(week.merge(["monday", key]).await, Err(wrong.clone()));
            assert_eq!(cache.hyperloglog(key).add(["ada"]).await, Err(wrong.clone()));
        }
        assert_eq!(week.count().await, Ok(1));
        assert_eq!(week.merge(["monday", "none"]).await, Ok(true));
        cache.set("copy", cache.get("week").await.unwrap().unwrap()).await.unwrap();
        assert_eq!(cache.hyperloglog("copy").count().await, Ok(3));
    });
    assert_eq!(client.say("PFCOUNT week").number(), Some(3));
}
