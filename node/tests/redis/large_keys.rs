//! Tests commands that work on copies of large keys, so that other clients are not blocked.

use std::thread;

use rumour::Route;

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, line};

/// A member count above the maximum that a command processes with the shard locked.
const MANY: usize = 6_000;

fn numbered(command: &str, numbers: impl Iterator<Item = usize>) -> Vec<String> {
    command.split(' ').map(str::to_owned).chain(numbers.map(|number| number.to_string())).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn commands_on_large_keys_match_redis() {
    let mut both = Beside::open();
    both.ask(&numbered("SADD s", 0..MANY));
    both.ask(&numbered("SADD t", MANY / 2..MANY * 2));
    both.ask(&numbered("ZADD z", (0..MANY).flat_map(|member| [member % 100, member])));
    both.ask(&numbered("HSET h", 0..2 * MANY));
    both.script(include_str!("support/large_keys.txt"));
}

#[test]
fn rename_loses_no_concurrently_added_members() {
    const STEP: usize = 500;
    const STEPS: usize = 200;
    let door = Door::open();
    let mut adding = door.client();
    let adds = thread::spawn(move || {
        for step in 0..STEPS {
            let added = adding.call(&numbered("SADD current", step * STEP..(step + 1) * STEP));
            assert_eq!(added.number(), Some(STEP as i64));
        }
    });
    let mut client = door.client();
    let mut parts = vec!["SUNIONSTORE".to_owned(), "all".to_owned(), "current".to_owned()];
    while !adds.is_finished() {
        if client.say("SCARD current").number() > Some(MANY as i64) {
            let part = format!("part:{}", parts.len());
            client.say(&format!("RENAME current {part}"));
            parts.push(part);
        }
    }
    adds.join().unwrap();
    assert!(parts.len() > 4, "it was renamed {} times only", parts.len() - 3);
    assert_eq!(client.call(&parts).number(), Some((STEP * STEPS) as i64));
}

/// Fills the set, and renames it between two other writes, so that a routed job needs two receipts.
fn fill_and_rename(client: &mut Client, round: usize) {
    let added = client.call(&numbered("SADD {s}current", round * MANY..(round + 1) * MANY));
    assert_eq!(added.number(), Some(MANY as i64));
    let rename = format!("RENAME {{s}}current {{s}}{round}");
    let replies = client.say_all(&["INCR {s}count", rename.as_str(), "INCR {s}count"]);
    assert_eq!(replies[0].number(), Some(2 * round as i64 + 1));
    assert_eq!(replies[1], line("+OK"));
    assert_eq!(replies[2].number(), Some(2 * round as i64 + 2));
}

/// Adds new members to the set until `is_done`, and returns their number.
fn add_until(client: &mut Client, writer: usize, is_done: impl Fn() -> bool) -> usize {
    let mut added = 0;
    while !is_done() {
        assert_eq!(client.say(&format!("SADD {{s}}current {writer}:{added}")), line(":1"));
        added += 1;
    }
    added
}

/// Both nodes take turns to rename, and both have a writer, so it does not matter which is the primary.
#[test]
fn routed_rename_neither_loses_nor_repeats_concurrent_writes() {
    const ROUNDS: usize = 4;
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    let mut clients = Vec::from_iter(nodes.iter().map(Door::client));
    let renames = thread::spawn(move || {
        for round in 0..ROUNDS {
            fill_and_rename(&mut clients[round % 2], round);
        }
    });
    let is_done = || renames.is_finished();
    let added: usize = thread::scope(|scope| {
        let mut writers = Vec::new();
        for (writer, mut client) in nodes.iter().map(Door::client).enumerate() {
            writers.push(scope.spawn(move || add_until(&mut client, writer, is_done)));
        }
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    renames.join().unwrap();

    let mut keys = Vec::from_iter((0..ROUNDS).map(|round| format!("{{s}}{round}")));
    keys.push("{s}current".to_owned());
    let mut client = nodes[0].client();
    let stored: i64 = keys.iter().map(|key| client.say(&format!("SCARD {key}")).number().unwrap()).sum();
    assert_eq!(stored, (ROUNDS * MANY + added) as i64);
    let distinct = client.say(&format!("SUNIONSTORE {{s}}all {}", keys.join(" ")));
    assert_eq!(distinct.number(), Some(stored));
}
