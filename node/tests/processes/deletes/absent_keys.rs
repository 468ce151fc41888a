//! Deletes of keys that their node does not have.

use super::{check, figure};
use crate::slots::settled_cluster;
use crate::support::{Node, Reply, TempDir, eventually};

/// The commands are often less than a millisecond apart, and replication gathers writes for longer than that.
#[test]
fn consecutive_commands_at_two_nodes_keep_their_order() {
    const KEYS: usize = 500;
    let nodes = settled_cluster(&TempDir::new(), 2, |spec| spec);
    let mut clients = Vec::from_iter(nodes.iter().map(Node::client));
    for key in 0..KEYS {
        clients[0].say(&format!("SET deleted:{key} value"));
        clients[1].say(&format!("DEL deleted:{key}"));
        clients[0].say(&format!("DEL kept:{key}"));
        clients[1].say(&format!("SET kept:{key} value"));
        clients.reverse();
    }
    for client in &mut clients {
        assert_eq!(client.say("WAIT 1 0"), Reply::Number(1));
    }
    for client in &mut clients {
        check(client, (0..KEYS).map(|key| (format!("EXISTS deleted:{key}"), Reply::Number(0))));
        check(client, (0..KEYS).map(|key| (format!("EXISTS kept:{key}"), Reply::Number(1))));
    }
}

#[test]
fn deleting_an_absent_key_is_neither_a_change_for_watch_nor_a_conflict() {
    let nodes = settled_cluster(&TempDir::new(), 2, |spec| spec);
    let mut client = nodes[0].client();
    let mut commits = |commands: &[&str]| {
        client.say("WATCH key");
        client.say_all(commands);
        client.say_all(&["MULTI", "ECHO ran", "EXEC"]).pop() == Some(Reply::bulks(&["ran"]))
    };
    assert!(commits(&["DEL key"]));
    assert!(!commits(&["SET key value", "DEL key", "DEL key"]));
    assert!(commits(&["DEL key"]));

    let deletes = Vec::from_iter((0..2_000).map(|key| format!("DEL {key}")).chain(["WAIT 1 0".to_owned()]));
    std::thread::scope(|scope| {
        for mut client in nodes.iter().map(Node::client) {
            let deletes = &deletes;
            scope.spawn(move || client.say_all(deletes));
        }
    });
    assert!(nodes.iter().all(|node| figure(node, "/conflicts") == 0));
}

/// Deletes absent keys whose tombstones would fill the memory several times, beside keys that take most of it.
fn flood(policy: &str) {
    const LIVE: usize = 1_400;
    let nodes = settled_cluster(&TempDir::new(), 2, |spec| {
        spec.with("--max-memory", "4mb").with("--eviction", policy)
    });
    let set = |key: usize| (format!("SET live:{key} {key:01500} EX 600"), Reply::ok());
    check(&mut nodes[0].client(), (0..LIVE).map(set));
    eventually("both nodes have the keys", || figure(&nodes[1], "/keys") == LIVE as u64);

    let mut writers = Vec::from_iter(nodes.iter().map(Node::client));
    let mut deleter = nodes[0].client();
    for round in 0..3 {
        check(&mut deleter, (0..2_000).map(|key| (format!("DEL {round}:{key:01000}"), Reply::Number(0))));
        writers.iter_mut().for_each(|writer| check(writer, [set(0)]));
    }
    for node in &nodes {
        assert_eq!(figure(node, "/memory/evicted"), 0);
        assert_eq!(figure(node, "/keys"), LIVE as u64);
    }
}

#[test]
fn flood_of_deletes_causes_no_refusal() {
    flood("noeviction");
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_flood_of_deletes_evicts_no_key() {
    flood("allkeys-lru");
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_flood_of_deletes_evicts_no_expiring_key() {
    flood("volatile-ttl");
}
