//! Tests that the concurrent clients of one node see each other's commands as atomic.

use std::collections::BTreeSet;
use std::thread;

use rumour::placement::Replicas;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, eventually, is_error, line};

const ADDERS: usize = 2;
const ADDITIONS: usize = 150;

/// Adds the members `0..count` to a set, or to a sorted set if the command is `ZADD`.
fn fill(client: &mut Client, command: &str, key: &str, count: usize) {
    let words = if command == "ZADD" { 2 } else { 1 };
    let mut request = vec![command.to_owned(), key.to_owned()];
    request.extend((0..count * words).map(|at| (at / words).to_string()));
    assert_eq!(client.call(&request), line(&format!(":{count}")));
}

/// Calls `other` repeatedly while `work` runs on another thread. Each has its own client.
fn race(door: &Door, work: impl FnOnce(&mut Client) + Send, mut other: impl FnMut(&mut Client)) {
    let mut working = door.client();
    let mut client = door.client();
    thread::scope(|scope| {
        let worker = scope.spawn(move || work(&mut working));
        while !worker.is_finished() {
            other(&mut client);
        }
    });
}

/// Checks that `drain` returns each member exactly once, while other clients of the node add members.
fn check_drain(door: &Door, key: &str, way: &str, drain: impl Fn(&mut Client) -> Reply) {
    let mut client = door.client();
    let mut drained = Vec::new();
    thread::scope(|scope| {
        let spawn_adder = |adder| {
            let mut client = door.client();
            scope.spawn(move || {
                for number in 0..ADDITIONS {
                    assert_eq!(client.say(&format!("SADD {key} {adder}-{number}")), line(":1"), "{way}");
                }
            })
        };
        let adders: Vec<_> = (0..ADDERS).map(spawn_adder).collect();
        while adders.iter().any(|adder| !adder.is_finished()) {
            drained.push(drain(&mut client));
        }
    });
    drained.push(drain(&mut client));
    let members: Vec<&str> = drained.iter().flat_map(Reply::texts).collect();
    let distinct: BTreeSet<_> = members.iter().collect();
    assert_eq!(distinct.len(), ADDERS * ADDITIONS, "{way} loses members");
    assert_eq!(members.len(), distinct.len(), "{way} repeats members");
}

fn check_rename(door: &Door, key: &str, target: &str) {
    let request = format!("RENAME {key} {target}");
    check_drain(door, key, &request, |client| {
        let reply = client.say(&request);
        if is_error(&reply, "ERR no such key") {
            return Reply::Many('*', Vec::new());
        }
        assert_eq!(reply, line("+OK"));
        client.say(&format!("SMEMBERS {target}"))
    });
}

/// Drains `key`, which must be a hash tag, in each atomic way.
fn check_drains(door: &Door, key: &str) {
    check_drain(door, key, "EXEC", |client| {
        let replies = client.say_all(&["MULTI", &format!("SMEMBERS {key}"), &format!("DEL {key}"), "EXEC"]);
        replies[3].items()[0].clone()
    });
    check_rename(door, key, &format!("{key}taken"));
    if cfg!(feature = "scripts") {
        let script = "local all = redis.call('SMEMBERS', KEYS[1]) redis.call('DEL', KEYS[1]) return all";
        check_drain(door, key, "EVAL", |client| client.call(&["EVAL", script, "1", key]));
    }
}

/// Checks that removals of 600 members are complete, and that no other client sees a part of one.
fn check_removals(door: &Door, key: &str) {
    for (add, count, removal) in [
        ("SADD", "SCARD", "SPOP # 600"),
        ("ZADD", "ZCARD", "ZPOPMIN # 600"),
        ("ZADD", "ZCARD", "ZREMRANGEBYRANK # 0 599"),
    ] {
        let count = format!("{count} {key}");
        fill(&mut door.client(), add, key, 1_800);
        let remove = |client: &mut Client| {
            for left in [1_200, 600, 0] {
                let reply = client.say(&removal.replace('#', key));
                assert!(reply == line(":600") || reply.items().len() >= 600, "{removal}: {reply:?}");
                assert_eq!(client.say(&count).number(), Some(left), "{removal}");
            }
        };
        race(door, remove, |client| assert_eq!(client.say(&count).number().unwrap() % 600, 0, "{removal}"));
    }
}

fn owns(door: &Door, key: &str) -> bool {
    door.node.engine().holds(key.as_bytes())
}

fn find_tag(is_wanted: impl Fn(&str) -> bool) -> String {
    (0..10_000).map(|number| format!("{{{number}}}")).find(|tag| is_wanted(tag)).unwrap()
}

#[test]
fn drains_and_long_removals_are_atomic_through_a_non_owner() {
    // With three owners among five nodes, any two keys would have a common owner.
    let nodes = Nodes::start(5, |node| node.replicas(Replicas::Count(2.try_into().unwrap())));
    eventually("each slot is served only by its owners", || {
        let mut slots = nodes.iter().map(|door| door.node.status().slots);
        slots.all(|slots| slots.served == slots.owned && slots.owned > 0 && !slots.moving)
    });
    let door = &nodes[0];
    let key = find_tag(|tag| !owns(door, tag));
    let apart = find_tag(|tag| !owns(door, tag) && !nodes.iter().any(|it| owns(it, tag) && owns(it, &key)));
    check_drains(door, &key);
    check_rename(door, &key, &apart);
    check_removals(door, &format!("{key}long"));
}

#[test]
fn drains_and_long_removals_are_atomic_at_an_owner_that_is_not_the_primary() {
    let nodes = Nodes::start(3, |node| node.replicas(Replicas::All));
    check_drains(&nodes[2], "{key}");
    check_removals(&nodes[2], "long");
}

#[test]
fn several_keys_are_read_and_deleted_at_one_moment() {
    let keys = format!("first {}last", "absent ".repeat(200));
    let write = |client: &mut Client| {
        for _ in 0..200 {
            client.say("MSET first 1 last 1");
            client.say(&format!("DEL {keys}"));
        }
    };
    race(&Door::open(), write, |client| {
        assert_ne!(client.say(&format!("EXISTS {keys}")), line(":1"));
        let values = client.say("MGET first last");
        assert_eq!(values.items()[0], values.items()[1]);
    });
}

#[test]
fn store_into_a_large_source_loses_no_concurrent_addition() {
    let (door, mut client) = Door::with_client();
    fill(&mut client, "SADD", "large", 6_000);
    assert_eq!(client.say("SUNIONSTORE copy large absent"), line(":6000"));
    assert_eq!(client.say("SINTERCARD 2 copy large"), line(":6000"));

    let mut members = 6_000;
    let store = |client: &mut Client| {
        for _ in 0..3 {
            assert!(client.say("SUNIONSTORE large large absent").number() >= Some(6_000));
        }
    };
    race(&door, store, |client| {
        assert_eq!(client.say(&format!("SADD large {members}")), line(":1"));
        members += 1;
    });
    assert_eq!(client.say("SCARD large").number(), Some(members));
}
