//! Tests that scans list every key that can be read, in caches that are full or have a disk tier.

use std::collections::BTreeSet;

use crate::slots::settled_cluster;
use crate::support::{Client, Node, PATIENCE, Reply, Spec, TempDir, eventually};

const KEYS: usize = 600;

fn name(number: usize) -> String {
    format!("page:{{{}}}:{number}", number % 10)
}

fn fill(client: &mut Client) {
    let value = "v".repeat(4_000);
    let writes = Vec::from_iter((0..KEYS).map(|number| format!("SET {} {value}", name(number))));
    for writes in writes.chunks(20) {
        assert!(client.say_all(writes).iter().all(|reply| *reply == Reply::ok()));
    }
}

fn names(reply: Reply) -> BTreeSet<Vec<u8>> {
    reply.items().into_iter().map(Reply::bytes).collect()
}

fn readable(node: &Node) -> usize {
    let reads = Vec::from_iter((0..KEYS).map(|number| format!("STRLEN {}", name(number))));
    node.client().say_all(&reads).iter().filter(|reply| **reply != Reply::Number(0)).count()
}

/// Asserts that every command that lists keys finds all of them.
fn assert_lists_all(client: &mut Client) {
    let (scanned, _) = client.scan("MATCH page:* TYPE string");
    assert_eq!(scanned.len(), KEYS);
    let all = BTreeSet::from_iter(scanned);
    assert_eq!(names(client.say("KEYS page:*")), all);
    assert_eq!(names(client.call(&[b"EVAL", b"return redis.call('KEYS', 'page:*')", b"0"])), all);
    let executed = client.say_all(&["MULTI", "KEYS page:*", "EXEC"]).remove(2);
    assert_eq!(names(executed.items().remove(0)), all);

    let Reply::Number(slot) = client.say("CLUSTER KEYSLOT 7") else { panic!("a slot") };
    assert_eq!(client.say(&format!("CLUSTER COUNTKEYSINSLOT {slot}")), Reply::Number(60));
    for (limit, expected) in [(0, 0), (25, 25), (1_000, 60)] {
        assert_eq!(names(client.say(&format!("CLUSTER GETKEYSINSLOT {slot} {limit}"))).len(), expected);
    }
}

#[test]
fn deleting_by_pattern_removes_the_keys_that_only_other_owners_hold() {
    for replicas in ["3", "2"] {
        let nodes = settled_cluster(&TempDir::new(), 3, |spec| {
            let limit = if spec.name == "a" { "500kb" } else { "50mb" };
            spec.with("--replicas", replicas).with("--max-memory", limit)
        });
        let await_replication =
            |node: &Node| node.wait_status(PATIENCE, |status| status["replication"]["queued"] == 0);
        fill(&mut nodes[1].client());
        await_replication(&nodes[1]);
        let mut client = nodes[0].client();
        assert_lists_all(&mut client);

        let (listed, _) = client.scan("MATCH page:* COUNT 100");
        client.say_all(&Vec::from_iter(listed.iter().map(|key| format!("DEL {}", key.escape_ascii()))));
        assert_eq!(client.say("KEYS *"), Reply::Many(Vec::new()));
        eventually("no key is readable", || nodes.iter().all(|node| readable(node) == 0));
    }
}

#[test]
fn keys_on_disk_are_listed_without_being_loaded() {
    let spec = Spec::keyed(&TempDir::new(), "a").with("--max-memory", "1mb").with("--lua-time-limit", "0");
    let node = spec.with("--disk", "evicted").with("--max-disk", "300mb").serve();
    let mut client = node.client();
    let mut other = node.client_with("SELECT 3");
    fill(&mut client);
    fill(&mut other);
    assert_lists_all(&mut client);
    assert_eq!(node.status()["disk"]["hits"], 0);

    assert_eq!(client.say("RUMOUR.INVALIDATE PREFIX page:{1}"), Reply::ok());
    assert_eq!(client.scan("").0.len(), KEYS - 60);
    assert_eq!(client.say("FLUSHDB"), Reply::ok());
    assert_eq!(client.scan("").0.len(), 0);
    assert_eq!(other.scan("").0.len(), KEYS);
}
