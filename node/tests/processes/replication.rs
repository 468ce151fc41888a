//! Tests that writes on one node are replicated to all nodes.

use std::time::{Duration, Instant};

use crate::shared::effort;
use crate::support::{
    Contents, Node, PATIENCE, Reply, TempDir, cluster, cluster_with, wait_all_hold, wait_for, write_keys,
    written,
};

#[test]
fn pipelined_keys_reach_all_nodes() {
    let (own, shared) = (3_200 * effort(), 400 * effort());
    let nodes = cluster(&TempDir::new(), 3);
    std::thread::scope(|threads| {
        for (turn, node) in (0_u32..).zip(&nodes) {
            let numbers = turn * own..(turn + 1) * own + shared;
            threads.spawn(move || write_keys(node.addr(), numbers, "same"));
        }
    });
    wait_all_hold(&nodes, &written(0..3 * own + shared, "same"));
}

#[test]
fn concurrent_writes_to_the_same_keys_converge() {
    let nodes = cluster(&TempDir::new(), 3);
    std::thread::scope(|threads| {
        for node in &nodes {
            threads.spawn(|| write_keys(node.addr(), 0..5_000, &node.spec.name));
        }
    });
    wait_for("all hold the same", PATIENCE, || {
        let held = nodes.iter().map(Node::contents).collect::<Result<Vec<_>, _>>()?;
        let differing =
            |one: &Contents| one.iter().filter(|(key, value)| held[0].get(*key) != Some(value)).count();
        match held.iter().map(differing).sum() {
            0 if held.iter().all(|one| one.len() == 5_000) => Ok(()),
            differing => Err(format!("{differing} values differ")),
        }
    });
    let conflicts: u64 = nodes.iter().filter_map(|node| node.status()["conflicts"].as_u64()).sum();
    assert!(conflicts > 0, "nothing was written concurrently");
}

#[test]
fn a_delete_and_an_expiry_are_seen_elsewhere() {
    let nodes = cluster(&TempDir::new(), 3);
    let mut doors: Vec<_> = nodes.iter().map(Node::client).collect();
    assert_eq!(doors[0].say("SET k v EX 600"), Reply::ok());
    for door in [1, 2] {
        doors[door].wait_reply("GET k", &Reply::bulk("v"));
    }
    let Reply::Number(ttl) = doors[2].say("TTL k") else { panic!("no number") };
    assert!((500..=600).contains(&ttl), "{ttl}");
    assert_eq!(doors[1].say("DEL k"), Reply::Number(1));
    for door in [0, 2] {
        doors[door].wait_reply("GET k", &Reply::Nil);
    }
    assert_eq!(doors[0].say("SET short-lived v PX 5000"), Reply::ok());
    let written = Instant::now();
    doors[1].wait_reply("EXISTS short-lived", &Reply::Number(1));
    std::thread::sleep(Duration::from_millis(5100).saturating_sub(written.elapsed()));
    for door in &mut doors {
        assert_eq!(door.say("GET short-lived"), Reply::Nil);
        assert_eq!(door.say("DBSIZE"), Reply::Number(0));
    }
}

#[test]
fn flush_empties_all_nodes_and_spares_later_writes() {
    let mut nodes = cluster(&TempDir::new(), 3);
    write_keys(nodes[0].addr(), 0..2_000, "before");
    wait_all_hold(&nodes, &written(0..2_000, "before"));
    nodes[2].kill();
    assert_eq!(nodes[1].say("FLUSHALL"), Reply::ok());
    write_keys(nodes[1].addr(), 1_900..2_100, "after");
    let expected = written(1_900..2_100, "after");
    wait_all_hold(&nodes[..2], &expected);
    nodes[2] = nodes[2].spec.serve();
    wait_all_hold(&nodes, &expected);
    assert_eq!(nodes[2].say("FLUSHALL"), Reply::ok());
    wait_all_hold(&nodes, &Contents::new());
}

#[test]
fn largest_value_reaches_running_and_restarted_nodes() {
    let mut nodes = cluster(&TempDir::new(), 2);
    let value: Vec<u8> = (0_u32..2 * 1024 * 1024).flat_map(u32::to_le_bytes).collect();
    assert_eq!(nodes[0].client().call(&[b"SET", b"large", &value]), Reply::ok());
    let expected = Contents::from([(b"large".to_vec(), value)]);
    nodes[1].wait_contents(&expected, PATIENCE);
    nodes[1].restart();
    nodes[1].wait_contents(&expected, PATIENCE);
    assert_eq!(nodes[0].say("DEL large"), Reply::Number(1));
    nodes[1].wait_contents(&Contents::new(), PATIENCE);
}

#[test]
fn concurrent_increments_on_several_nodes_add_up() {
    const INCREMENTS: i64 = 500;
    let nodes = cluster(&TempDir::new(), 3);
    std::thread::scope(|threads| {
        for node in &nodes {
            threads.spawn(|| {
                let mut door = node.client();
                for _ in 0..INCREMENTS {
                    assert!(matches!(door.say("INCR hits"), Reply::Number(1..)));
                    assert!(matches!(door.say("HINCRBY page hits 2"), Reply::Number(1..)));
                }
            });
        }
    });
    let total = |factor: i64| Reply::bulk(&(INCREMENTS * nodes.len() as i64 * factor).to_string());
    for node in &nodes {
        let mut door = node.client();
        door.wait_reply("GET hits", &total(1));
        door.wait_reply("HGET page hits", &total(2));
    }
}

#[test]
fn transaction_aborts_if_another_node_changes_a_watched_key() {
    let nodes = cluster(&TempDir::new(), 2);
    let (mut here, mut there) = (nodes[0].client(), nodes[1].client());
    let mut other = nodes[0].client();
    for (elsewhere, expected) in
        [("SET watched theirs", Reply::Nil), ("SET unwatched theirs", Reply::Many(vec![Reply::ok()]))]
    {
        assert_eq!(here.say("SET watched mine"), Reply::ok());
        assert_eq!(here.say("SET unwatched mine"), Reply::ok());
        for key in ["watched", "unwatched"] {
            there.wait_reply(&format!("GET {key}"), &Reply::bulk("mine"));
        }
        assert_eq!(here.say("WATCH watched"), Reply::ok());
        assert_eq!(there.say(elsewhere), Reply::ok());
        let changed = elsewhere.split(' ').nth(1).expect("a key");
        other.wait_reply(&format!("GET {changed}"), &Reply::bulk("theirs"));
        assert_eq!(here.say("MULTI"), Reply::ok());
        here.say("SET result done");
        assert_eq!(here.say("EXEC"), expected, "{elsewhere}");
    }
}

#[test]
fn nodes_replicate_with_bbr_and_without_segmentation_offload() {
    let dir = TempDir::new();
    let nodes = cluster_with(&dir, 2, |spec| {
        spec.with("--congestion-control", "bbr").with("--segmentation-offload", "false")
    });
    assert_eq!(nodes[0].say("SET k v"), Reply::ok());
    nodes[1].client().wait_reply("GET k", &Reply::bulk("v"));
}
