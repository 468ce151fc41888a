//! Tests that a stopping node notifies its peers and hands over its pending writes.

use std::time::Duration;

use crate::support::{
    Contents, PATIENCE, Reply, Spec, TempDir, cluster, free_ports, wait_for, write_keys, written,
};

/// Maximum time for a node to exit after a stop signal.
const STOP_LIMIT: Duration = Duration::from_secs(25);

#[test]
fn stopped_node_is_unlisted_and_its_last_writes_survive() {
    let dir = TempDir::new();
    let mut nodes = cluster(&dir, 3);
    write_keys(nodes[2].addr(), 0..5_000, "last words");
    nodes[2].signal("TERM");
    assert_eq!(nodes[2].wait_end(STOP_LIMIT).code(), Some(0));
    for node in &nodes[..2] {
        node.wait_members(&["a healthy", "b healthy"], PATIENCE);
        node.wait_contents(&written(0..5_000, "last words"), PATIENCE);
    }
    // The node can rejoin under the same name without any waiting period.
    nodes[2] = nodes[2].spec.serve();
    for node in &nodes {
        node.wait_members(&["a healthy", "b healthy", "c healthy"], PATIENCE);
    }
    nodes[2].wait_contents(&written(0..5_000, "last words"), PATIENCE);
}

#[test]
fn pending_writes_reach_a_slow_peer_before_the_node_stops() {
    let dir = TempDir::new();
    let mut nodes = cluster(&dir, 2);
    nodes[0].signal("STOP");
    // Write more data than the socket buffers between the nodes can hold.
    let value = vec![b'x'; 100_000];
    let mut expected = Contents::new();
    let mut door = nodes[1].client();
    for number in 0..400 {
        let key = format!("key:{number}").into_bytes();
        assert_eq!(door.call(&[b"SET", &key, &value]), Reply::ok());
        expected.insert(key, value.clone());
    }
    nodes[1].signal("TERM");
    std::thread::sleep(Duration::from_secs(1));
    nodes[0].signal("CONT");
    assert_eq!(nodes[1].wait_end(STOP_LIMIT).code(), Some(0));
    nodes[0].wait_contents(&expected, PATIENCE);
}

#[test]
fn unacknowledged_writes_are_reported_at_stop() {
    let dir = TempDir::new();
    let mut nodes = cluster(&dir, 2);
    nodes[0].signal("STOP");
    write_keys(nodes[1].addr(), 0..1_000, "alone");
    nodes[1].signal("TERM");
    assert_eq!(nodes[1].wait_end(STOP_LIMIT).code(), Some(1));
    let log = nodes[1].log();
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("1000 keys that no peer had acknowledged"), "{last}");
    assert!(!log.contains('\x1b'), "a file has no colours");
}

#[test]
fn a_node_leaves_in_time_although_a_peer_has_just_died() {
    let dir = TempDir::new();
    let mut nodes = cluster(&dir, 3);
    nodes[1].kill();
    write_keys(nodes[2].addr(), 0..1_000, "x");
    nodes[0].wait_contents(&written(0..1_000, "x"), PATIENCE);
    nodes[2].signal("TERM");
    assert_eq!(nodes[2].wait_end(STOP_LIMIT).code(), Some(0), "a living peer has everything");
}

#[test]
fn a_node_stops_while_it_still_looks_for_its_seeds() {
    let dir = TempDir::new();
    let mut node = Spec::keyed(&dir, "a").seed(free_ports(1)).start();
    wait_for("its admin door is open", PATIENCE, || node.try_status());
    node.signal("INT");
    assert_eq!(node.wait_end(STOP_LIMIT).code(), Some(0));
}
