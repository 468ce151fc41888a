//! Tests that nodes discover each other, detect failures and refill a node that returns.

use std::net::UdpSocket;

use crate::shared::effort;
use crate::support::{
    Contents, Node, PATIENCE, Reply, Spec, TempDir, cluster, local, wait_all_hold, wait_all_list, wait_for,
    write_keys, written,
};

const ALL_HEALTHY: [&str; 3] = ["a healthy", "b healthy", "c healthy"];

/// Writes 10,000 keys, about half on each of two nodes. Both nodes write an overlapping range.
fn write_at_both(first: &Node, second: &Node) -> Contents {
    let (one, two) = (first.addr(), second.addr());
    std::thread::scope(|threads| {
        threads.spawn(|| write_keys(one, 0..1_000 * effort(), "meanwhile"));
        threads.spawn(|| write_keys(two, 900 * effort()..2_000 * effort(), "meanwhile"));
    });
    written(0..2_000 * effort(), "meanwhile")
}

#[test]
fn killed_node_rejoins_and_receives_the_missed_writes() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a").start();
    let seed = first.spec.peer();
    let mut nodes = vec![first];
    nodes.extend(["b", "c"].map(|name| Spec::keyed(&dir, name).seed(seed).start()));
    wait_all_list(&nodes, &ALL_HEALTHY);
    write_keys(nodes[2].addr(), 0..1_000, "before");
    wait_all_hold(&nodes, &written(0..1_000, "before"));

    nodes[2].kill();
    let expected = write_at_both(&nodes[0], &nodes[1]);
    wait_all_list(&nodes[..2], &["a healthy", "b healthy", "c down"]);
    wait_all_hold(&nodes[..2], &expected);

    nodes[2] = nodes[2].spec.start();
    wait_for("the Redis door of c is open", PATIENCE, || nodes[2].try_status());
    nodes[2].wait_contents(&expected, PATIENCE);
    wait_all_list(&nodes, &ALL_HEALTHY);
}

#[test]
fn quickly_restarted_node_replaces_its_old_incarnation() {
    let mut nodes = cluster(&TempDir::new(), 3);
    write_keys(nodes[2].addr(), 0..2_000 * effort(), "lost from memory");
    wait_all_hold(&nodes[..2], &written(0..2_000 * effort(), "lost from memory"));
    let old = wait_for("c restarts before its death is noticed", PATIENCE, || {
        wait_all_list(&nodes, &ALL_HEALTHY);
        let old = nodes[2].incarnation_of("c");
        nodes[2].kill();
        let listed = nodes[0].members().expect("it answers");
        nodes[2] = nodes[2].spec.start();
        if listed == ALL_HEALTHY { Ok(old) } else { Err(format!("{listed:?}")) }
    });
    // Write to a surviving node while the restarted node joins.
    write_keys(nodes[0].addr(), 0..400 * effort(), "while it joins");
    let mut expected = written(0..2_000 * effort(), "lost from memory");
    expected.extend(written(0..400 * effort(), "while it joins"));
    nodes[2].wait_ready(PATIENCE);
    wait_all_hold(&nodes, &expected);
    wait_all_list(&nodes, &ALL_HEALTHY);
    let new = nodes[2].incarnation_of("c");
    assert_ne!(new, old);
    for node in &nodes[..2] {
        assert_eq!(node.incarnation_of("c"), new);
        assert_eq!(node.refused("name_taken"), 0);
    }
}

#[test]
fn paused_node_applies_missed_deletes_and_flushes() {
    let nodes = cluster(&TempDir::new(), 3);
    write_keys(nodes[2].addr(), 0..2_000, "before");
    wait_all_hold(&nodes, &written(0..2_000, "before"));
    nodes[2].signal("STOP");
    nodes[0].wait_members(&["a healthy", "b healthy", "c down"], PATIENCE);
    // Remove the old keys with a flush, and some of the new keys with deletes.
    assert_eq!(nodes[0].say("FLUSHALL"), Reply::ok());
    write_keys(nodes[1].addr(), 1_900..2_100, "while c stood still");
    let mut door = nodes[1].client();
    for number in 1_950..2_000 {
        assert_eq!(door.say(&format!("DEL key:{number}")), Reply::Number(1));
    }
    nodes[2].signal("CONT");
    write_keys(nodes[2].addr(), 5_000..5_010, "awake again");
    let mut expected = written(1_900..1_950, "while c stood still");
    expected.extend(written(2_000..2_100, "while c stood still"));
    expected.extend(written(5_000..5_010, "awake again"));
    wait_all_hold(&nodes, &expected);
    wait_all_list(&nodes, &ALL_HEALTHY);
}

#[test]
fn restarted_node_without_seeds_is_found_by_its_peers() {
    let mut nodes = cluster(&TempDir::new(), 2);
    write_keys(nodes[0].addr(), 0..1_000, "of the seed");
    nodes[1].wait_contents(&written(0..1_000, "of the seed"), PATIENCE);
    nodes[0].kill();
    nodes[0] = nodes[0].spec.start();
    wait_for("the Redis door of a is open", PATIENCE, || nodes[0].try_status());
    nodes[0].wait_contents(&written(0..1_000, "of the seed"), PATIENCE);
    wait_all_list(&nodes, &["a healthy", "b healthy"]);
}

#[test]
fn a_seed_may_be_a_host_name() {
    let dir = TempDir::new();
    let first = Spec::keyed(&dir, "a").serve();
    write_keys(first.addr(), 0..1_000, "there before");
    let seed = format!("localhost:{}", first.spec.peer());
    let second = Spec::keyed(&dir, "b").with("--seed", &seed).serve();
    // Read immediately. A serving node fetches keys that it does not hold yet from its peers.
    let mut client = second.client();
    for (key, value) in written(0..1_000, "there before") {
        assert_eq!(client.call(&[b"GET", &key]).bytes(), value);
    }
    second.wait_contents(&written(0..1_000, "there before"), PATIENCE);
    second.wait_members(&["a healthy", "b healthy"], PATIENCE);
}

fn refuses_commands_while_waiting_for(host: &str) {
    // The seed's port is bound but never responds.
    let silent = UdpSocket::bind(local(0)).expect("a socket");
    let seed = format!("{host}:{}", silent.local_addr().expect("its port").port());
    let node = Spec::keyed(&TempDir::new(), "a").with("--seed", &seed).start();
    let status = wait_for("its admin door is open", PATIENCE, || node.try_status());
    assert_eq!(status["state"], "joining");
    let replies = node.client().say_all(&["SET k v", "GET k", "DBSIZE", "FLUSHALL"]);
    assert!(replies.iter().all(|reply| reply.is_error("LOADING ")), "{replies:?}");
    node.wait_log("not serving");
    assert!(node.say("SET k v").is_error("LOADING ") && node.run(&["forget", &seed]).status.success());
    node.wait_ready(PATIENCE);
    assert_eq!(node.say("SET k v"), Reply::ok());
}

#[test]
fn node_refuses_commands_while_waiting_for_a_seed() {
    refuses_commands_while_waiting_for("127.0.0.1");
}

#[test]
fn node_refuses_commands_while_waiting_for_a_named_seed() {
    refuses_commands_while_waiting_for("localhost");
}

#[test]
fn status_reports_keys_members_and_replication() {
    let nodes = cluster(&TempDir::new(), 2);
    write_keys(nodes[0].addr(), 0..100, "x");
    nodes[1].wait_contents(&written(0..100, "x"), PATIENCE);
    let status = nodes[0].wait_status(PATIENCE, |status| status["replication"]["sent"] == 100);
    assert_eq!(status["node"], "a");
    assert_eq!(status["cluster"], "rumour");
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["state"], "healthy");
    assert_eq!(status["keys"], 100);
    assert_eq!(status["replication"]["queued"], 0);
    assert_eq!(status["conflicts"], 0);
    assert!(status["uptime_s"].as_f64().is_some_and(|uptime| uptime > 0.0), "{status}");
    assert!(status["sync"]["sessions"].is_u64() && status["sync"]["entries_received"].is_u64(), "{status}");
    assert!(status["sync"].get("last_s").is_some(), "{status}");
    assert_eq!(status["members"][1]["node"], "b");
    assert_eq!(status["members"][1]["addr"], local(nodes[1].spec.peer()).to_string());
    assert!(status["members"][1]["incarnation"].as_str().is_some_and(|text| text.len() == 16), "{status}");
    let applied = &nodes[1].status()["replication"]["applied"];
    assert!(applied.as_u64().is_some_and(|applied| applied >= 100), "{applied}");

    let text = wait_for("the cluster is healthy", PATIENCE, || {
        let text = String::from_utf8(nodes[1].run(&["status"]).stdout).expect("text");
        if text.starts_with("b in cluster rumour: healthy, up 0:0") { Ok(text) } else { Err(text) }
    });
    assert!(text.contains("keys 100,") && text.lines().any(|line| line.starts_with("a  ")), "{text}");
}
